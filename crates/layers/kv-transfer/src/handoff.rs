//! Backups and exports read one replica of each shard of an eventual keyspace, so they first wait for those that have
//! missed writes.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_router::Call;
use kv_task::{Handle, answer, catalog};
use kv_types::cluster::Member;
use kv_types::eventual::Holdings;
use kv_types::id::{KeyspaceId, NodeId, ShardId};

/// The longest wait. A backup with a warning is better than none.
const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A node that does not answer within this time will not serve the backup either.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

/// Waits until the nodes that respond have received the writes that others hold for them (hinted handoff). Returns
/// warnings about the keyspaces whose copy may be incomplete. `is_copied` selects the keyspaces.
pub async fn await_handoff<S: Handle>(
    store: &S,
    is_copied: impl Fn(KeyspaceId) -> bool,
) -> Result<Vec<String>, S::Error> {
    let deadline = store.now() + WAIT_MAX;
    let impatient: &S = &store.with_time_limit(ANSWER_TIME_MAX);
    let mut warnings: Vec<String> = Vec::new();
    let catalog = catalog::keyspaces(store).await?.catalog;
    let mut unavailable: Vec<&str> = Vec::new();
    for keyspace in catalog.eventual().filter(|keyspace| is_copied(keyspace.id)) {
        let members: Vec<Member> = answer::map(store.call(Call::Map).await?).map.members;
        let mut answers = catalog::holdings(impatient, &members, keyspace.id).await;
        while lagging_node(&answers).is_some() && store.now() < deadline {
            store.sleep(POLL_INTERVAL).await;
            answers = catalog::holdings(impatient, &members, keyspace.id).await;
        }
        let is_unavailable = |shard: u32| {
            let homes: Vec<NodeId> = catalog.homes(keyspace.id, ShardId(shard));
            !homes.is_empty() && !homes.iter().any(|node| answers.contains_key(node))
        };
        if (1..=catalog.ring.shard_count).any(is_unavailable) {
            unavailable.push(&keyspace.name);
        } else if let Some(reason) = reason_to_doubt(&members, &answers) {
            warnings.push(format!(
                "the file may lack recent writes to keyspace '{}', because {reason}; check 'kv cluster status' and 'kv \
                 keyspace status'",
                keyspace.name
            ));
        }
    }
    if !unavailable.is_empty() {
        warnings.push(format!(
            "some keys of keyspace '{}' are unavailable, because none of their replicas responds; restart those \
             nodes, or save the other keyspaces to a file by adding '--exclude {}' to 'kv backup'",
            unavailable.join("' and of '"),
            unavailable.join(" --exclude ")
        ));
    }
    Ok(warnings)
}

fn reason_to_doubt(members: &[Member], answers: &BTreeMap<NodeId, Holdings>) -> Option<String> {
    if let Some(node) = lagging_node(answers) {
        return Some(format!("{node} has not received them"));
    }
    // A write may be on one node only, whatever W is now: a client can lower the quorum, and W can change.
    let silent_count = members.len() - answers.len();
    (silent_count > 0).then(|| format!("{silent_count} of {} nodes did not respond", members.len()))
}

fn lagging_node(answers: &BTreeMap<NodeId, Holdings>) -> Option<NodeId> {
    let mut hints = answers.values().flat_map(|holdings| &holdings.hints);
    hints.find(|(node, count)| **count > 0 && answers.contains_key(node)).map(|(node, _)| *node)
}
