//! Random transactions. Their comparisons use a recent state, so that both branches run.

use bytes::Bytes;
use kv_etcd::messages::{
    Compare, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, RequestOp, TxnRequest,
    compare_target, sort_order,
};

use super::model::State;
use crate::engine::{Draw as _, Rng};

pub(super) struct Requests<'a> {
    pub(super) rng: &'a mut Rng,
    pub(super) key_count: u64,
    pub(super) recent: &'a State,
    /// The value of all puts, which no other transaction has.
    pub(super) value: Bytes,
    pub(super) lease: i64,
}

impl Requests<'_> {
    fn one_in(&mut self, count: u64) -> bool {
        self.rng.below(count) == 0
    }

    fn key(&mut self) -> Bytes {
        format!("k/{}", self.rng.below(self.key_count)).into()
    }

    fn end(&mut self, rarity: u64) -> Bytes {
        match self.rng.below(2 * rarity) {
            0 => self.key(),
            1 => "k0".into(),
            _ => Bytes::new(),
        }
    }

    fn known(&self, key: &Bytes) -> KeyValue {
        self.recent.get(key).cloned().unwrap_or_default()
    }

    pub(super) fn txn(&mut self, depth: u32) -> TxnRequest {
        if self.one_in(2) {
            // Mostly the shapes that take one round trip.
            let key: Bytes = self.key();
            let (target, mod_revision) = (
                self.rng.below(4).min(compare_target::MOD as u64) as i32,
                self.known(&key).mod_revision,
            );
            let compare = self.one_in(2).then(|| Compare {
                key: key.clone(),
                target,
                mod_revision,
                ..Compare::default()
            });
            let mut success: Vec<RequestOp> = vec![self.write(key)];
            success.extend(self.one_in(2).then(|| self.range().into()));
            return TxnRequest {
                compare: Vec::from_iter(compare),
                success,
                failure: vec![self.range().into()],
            };
        }
        let compare: Vec<Compare> = (0..self.rng.below(3)).map(|_| self.compare()).collect();
        let [success, failure] =
            [4, 3].map(|max| (0..self.rng.below(max)).map(|_| self.op(depth)).collect());
        TxnRequest { compare, success, failure }
    }

    fn compare(&mut self) -> Compare {
        let (key, range_end): (Bytes, Bytes) = (self.key(), self.end(8));
        let KeyValue { create_revision, mod_revision, version, value, lease, .. } =
            self.known(&key);
        let (result, target) =
            (self.rng.below(8).saturating_sub(4) as i32, self.rng.below(5) as i32);
        Compare {
            result,
            target,
            key,
            version,
            create_revision,
            mod_revision,
            value,
            lease,
            range_end,
        }
    }

    fn op(&mut self, depth: u32) -> RequestOp {
        match (self.rng.below(8), self.key()) {
            (0, _) if depth < 2 => self.txn(depth + 1).into(),
            (0..4, _) => self.range().into(),
            (_, key) => self.write(key),
        }
    }

    fn write(&mut self, key: Bytes) -> RequestOp {
        let (prev_kv, ignore_value, ignore_lease) =
            (self.one_in(2), self.one_in(12), self.one_in(12));
        if self.one_in(5) {
            return DeleteRangeRequest { key, range_end: self.end(4), prev_kv }.into();
        }
        let value: Bytes = if ignore_value { Bytes::new() } else { self.value.clone() };
        let lease: i64 = if !ignore_lease && self.one_in(5) { self.lease } else { 0 };
        PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease }.into()
    }

    fn range(&mut self) -> RangeRequest {
        let (key, sort_order): (Bytes, i32) = (self.key(), self.rng.below(3) as i32);
        RangeRequest {
            min_mod_revision: if self.one_in(6) { self.known(&key).mod_revision } else { 0 },
            key,
            range_end: self.end(2),
            limit: self.rng.below(4) as i64,
            sort_order,
            sort_target: if sort_order == sort_order::NONE { 0 } else { self.rng.below(4) as i32 },
            keys_only: self.one_in(6),
            count_only: self.one_in(8),
            ..RangeRequest::default()
        }
    }
}
