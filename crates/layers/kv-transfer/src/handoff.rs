//! Backups and exports read one replica of each shard of an eventual keyspace, so they first wait for those that have
//! missed writes.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_router::Call;
use kv_task::{Handle, answer, catalog, join_all};
use kv_types::cluster::Member;
use kv_types::eventual::{Holdings, Reply};
use kv_types::id::{KeyspaceId, NodeId};

/// The longest wait. A backup with a warning is better than none.
const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A node that does not answer within this time will not serve the backup either.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

/// Waits until the nodes that respond have received the writes that others hold for them (hinted handoff). Returns a
/// warning for each keyspace in which that did not happen in time. `only` restricts it to one keyspace.
pub async fn await_handoff<S: Handle>(
    store: &S,
    only: Option<KeyspaceId>,
) -> Result<Vec<String>, S::Error> {
    let deadline = store.now() + WAIT_MAX;
    let mut warnings: Vec<String> = Vec::new();
    let catalog = catalog::keyspaces(store).await?.catalog;
    for keyspace in catalog.eventual().filter(|keyspace| only.is_none_or(|id| id == keyspace.id)) {
        let members: Vec<Member> = answer::map(store.call(Call::Map).await?).map.members;
        while let Some(node) = lagging_node(store, &members, keyspace.id).await {
            if store.now() >= deadline {
                warnings.push(format!(
                    "the file may lack recent writes to keyspace '{}', because {node} has not received them; check \
                     its disk space and 'kv keyspace status'",
                    keyspace.name
                ));
                break;
            }
            store.sleep(POLL_INTERVAL).await;
        }
    }
    Ok(warnings)
}

async fn lagging_node<S: Handle>(store: &S, members: &[Member], id: KeyspaceId) -> Option<NodeId> {
    let store: &S = &store.with_time_limit(ANSWER_TIME_MAX);
    let ask = |member: &Member| {
        let (node, call) = (member.id, Call::Holdings(member.address.clone(), id));
        async move {
            let Reply::Holdings(holdings) = answer::eventual(store.call(call).await.ok()?) else {
                return None;
            };
            Some((node, holdings))
        }
    };
    let answers = join_all(members.iter().map(ask).collect()).await;
    let answers: BTreeMap<NodeId, Holdings> = answers.into_iter().flatten().collect();
    let mut hints = answers.values().flat_map(|holdings| &holdings.hints);
    hints.find(|(node, count)| **count > 0 && answers.contains_key(node)).map(|(node, _)| *node)
}
