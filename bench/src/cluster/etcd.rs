//! etcd: how it is started and called.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use kv_etcd::messages::{
    Compare, Empty, PutRequest, RangeRequest, RangeResponse, StatusResponse, TxnRequest,
    TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse, compare_target,
};
use tokio::time::timeout;

use super::grpc::{Connection, Stream};
use super::nodes::State;
use super::proxy::Caller;

/// How long a node may take to say what it is.
const STATUS_DEADLINE: Duration = Duration::from_millis(500);
/// The one part of etcd's keys: there is one Raft group.
pub const PART: u32 = 1;

/// What node `at` is started with: addresses and places only, everything else as it is by default.
pub fn arguments(
    command: &mut Command,
    at: usize,
    data: &Path,
    addresses: &[String],
    peer_addresses: &[String],
    peer_listen: &str,
) {
    let members = peer_addresses.iter().enumerate();
    let members: Vec<_> =
        members.map(|(at, address)| format!("node-{at}=http://{address}")).collect();
    let [client, peer] = [addresses, peer_addresses].map(|all| format!("http://{}", all[at]));
    command.args(["--name", &format!("node-{at}"), "--initial-cluster", &members.join(",")]);
    command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
    command.args(["--listen-peer-urls", &format!("http://{peer_listen}")]);
    command.args(["--initial-advertise-peer-urls", &peer]);
    command.arg("--data-dir").arg(data);
}

/// Recognizes a member by the header in which its Raft requests carry its advertised address.
pub fn identify(advertised: &[String], chunk: &[u8]) -> Option<Caller> {
    let request: String = String::from_utf8_lossy(chunk).to_ascii_lowercase();
    let caller: &str = request.lines().find_map(|line| line.strip_prefix("x-peerurls: http://"))?;
    advertised.iter().position(|address| address == caller).map(Caller::Node)
}

pub fn put_request(key: &Bytes, value: &Bytes) -> PutRequest {
    PutRequest { key: key.clone(), value: value.clone(), ..Default::default() }
}

/// A linearizable read of one key.
pub fn get_request(key: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), ..Default::default() }
}

/// A linearizable read of the text keys that have a prefix.
pub fn prefix_request(prefix: &'static str) -> RangeRequest {
    let range_end = [prefix.as_bytes(), &[0xff]].concat().into();
    RangeRequest { key: prefix.into(), range_end, ..Default::default() }
}

/// The condition that a key was last written at a revision.
pub fn has_revision(key: &Bytes, mod_revision: i64) -> Compare {
    Compare { target: compare_target::MOD, key: key.clone(), mod_revision, ..Default::default() }
}

pub async fn put(connection: &Connection, key: &Bytes, value: &Bytes) -> Result<()> {
    connection.call_encoded("/etcdserverpb.KV/Put", &put_request(key, value)).await?;
    Ok(())
}

pub async fn range(connection: &Connection, request: &RangeRequest) -> Result<RangeResponse> {
    connection.call("/etcdserverpb.KV/Range", request).await
}

pub async fn txn(connection: &Connection, request: &TxnRequest) -> Result<TxnResponse> {
    connection.call("/etcdserverpb.KV/Txn", request).await
}

/// Reads a key, linearizably, and returns its value.
pub async fn get(connection: &Connection, key: &Bytes) -> Result<Option<Bytes>> {
    let mut response = range(connection, &get_request(key)).await?;
    Ok(response.kvs.pop().map(|found| found.value))
}

/// Writes several keys in a transaction.
pub async fn put_all(
    connection: &Connection,
    keys: impl IntoIterator<Item = &Bytes>,
    value: &Bytes,
) -> Result<()> {
    let success = keys.into_iter().map(|key| put_request(key, value).into()).collect();
    let request = TxnRequest { success, ..Default::default() };
    connection.call_encoded("/etcdserverpb.KV/Txn", &request).await?;
    Ok(())
}

/// Creates `count` equal watches on one stream.
pub async fn watch(
    connection: &Connection,
    request: &WatchCreateRequest,
    count: usize,
) -> Result<Stream> {
    let request = WatchRequest { create_request: Some(request.clone()), ..Default::default() };
    let mut stream = connection.stream("/etcdserverpb.Watch/Watch", &vec![request; count]).await?;
    for _ in 0..count {
        ensure!(stream.next::<WatchResponse>().await?.created, "a watch was not created");
    }
    Ok(stream)
}

/// What a member says of itself.
struct Member {
    id: u64,
    leader: u64,
    index: u64,
    applied_index: u64,
}

/// What the nodes say, if they agree; if `is_quiet`, also that all have applied the same.
pub async fn state(addresses: &[String], is_quiet: bool) -> Option<State> {
    let mut members = vec![];
    for address in addresses {
        members.push(timeout(STATUS_DEADLINE, member(address)).await.ok()?.ok()?);
    }
    let leader = members.iter().position(|member| member.id == member.leader)?;
    let agree = |member: &Member| {
        member.leader == members[leader].id
            && (!is_quiet || member.applied_index == members[leader].index)
    };
    let state = || State { leaders: BTreeMap::from([(PART, leader)]) };
    members.iter().all(agree).then(state)
}

async fn member(address: &str) -> Result<Member> {
    let connection = Connection::open(address).await?;
    let status: StatusResponse =
        connection.call("/etcdserverpb.Maintenance/Status", &Empty {}).await?;
    let id = status.header.context("a response has no header")?.member_id;
    ensure!(id != 0, "a member without an id");
    Ok(Member {
        id,
        leader: status.leader,
        index: status.raft_index,
        applied_index: status.raft_applied_index,
    })
}
