//! Applies the requests of the etcd API.

use alloc::vec::Vec;

use bytes::Bytes;

use super::leases::{Lease, Timer};
use super::rows::Rows;
use super::txn::{Plan, Planner, Stop, require};
use super::{Phase, State};
use crate::access::UserId;
use crate::etcd::{self, Actor, Applied, Entry, Failure, Op, Retention, TTL_MAX, Write};
use crate::id::{KeyspaceId, Timestamp};
use crate::machine::view::ReadView;
use crate::machine::writer::Writer;
use crate::op::{Key, Value};
use crate::values::{Output, ValueError};
use crate::{codec, revision};

const TTL_MS_MAX: u64 = TTL_MAX.cast_unsigned() * 1_000;

impl<V: ReadView> Writer<'_, V> {
    pub(in crate::machine) fn run_etcd(
        &mut self,
        keyspace: KeyspaceId,
        Write { actor, elapsed_ms, op }: Write,
    ) -> Result<Result<Output, ValueError>, V::Error> {
        if let Err(error) = self.ledger.catalog.check_kept(keyspace) {
            return Ok(Err(error));
        }
        let mut plan = Plan::default();
        let failure: Option<Failure> =
            match self.plan_etcd(keyspace, (&actor, elapsed_ms), op, &mut plan) {
                Ok(()) => None,
                Err(Stop::Failed(failure)) => Some(failure),
                Err(Stop::Unreadable(error)) => return Err(error),
            };
        if failure.is_some() && !planted!(EtcdFailedTxnKeepsPut) {
            plan = Plan::default();
        }
        if let Some(settings) = self.ledger.catalog.get(keyspace).filter(|_| plan.growth > 0) {
            let used: u64 = self.ledger.usage.get(&keyspace).copied().unwrap_or(0);
            if let Err(error) = settings.check_room(used.saturating_add_signed(plan.growth)) {
                return Ok(Err(error));
            }
        }
        if let Some(state) = self.ledger.etcd.keyspaces.get(&keyspace) {
            plan.result.revision = match plan.writes.is_empty() {
                true => state.revision_at(self.commit_ts),
                false => state.next_revision(self.commit_ts),
            };
        }
        self.write_etcd_keys(keyspace, plan.writes)?;
        let result: Result<Applied, Failure> = failure.map_or(Ok(plan.result), Err);
        Ok(Ok(Output::Bytes(codec::encode(&result).into())))
    }

    /// Advances the lease clock, and revokes leases that have expired.
    pub(in crate::machine) fn expire_etcd_leases(
        &mut self,
        keyspace: KeyspaceId,
        elapsed_ms: u32,
    ) -> Result<(), V::Error> {
        let clock_ms: u64 = self.advance_lease_clock(elapsed_ms);
        let is_kept: bool = self.ledger.catalog.check_kept(keyspace).is_ok();
        let Some(mut rows) = self.etcd_rows(keyspace).filter(|_| is_kept) else { return Ok(()) };
        let keys: Vec<Bytes> = rows.expire(clock_ms)?;
        self.write_etcd_keys(keyspace, deletes(keys))
    }

    fn advance_lease_clock(&mut self, elapsed_ms: u32) -> u64 {
        if self.ledger.etcd.is_used() {
            self.ledger.etcd.lease_clock_ms += u64::from(elapsed_ms);
        }
        self.ledger.etcd.lease_clock_ms
    }

    fn write_etcd_keys(
        &mut self,
        keyspace: KeyspaceId,
        writes: Vec<(Bytes, Option<Bytes>)>,
    ) -> Result<(), V::Error> {
        self.etcd.is_request = true;
        self.lift_limits();
        for (bytes, string) in writes {
            let has_lease: bool =
                Entry::stored(Bytes::new(), 0, string.clone()).metadata.lease != 0;
            // The plan has checked all that could fail.
            _ = self.write(Key { keyspace, bytes }, self.commit_ts.into(), |slot, _| {
                slot.commit(string.map(Value::String), None)?;
                // Otherwise a lock could end while its holder's lease lasts.
                if has_lease {
                    slot.skip_default_ttl();
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    fn plan_etcd(
        &mut self,
        keyspace: KeyspaceId,
        (actor, elapsed_ms): (&Actor, u32),
        op: Op,
        plan: &mut Plan,
    ) -> Result<(), Stop<V::Error>> {
        let (at, clock_ms): (Timestamp, u64) =
            (self.commit_ts, self.advance_lease_clock(elapsed_ms));
        require(self.ledger.serves_etcd(keyspace), Failure::Inactive)?;
        if let Op::Activate { is_counted, first, retention } = op {
            return self.activate(keyspace, is_counted, first, retention);
        }
        let rows = self.etcd_rows(keyspace).filter(|rows| rows.state.phase == Phase::Ready);
        let rows: &mut Rows<'_, V> = &mut rows.ok_or(Stop::Failed(Failure::Inactive))?;
        match op {
            Op::Activate { .. } => {}
            Op::Txn { steps, previous_bytes_max } => {
                Planner::new(rows, plan, actor, at).run(&steps, previous_bytes_max)?;
            }
            Op::Compact(revision) => {
                require(revision > rows.state.compacted, Failure::Compacted)?;
                require(revision <= rows.state.revision_at(at), Failure::Future)?;
                rows.state.compact(revision, at);
            }
            Op::Grant { id, ttl_ms, replaces } => {
                require(id != 0 && ttl_ms <= TTL_MS_MAX, Failure::Invalid)?;
                require(replaces || rows.lease(id)?.is_none(), Failure::LeaseExists)?;
                rows.start_lease(id, actor.user, Timer::start(ttl_ms, clock_ms))?;
            }
            Op::Renew(id) => {
                let (old, Timer { ttl_ms, .. }) = rows.timed_lease(id, actor)?;
                let new = Lease { timer: Some(Timer::start(ttl_ms, clock_ms)), ..old };
                rows.replace_lease(id, Some(old), Some(new));
                plan.result.ttl_ms = ttl_ms;
            }
            Op::TimeToLive(id) => {
                let (_, timer) = rows.timed_lease(id, &Actor::default())?;
                plan.result.ttl_ms = timer.ttl_ms;
                plan.result.left_ms = timer.deadline_ms.saturating_sub(clock_ms + 1);
            }
            Op::Revoke(id) => {
                let (lease, _) = rows.timed_lease(id, actor)?;
                plan.writes = deletes(rows.revoke(id, lease)?);
            }
            Op::Link(id) => {
                let old: Option<Lease> = rows.lease(id)?;
                require(
                    id != 0 && old.is_none_or(|old| old.timer.is_none()),
                    Failure::LeaseExists,
                )?;
                require(!rows.is_converted(id)?, Failure::LeaseExists)?;
                let new = Lease { owner: Some(actor.user), ..old.unwrap_or_default() };
                rows.replace_lease(id, old, Some(new));
            }
            Op::Unlink(id) => {
                if let Some(lease) = rows.lease(id)?.filter(|lease| lease.timer.is_none()) {
                    plan.writes = deletes(rows.revoke(id, lease)?);
                }
            }
            Op::Convert { id, ttl_ms } => {
                require(ttl_ms <= TTL_MS_MAX, Failure::Invalid)?;
                let is_linked: bool = rows.lease(id)?.is_some_and(|lease| lease.timer.is_none());
                let mut is_allowed: bool = is_linked && !rows.is_converted(id)?;
                planted!(EtcdConversionRevivesLease, is_allowed = true);
                require(is_allowed, Failure::NoLease(id))?;
                rows.set_converted(id);
                rows.start_lease(id, actor.user, Timer::start(ttl_ms, clock_ms))?;
            }
        }
        Ok(())
    }

    fn activate(
        &mut self,
        keyspace: KeyspaceId,
        is_counted: bool,
        mut first: i64,
        retention: Retention,
    ) -> Result<(), Stop<V::Error>> {
        require(first < etcd::REVISION_MAX, Failure::Invalid)?;
        let (at, now): (Timestamp, i64) = (self.commit_ts, revision::of(self.commit_ts));
        if !self.ledger.etcd.keyspaces.contains_key(&keyspace) {
            let all = etcd::key_range(keyspace, &etcd::ALL);
            let has_keys: bool = self.visit(all, |_, _, _| Ok(false))?.is_some();
            if is_counted && has_keys {
                // Nobody has served these keys, so their past is no history.
                first = now;
            }
            let state = State::new((!is_counted || has_keys).then_some(now), has_keys);
            self.ledger.etcd.keyspaces.insert(keyspace, state);
        }
        let Some(mut rows) = self.etcd_rows(keyspace) else { return Ok(()) };
        rows.state.retention = retention;
        if !rows.state.is_counted {
            rows.state.compact(first.min(now), at);
        } else if first > rows.state.revision {
            rows.state.revision = first;
            rows.state.mod_revision_min = first;
            rows.state.compacted = first;
            // Running watches must list the keys again too.
            rows.state.floor = first;
        }
        // A small keyspace then needs no sweep.
        Ok(rows.fill()?)
    }
}

fn deletes(keys: Vec<Bytes>) -> Vec<(Bytes, Option<Bytes>)> {
    keys.into_iter().map(|key| (key, None)).collect()
}

impl State {
    /// `clock` is the current revision if revisions are to follow the clock.
    fn new(clock: Option<i64>, has_keys: bool) -> Self {
        Self {
            phase: if has_keys { Phase::Filling(etcd::ALL.start) } else { Phase::Ready },
            is_counted: clock.is_none(),
            key_count: 0,
            has_clients: false,
            revision: clock.unwrap_or(1),
            // As in etcd, where a new store can be compacted at revision 0.
            compacted: -1,
            mod_revision_min: 0,
            history_from: clock.unwrap_or(0),
            floor: clock.unwrap_or(0) + 1,
            next_floor: None,
            oldest: None,
            history_bytes: 0,
            retention: Retention::default(),
            timed_count: 0,
            linked_count: 0,
            deadline_from_ms: 0,
            has_expired: false,
        }
    }
}

impl<V: ReadView> Rows<'_, V> {
    /// Gives a lease an owner and a timer. An existing one keeps its keys.
    fn start_lease(&mut self, id: i64, owner: UserId, timer: Timer) -> Result<(), V::Error> {
        let old: Option<Lease> = self.lease(id)?;
        let new = Lease { owner: Some(owner), timer: Some(timer), ..old.unwrap_or_default() };
        self.replace_lease(id, old, Some(new));
        Ok(())
    }

    /// A lease that expires here, if the actor may use it.
    fn timed_lease(&mut self, id: i64, actor: &Actor) -> Result<(Lease, Timer), Stop<V::Error>> {
        let lease: Lease = self.lease(id)?.ok_or(Stop::Failed(Failure::NoLease(id)))?;
        let timer: Timer = lease.timer.ok_or(Stop::Failed(Failure::Linked))?;
        self.usable_lease(id, actor)?.map_err(Stop::Failed)?;
        Ok((lease, timer))
    }
}
