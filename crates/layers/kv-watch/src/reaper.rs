//! Expires the leases that nobody renews.
//!
//! Cluster time skips an outage or runs fast after it, so it cannot be the only judge. The reaper also waits
//! out the TTL on its own monotonic clock, counted from when it first saw the lease's current version. That is later
//! than the holder sent the renewal, so the holder always gives up first. The reaper then ends only that version,
//! which also makes it safe to run several reapers.
//!
//! Watching, expiring and cleaning up run concurrently, as do the expiries of different leases, because any of them
//! can be blocked by another client's transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use kv_task::{Store, StoreError as _, catalog, race};
use kv_types::access::UserId;
use kv_types::cluster_time::ClusterTime;
use kv_types::feed::Change;
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::lease::{self, LeaseId};
use kv_types::planted;
use kv_types::time::Instant;

use crate::PAUSE;
use crate::dropped::Tombstone;
use crate::lease::{Ending, Leases, lease_of, running_time_left, time_left, ttl_of};
use crate::mutants::Mutant;
use crate::watch::{Event, Start, Subject, Watch};

/// The most expiries in flight: a quarter of the requests that a connection may have open.
const CONCURRENCY_MAX: usize = 256;
/// The pause after a failure, and the longest idle wait. No TTL is shorter, so a new lease is never noticed late.
const TICK: Duration = Duration::from_secs(1);
/// The most that a new reaper extends a lease. Otherwise a long lease would never expire if leaders change regularly.
const TAKEOVER_WAIT_MAX: Duration = Duration::from_secs(300);
/// A removed user's lease with less time left just expires. Its holder counts on that time, and may still be working.
const ORPHAN_GRACE: Duration = Duration::from_secs(300);

/// The newest known version of a lease.
#[derive(Clone, Copy)]
struct Timer {
    version: Timestamp,
    ttl: Duration,
    /// When to try to end the lease.
    due: Instant,
    /// True if its user was removed, so that it ends regardless of its TTL.
    is_orphan: bool,
}

/// The result of an attempt to expire a lease.
enum Attempt {
    Finished(Ending),
    RetryAfter(Duration),
}

#[derive(Default)]
struct Schedule {
    timers: BTreeMap<LeaseId, Timer>,
    /// The timers in due order, except those with an attempt in flight.
    queue: BTreeSet<(Instant, LeaseId)>,
    tombstones: BTreeSet<Tombstone>,
}

impl Schedule {
    fn remove(&mut self, id: LeaseId) {
        if let Some(old) = self.timers.remove(&id) {
            self.queue.remove(&(old.due, id));
        }
    }

    fn set(&mut self, id: LeaseId, timer: Timer) {
        self.remove(id);
        self.timers.insert(id, timer);
        self.queue.insert((timer.due, id));
    }

    /// Records a change seen at `now`. `snapshot_at` is the cluster time if the change is part of a snapshot.
    fn observe(
        &mut self,
        version: Timestamp,
        change: &Change,
        now: Instant,
        snapshot_at: Option<(Timestamp, &ClusterTime)>,
    ) {
        if let Some(tombstone) = Tombstone::parse(&change.key) {
            match change.kind {
                Some(_) => self.tombstones.insert(tombstone),
                None => self.tombstones.remove(&tombstone),
            };
        }
        let Some(id) = lease_of(&change.key) else { return };
        // A restarted watch repeats versions, which must not restart their timers.
        if self.timers.get(&id).is_some_and(|known| known.version >= version) {
            return;
        }
        if change.kind.is_none() {
            return self.remove(id);
        }
        let ttl: Duration = ttl_of(change.value.as_deref().unwrap_or_default());
        let mut wait: Duration = match snapshot_at {
            Some((at, time)) => {
                ttl.min(running_time_left(version, ttl, at, time) + TAKEOVER_WAIT_MAX)
            }
            None => ttl,
        };
        planted!(Mutant::ReaperTrustsClusterTime, wait = wait * 2 / 3);
        self.set(id, Timer { version, ttl, due: now + wait, is_orphan: false });
    }

    /// Makes the long leases of removed users due. This visits each remaining user once, not each lease.
    fn mark_orphans(
        &mut self,
        now: Instant,
        is_removed: &impl Fn(UserId) -> bool,
        is_shared: &impl Fn(LeaseId) -> bool,
    ) {
        let first = |user: UserId| LeaseId { user, number: 0 };
        let user_from = |user: u32| Some(self.timers.range(first(UserId(user))..).next()?.0.user);
        let users = std::iter::successors(user_from(0), |user| user_from(user.0.checked_add(1)?));
        let orphans: Vec<(LeaseId, Timer)> = users
            .filter(|user| is_removed(*user))
            .flat_map(|user| self.timers.range(first(user)..=LeaseId { user, number: u64::MAX }))
            .filter(|(id, timer)| timer.due > now + ORPHAN_GRACE && !is_shared(**id))
            .map(|(id, timer)| (*id, *timer))
            .collect();
        for (id, timer) in orphans {
            self.set(id, Timer { due: now, is_orphan: true, ..timer });
        }
    }

    fn pop_due(&mut self, now: Instant) -> Option<(LeaseId, Timer)> {
        self.queue.first().filter(|(due, _)| *due <= now)?;
        let (_, id) = self.queue.pop_first()?;
        Some((id, self.timers[&id]))
    }

    fn finish(&mut self, id: LeaseId, timer: Timer, attempt: Attempt, now: Instant) {
        // The watch may have reported a renewal or the end meanwhile.
        if self.timers.get(&id).is_none_or(|known| known.version != timer.version) {
            return;
        }
        match attempt {
            Attempt::Finished(Ending::Ended | Ending::Missing) => self.remove(id),
            Attempt::Finished(Ending::Renewed { version, ttl }) => {
                self.set(id, Timer { version, ttl, due: now + ttl, ..timer })
            }
            Attempt::RetryAfter(wait) => self.set(id, Timer { due: now + wait, ..timer }),
        }
    }
}

/// The three loops run in one task, so the mutex is never contended. It only makes the future `Send`.
fn locked(schedule: &Mutex<Schedule>) -> MutexGuard<'_, Schedule> {
    schedule.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Waits for any of the futures, and removes it.
async fn next_finished<F: Future>(running: &mut Vec<Pin<Box<F>>>) -> F::Output {
    poll_fn(|context| {
        for index in 0..running.len() {
            if let Poll::Ready(output) = running[index].as_mut().poll(context) {
                drop(running.remove(index));
                return Poll::Ready(output);
            }
        }
        Poll::Pending
    })
    .await
}

impl<S: Store + 'static> Leases<S> {
    /// Expires leases until the future is dropped. The store needs all permissions.
    pub async fn reap(&self) -> ! {
        self.reap_with(|_| false, |_| false, |_| false).await
    }

    /// Like [`Leases::reap`], and also revokes the long leases of removed users, who cannot release their locks.
    /// `is_shared` exempts those on which other users may have keys.
    /// `is_purged` tells which keyspaces can no longer be undropped, which only a node knows.
    pub async fn reap_with(
        &self,
        is_removed: impl Fn(UserId) -> bool,
        is_shared: impl Fn(LeaseId) -> bool,
        is_purged: impl Fn(KeyspaceId) -> bool,
    ) -> ! {
        let schedule = Mutex::<Schedule>::default();
        let watching = async {
            loop {
                let Err(_) = self.watch_leases(&schedule, &is_removed, &is_shared).await;
                self.store.sleep(TICK).await;
            }
        };
        let cleaning = async {
            loop {
                self.store.sleep(TICK).await;
                let tombstones: Vec<Tombstone> =
                    locked(&schedule).tombstones.iter().copied().collect();
                // The tombstones remain after a failure, so the next round retries.
                _ = self.resolve_tombstones(tombstones, &is_purged).await;
            }
        };
        race(watching, race(self.expire_leases(&schedule), cleaning)).await
    }

    async fn watch_leases(
        &self,
        schedule: &Mutex<Schedule>,
        is_removed: &impl Fn(UserId) -> bool,
        is_shared: &impl Fn(LeaseId) -> bool,
    ) -> Result<!, S::Error> {
        let began: Timestamp = catalog::timestamp(&self.store).await?;
        let time: ClusterTime = catalog::time(&self.store).await?;
        let subject = Subject::prefix(lease::LEASES);
        let mut watch: Watch<S> =
            Watch::begin(self.store.clone(), self.system, subject, Start::Snapshot).await?;
        locked(schedule).tombstones.clear();
        loop {
            let event: Event = match watch.next().await {
                Err(error) if error.may_pass() => {
                    self.store.sleep(PAUSE).await;
                    continue;
                }
                event => event?,
            };
            let (now, mut schedule) = (self.store.now(), locked(schedule));
            match event {
                Event::Snapshot(keys) => {
                    for (version, change) in &keys {
                        schedule.observe(*version, change, now, Some((began, &time)));
                    }
                }
                Event::Commit(commit, _) => {
                    for change in &commit.changes {
                        schedule.observe(commit.version, change, now, None);
                    }
                }
                Event::Progress(_) => schedule.mark_orphans(now, is_removed, is_shared),
            }
        }
    }

    async fn expire_leases(&self, schedule: &Mutex<Schedule>) -> ! {
        let mut running = Vec::new();
        loop {
            let now: Instant = self.store.now();
            while running.len() < CONCURRENCY_MAX
                && let Some((id, timer)) = locked(schedule).pop_due(now)
            {
                running.push(Box::pin(async move {
                    let attempt: Attempt =
                        self.expire(id, timer).await.unwrap_or(Attempt::RetryAfter(TICK));
                    locked(schedule).finish(id, timer, attempt, self.store.now());
                }));
            }
            planted!(
                Mutant::ReaperAwaitsAllExpiries,
                while !running.is_empty() {
                    next_finished(&mut running).await
                }
            );
            let has_room: bool = running.len() < CONCURRENCY_MAX;
            let wait: Duration = match locked(schedule).queue.first() {
                Some((due, _)) if has_room => due.saturating_since(now).min(TICK),
                _ => TICK,
            };
            race(next_finished(&mut running), self.store.sleep(wait)).await;
        }
    }

    async fn expire(&self, id: LeaseId, timer: Timer) -> Result<Attempt, S::Error> {
        // Clients are shown the remaining TTL in cluster time, so that must have run out too.
        let left: Duration =
            time_left(timer.version, timer.ttl, catalog::timestamp(&self.store).await?);
        if !left.is_zero() && !timer.is_orphan {
            return Ok(Attempt::RetryAfter(left.max(PAUSE)));
        }
        kv_types::mark!(LeaseExpiring);
        self.end(id, Some(timer.version)).await.map(Attempt::Finished)
    }
}

#[cfg(test)]
mod tests {
    use kv_types::values::Kind;

    use super::*;

    #[test]
    fn takeover_restarts_a_short_ttl_once_and_extends_a_long_one_by_five_minutes() {
        let id = LeaseId { user: UserId(0), number: 1 };
        for (ttl_s, age_s, expected_s) in [(20, 19, 20), (3_600, 3_000, 900), (3_600, 9_000, 300)] {
            let value = format!("{ttl_s}000").into();
            let change = Change::existing(id.key(), Kind::String, Some(value), None);
            let mut schedule = Schedule::default();
            for now in [Instant::ZERO, Instant::ZERO + TICK] {
                let snapshot_at = Timestamp::at_millis(age_s * 1_000);
                schedule.observe(
                    Timestamp(1),
                    &change,
                    now,
                    Some((snapshot_at, &ClusterTime::default())),
                );
            }
            let due: Instant = Instant::ZERO + Duration::from_secs(expected_s);
            assert_eq!(schedule.queue, BTreeSet::from([(due, id)]));
        }
    }
}
