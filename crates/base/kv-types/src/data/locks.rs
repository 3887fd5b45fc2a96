//! Targets and modes of locks. Their table is `kv_core::locks`.

use core::ops::Bound;

use serde::{Deserialize, Serialize};

use crate::op::{Key, KeyRange};

/// The strength of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LockMode {
    /// For reading: any number of owners share it.
    Shared,
    /// For writing: no other owner has any lock on it.
    Exclusive,
}

impl LockMode {
    /// Returns whether two owners cannot have locks of these modes on the same key.
    pub fn conflicts_with(self, other: Self) -> bool {
        self == Self::Exclusive || other == Self::Exclusive
    }
}

/// The key or range that a lock covers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// One key.
    Key(Key),
    /// All keys of a range. Such a lock also keeps others from writing keys that do not exist yet,
    /// so that two reads of a range return the same keys (no phantoms).
    Range(KeyRange),
}

impl Target {
    /// Returns whether the target contains no key.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Key(_) => false,
            Self::Range(range) => range.is_empty(),
        }
    }

    /// Returns whether some key is in both. Neither the target nor `range` may be empty.
    #[doc(hidden)]
    pub fn overlaps(&self, range: &KeyRange) -> bool {
        match self {
            Self::Key(key) => range.contains(key),
            Self::Range(own) => {
                let begins_before = own.end.as_ref().is_none_or(|end| range.start < *end);
                begins_before && range.end.as_ref().is_none_or(|end| own.start < *end)
            }
        }
    }

    /// Returns whether all keys of the target are in `range`. The target must not be empty.
    #[doc(hidden)]
    pub fn is_within(&self, range: &KeyRange) -> bool {
        match self {
            Self::Key(key) => range.contains(key),
            Self::Range(own) => {
                let ends_within = match (&own.end, &range.end) {
                    (_, None) => true,
                    (None, Some(_)) => false,
                    (Some(own), Some(end)) => own <= end,
                };
                range.start <= own.start && ends_within
            }
        }
    }

    /// The bounds of the target in a map by key. The target must not be empty.
    #[doc(hidden)]
    pub fn bounds(&self) -> (Bound<&Key>, Bound<&Key>) {
        match self {
            Self::Key(key) => (Bound::Included(key), Bound::Included(key)),
            Self::Range(range) => {
                let end = range.end.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
                (Bound::Included(&range.start), end)
            }
        }
    }
}
