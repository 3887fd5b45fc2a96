//! An index of the watched ranges, so that a write wakes only its own watchers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::task::Waker;

use bytes::Bytes;
use kv_types::planted;

use crate::events::ChangedKeys;
use crate::mutants::Mutant;
use crate::span::{Span, common_length};

/// The watches that may have new events, each with a revision up to which it has none.
pub(crate) type Woken = BTreeMap<i64, i64>;

/// The mailbox of a stream or of a waiting contender.
#[derive(Default)]
pub(crate) struct Inbox {
    pub(crate) woken: Woken,
    pub(crate) waker: Option<Waker>,
}

impl Inbox {
    fn wake(&mut self, watch: i64, after: i64) {
        self.woken.entry(watch).or_insert(after);
        self.waker.take().into_iter().for_each(Waker::wake);
    }
}

/// The watches of a port, each named by its inbox and its id.
#[derive(Default)]
pub(crate) struct Subscribers {
    pub(crate) inboxes: BTreeMap<u64, Inbox>,
    /// The inboxes that wait for any new revision.
    pub(crate) followers: BTreeSet<u64>,
    spans: BTreeMap<(u64, i64), Span>,
    by_prefix: BTreeMap<Bytes, BTreeSet<(u64, i64)>>,
    last_inbox: u64,
}

impl Subscribers {
    pub(crate) fn open(&mut self) -> u64 {
        self.last_inbox += 1;
        self.inboxes.insert(self.last_inbox, Inbox::default());
        self.last_inbox
    }

    pub(crate) fn close(&mut self, inbox: u64) {
        while let Some((&watch, _)) = self.spans.range((inbox, i64::MIN)..=(inbox, i64::MAX)).next()
        {
            self.remove(watch);
        }
        self.inboxes.remove(&inbox);
        self.followers.remove(&inbox);
    }

    /// Adds a watch. It starts out woken, because it may have missed events.
    pub(crate) fn add(&mut self, watch @ (inbox, id): (u64, i64), span: Span) {
        self.by_prefix.entry(span.prefix()).or_default().insert(watch);
        self.spans.insert(watch, span);
        self.inboxes.entry(inbox).or_default().wake(id, i64::MIN);
    }

    pub(crate) fn remove(&mut self, watch @ (inbox, id): (u64, i64)) {
        let Some(prefix) = self.spans.remove(&watch).map(|span| span.prefix()) else { return };
        let watches: &mut BTreeSet<(u64, i64)> = self.by_prefix.entry(prefix.clone()).or_default();
        watches.remove(&watch);
        if watches.is_empty() {
            self.by_prefix.remove(&prefix);
        }
        self.inboxes.entry(inbox).or_default().woken.remove(&id);
    }

    /// Wakes the watches of keys that have changed after a revision.
    pub(crate) fn notify(&mut self, keys: &ChangedKeys, after: i64) {
        let mut candidates: BTreeMap<&Bytes, &BTreeSet<(u64, i64)>> = BTreeMap::new();
        for key in &keys.0 {
            // Each step finds a prefix of the key, or rules out all longer ones.
            let mut bound: Bound<&[u8]> = Bound::Included(key);
            while let Some((prefix, watches)) =
                self.by_prefix.range::<[u8], _>((Bound::Unbounded, bound)).next_back()
            {
                let length: usize = common_length(prefix, key);
                if length < prefix.len() {
                    planted!(Mutant::EtcdWatchNotWoken, break);
                    bound = Bound::Included(&key[..length]);
                    continue;
                }
                candidates.insert(prefix, watches);
                bound = Bound::Excluded(&key[..length]);
            }
        }
        for watch @ (inbox, id) in candidates.into_values().flatten() {
            if keys.concern(&self.spans[watch]) {
                self.inboxes.entry(*inbox).or_default().wake(*id, after);
            }
        }
        for inbox in std::mem::take(&mut self.followers) {
            self.inboxes.entry(inbox).or_default().waker.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Wakes all watches, because the events after a revision are unknown.
    pub(crate) fn notify_all(&mut self, after: i64) {
        for (inbox, id) in self.spans.keys() {
            self.inboxes.entry(*inbox).or_default().wake(*id, after);
        }
        self.interrupt();
    }

    /// Lets all inboxes look at the hub again.
    pub(crate) fn interrupt(&mut self) {
        self.inboxes.values_mut().flat_map(|inbox| inbox.waker.take()).for_each(Waker::wake);
    }
}
