//! Requests of operators about members, leaders and plans.
//!
//! Commands of the meta group change the members, so the meta leader carries them out; other nodes
//! [send them on](super::forward). The leader refuses a change that would leave a shard without a
//! quorum of reachable nodes, unless the operator forces it. Nothing else changes the members:
//! neither silence nor time ever removes one.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::ToString as _;

use crate::availability::{QuorumRisk, REACHABLE_WITHIN, would_lose_quorum};
use crate::cluster::{ClusterMap, MEMBERS_MAX};
use crate::id::{Address, Incarnation, NodeId, ShardId};
use crate::level::Level;
use crate::machine::plan::{self, Change};
use crate::machine::{Command, MetaCommand};
use crate::node::Node;
use crate::node::requests::check_size;
use crate::node::waiting::{Asker, Hold};
use crate::storage::Outcome;
use crate::wire::{Added, AdminReply, AdminRequest, ClientReply, Refusal};

/// The number of replicas of a cluster that began with one node and grows.
const COPIES: u32 = 3;

/// Limit on the length of an address: host names have at most 253 bytes.
const ADDRESS_BYTES_MAX: usize = 260;

/// Refuses a number of replicas that would make a group weaker than one less, or that no cluster
/// can have.
fn check_replicas(count: u32) -> Result<(), Refusal> {
    if !count.is_multiple_of(2) && (count as usize) < MEMBERS_MAX {
        return Ok(());
    }
    let text = format!("the number of replicas is odd and below {MEMBERS_MAX}, not {count}");
    Err(Refusal::last(Refusal::WRONG_REPLICAS, text))
}

impl Node {
    /// Handles a request of an operator. Returns the reply if it is known at once.
    pub(in crate::node) fn on_admin(
        &mut self,
        asker: Asker,
        request: AdminRequest,
    ) -> Option<ClientReply> {
        let proposed = match request {
            AdminRequest::AddNode { incarnation, address } => {
                self.add_member(asker, incarnation, address, Level::FIRST)
            }
            AdminRequest::RemoveNode { id, force } => {
                self.check_members(Change::Remove { id }, force).and_then(|()| {
                    self.propose_leaving(asker, MetaCommand::RemoveMember { id }, id, force)
                })
            }
            AdminRequest::ReplaceNode { old, new, force } => {
                let command = MetaCommand::ReplaceMember { old, new };
                self.check_members(Change::Replace { old, new }, force)
                    .and_then(|()| self.propose_leaving(asker, command, old, force))
            }
            AdminRequest::TransferLeader { shard, to } => {
                return Some(self.transfer_leader(shard, to));
            }
            AdminRequest::Plan { change } => return Some(self.plan_change(change)),
            AdminRequest::Join { .. } => return Some(self.refuse_to_join()),
            AdminRequest::Upgrade => return Some(self.begin_upgrade()),
            AdminRequest::SetReplicas { count } => check_replicas(count)
                .and_then(|()| self.propose_members(asker, MetaCommand::SetReplicas { count })),
        };
        proposed.err().map(ClientReply::Refused)
    }

    /// Proposes a node as a member that knows the levels up to `newest`.
    pub(super) fn add_member(
        &mut self,
        asker: Asker,
        incarnation: Incarnation,
        address: Address,
        newest: Level,
    ) -> Result<(), Refusal> {
        check_size("address", address.0.len(), ADDRESS_BYTES_MAX)?;
        self.check_joining(newest)?;
        self.wish_for_copies();
        self.propose_members(asker, MetaCommand::AddMember { incarnation, address })
    }

    /// As meta leader of a cluster of one node that is about to grow: makes it keep copies. From
    /// then on only an operator changes their number.
    fn wish_for_copies(&mut self) {
        let has_level = self.replicas.get(&ShardId::META).is_some_and(|it| it.level >= Level(1));
        let is_alone = |map: &ClusterMap| map.replica_count == 1 && map.members.len() == 1;
        if has_level && self.map.as_ref().is_some_and(is_alone) {
            let command = Command::Meta(MetaCommand::SetReplicas { count: COPIES });
            // If this is no longer the leader, the next request fails as well, and is repeated.
            let _ = self.propose_holding(ShardId::META, None, &command, Hold::Nothing);
        }
    }

    /// Proposes a change by which `node` leaves. If it is away, force gives up its cells.
    fn propose_leaving(
        &mut self,
        asker: Asker,
        command: MetaCommand,
        node: NodeId,
        force: bool,
    ) -> Result<(), Refusal> {
        let is_away = self.is_meta_leader() && !self.reachable().contains(&node);
        match self.loss_without(node).filter(|_| is_away) {
            None => self.propose_members(asker, command),
            Some(_) if force => {
                self.propose_members(asker, command).map(|()| self.let_host_go(node))
            }
            Some(refusal) => Err(refusal),
        }
    }

    fn propose_members(&mut self, asker: Asker, command: MetaCommand) -> Result<(), Refusal> {
        self.propose(ShardId::META, asker, &Command::Meta(command))
    }

    /// As meta leader: refuses a change that would cost a quorum, unless it is forced.
    fn check_members(&self, change: Change, force: bool) -> Result<(), Refusal> {
        let Some(map) = self.map.as_ref().filter(|_| self.is_meta_leader() && !force) else {
            return Ok(());
        };
        match would_lose_quorum(map, change, &self.reachable()) {
            Some(QuorumRisk::Refused(error)) => Err(Refusal::Meta(error)),
            Some(risk) => Err(Refusal::QuorumRisk { reason: risk.to_string() }),
            None => Ok(()),
        }
    }

    /// The nodes from which this one has heard lately, and this node itself.
    fn reachable(&self) -> BTreeSet<NodeId> {
        let is_heard = |link: &crate::node::Link| {
            link.heard_at.is_some_and(|at| self.now <= at + REACHABLE_WITHIN)
        };
        let heard = self.links.iter().filter(|(_, link)| is_heard(link)).map(|(node, _)| *node);
        heard.chain([self.config.id]).collect()
    }

    fn transfer_leader(&mut self, shard: ShardId, to: NodeId) -> ClientReply {
        let refusal = self.refusal(shard);
        self.sync_contact(shard);
        let Some(replica) = self.replicas.get_mut(&shard).filter(|replica| replica.is_leader())
        else {
            return ClientReply::Refused(refusal);
        };
        self.touched.insert(shard);
        match replica.group.transfer(self.now, to) {
            Ok(()) => ClientReply::Admin(AdminReply::Done),
            Err(error) => ClientReply::Refused(Refusal::Transfer { reason: error.to_string() }),
        }
    }

    /// Refuses to join a cluster. Only a node without a cluster can join one, and its driver
    /// handles that before it creates a [`Node`].
    fn refuse_to_join(&self) -> ClientReply {
        ClientReply::Refused(match &self.identity.cluster {
            Some(cluster) => Refusal::Member { node: self.config.id, cluster: cluster.id },
            None => Refusal::NotReady,
        })
    }

    fn plan_change(&self, change: Change) -> ClientReply {
        let Some(map) = &self.map else { return ClientReply::Refused(Refusal::NotReady) };
        match plan::plan(map, change) {
            Ok(moves) => ClientReply::Admin(AdminReply::Plan { moves }),
            Err(error) => ClientReply::Refused(Refusal::Meta(error)),
        }
    }

    /// The reply to an operator whose command was applied.
    pub(in crate::node) fn admin_reply(&self, outcome: Outcome) -> ClientReply {
        match outcome {
            Outcome::MemberAdded { id, mut map } => {
                self.map.iter().for_each(|held| map.keep_addresses(held));
                let cluster = self.identity.cluster.clone();
                match cluster {
                    Some(cluster) => {
                        let level = self.level_to_join();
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
}
