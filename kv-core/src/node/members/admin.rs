//! Requests of operators about members, leaders and plans.
//!
//! Commands of the meta group change the members, so the meta leader carries them out; other nodes
//! [send them on](super::forward). The leader refuses a change that would leave a shard without a
//! quorum of reachable nodes, unless the operator forces it. Nothing else changes the members:
//! neither silence nor time ever removes one.

use alloc::format;
use alloc::string::ToString as _;

use kv_types::availability::{replicas_given_up, risk_of};
use kv_types::cluster::{ClusterMap, MEMBERS_MAX, SAFE_REPLICA_COUNT};
use kv_types::id::{Address, Incarnation, NodeId, ShardId};
use kv_types::level::FormatLevel;
use kv_types::machine::{Command, MetaCommand};
use kv_types::plan;
use kv_types::plan::Change;
use kv_types::storage::{Compaction, Outcome, StorageRequest};
use kv_types::wire::{
    Added, AdminReply, AdminRequest, ClientReply, LeadersMessage, PeerMessage, Refusal,
};

use super::upgrade::Upgrade;
use super::{handover, losses, zones};
use crate::node::Output;
use crate::node::shared::Core;
use crate::node::shared::checks::check_size;
use crate::node::shared::waiting::{Hold, ReplyTo};

/// Limit on the length of an address: host names have at most 253 bytes.
const ADDRESS_BYTES_MAX: usize = 260;

/// Refuses a number of replicas that would make a group weaker than one less, or that no cluster
/// can have.
fn check_replicas(count: u32) -> Result<(), Refusal> {
    if !count.is_multiple_of(2) && (count as usize) < MEMBERS_MAX {
        return Ok(());
    }
    let text = format!("the replication factor must be odd and below {MEMBERS_MAX}, not {count}");
    Err(Refusal::last(Refusal::WRONG_REPLICAS, text))
}

/// Handles a request of an operator. Returns the reply if it is known at once.
pub(crate) fn on_request(
    core: &mut Core,
    upgrade: &mut Upgrade,
    reply_to: ReplyTo,
    request: AdminRequest,
) -> Option<ClientReply> {
    let proposed = match request {
        // It does not say which levels the node knows.
        AdminRequest::AddNode { .. } => Err(Refusal::InvalidStep {
            reason: "use 'kv cluster add-node' or --join; nothing was changed".into(),
        }),
        AdminRequest::RemoveNode { id, force } => check_members(core, Change::Remove { id }, force)
            .and_then(|()| {
                propose_leaving(core, reply_to, MetaCommand::RemoveMember { id }, id, force)
            }),
        AdminRequest::ReplaceNode { old, new, force } => {
            let command = MetaCommand::ReplaceMember { old, new };
            check_members(core, Change::Replace { old, new }, force)
                .and_then(|()| propose_leaving(core, reply_to, command, old, force))
        }
        AdminRequest::TransferLeader { shard, to } => {
            return Some(transfer_leader(core, shard, to));
        }
        AdminRequest::Plan { change } => return Some(plan_change(core, change)),
        AdminRequest::Compact => {
            core.compaction = Some(Compaction::Running);
            core.outbox.push(Output::Store(StorageRequest::Compact));
            return Some(ClientReply::Admin(AdminReply::Done));
        }
        AdminRequest::AcceptLoss { shard } => return losses::accept(core, reply_to, shard),
        AdminRequest::Join { .. } => return Some(refuse_to_join(core)),
        AdminRequest::Zones(change) => zones::check(core, &change)
            .and_then(|()| propose_members(core, reply_to, MetaCommand::Zones(change))),
        AdminRequest::StepTime | AdminRequest::AdvanceTime { .. } => {
            unreachable!("the oracle takes these")
        }
        AdminRequest::Upgrade => return Some(upgrade.begin(core)),
        AdminRequest::SetReplicas { count } => check_replicas(count)
            .and_then(|()| check_replica_moves(core, count))
            .and_then(|()| propose_members(core, reply_to, MetaCommand::SetReplicas { count })),
    };
    proposed.err().map(ClientReply::Refused)
}

/// Proposes a node as a member that knows the levels up to `newest`.
pub(crate) fn add_member(
    core: &mut Core,
    upgrade: &mut Upgrade,
    reply_to: ReplyTo,
    incarnation: Incarnation,
    address: Address,
    newest: FormatLevel,
) -> Result<(), Refusal> {
    check_size("address", address.0.len(), ADDRESS_BYTES_MAX)?;
    upgrade.check_joining(core, newest)?;
    check_growth(core)?;
    wish_for_copies(core);
    propose_members(core, reply_to, MetaCommand::AddMember { incarnation, address })
}

/// Refuses a second member while the first would form a new cluster from an empty directory. It could not tell that
/// the others exist while they are down, and would serve clients without their data.
fn check_growth(core: &Core) -> Result<(), Refusal> {
    let is_alone = |map: &ClusterMap| map.members.iter().map(|it| it.id).eq([core.config.id]);
    if !core.config.is_lone_founder || !core.map.as_ref().is_some_and(is_alone) {
        return Ok(());
    }
    let text = format!(
        "{} is the only bootstrap node, so it would form a second cluster if it lost its data. Add --bootstrap=false \
         to its options for good, restart it, and try again",
        core.config.id
    );
    Err(Refusal::last(Refusal::LONE_FOUNDER, text))
}

/// As meta leader of a cluster of one node that is about to grow: makes it keep copies. From
/// then on only an operator changes their number.
fn wish_for_copies(core: &mut Core) {
    if core.map.as_ref().is_some_and(|map| map.replica_count == 1 && map.members.len() == 1) {
        let command = Command::Meta(MetaCommand::SetReplicas { count: SAFE_REPLICA_COUNT });
        // If this is no longer the leader, the next request fails as well, and is repeated.
        let _ = core.propose_holding(ShardId::META, None, &command, Hold::Nothing);
    }
}

/// Proposes a change by which `node` leaves. If it is away, force gives up its cells.
fn propose_leaving(
    core: &mut Core,
    reply_to: ReplyTo,
    command: MetaCommand,
    node: NodeId,
    force: bool,
) -> Result<(), Refusal> {
    let is_away = core.is_meta_leader() && !core.reachable().contains(&node);
    match loss_without(core, node).filter(|_| is_away) {
        None => propose_members(core, reply_to, command),
        Some(_) if force => {
            propose_members(core, reply_to, command).map(|()| core.let_host_go(node))
        }
        Some(refusal) => Err(refusal),
    }
}

fn propose_members(
    core: &mut Core,
    reply_to: ReplyTo,
    command: MetaCommand,
) -> Result<(), Refusal> {
    mark!(MembersProposed);
    core.propose(ShardId::META, reply_to, &Command::Meta(command))
}

/// As meta leader: refuses a change that would cost a quorum or needlessly give up replicas, unless it is forced.
fn check_members(core: &Core, change: Change, force: bool) -> Result<(), Refusal> {
    let Some(map) = core.map.as_ref().filter(|_| core.is_meta_leader() && !force) else {
        return Ok(());
    };
    planted!(QuorumRiskIgnored, return Ok(()));
    let moves = plan::plan_with_zones(map, core.zones(), change).map_err(Refusal::Meta)?;
    if let Some(loss) = replicas_given_up(map, core.zones(), change, &moves) {
        return Err(Refusal::last(Refusal::MAY_LOSE, loss));
    }
    match risk_of(map, &moves, &core.reachable()) {
        Some(risk) => Err(Refusal::QuorumRisk { reason: risk.to_string() }),
        None => Ok(()),
    }
}

/// As meta leader: rejects a replication factor whose moves could not finish until some nodes return.
fn check_replica_moves(core: &Core, count: u32) -> Result<(), Refusal> {
    let is_change = |map: &&ClusterMap| core.is_meta_leader() && map.replica_count != count;
    let Some(map) = core.map.as_ref().filter(is_change) else { return Ok(()) };
    let moves = plan::plan_replica_count(map, core.zones(), count);
    let Some(risk) = risk_of(map, &moves, &core.reachable()) else { return Ok(()) };
    let text = format!(
        "{risk}; start those nodes or remove them before you change the replication factor"
    );
    Err(Refusal::last(Refusal::WRONG_REPLICAS, text))
}

fn transfer_leader(core: &mut Core, shard: ShardId, to: NodeId) -> ClientReply {
    let refusal = core.refusal(shard);
    core.sync_contact(shard);
    let Some(replica) = core.replicas.get_mut(&shard).filter(|replica| replica.is_leader()) else {
        return ClientReply::Refused(refusal);
    };
    core.touched.insert(shard);
    if to == core.config.id {
        handover::keep(core, shard);
    } else if let Err(error) = replica.group.transfer(core.now, to) {
        return ClientReply::Refused(Refusal::Transfer { reason: error.to_string() });
    } else {
        core.outbox.send(to, PeerMessage::Leaders(LeadersMessage::Chosen(shard)));
    }
    ClientReply::Admin(AdminReply::Done)
}

/// Refuses to join a cluster. Only a node without a cluster can join one, and its driver
/// handles that before it creates a `Node`.
fn refuse_to_join(core: &Core) -> ClientReply {
    ClientReply::Refused(match &core.identity.cluster {
        Some(cluster) => Refusal::Member { node: core.config.id, cluster: cluster.id },
        None => Refusal::NotReady,
    })
}

fn plan_change(core: &Core, change: Change) -> ClientReply {
    let Some(map) = &core.map else { return ClientReply::Refused(Refusal::NotReady) };
    match plan::plan_with_zones(map, core.zones(), change) {
        Ok(moves) => ClientReply::Admin(AdminReply::Plan { moves }),
        Err(error) => ClientReply::Refused(Refusal::Meta(error)),
    }
}

/// The reply to an operator whose command was applied.
pub(crate) fn reply_to_applied(core: &Core, upgrade: &Upgrade, outcome: Outcome) -> ClientReply {
    match outcome {
        Outcome::MemberAdded { id, mut map } => {
            core.map.iter().for_each(|held| map.keep_addresses(held));
            let cluster = core.identity.cluster.clone();
            match cluster {
                Some(cluster) => {
                    let level = upgrade.level_to_join(core);
                    ClientReply::MemberAdded(Added { id, cluster, map, level }.into())
                }
                None => ClientReply::Refused(Refusal::NotReady),
            }
        }
        Outcome::MetaRefused(error) => ClientReply::Refused(Refusal::Meta(error)),
        Outcome::None
        | Outcome::Written(_)
        | Outcome::SessionExpired
        | Outcome::Superseded
        | Outcome::SessionOpened(_)
        | Outcome::MapChanged(_)
        | Outcome::BoundRaised { .. }
        | Outcome::WatermarkRaised { .. }
        | Outcome::Prepared { .. }
        | Outcome::Decided { .. }
        | Outcome::Finished { .. }
        | Outcome::Forgotten { .. }
        | Outcome::LevelRaised { .. }
        | Outcome::Local(_) => ClientReply::Admin(AdminReply::Done),
    }
}

/// As meta leader: the objection to the removal of a member that cannot hand its cells over.
fn loss_without(core: &Core, node: NodeId) -> Option<Refusal> {
    let loss = core.summary(ShardId::META)?.catalog.loss_without(node)?;
    let text = format!(
        "{node} is unreachable and {loss}; restart it first, or accept the loss with --force"
    );
    Some(Refusal::last(Refusal::MAY_LOSE, text))
}
