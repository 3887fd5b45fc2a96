//! What a backup lacks. Its header lists that, so that it never passes for a complete one.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The name of [`Gap::Standby`], which no keyspace can have.
const STANDBY_NAME: &str = "@standby";

/// Something that is missing from a backup.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Gap {
    /// This keyspace was left out.
    Excluded(String),
    /// This keyspace was being restored.
    Unfinished(String),
    /// The cluster was a standby.
    Standby,
}

impl Gap {
    /// The word by which a user accepts it.
    pub fn name(&self) -> &str {
        match self {
            Self::Excluded(name) | Self::Unfinished(name) => name,
            Self::Standby => STANDBY_NAME,
        }
    }

    /// Returns whether a restore of this keyspace alone would be incomplete.
    pub(crate) fn affects(&self, keyspace: &str) -> bool {
        *self == Self::Standby || self.name() == keyspace
    }

    /// Describes the gaps whose names are not among `accepted`, and how to accept them; none if there are none.
    pub fn unaccepted<'a>(
        gaps: impl IntoIterator<Item = &'a Self>,
        accepted: &[String],
    ) -> Option<(String, String)> {
        let is_open = |gap: &&Self| accepted.iter().all(|name| name != gap.name());
        let gaps: Vec<&Self> = gaps.into_iter().filter(is_open).collect();
        let reasons: Vec<String> = gaps.iter().map(ToString::to_string).collect();
        let names: Vec<&str> = gaps.iter().map(|gap| gap.name()).collect();
        let what: String = format!("the backup is incomplete: {}", reasons.join("; "));
        let next: String = format!("To use it anyway, add --allow-incomplete {}.", names.join(","));
        (!gaps.is_empty()).then_some((what, next))
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Excluded(name) => write!(f, "keyspace '{name}' is excluded"),
            Self::Unfinished(name) => {
                write!(f, "keyspace '{name}' is from the middle of a restore, and may lack keys")
            }
            Self::Standby => f.write_str(
                "it is of a standby, which has no indexes, users or settings, and may have a part of a transaction",
            ),
        }
    }
}
