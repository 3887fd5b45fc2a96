//! Choice of the versions that a flush or a compaction keeps.
//!
//! Each local id has a watermark, and some of its keyspaces have their own; there are no reads
//! below it. So of the versions of a key at
//! or below the watermark only the newest can still be seen. If that is a tombstone, it need not be
//! stored either, unless an older version lies deeper in the tree, in a table that the step does
//! not see. All versions above the watermark are kept.
//!
//! The rows of a [feed](kv_types::feed) have one version each, and go at its floor without a tombstone. Those of a
//! dropped feed go at the watermark of their local id.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_types::id::{KeyspaceId, LogIndex, Timestamp};
use kv_types::machine::Machine;

use super::key::{is_tombstone, local_id_of, prefix_of, version_of};

/// The last applied entry of each local id.
pub(super) type AppliedIndexes = Arc<BTreeMap<u32, LogIndex>>;

/// The oldest timestamps that can be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watermarks {
    /// Watermarks of single local ids.
    listed: BTreeMap<u32, Timestamp>,
    /// Watermark of all others.
    others: Timestamp,
    /// Watermarks of single keyspaces, by the first eight bytes of their stored keys.
    keyspaces: BTreeMap<u64, Timestamp>,
    /// The entries as of which these are the watermarks.
    pub(super) applied: AppliedIndexes,
}

impl Watermarks {
    /// One watermark for all local ids.
    pub fn everywhere(watermark: Timestamp) -> Self {
        let (listed, keyspaces, applied) = Default::default();
        Self { listed, others: watermark, keyspaces, applied }
    }

    /// Watermarks of some local ids. Only the newest versions of all others are read.
    pub fn of(listed: BTreeMap<u32, Timestamp>) -> Self {
        Self { listed, ..Self::everywhere(Timestamp::MAX) }
    }

    /// Takes the watermarks of a local id from its machine.
    pub fn follow(&mut self, local_id: u32, machine: &Machine) {
        self.listed.insert(local_id, machine.watermark());
        Arc::make_mut(&mut self.applied).insert(local_id, machine.applied().index);
        for (keyspace, watermark) in machine.other_watermarks() {
            self.keyspaces.insert(u64::from(local_id) << 32 | u64::from(keyspace.0), watermark);
        }
    }

    /// That of a local id.
    pub fn get(&self, local_id: u32) -> Timestamp {
        self.listed.get(&local_id).copied().unwrap_or(self.others)
    }

    /// That of a stored key.
    pub(super) fn of_key(&self, prefix: &[u8]) -> Timestamp {
        let place = prefix.first_chunk::<8>();
        let own = place.and_then(|place| self.keyspaces.get(&u64::from_be_bytes(*place)));
        own.copied().unwrap_or_else(|| self.get(local_id_of(prefix)))
    }
}

/// Returns true if a stored key is that of a row of a feed.
pub(super) fn is_of_feed(prefix: &[u8]) -> bool {
    prefix
        .first_chunk::<8>()
        .is_some_and(|place| KeyspaceId(u64::from_be_bytes(*place) as u32).is_of_feed())
}

/// Decides entry by entry, in key order.
#[derive(Debug)]
pub(super) struct Retention {
    watermarks: Watermarks,
    /// That of the last entry's local id.
    watermark: Timestamp,
    /// The key, without version, of the last entry.
    prefix: Vec<u8>,
    /// The version of the last entry.
    version: Option<u64>,
    /// True if the newest version at or below the watermark has come by.
    is_settled: bool,
    /// True if the last entry is a row of a feed.
    is_of_feed: bool,
}

impl Retention {
    pub(super) fn new(watermarks: Watermarks) -> Self {
        let (watermark, prefix) = (Timestamp(0), Vec::new());
        Self { watermarks, watermark, prefix, version: None, is_settled: false, is_of_feed: false }
    }

    /// Returns true if the last entry was a version of this key.
    pub(super) fn is_at(&self, prefix: &[u8]) -> bool {
        self.version.is_some() && self.prefix == prefix
    }

    /// The watermark of the last entry.
    pub(super) fn watermark(&self) -> Timestamp {
        self.watermark
    }

    /// Returns true if an entry is kept. `is_bottom` is true if no table outside of the step has
    /// older versions of the key.
    pub(super) fn keeps(
        &mut self,
        key: &[u8],
        value: &[u8],
        is_bottom: impl FnOnce(&[u8]) -> bool,
    ) -> bool {
        let prefix = prefix_of(key);
        let version = version_of(key);
        if !self.is_at(prefix) {
            self.begin_key(prefix);
        } else if self.version == Some(version) {
            // An older copy of the same version.
            return false;
        }
        self.version = Some(version);
        if version > self.watermark.0 {
            return true;
        }
        if self.is_settled || self.is_of_feed {
            return false;
        }
        self.is_settled = true;
        !(is_tombstone(value) && is_bottom(prefix))
    }

    fn begin_key(&mut self, prefix: &[u8]) {
        let place = prefix.first_chunk::<8>();
        // Most keys are of the same local id and keyspace as the one before.
        if self.version.is_none() || place.is_none() || self.prefix.first_chunk() != place {
            self.is_of_feed = is_of_feed(prefix);
            self.watermark = self.watermarks.of_key(prefix);
        }
        self.prefix.clear();
        self.prefix.extend_from_slice(prefix);
        self.is_settled = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stored entry of one key of a local id; a negative version is a tombstone.
    fn entry(local_id: u32, version: i64) -> (Vec<u8>, &'static [u8]) {
        let mut key = local_id.to_be_bytes().to_vec();
        key.extend_from_slice(b"key");
        key.extend_from_slice(&(!version.unsigned_abs()).to_be_bytes());
        (key, if version < 0 { &[0] } else { &[1] })
    }

    /// Checks the kept versions of one key; a negative number is a tombstone.
    #[track_caller]
    fn check(watermark: u64, is_bottom: bool, versions: &[i64], kept: &[i64]) {
        let mut retention = Retention::new(Watermarks::everywhere(Timestamp(watermark)));
        let keeps = |version: &i64| {
            let (key, value) = entry(5, *version);
            retention.keeps(&key, value, |_| is_bottom)
        };
        let found: Vec<_> = versions.iter().copied().filter(keeps).collect();
        assert_eq!(found, kept);
    }

    #[test]
    fn versions_collapse_at_the_watermark() {
        check(0, true, &[9, 7, -5, 3], &[9, 7, -5, 3]);
        check(6, true, &[9, 7, 5, 3], &[9, 7, 5]);
        check(9, true, &[9, 7, 5, 3], &[9]);
        check(6, false, &[9, 7, -5, 3], &[9, 7, -5]);
        check(6, true, &[9, 7, -5, 3], &[9, 7]);
        check(6, true, &[9, -7, 5, -3], &[9, -7, 5]);
        check(9, true, &[-9, 3], &[]);
        check(9, true, &[8, 8, 8], &[8]);
        check(1, true, &[8, 8, 2, 2], &[8, 2]);
    }

    #[test]
    fn each_local_id_has_its_own_watermark() {
        let listed = BTreeMap::from([(1, Timestamp(6)), (2, Timestamp(0)), (4, Timestamp(8))]);
        let mut retention = Retention::new(Watermarks::of(listed));
        let mut kept = Vec::new();
        for local_id in 0..=4 {
            for version in [9, 7, -5, 3] {
                let (key, value) = entry(local_id, version);
                if retention.keeps(&key, value, |_| true) {
                    kept.push((local_id, version));
                }
            }
        }
        let all_of_2 = [9, 7, -5, 3].map(|version| (2, version));
        let expected = [&[(0, 9), (1, 9), (1, 7)][..], &all_of_2, &[(3, 9), (4, 9), (4, 7)]];
        assert_eq!(kept, expected.concat());
    }

    #[test]
    fn rows_of_a_feed_go_at_its_floor_and_others_stay() {
        let mut watermarks = Watermarks::everywhere(Timestamp(9));
        watermarks.keyspaces.insert(0xe000_0001, Timestamp(5));
        let mut retention = Retention::new(watermarks);
        let mut keeps = |keyspace: u64, version: u64| {
            let key = [keyspace, version, !version].map(u64::to_be_bytes).concat();
            retention.keeps(&key, &[1], |_| false)
        };
        assert!(keeps(0xd000_0001, 5));
        assert_eq!([5, 6].map(|version| keeps(0xe000_0001, version)), [false, true]);
        assert_eq!([9, 10].map(|version| keeps(0xe000_0002, version)), [false, true]);
    }
}
