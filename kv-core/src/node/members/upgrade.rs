//! Finalizing an upgrade: raising the [level](kv_types::level) of the cluster.
//!
//! The leader of the meta group does it when an operator asks, in two steps:
//!
//! 1. Every member *locks* its data directory, so that no release can open it that does not know the level, and says
//!    so. A member that is down, or whose program does not know the level, holds this up.
//! 2. An entry raises the meta group. Its leader tells all nodes, and the leader of each shard then
//!    writes such an entry into the shard's log.
//!
//! Before the first step any node can be downgraded, and nothing new is written.
//! If the leader changes between the two steps, the next one goes on: its own directory is locked.
//! A node that joins from the first step on must know the level, and is locked from the beginning.
//!
//! Two cases need no such round, because every node that can take part is known to support the level. There the first
//! entry of each term raises the group, so a majority is enough, and everything that the leader proposes follows it:
//!
//! - Data below [`FormatLevel::OLDEST`]. A program that does not know that level cannot connect. A node locks its
//!   directory only when it learns of the raise, so one that was upgraded alone by mistake can be downgraded.
//! - A new cluster, whose founders agree on the level while they [form](super::formation) it.
//!
//! The meta leader also writes the addresses of members that have moved into the log.

use alloc::format;
use alloc::string::ToString as _;
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::cluster::ClusterMap;
use kv_types::id::{Address, LogIndex, NodeId, ShardId};
use kv_types::level::FormatLevel;
use kv_types::machine::{Command, MetaCommand};
use kv_types::storage::StorageRequest;
use kv_types::time::Instant;
use kv_types::wire::{
    AdminReply, ClientReply, LevelMessage, Levels, MemberLevel, PeerMessage, Refusal,
};

use crate::node::shared::Core;
use crate::node::shared::waiting::Hold;
use crate::node::{Event, Output};
use crate::tables::SortedMap;

/// The interval at which the members are told the levels.
const TELL_PAUSE: Duration = Duration::from_secs(1);
/// The time for which the members are asked for their levels after an operator was.
const INTEREST: Duration = Duration::from_secs(10);
/// The age up to which the answer of a member counts.
const FRESH: Duration = Duration::from_secs(3);

/// The levels as a node knows them.
#[derive(Debug, Default)]
pub(crate) struct Upgrade {
    /// The durable lock of the own data directory.
    pub(crate) lock: FormatLevel,
    /// As meta leader: the raise that is under way.
    rise: Option<Rise>,
    /// As meta leader: the last answers of the members.
    heard: SortedMap<NodeId, (Instant, MemberLevel)>,
    told_at: Option<Instant>,
    /// Until then an operator wants to know the levels.
    interest: Option<Instant>,
    /// As meta leader: the addresses that the log has.
    located: SortedMap<NodeId, Address>,
}

/// A raise of the cluster.
#[derive(Clone, Copy, Debug)]
struct Rise {
    to: FormatLevel,
    began: Instant,
    /// The last entry of the meta group when the raise began. Once it is applied, the map has all
    /// nodes that were added without a lock.
    last: LogIndex,
}

impl Upgrade {
    /// The state of a node whose directory has this lock.
    pub(crate) fn new(lock: FormatLevel) -> Self {
        Self { lock, ..Self::default() }
    }

    /// The level for which a node that joins must lock its data directory.
    pub(super) fn level_to_join(&self, core: &Core) -> FormatLevel {
        self.rise.map_or(core.level, |rise| rise.to).max(core.level).max(self.lock)
    }

    /// Refuses a node that joins if it does not know the level of the cluster.
    pub(super) fn check_joining(&self, core: &Core, newest: FormatLevel) -> Result<(), Refusal> {
        let level = self.level_to_join(core);
        if newest >= level {
            return Ok(());
        }
        let software = env!("CARGO_PKG_VERSION");
        let text = format!(
            "the cluster is at {level}, but this node's binary supports only {newest}; start the node with \
             release {software} or a later one"
        );
        Err(Refusal::last(Refusal::UNKNOWN_LEVEL, text))
    }

    /// The reply to an operator who wants to know the levels.
    pub(crate) fn view(&mut self, core: &mut Core) -> ClientReply {
        if !core.is_meta_leader() {
            return ClientReply::Refused(core.refusal(ShardId::META));
        }
        let is_first = self.interest.is_none_or(|until| until < core.now);
        self.interest = Some(core.now + INTEREST);
        if is_first {
            self.told_at = None;
            self.tell(core);
        }
        let own = (core.config.id, Some(self.own_level(core)));
        let others = core.links.keys().map(|node| (*node, self.fresh_level(core, *node).cloned()));
        let mut members: Vec<_> = others.chain([own]).collect();
        members.sort_by_key(|(node, _)| *node);
        ClientReply::Levels(Levels {
            level: core.level,
            newest: core.config.newest,
            is_rising: self.rise.is_some(),
            members,
        })
    }

    /// The last answer of a member, unless it is old.
    fn fresh_level(&self, core: &Core, node: NodeId) -> Option<&MemberLevel> {
        let (at, level) = self.heard.get(&node)?;
        planted!(ReadyRaiseRefused, return (core.now <= *at + FRESH / 3_000).then_some(level));
        (core.now <= *at + FRESH).then_some(level)
    }

    fn own_level(&self, core: &Core) -> MemberLevel {
        let behind = core.replicas.values();
        let behind = behind.filter(|it| it.is_leader() && it.level < core.level).count();
        MemberLevel {
            software: env!("CARGO_PKG_VERSION").to_string(),
            newest: core.config.newest,
            lock: if planted!(LockToldEarly) { core.identity.lock } else { self.lock },
            behind_count: u32::try_from(behind).unwrap_or(u32::MAX),
        }
    }

    /// As meta leader: begins to raise the cluster, if every member knows the level.
    pub(super) fn begin(&mut self, core: &mut Core) -> ClientReply {
        let refusal = core.refusal(ShardId::META);
        let Some(meta) = core.replicas.get(&ShardId::META).filter(|replica| replica.is_leader())
        else {
            return ClientReply::Refused(refusal);
        };
        let (to, last) = (core.config.newest, meta.group.last().index);
        if self.rise.is_none() && core.level < to {
            let knows =
                |node: &&NodeId| self.fresh_level(core, **node).is_some_and(|it| it.newest >= to);
            let is_early: bool =
                planted!(RaiseBegunTooEarly) && core.links.keys().any(|node| knows(&node));
            if let Some(node) = core.links.keys().find(|node| !knows(node) && !is_early) {
                let text = format!(
                    "{node} is down, or its binary does not support {to}: start it with a release that does, or \
                     remove it"
                );
                return ClientReply::Refused(Refusal::last(Refusal::UNKNOWN_LEVEL, text));
            }
            self.rise_to(core, to, last);
        }
        ClientReply::Admin(AdminReply::Done)
    }

    fn rise_to(&mut self, core: &mut Core, to: FormatLevel, last: LogIndex) {
        self.rise = Some(Rise { to, began: core.now, last });
        lock_directory(core, to);
        self.told_at = None;
        self.tell(core);
    }

    /// As meta leader: tells all members the levels, if there is anything to tell.
    pub(crate) fn tell(&mut self, core: &mut Core) {
        if !core.is_meta_leader() {
            self.rise = None;
            self.located.clear();
            return;
        }
        self.resume_rise(core);
        self.finish_rise(core);
        let pause = match self.rise {
            Some(_) => Duration::ZERO,
            None => TELL_PAUSE,
        };
        let is_due = self.told_at.is_none_or(|at| at + pause <= core.now);
        if !is_due {
            return;
        }
        self.told_at = Some(core.now);
        let level = core.level;
        let lock = self.rise.map_or(level, |rise| rise.to);
        let nodes: Vec<_> = core.links.keys().copied().collect();
        for node in nodes {
            let message = LevelMessage::Cluster { level, lock };
            core.outbox.send(node, PeerMessage::Level(message));
        }
    }

    /// As meta leader: goes on with a raise that an earlier leader has begun, or begins one if the
    /// node was told to.
    fn resume_rise(&mut self, core: &mut Core) {
        let Some(meta) = core.replicas.get(&ShardId::META) else { return };
        let (last, newest) = (meta.group.last().index, core.config.newest);
        if self.rise.is_some() || core.level >= newest || !meta.knows_its_past() {
            return;
        }
        let begun = self.lock;
        let knows =
            |node: &NodeId| self.fresh_level(core, *node).is_some_and(|it| it.newest >= newest);
        if begun > core.level {
            self.rise_to(core, begun, last);
        } else if core.config.auto_upgrade && core.links.keys().all(knows) {
            self.rise_to(core, newest, last);
        }
    }

    /// As meta leader: raises the meta group once every member has locked its directory.
    fn finish_rise(&mut self, core: &mut Core) {
        let Some(Rise { to, began, last }) = self.rise else { return };
        let is_locked = |node: &NodeId| {
            let heard = self.heard.get(node);
            heard.is_some_and(|(at, level)| *at >= began && level.lock >= to)
        };
        let Some(meta) = core.replicas.get(&ShardId::META) else { return };
        let term = meta.group.term();
        let is_ready = meta.knows_its_past() && meta.store_applied >= last;
        let is_due = is_ready && meta.raised_in != (term, to) && self.lock >= to;
        let is_early = planted!(RaisedBeforeAllLocked) && core.links.keys().any(is_locked);
        if is_due && (core.links.keys().all(is_locked) || is_early) {
            propose_level(core, ShardId::META, to);
        }
    }

    /// As leader of a shard below the level of the cluster: raises it.
    pub(crate) fn raise_shard(&mut self, core: &mut Core, shard: ShardId) {
        let level = core.level;
        let Some(replica) = core.replicas.get(&shard) else { return };
        let term = replica.group.term();
        if replica.level < level
            && replica.is_leader()
            && replica.raised_in != (term, level)
            && replica.knows_its_past()
        {
            propose_level(core, shard, level);
        }
    }

    /// An entry that sets the level of a shard was applied.
    pub(crate) fn on_level_raised(&mut self, core: &mut Core, shard: ShardId, level: FormatLevel) {
        lock_directory(core, level);
        if let Some(replica) = core.replicas.get_mut(&shard).filter(|it| it.level < level) {
            replica.level = level;
            mark!(LevelRaised);
        }
        if shard == ShardId::META {
            self.learn_level(core, level);
        }
    }

    /// Notes the level of the cluster. Shards that this node leads follow it.
    pub(crate) fn learn_level(&mut self, core: &mut Core, level: FormatLevel) {
        if level <= core.level {
            return;
        }
        core.level = level;
        self.rise = self.rise.filter(|rise| rise.to > level);
        core.outbox.push(Output::Event(Event::LevelRaised { level }));
        core.touched.extend(core.replicas.keys().copied());
    }

    /// Takes a message about levels.
    pub(crate) fn on_message(&mut self, core: &mut Core, from: NodeId, message: LevelMessage) {
        match message {
            LevelMessage::Cluster { level, lock } => {
                lock_directory(core, lock);
                self.learn_level(core, level);
                let own = LevelMessage::Member(self.own_level(core));
                core.outbox.send(from, PeerMessage::Level(own));
                if level < FormatLevel::OLDEST {
                    // The leader runs the last release, whose upgrade was never finalized, and rejects requests that
                    // this node relies on. Once it knows the level, all leaders raise their groups, as this node would.
                    let oldest = FormatLevel::OLDEST;
                    let request = LevelMessage::Cluster { level: oldest, lock: oldest };
                    core.outbox.send(from, PeerMessage::Level(request));
                }
            }
            LevelMessage::Member(level) => {
                self.heard.insert(from, (core.now, level));
                if core.is_meta_leader() {
                    self.finish_rise(core);
                }
            }
        }
    }

    /// As meta leader: writes the addresses of members that have moved into the log.
    pub(crate) fn propose_addresses(&mut self, core: &mut Core) {
        let Some(meta) = core.replicas.get(&ShardId::META) else { return };
        if !meta.knows_its_past() {
            return;
        }
        let is_heard = |node: NodeId| {
            let link = core.links.get(&node);
            node == core.config.id || link.is_some_and(|link| link.heard_at.is_some())
        };
        let members = core.map.iter().flat_map(|map| &map.members);
        let members = members.filter(|member| is_heard(member.id));
        let addresses = members.filter_map(|member| Some((member.id, core.address(member.id)?)));
        let located = &self.located;
        let moved = addresses.filter(|(node, address)| located.get(node) != Some(address));
        let moved: Vec<_> = moved.collect();
        if !moved.is_empty() {
            let command = Command::Meta(MetaCommand::Locate { addresses: moved.clone() });
            if core.propose_holding(ShardId::META, None, &command, Hold::Nothing).is_ok() {
                self.located.extend(moved);
            }
        }
    }

    /// Decides about the addresses in a newer map. Until the log has them, the own copy counts; then
    /// only what this process has heard from the members themselves.
    pub(super) fn keep_addresses(&mut self, core: &mut Core, map: &mut ClusterMap) {
        let Some(held) = &core.map else { return };
        // The lock shows whether the node has ever seen a log with addresses.
        if !core.identity.lock.logs_addresses() {
            return map.keep_addresses(held);
        }
        for member in &mut map.members {
            let heard = core.links.get(&member.id).and_then(|link| link.address.clone());
            let own = held.member(member.id).filter(|_| member.id == core.config.id);
            let known = heard.or_else(|| own.map(|own| own.address.clone()));
            let is_new = held.member(member.id).is_none_or(|held| held.address != member.address);
            match known {
                Some(known) => member.address = known,
                None if is_new => {
                    let (peer, address) = (member.id, member.address.clone());
                    core.outbox.push(Output::Connect { peer, address });
                }
                None => {}
            }
        }
    }
}

/// Keeps programs that do not know `level` from the data directory, durably.
fn lock_directory(core: &mut Core, level: FormatLevel) {
    if level > core.identity.lock && level <= core.config.newest {
        core.identity.lock = level;
        mark!(DirectoryLocked);
        core.outbox.push(Output::Store(StorageRequest::StoreIdentity(core.identity.clone())));
    }
}

/// Proposes to raise a shard to a level, once in a term. If the log takes nothing now, because too much waits
/// or the leadership is being handed over, this is tried again later.
fn propose_level(core: &mut Core, shard: ShardId, level: FormatLevel) {
    let proposed = core.propose_holding(shard, None, &Command::Level(level), Hold::Nothing);
    if let Some(replica) = core.replicas.get_mut(&shard).filter(|_| proposed.is_ok()) {
        replica.raised_in = (replica.group.term(), level);
        mark!(LevelProposed);
    }
}
