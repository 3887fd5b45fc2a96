//! `Cluster.MemberList` and `Maintenance.Status`. Clients such as Patroni take their endpoints from the member list.

use kv_router::Call;
use kv_task::{Store, answer, catalog};
use kv_types::id::{Incarnation, KeyspaceId};
use kv_types::lease;
use kv_types::op::{Key, Value, WriteOp};
use kv_types::revision::STATE_PREFIX;
use kv_watch::Leases;

use crate::VERSION;
use crate::messages::{Member, MemberListResponse, ResponseHeader, StatusResponse};
use crate::session::{Etcd, TERM};
use crate::status::{Result, Status};

fn url_key(keyspace: KeyspaceId, incarnation: Incarnation) -> Key {
    Key { keyspace, bytes: format!("{STATE_PREFIX}members/{}", incarnation.0).into() }
}

/// Records the URL of a node's etcd port. `store` needs all permissions.
pub async fn publish<S: Store + 'static>(store: &S, incarnation: Incarnation, url: &str) -> Result {
    let key: Key = url_key(Leases::open(store.clone()).await?.system, incarnation);
    store.call(Call::Write(WriteOp::Put { key, value: Value::string(url.to_owned()) })).await?;
    Ok(())
}

/// The members that have published a URL. Clients ask before they log in, so this reveals only addresses.
pub async fn list<S: Store>(store: &S, member_id: u64) -> Result<MemberListResponse> {
    published(store, member_id).await
}

pub(crate) async fn published<S: Store>(store: &S, member_id: u64) -> Result<MemberListResponse> {
    let map = answer::map(store.call(Call::Map).await?).map;
    let system: KeyspaceId = catalog::keyspaces(store)
        .await?
        .catalog
        .named(lease::KEYSPACE)
        .or(Err(Status::NO_LEADER))?
        .id;
    let mut members: Vec<Member> = Vec::new();
    for member in &map.members {
        let found = answer::found(
            store.call(Call::Get { key: url_key(system, member.incarnation) }).await?,
        );
        if let Some(Value::String(url)) =
            found.map(|found| found.value).filter(|_| map.is_active(member.id))
        {
            let url: String = String::from_utf8_lossy(&url).into_owned();
            // Some tools take the first peer URL without checking that there is one.
            let (scheme, _) = url.split_once("://").unwrap_or_default();
            members.push(Member {
                id: member.id.0,
                name: member.id.to_string(),
                peer_urls: vec![format!("{scheme}://{}", member.address.0)],
                client_urls: vec![url],
            });
        }
    }
    let header = ResponseHeader {
        cluster_id: map.cluster.0 as u64,
        member_id,
        revision: 0,
        raft_term: TERM,
    };
    Ok(MemberListResponse { header: Some(header), members })
}

impl<S: Store + 'static> Etcd<S> {
    /// `Maintenance.Status`. The size is that of the current keys and values.
    pub async fn status(&self) -> Result<StatusResponse> {
        let header: Option<ResponseHeader> = self.current_header().await?;
        let db_size: i64 = catalog::keyspaces(&self.store)
            .await?
            .usage
            .get(&self.home.keyspace)
            .map_or(0, |it| it.cast_signed());
        let leaders = answer::map(self.store.call(Call::Map).await?).leaders;
        let leader = leaders.iter().find(|(shard, _)| *shard == self.home.shard());
        let index: u64 = header.as_ref().map_or(0, |header| header.revision.cast_unsigned());
        Ok(StatusResponse {
            header,
            version: VERSION.into(),
            db_size,
            db_size_in_use: db_size,
            leader: leader.map_or(0, |(_, node)| node.0),
            errors: Vec::from_iter(leader.is_none().then(|| Status::NO_LEADER.to_string())),
            term: TERM,
            raft_index: index,
            raft_applied_index: index,
        })
    }
}
