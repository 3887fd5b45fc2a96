//! Gossip: hints about the members, their liveness, and the records that they publish.
//!
//! Every node owns one record, with its address, program and load. Gossip spreads the records to
//! all nodes, and with them signs of life, from which every node judges the others.
//!
//! **Gossip only hints.** Only Raft decides about members, voters and the places of shards. A
//! member that is down here may be alive, and still counts in every quorum. These hints may direct
//! a request or a warning, but must not be used where an outdated one would do harm.
//!
//! ## Exchanges
//!
//! `fanout` times per interval, evenly spread, a node counts its heartbeat up and sends a digest to
//! a random live peer. A digest lists all known nodes with generation, state and heartbeat, and
//! from time to time the version of the record. The peer takes over newer facts, replies with facts
//! that are newer on its side, and asks for the records that it lacks, which come in a third
//! message ([`exchange`]). So two nodes know the same after each exchange, and all nodes after a
//! few rounds.
//!
//! Exchanges are cheap: the heartbeats, which change all the time, are part of the digest, and only
//! changed records need further messages.
//!
//! Now and then a digest goes to a member that is down, or to a seed address. This joins the halves
//! of a partition, and groups of nodes that have never been in contact. A node that knows no other
//! asks the seeds four times per interval; one seed is enough to find all nodes.
//!
//! ## News
//!
//! A new member, a new state or a new generation does not wait for the next interval: every node
//! that learns of it tells a few random peers at once, but only once. Nodes that miss it learn of
//! it by the exchanges.
//!
//! ## States
//!
//! - `Alive` to `Suspect`: phi crosses the threshold ([`detector`]), although the member was probed
//!   from halfway on. It is spread as news, so the first node that notices tells all.
//! - `Suspect` to `Down`: the suspicion has lasted for `down_after`. A member that is down stays a
//!   member.
//! - Back to `Alive`: a newer heartbeat, or a new generation of the node ([`member`]).
//! - `Left`: the node said so itself.
//!
//! A node that learns that others believe it to be suspect, down or left begins a new generation,
//! which wins over all beliefs about the old one. The same happens if others know a heartbeat that
//! it has not sent yet, because that is from an earlier process of the node. So gossip needs no
//! durable state. An owner that durably counts its restarts can pass the count as the first
//! generation, which saves this detour.
//!
//! Only the owner makes this module forget a member ([`Gossip::forget`],
//! [`Gossip::retain_members`]), once Raft has removed it. A tombstone then keeps out the beliefs
//! that others still have about it.
//!
//! ## Numbers
//!
//! The defaults are chosen for 50 nodes, an interval of 1 s and exponential delays with a mean of
//! 30 ms: with 10 % loss all nodes agree on a join, and suspect a crashed node, within 5 s; without
//! loss there are no false suspicions; a node sends at most 2 KiB per second. Tests check these
//! numbers.
//!
//! ## What this leaves out
//!
//! - Connections and addresses: the owner carries each message to its address, and names the sender
//!   of each message that arrives. In a node that is `node::members::gossip`.
//! - Two processes with one id: both would refute without end. Links refuse the second one.
//! - Probes through other nodes: heartbeats arrive through others anyway.
//! - Removal: a member stays down for as long as the owner does not forget it.
//! - Joining the cluster: a node that gossip finds is not a member by that.

mod config;
pub mod detector;
mod exchange;
mod member;

use alloc::collections::VecDeque;
use alloc::vec::Vec;

pub use config::{GossipConfig, GossipConfigError, GossipConfigErrors};
pub use kv_types::gossip::{
    ADDRESS_BYTES_MAX, Delta, Digest, Endpoint, Entry, GossipMessage, LEADS_MAX, Load,
    MESSAGE_BYTES_MAX, MemberState, Release, SOFTWARE_BYTES_MAX, ShardLead, Update, Value, Want,
};

use crate::tables::SortedMap;
use detector::Criteria;
use kv_types::id::{Address, Generation, Heartbeat, Incarnation, NodeId, RecordVersion, ShardId};
use kv_types::rng::Rng;
use kv_types::time::Instant;
use member::{Member, Record};

/// The most members that are known at a time; further ones are ignored.
pub const MEMBERS_MAX: usize = 1_024;

/// The most tombstones; the one that would end first makes room.
const TOMBSTONES_MAX: usize = 1_024;

/// Generations above this are ignored, so that there is always room for a refutation.
const GENERATION_MAX: Generation = Generation(1 << 48);

/// The number of peers to which each node passes on its news, which are rare and short. With six
/// peers the news miss one node in 400, or one in 200 if every tenth message is lost.
const NEWS_PEERS: usize = 6;

/// The most times per interval at which news are sent. Between them news are gathered, so that a
/// hundred changes at a time do not cost a hundred messages.
const NEWS_PER_INTERVAL_MAX: u32 = 10;

/// The number of probes of a silent member per interval, until it answers or is suspect.
const PROBES_PER_INTERVAL: u32 = 4;

/// The number of questions to seeds per interval, while no other node is known.
const SEARCHES_PER_INTERVAL: u32 = 4;

/// The destination of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct To {
    /// The receiver; none if only its address is known.
    pub node: Option<NodeId>,
    /// The address of the receiver.
    pub address: Address,
}

/// An output for the owner: a message to send, or a hint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send a message. It may get lost.
    Send {
        /// The destination.
        to: To,
        /// The message.
        message: GossipMessage,
    },
    /// A member is new, or is in another state. A hint.
    Changed {
        /// The member.
        node: NodeId,
        /// Its state.
        state: MemberState,
    },
    /// A member has another address than was known, or is new. A hint.
    Moved {
        /// The member.
        node: NodeId,
        /// The address that the member gives.
        address: Address,
    },
}

/// The facts that a node publishes about itself from its start on.
#[derive(Clone, Debug)]
pub struct Introduction {
    /// The node.
    pub node: NodeId,
    /// At least 1; larger than in every earlier process of the node if the owner can tell, else 1.
    pub generation: Generation,
    /// The life of its data directory.
    pub incarnation: Incarnation,
    /// The address of the node, at most [`ADDRESS_BYTES_MAX`] bytes.
    pub address: Address,
    /// The program that the node runs.
    pub release: Release,
}

/// The status of a member.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberStatus {
    /// The member.
    pub node: NodeId,
    /// Its generation.
    pub generation: Generation,
    /// Its state.
    pub state: MemberState,
    /// The phi of its silence: 0 to [`detector::PHI_MAX`]. 0 for a member that is down or left.
    pub phi: f64,
    /// The time of the last sign of life, or at which the member became known or came back.
    pub heard_at: Instant,
    /// Its last known sign of life.
    pub heartbeat: Heartbeat,
    /// Its incarnation and address.
    pub endpoint: Endpoint,
    /// The program that it runs.
    pub release: Release,
    /// Its load, as of some time ago.
    pub load: Load,
    /// The newest version of the cluster map that it knows.
    pub map_version: u64,
    /// The shards that it claims to lead.
    pub leads: Vec<ShardLead>,
}

/// News about a member, which are sent without a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum News {
    /// Its state or generation changed.
    State,
    /// It is new: the others need its record.
    Joined,
}

/// The gossip of one node.
///
/// The owner drains the outputs after every call, and calls [`Gossip::on_timeout`] at the time that
/// [`Gossip::poll_timeout`] returns; earlier calls are harmless.
///
/// - `members` holds neither this node nor a node with a tombstone.
/// - `own.state` is `Alive` until the node leaves. After that it sends no messages and ignores all
///   that arrive.
#[derive(Debug)]
pub struct Gossip {
    config: GossipConfig,
    criteria: Criteria,
    rng: Rng,
    own: Entry,
    record: Record,
    seeds: Vec<Address>,
    members: SortedMap<NodeId, Member>,
    /// Forgotten members, each with the time until which it is kept out.
    tombstones: SortedMap<NodeId, Instant>,
    news: SortedMap<NodeId, News>,
    /// The earliest time for the next news.
    news_at: Instant,
    next_tick: Instant,
    digest_count: u64,
    /// A load that is not published yet.
    pending_load: Option<Load>,
    /// The earliest time for the next change of the load.
    load_at: Instant,
    outputs: VecDeque<Output>,
    ignored_count: u64,
}

impl Gossip {
    /// Creates the gossip of the node `own`, which finds others at the addresses `seeds`; its own
    /// address may be among them. `seed` determines its random numbers. Drain the outputs
    /// afterwards.
    ///
    /// # Errors
    /// If the configuration is out of range. *Nothing was changed.*
    pub fn new(
        config: GossipConfig,
        own: Introduction,
        mut seeds: Vec<Address>,
        seed: u64,
        now: Instant,
    ) -> Result<Self, GossipConfigErrors> {
        config.validate()?;
        let Introduction { node, generation, incarnation, address, release } = own;
        seeds.retain(|seed| *seed != address);
        let mut gossip = Self {
            criteria: Criteria::new(config.clone()),
            config,
            rng: Rng::fork(seed, "gossip"),
            own: Entry {
                node,
                generation: Generation(generation.0.max(1)),
                state: MemberState::Alive,
                heartbeat: Heartbeat(0),
            },
            record: Record::new(Endpoint { incarnation, address: address.clone() }),
            seeds,
            members: SortedMap::new(),
            tombstones: SortedMap::new(),
            news: SortedMap::new(),
            news_at: now,
            next_tick: now,
            digest_count: 0,
            pending_load: None,
            load_at: now,
            outputs: VecDeque::new(),
            ignored_count: 0,
        };
        // Values of version 0 are never sent, so both get a version of their own.
        gossip.tell(Value::Endpoint(Endpoint { incarnation, address }));
        gossip.tell(Value::Release(release));
        gossip.on_timeout(now);
        Ok(gossip)
    }

    /// Handles a message. Foreign and malformed messages are ignored and counted.
    pub fn handle(&mut self, now: Instant, from: NodeId, message: GossipMessage) {
        let is_foreign = from == self.own.node || self.tombstones.contains_key(&from);
        if is_foreign || self.has_left() || !is_valid(&message) {
            self.ignored_count += 1;
            return;
        }
        match message {
            GossipMessage::Digest { address, digest } => {
                self.on_digest(now, from, address, &digest);
            }
            GossipMessage::Reply { update, wants } => self.on_reply(now, from, update, &wants),
            GossipMessage::Update(update) => self.on_update(now, update, News::Joined),
        }
        self.on_news_timeout(now);
    }

    /// Handles the time that [`Gossip::poll_timeout`] returned.
    pub fn on_timeout(&mut self, now: Instant) {
        if self.has_left() {
            return;
        }
        self.excuse_own_pause(now);
        self.on_tick_timeout(now);
        self.on_silence_timeout(now);
        self.on_news_timeout(now);
    }

    /// The next output; none if all are drained.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// The time at which to call [`Gossip::on_timeout`]; none once the node has left.
    pub fn poll_timeout(&self) -> Option<Instant> {
        if self.has_left() {
            return None;
        }
        let news = (!self.news.is_empty()).then_some(self.news_at);
        let silences = self.members.values().filter_map(|member| self.silence_at(member));
        silences.chain(news).chain([self.next_tick]).min()
    }

    /// Replaces the seeds, the addresses at which to look for unknown members.
    pub fn set_seeds(&mut self, mut seeds: Vec<Address>) {
        seeds.retain(|seed| *seed != self.record.endpoint.value.address);
        self.seeds = seeds;
    }

    /// Publishes the node's load. Changes are gathered for a load interval.
    pub fn set_load(&mut self, load: Load) {
        self.pending_load = Some(load);
    }

    /// Publishes the newest version of the cluster map that this node knows.
    pub fn set_map_version(&mut self, version: u64) {
        if self.record.map_version.value != version {
            self.tell(Value::MapVersion(version));
        }
    }

    /// Publishes the shards that this node leads, up to [`LEADS_MAX`] of them.
    pub fn set_leads(&mut self, mut leads: Vec<ShardLead>) {
        leads.truncate(LEADS_MAX);
        if self.record.leads.value != leads {
            self.tell(Value::Leads(leads));
        }
    }

    /// Tells all live members that this node leaves. After this it sends no messages and ignores
    /// all that arrive.
    pub fn leave(&mut self) {
        self.own.state = MemberState::Left;
        let farewell = Update { entries: Vec::from([self.own]), deltas: Vec::new() };
        for to in self.choose_live(MEMBERS_MAX) {
            self.send(to, GossipMessage::Update(farewell.clone()));
        }
    }

    /// Forgets a node that Raft has removed from the cluster. For the tombstone time no message
    /// brings it back, neither from others nor from the node itself.
    pub fn forget(&mut self, now: Instant, node: NodeId) {
        if node == self.own.node {
            return;
        }
        self.members.remove(&node);
        self.news.remove(&node);
        if self.tombstones.len() >= TOMBSTONES_MAX && !self.tombstones.contains_key(&node) {
            let first = self.tombstones.iter().min_by_key(|(_, until)| **until);
            if let Some(first) = first.map(|(node, _)| *node) {
                self.tombstones.remove(&first);
            }
        }
        self.tombstones.insert(node, now + self.config.tombstone_time);
    }

    /// Forgets all members except `members`, and removes the tombstones of those. To be called with
    /// the members of every new map.
    pub fn retain_members(&mut self, now: Instant, members: &[NodeId]) {
        self.tombstones.retain(|node, _| !members.contains(node));
        let strangers: Vec<_> =
            self.members.keys().filter(|node| !members.contains(node)).copied().collect();
        for node in strangers {
            self.forget(now, node);
        }
    }

    /// All known members but this node, by id.
    pub fn members(&self, now: Instant) -> impl Iterator<Item = MemberStatus> {
        self.members.values().map(move |member| self.status(now, member))
    }

    /// The status of `node`; none if it is unknown.
    pub fn member(&self, now: Instant, node: NodeId) -> Option<MemberStatus> {
        self.members.get(&node).map(|member| self.status(now, member))
    }

    /// The state of `node`; none if it is unknown. Cheap.
    pub fn state(&self, node: NodeId) -> Option<MemberState> {
        self.members.get(&node).map(|member| member.entry.state)
    }

    /// The live members that know a cluster map newer than `version`, by id. A hint.
    pub fn members_with_newer_map(&self, version: u64) -> impl Iterator<Item = NodeId> {
        let newer = self.members.iter().filter(move |(_, member)| {
            member.entry.state.is_live() && member.record.map_version.value > version
        });
        newer.map(|(node, _)| *node)
    }

    /// The live member that claims to lead `shard`, under the newest placement if several do. A
    /// hint.
    pub fn leader_of(&self, shard: ShardId) -> Option<NodeId> {
        let live = self.members.iter().filter(|(_, member)| member.entry.state.is_live());
        let leads = live.filter_map(|(node, member)| {
            let lead = member.record.leads.value.iter().find(|lead| lead.shard == shard)?;
            Some((lead.epoch, *node))
        });
        leads.max().map(|(_, node)| node)
    }

    /// This node's generation.
    pub fn generation(&self) -> Generation {
        self.own.generation
    }

    /// Messages and entries that were ignored because they were foreign or malformed.
    pub fn ignored_count(&self) -> u64 {
        self.ignored_count
    }

    fn status(&self, now: Instant, member: &Member) -> MemberStatus {
        let Entry { node, generation, state, heartbeat, .. } = member.entry;
        let record = member.record.clone();
        MemberStatus {
            node,
            generation,
            state,
            phi: if state.is_live() { member.detector.phi(&self.criteria, now) } else { 0.0 },
            heard_at: member.detector.heard_at(),
            heartbeat,
            endpoint: record.endpoint.value,
            release: record.release.value,
            load: record.load.value,
            map_version: record.map_version.value,
            leads: record.leads.value,
        }
    }

    fn has_left(&self) -> bool {
        self.own.state == MemberState::Left
    }

    fn tell(&mut self, value: Value) {
        let version = RecordVersion(self.record.version.0 + 1);
        self.record.version = version;
        self.record.set(version, value);
    }

    fn send(&mut self, to: To, message: GossipMessage) {
        self.outputs.push_back(Output::Send { to, message });
    }

    /// Suspects no member for the silence during a pause of this node itself. After more than an
    /// interval without a call, no heartbeat could have been noticed.
    fn excuse_own_pause(&mut self, now: Instant) {
        if now <= self.next_tick + self.config.interval {
            return;
        }
        for member in self.members.values_mut() {
            member.detector.grant_grace(&self.criteria, now);
            if member.entry.state == MemberState::Suspect {
                member.state_since = now;
            }
        }
    }

    /// When the next exchange is due, counts up the heartbeat and begins one.
    fn on_tick_timeout(&mut self, now: Instant) {
        if now < self.next_tick {
            return;
        }
        self.tombstones.retain(|_, until| now < *until);
        if self.members.is_empty() {
            // The heartbeat stays as it is. If others remember an earlier process of this node,
            // they know a larger heartbeat, and so this node notices it.
            self.next_tick = now + self.config.interval / SEARCHES_PER_INTERVAL;
            self.contact_seed(|_| true);
            return;
        }
        self.next_tick = now + self.config.interval / self.config.fanout;
        self.own.heartbeat = Heartbeat(self.own.heartbeat.0 + 1);
        self.tell_load(now);
        for to in self.choose_live(1) {
            self.send_digest(to);
        }
        self.contact_lost();
    }

    fn tell_load(&mut self, now: Instant) {
        if now >= self.load_at
            && let Some(load) = self.pending_load.take_if(|load| *load != self.record.load.value)
        {
            self.load_at = now + self.config.load_interval;
            self.tell(Value::Load(load));
        }
    }

    /// Now and then begins an exchange with a member that is down, the more often the more members
    /// are down; and with a seed that is no live member, about `fanout` times per interval in the
    /// whole cluster.
    fn contact_lost(&mut self) {
        let addresses = |is_wanted: fn(MemberState) -> bool| -> Vec<_> {
            let wanted = self.members.values().filter(|member| is_wanted(member.entry.state));
            wanted.map(Member::to).collect()
        };
        let live = addresses(MemberState::is_live);
        let mut down = addresses(|state| state == MemberState::Down);
        let odds = live.len() as u64 + 1;
        if self.rng.below(odds) < down.len() as u64 {
            let chosen = self.rng.below(down.len() as u64) as usize;
            self.send_digest(down.swap_remove(chosen));
        }
        if self.rng.below(odds) == 0 {
            self.contact_seed(|seed| live.iter().all(|to| to.address != *seed));
        }
    }

    fn contact_seed(&mut self, is_wanted: impl Fn(&Address) -> bool) {
        let mut wanted: Vec<_> =
            self.seeds.iter().filter(|seed| is_wanted(seed)).cloned().collect();
        if !wanted.is_empty() {
            let chosen = self.rng.below(wanted.len() as u64) as usize;
            self.send_digest(To { node: None, address: wanted.swap_remove(chosen) });
        }
    }

    /// Up to `count` different live members, drawn at random.
    fn choose_live(&mut self, count: usize) -> Vec<To> {
        let mut live: Vec<_> =
            self.members.values().filter(|member| member.entry.state.is_live()).collect();
        let count = count.min(live.len());
        let mut chosen = Vec::with_capacity(count);
        for _ in 0..count {
            let at = self.rng.below(live.len() as u64) as usize;
            chosen.push(live.swap_remove(at).to());
        }
        chosen
    }

    /// The time at which the member's silence has a consequence, if it lasts.
    fn silence_at(&self, member: &Member) -> Option<Instant> {
        match member.entry.state {
            MemberState::Alive => {
                Some(member.detector.probe_at().min(member.detector.suspect_at()))
            }
            MemberState::Suspect => Some(member.state_since + self.config.down_after),
            MemberState::Down | MemberState::Left => None,
        }
    }

    /// Probes or suspects members whose silence is too surprising, and marks members as down that
    /// were suspect for too long.
    fn on_silence_timeout(&mut self, now: Instant) {
        let silent = self
            .members
            .values()
            .filter(|member| self.silence_at(member).is_some_and(|at| at <= now));
        let silent: Vec<_> = silent.map(|member| member.entry.node).collect();
        for node in silent {
            self.on_silent(now, node);
        }
    }

    fn on_silent(&mut self, now: Instant, node: NodeId) {
        let Some(member) = self.members.get_mut(&node) else {
            return;
        };
        let is_suspect = member.entry.state == MemberState::Suspect;
        if !is_suspect && now < member.detector.suspect_at() {
            member.detector.on_probe(now, self.config.interval / PROBES_PER_INTERVAL);
            let (to, entry) = (member.to(), member.entry);
            return self.send_probe(to, entry);
        }
        let state = if is_suspect { MemberState::Down } else { MemberState::Suspect };
        member.set_state(now, state);
        self.news.insert(node, News::State);
        self.outputs.push_back(Output::Changed { node, state });
        // The member itself can refute this soonest.
        let accusation = Update { entries: Vec::from([member.entry]), deltas: Vec::new() };
        let to = member.to();
        self.send(to, GossipMessage::Update(accusation));
    }

    fn on_news_timeout(&mut self, now: Instant) {
        if !self.news.is_empty() && now >= self.news_at {
            self.send_news();
            self.news_at = now + self.config.interval / NEWS_PER_INTERVAL_MAX;
        }
    }
}

/// Returns whether all parts of a message are within their bounds.
fn is_valid(message: &GossipMessage) -> bool {
    let is_valid_entry = |entry: &Entry| {
        entry.node > NodeId(0) && (Generation(1)..=GENERATION_MAX).contains(&entry.generation)
    };
    let is_valid_delta = |delta: &Delta| {
        is_valid_entry(&delta.entry) && delta.values.iter().all(|(_, value)| value.is_valid())
    };
    match message {
        GossipMessage::Digest { address, digest } => {
            address.0.len() <= ADDRESS_BYTES_MAX && digest.entries.iter().all(is_valid_entry)
        }
        GossipMessage::Reply { update, .. } | GossipMessage::Update(update) => {
            update.entries.iter().all(is_valid_entry) && update.deltas.iter().all(is_valid_delta)
        }
    }
}
