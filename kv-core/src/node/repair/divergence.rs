//! Replicas whose states differ.
//!
//! Equal logs make equal states, unless there is a defect or faulty memory. Each replica keeps a
//! rolling hash of everything that it has applied, and its store reports the hash every
//! [`CHECKPOINT_ENTRIES`] entries. A follower adds the hash to its next confirmation
//! ([`Confirmation::states`](kv_types::wire::Confirmation::states)), which needs no message or timer
//! of its own. The leader compares hashes of the same index. The *majority* of the voters decides;
//! the leader has no special say.
//!
//! - A replica in the minority is *quarantined*: its data and log are given up as if they were
//!   damaged. It comes back suspect, in another life ([`raft`](crate::raft)), and is filled from
//!   the others. A leader in the minority does the same, and so stops leading.
//! - If no hash can reach a majority, even with the reports that are still missing, the right state
//!   is unknown. The leader tells all replicas, and each of them refuses to serve the shard, as the
//!   next leader, too.
//! - Until one of these is certain nothing happens. The next checkpoint may decide.
//!
//! Suspect replicas report no hashes, because their state is a copy of the leader's. A replica
//! obeys a verdict only if it reached the index in its present life, with another hash. So a
//! verdict about an earlier life does no harm.
//!
//! # Quarantine
//!
//! A quarantine begins with a write to the log that names the next life of the replica
//! ([`kv_types::storage::HardState::quarantined`]). Once this is durable, the applied state is given
//! up, and then the log, as for a removed replica. A replica that is restarted during its
//! quarantine begins yet another life, because it cannot tell which of its data are from before.
//!
//! **What this leaves out:** damage to stored data that are not applied again, which the hash does
//! not cover. A replica that was filled by a snapshot continues the sender's hash. Only processes
//! remember that a shard is not served; after a restart the next checkpoint finds it again.

use alloc::vec::Vec;

use kv_types::id::{LogIndex, NodeId, ShardId, Term};
use kv_types::machine::CHECKPOINT_ENTRIES;
use kv_types::storage::StateHash;
use kv_types::wire::PeerMessage;

use crate::node::shared::Core;
use crate::node::shared::states::Verdict;
use crate::node::{Event, Output};

/// The store has passed checkpoints of a shard: reports them to the leader, or compares them as leader. Returns the
/// checkpoint at which this replica is in the minority, if there is one.
pub(crate) fn on_own_states(
    core: &mut Core,
    shard: ShardId,
    states: Vec<StateHash>,
) -> Option<LogIndex> {
    let me = core.config.id;
    for state in states {
        let replica = core.replicas.get_mut(&shard)?;
        replica.states.note(me, state);
        if replica.is_leader() {
            if compare_states(core, shard, state.index) {
                return Some(state.index);
            }
        } else if !replica.group.is_suspect()
            && let Some(leader) = replica.group.leader()
            && let Some(link) = core.links.get_mut(&leader)
        {
            link.untold.insert(shard, state);
        }
    }
    None
}

/// A member reports the hash of its replica. Returns the checkpoint if this replica is in the minority.
pub(crate) fn on_peer_state(
    core: &mut Core,
    from: NodeId,
    shard: ShardId,
    state: StateHash,
) -> Option<LogIndex> {
    let replica = core.replicas.get_mut(&shard)?;
    let is_checkpoint = state.index.0.is_multiple_of(CHECKPOINT_ENTRIES)
        && state.index <= replica.group.commit_index();
    let is_member = replica.group.configuration().is_member(from);
    if !(replica.is_leader() && is_member && is_checkpoint) {
        return None;
    }
    replica.states.note(from, state);
    compare_states(core, shard, state.index).then_some(state.index)
}

/// As leader: tells the replicas that differ. Returns true if this one does.
fn compare_states(core: &mut Core, shard: ShardId, index: LogIndex) -> bool {
    let me = core.config.id;
    let Some(replica) = core.replicas.get(&shard) else { return false };
    let (configuration, term) = (replica.group.configuration(), replica.group.term());
    match replica.states.judge(configuration, index) {
        Verdict::Open => {}
        Verdict::Decided(_, minority) if minority.contains(&me) => {
            return !planted!(LeaderTrustsOwnState);
        }
        Verdict::Decided(hash, minority) => {
            let majority = Some(hash);
            for node in minority {
                let verdict = PeerMessage::Diverged { shard, term, index, majority };
                core.outbox.send(node, verdict);
            }
        }
        Verdict::Undecidable => {
            let others: Vec<_> = configuration.all_voters().filter(|it| *it != me).collect();
            for node in others {
                let verdict = PeerMessage::Diverged { shard, term, index, majority: None };
                core.outbox.send(node, verdict);
            }
            stop_serving(core, shard, index);
        }
    }
    false
}

/// The leader says that this replica's state is not that of the majority, or that no state has
/// a majority. Returns the checkpoint if this replica is in the minority.
pub(crate) fn on_diverged(
    core: &mut Core,
    from: NodeId,
    shard: ShardId,
    term: Term,
    index: LogIndex,
    majority: Option<u64>,
) -> Option<LogIndex> {
    let replica = core.replicas.get(&shard)?;
    if replica.group.leader() != Some(from) || replica.group.term() != term {
        return None;
    }
    match (replica.states.of(core.config.id, index), majority) {
        (Some(own), Some(hash)) if own != hash => return Some(index),
        (_, Some(_)) => {}
        (_, None) => stop_serving(core, shard, index),
    }
    None
}

fn stop_serving(core: &mut Core, shard: ShardId, index: LogIndex) {
    if let Some(replica) = core.replicas.get_mut(&shard)
        && replica.states.undecided.replace(index).is_none()
    {
        let event = Event::Diverged { shard, index, is_decided: false };
        core.outbox.push(Output::Event(event));
    }
}
