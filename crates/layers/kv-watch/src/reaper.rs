//! The end of leases that nobody renews.
//!
//! The reaper watches all leases, and so knows their deadlines. The marks of its watch are its clock, so it has seen
//! all renewals up to the time by which it judges. Its transaction checks the deadline again, so several do no harm.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use kv_task::{Store, join_all};
use kv_types::access::UserId;
use kv_types::feed::Change;
use kv_types::id::Timestamp;
use kv_types::lease::{self, LeaseId};

use crate::lease::{Leases, deadline};
use crate::watch::{Event, Start, Subject, Watch};

/// The leases that are ended at a time.
const ENDS_MAX: usize = 64;
/// The pause after a failure of the watch.
const PAUSE: Duration = Duration::from_millis(500);
/// The time after which a lease that could not be ended is tried again. Others have their turns meanwhile.
const RETRY_MS: u64 = 1_000;

/// A removed user's lease with less time left just expires. Its holder counts on that time, and may still be working.
const ORPHAN_GRACE_MS: u64 = 300_000;

/// The deadlines of all leases, in both directions.
#[derive(Default)]
struct Deadlines(BTreeMap<LeaseId, u64>, BTreeSet<(u64, LeaseId)>);

impl Deadlines {
    fn set(&mut self, id: LeaseId, new: Option<u64>) {
        self.0.remove(&id).map(|old| self.1.remove(&(old, id)));
        self.0.extend(new.map(|new| (id, new)));
        self.1.extend(new.map(|new| (new, id)));
    }

    /// The long leases of removed users. This visits each user once, not each lease.
    fn orphans(&self, now_ms: u64, is_removed: &impl Fn(UserId) -> bool) -> Vec<LeaseId> {
        let first = |user: UserId| LeaseId { user, number: 0 };
        let user_from = |user: u32| Some(self.0.range(first(UserId(user))..).next()?.0.user);
        let users = std::iter::successors(user_from(0), |user| user_from(user.0.checked_add(1)?));
        let leases = |user: UserId| self.0.range(first(user)..=LeaseId { user, number: u64::MAX });
        users
            .filter(|user| is_removed(*user))
            .flat_map(leases)
            .filter(|(_, at)| **at > now_ms + ORPHAN_GRACE_MS)
            .map(|(id, _)| *id)
            .take(ENDS_MAX)
            .collect()
    }

    fn follow(&mut self, version: Timestamp, Change { key, kind, value, .. }: &Change) {
        if let Some((id, _)) = LeaseId::of(key).filter(|(id, _)| id.key() == key) {
            self.set(id, kind.map(|_| deadline(version, value.as_deref().unwrap_or_default())));
        }
    }
}

impl<S: Store + 'static> Leases<S> {
    /// Ends the leases whose time is over, until the future is dropped. The store needs all rights.
    pub async fn reap(&self) -> Infallible {
        self.reap_with(|_| false).await
    }

    /// Like [`Leases::reap`], and also revokes the long leases of removed users, who cannot release their locks.
    pub async fn reap_with(&self, is_removed: impl Fn(UserId) -> bool) -> Infallible {
        loop {
            let Err(_) = self.reap_until_failure(&is_removed).await;
            self.store.sleep(PAUSE).await;
        }
    }

    async fn reap_until_failure(
        &self,
        is_removed: &impl Fn(UserId) -> bool,
    ) -> Result<Infallible, S::Error> {
        let subject = Subject::prefix(lease::LEASES);
        let mut watch: Watch<S> =
            Watch::begin(self.store.clone(), self.system, subject, Start::Snapshot).await?;
        let mut deadlines = Deadlines::default();
        loop {
            match watch.next().await? {
                Event::Snapshot(keys) => {
                    keys.iter().for_each(|(version, key)| deadlines.follow(*version, key))
                }
                Event::Commit(commit, _) => {
                    commit.changes.iter().for_each(|it| deadlines.follow(commit.version, it))
                }
                Event::Progress(cursor) => {
                    let now: u64 = cursor.version.millis();
                    let due = deadlines.1.iter().take_while(|(at, _)| *at <= now).take(ENDS_MAX);
                    let due: Vec<LeaseId> = due.map(|(_, id)| *id).collect();
                    // The watch tells of those that have ended.
                    due.iter().for_each(|id| deadlines.set(*id, Some(now + RETRY_MS)));
                    join_all(due.into_iter().map(|id| self.end(id, now)).collect()).await;
                    let orphans: Vec<LeaseId> = deadlines.orphans(now, is_removed);
                    join_all(orphans.into_iter().map(|id| self.end(id, u64::MAX)).collect()).await;
                    let next: u64 =
                        deadlines.1.first().map_or(u64::MAX, |(at, _)| at.saturating_sub(now));
                    watch.hurry(Duration::from_millis(next));
                }
            }
        }
    }
}
