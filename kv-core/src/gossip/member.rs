//! Knowledge of a node about another one, and the rule by which one of two beliefs wins.
//!
//! A belief about a node is an [`Entry`], and of two beliefs the one with the larger *weight* wins.
//! All nodes compare weights in the same way, so nodes that have received the same beliefs end up
//! with the same one, whatever the order was:
//!
//! 1. A newer generation wins. Only the node itself begins one: this is how it refutes.
//! 2. Within a generation `Left` wins: a node that left comes back only in a new generation.
//! 3. A newer heartbeat wins, because it was sent after the one on which the older belief is based.
//! 4. With the same heartbeat, `Down` wins over `Suspect`, and `Suspect` over `Alive`, so that an
//!    outdated "alive" about a dead node loses.
//!
//! Because of rule 3 a node with a bad connection does little harm: every node that has a newer
//! heartbeat refutes its false suspicions, not only the suspect.
//!
//! Liveness and record are separate. Heartbeats change every second, and an entry is enough for
//! them. The record changes rarely, and each of its values has the version of its last change.

use alloc::vec::Vec;

use kv_types::gossip::{Delta, Endpoint, Entry, Load, MemberState, Release, ShardLead, Value};
use kv_types::id::RecordVersion;
use kv_types::time::Instant;

use super::To;
use super::detector::{Criteria, Detector};

/// A value with the version of its last change.
#[derive(Clone, Debug)]
pub(super) struct Versioned<T> {
    pub(super) version: RecordVersion,
    pub(super) value: T,
}

impl<T: Default> Default for Versioned<T> {
    fn default() -> Self {
        Self { version: RecordVersion(0), value: T::default() }
    }
}

/// The record that a node publishes about itself.
#[derive(Clone, Debug)]
pub(super) struct Record {
    /// Grows with every change of a value.
    pub(super) version: RecordVersion,
    pub(super) endpoint: Versioned<Endpoint>,
    pub(super) release: Versioned<Release>,
    pub(super) load: Versioned<Load>,
    pub(super) map_version: Versioned<u64>,
    pub(super) leads: Versioned<Vec<ShardLead>>,
}

impl Record {
    pub(super) fn new(endpoint: Endpoint) -> Self {
        Self {
            version: RecordVersion(0),
            endpoint: Versioned { version: RecordVersion(0), value: endpoint },
            release: Versioned::default(),
            load: Versioned::default(),
            map_version: Versioned::default(),
            leads: Versioned::default(),
        }
    }

    /// All values that changed after `base`.
    pub(super) fn values_after(&self, base: RecordVersion) -> Vec<(RecordVersion, Value)> {
        let values = [
            (self.endpoint.version, Value::Endpoint(self.endpoint.value.clone())),
            (self.release.version, Value::Release(self.release.value.clone())),
            (self.load.version, Value::Load(self.load.value)),
            (self.map_version.version, Value::MapVersion(self.map_version.value)),
            (self.leads.version, Value::Leads(self.leads.value.clone())),
        ];
        values.into_iter().filter(|(version, _)| *version > base).collect()
    }

    /// Sets one value.
    pub(super) fn set(&mut self, version: RecordVersion, value: Value) {
        match value {
            Value::Endpoint(value) => self.endpoint = Versioned { version, value },
            Value::Release(value) => self.release = Versioned { version, value },
            Value::Load(value) => self.load = Versioned { version, value },
            Value::MapVersion(value) => self.map_version = Versioned { version, value },
            Value::Leads(value) => self.leads = Versioned { version, value },
        }
    }
}

/// The change that a new belief made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// No change: the known belief weighs as much or more.
    None,
    /// Another sign of life, as expected.
    Heartbeat,
    /// A new state or generation, which is news for others.
    News,
}

/// The knowledge of a node about another one.
///
/// `record.version` is 0 while all known values come from an earlier generation than
/// `entry.generation`. Those values stay until newer ones arrive.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) entry: Entry,
    pub(super) record: Record,
    pub(super) detector: Detector,
    /// The time at which the present state began, as seen here.
    pub(super) state_since: Instant,
}

impl Member {
    /// Creates a member that has just become known.
    pub(super) fn new(criteria: &Criteria, now: Instant, entry: Entry, endpoint: Endpoint) -> Self {
        let detector = Detector::new(criteria, now);
        Self { entry, record: Record::new(endpoint), detector, state_since: now }
    }

    /// Takes over a belief if it wins.
    pub(super) fn merge(&mut self, criteria: &Criteria, now: Instant, told: &Entry) -> Change {
        if !told.wins_over(&self.entry) {
            return Change::None;
        }
        let is_reborn = told.generation > self.entry.generation;
        let is_back = !self.entry.state.is_live() && told.state.is_live();
        if is_reborn || is_back {
            self.detector = Detector::new(criteria, now);
        } else if told.heartbeat > self.entry.heartbeat {
            self.detector.on_heartbeat(criteria, now);
        }
        let is_news = is_reborn || told.state != self.entry.state;
        if is_reborn {
            self.record.version = RecordVersion(0);
        }
        self.entry.generation = told.generation;
        self.entry.heartbeat = told.heartbeat;
        self.set_state(now, told.state);
        if is_news { Change::News } else { Change::Heartbeat }
    }

    /// Takes over the values of a delta whose entry was merged. A delta that is older than the
    /// known values, or leaves a gap behind them, changes nothing.
    pub(super) fn apply(&mut self, delta: Delta) {
        let held = self.record.version;
        let is_same_life = delta.entry.generation == self.entry.generation;
        if !is_same_life || delta.base > held || delta.version <= held {
            return;
        }
        for (version, value) in delta.values {
            if version > held {
                self.record.set(version, value);
            }
        }
        self.record.version = delta.version;
    }

    /// The destination of messages to the member.
    pub(super) fn to(&self) -> To {
        let address = self.record.endpoint.value.address.clone();
        To { node: Some(self.entry.node), address }
    }

    pub(super) fn set_state(&mut self, now: Instant, state: MemberState) {
        if state != self.entry.state {
            self.entry.state = state;
            self.state_since = now;
        }
    }
}
