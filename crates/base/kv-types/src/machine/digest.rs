//! The input of the hash that replicas compare, from level 1 on.
//!
//! It covers the change that an entry makes to the state, in a form that is written down here and
//! depends on no type's encoding. So two releases whose types differ agree on it.
//!
//! **To add a field:** write it behind what is there, with a tag of its own, and only where it
//! differs from what every earlier entry meant. A release that lacks the field then hashes the same
//! as long as nobody uses it.

use alloc::vec::Vec;

use super::ledger::Ledger;
use super::{WriteBatch, encode_value};
use crate::cluster::{ClusterMap, MemberState, ShardEntry};
use crate::group::Configuration;
use crate::id::{Address, LogId, NodeId, RequestId, SessionId, ShardId};
use crate::op::{Key, KeyRange, WriteResult};
use crate::storage::outcome::Outcome;
use crate::txn::{Part, Prepared, TxnId, TxnOutcome};
use crate::values::Datum;

/// The hash's input in the making.
pub(super) struct Digest<'a>(pub(super) &'a mut Vec<u8>);

impl Digest<'_> {
    /// An entry with its outcome and its rows.
    pub(super) fn entry(&mut self, id: LogId, batch: &WriteBatch, outcome: &Outcome) {
        self.number(id.term.0);
        self.number(id.index.0);
        self.outcome(outcome);
        for write in &batch.writes {
            self.key(&write.key);
            self.number(write.version.0);
            self.bytes(&encode_value(write.value.as_ref()));
        }
    }

    /// The counts of a shard's accounts.
    pub(super) fn ledger(&mut self, ledger: &Ledger) {
        let Ledger { catalog, last_generation, due_count, garbage, .. } = ledger;
        let numbers = [catalog.version, *last_generation, *due_count, garbage.start, garbage.end];
        numbers.into_iter().for_each(|number| self.number(number));
        if ledger.derived.schema.version > 0 {
            self.bytes(b"schema");
            self.number(ledger.derived.schema.version);
        }
        if let Some(zones) = &ledger.zones {
            self.bytes(b"zones");
            self.number(zones.version.0);
        }
        if let Some(access) = &ledger.access {
            self.bytes(b"access");
            self.number(access.version);
        }
        if let Some(time) = &ledger.time {
            self.bytes(b"time");
            self.number(time.lag_ms.unwrap_or(u64::MAX));
            self.number(time.gains.last().map_or(0, |gain| gain.gained_ms));
        }
        if ledger.etcd.is_used() {
            self.bytes(b"etcd");
            self.number(ledger.etcd.row_version);
            self.number(ledger.etcd.lease_clock_ms);
        }
        if let Some(gap) = ledger.gaps.all().last() {
            self.bytes(b"gaps");
            self.number(gap.to_ms);
            self.number(ledger.gaps.all().len() as u64);
        }
    }

    fn outcome(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::None | Outcome::Local(_) => self.number(0),
            Outcome::Written(result) => {
                self.number(1);
                self.result(result);
            }
            Outcome::SessionExpired => self.number(2),
            Outcome::Superseded => self.number(3),
            Outcome::SessionOpened(session) => {
                self.number(4);
                self.session(session);
            }
            Outcome::MapChanged(map) => {
                self.number(5);
                self.map(map);
            }
            Outcome::MemberAdded { id, map } => {
                self.number(6);
                self.number(id.0);
                self.map(map);
            }
            // A refusal changes nothing, whatever its words.
            Outcome::MetaRefused(_) => self.number(7),
            Outcome::BoundRaised { before, bound } => {
                self.number(8);
                self.number(before.0);
                self.number(bound.0);
            }
            Outcome::WatermarkRaised { watermark } => {
                self.number(9);
                self.number(watermark.0);
            }
            Outcome::Prepared { txn, min_commit, prepared } => {
                self.number(10);
                self.txn(txn);
                self.number(min_commit.0);
                prepared.iter().for_each(|prepared| self.prepared(prepared));
            }
            Outcome::Decided { txn, outcome, participants } => {
                self.number(11);
                self.txn(txn);
                self.number(match outcome {
                    TxnOutcome::Aborted => 0,
                    TxnOutcome::Committed { commit_ts } => commit_ts.0,
                });
                self.list(participants, |digest, shard: &ShardId| digest.number(shard.0.into()));
            }
            Outcome::Finished { txn } => {
                self.number(12);
                self.txn(txn);
            }
            Outcome::Forgotten { txns } => {
                self.number(13);
                self.list(txns, Self::txn);
            }
            Outcome::LevelRaised { level } => {
                self.number(14);
                self.number(level.0.into());
            }
        }
    }

    fn result(&mut self, result: &WriteResult) {
        match result {
            WriteResult::Put { version } => {
                self.number(0);
                self.number(version.0);
            }
            WriteResult::Delete { existed } => {
                self.number(1);
                self.number((*existed).into());
            }
            WriteResult::Cas { applied, version } => {
                self.number(2);
                self.number((*applied).into());
                self.number(version.map_or(0, |version| version.0));
            }
            // The rows show all that an update has done.
            WriteResult::Done(done) => {
                self.number(3);
                self.number(done.result.as_ref().map_or_else(|error| error.kind as u64, |_| 0));
            }
        }
    }

    fn prepared(&mut self, Prepared { request, anchor, part, min_commit: _ }: &Prepared) {
        let Part { reads, writes, ranges } = part;
        self.request(request);
        self.number(anchor.0.into());
        self.list(reads, Self::key);
        self.list(writes, |digest, write| {
            digest.key(&write.key);
            let value = write.value.clone().map(Datum::from);
            digest.bytes(&encode_value(value.as_ref()));
        });
        self.list(ranges, |digest, KeyRange { start, end }| {
            digest.key(start);
            digest.number(end.is_some().into());
            end.iter().for_each(|end| digest.key(end));
        });
    }

    /// The members of a group.
    pub(super) fn configuration(&mut self, configuration: &Configuration) {
        let Configuration { epoch, voters, outgoing, learners } = configuration;
        self.number(epoch.0);
        [voters, outgoing, learners].into_iter().for_each(|nodes| self.nodes(nodes));
    }

    fn map(&mut self, map: &ClusterMap) {
        let ClusterMap { cluster, version, members, removed, next_node, replica_count, shards } =
            map;
        self.bytes(&cluster.0.to_le_bytes());
        self.number(version.0);
        self.number(next_node.0);
        self.number((*replica_count).into());
        self.list(members, |digest, member| {
            digest.place(member.id, member.incarnation.0, &member.address);
            digest.number(match member.state {
                MemberState::Active => 0,
                MemberState::Leaving => 1,
            });
        });
        self.list(removed, |digest, member| {
            digest.place(member.id, member.incarnation.0, &member.address);
        });
        self.list(shards, Self::shard);
    }

    fn shard(&mut self, entry: &ShardEntry) {
        let ShardEntry { shard, epoch, voters, outgoing, learners, .. } = entry;
        let ShardEntry { goal, target, withdrawn, leader, .. } = entry;
        self.number(shard.0.into());
        self.number(epoch.0);
        [voters, outgoing, learners, goal, withdrawn].into_iter().for_each(|it| self.nodes(it));
        self.number(target.is_some().into());
        target.iter().for_each(|target| self.nodes(target));
        self.number(leader.map_or(0, |leader| leader.0));
    }

    fn place(&mut self, id: NodeId, incarnation: u64, address: &Address) {
        self.number(id.0);
        self.number(incarnation);
        self.bytes(address.0.as_bytes());
    }

    fn nodes<'a>(
        &mut self,
        nodes: impl IntoIterator<Item = &'a NodeId, IntoIter: ExactSizeIterator>,
    ) {
        self.list(nodes, |digest, node| digest.number(node.0));
    }

    fn txn(&mut self, TxnId { session, number }: &TxnId) {
        self.session(session);
        self.number(*number);
    }

    fn request(&mut self, RequestId { session, sequence, acked_below }: &RequestId) {
        self.session(session);
        self.number(*sequence);
        self.number(*acked_below);
    }

    fn session(&mut self, SessionId { opened_ts, nonce }: &SessionId) {
        self.number(opened_ts.0);
        self.number(*nonce);
    }

    fn key(&mut self, key: &Key) {
        self.number(key.keyspace.0.into());
        self.bytes(&key.bytes);
    }

    fn list<'a, T: 'a>(
        &mut self,
        items: impl IntoIterator<Item = &'a T, IntoIter: ExactSizeIterator>,
        mut write: impl FnMut(&mut Self, &'a T),
    ) {
        let items = items.into_iter();
        self.number(items.len() as u64);
        items.for_each(|item| write(self, item));
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    fn number(&mut self, number: u64) {
        self.0.extend_from_slice(&number.to_le_bytes());
    }
}
