//! How log entries below [`FormatLevel::OLDEST`] are applied. No other code names such a level.
//!
//! No node proposes these entries any more, but every rule must stay. The replicas of an old data directory have
//! stopped at different positions of their log, so this program applies entries that an old release has already applied
//! elsewhere, and must reach the same state. The logs of 0.5.0 need the rules too, because they begin at level 0.

use crate::level::FormatLevel;

impl FormatLevel {
    /// Returns whether the state hash covers the state itself, rather than its encoding.
    pub(super) fn hashes_state(self) -> bool {
        self >= Self(1)
    }

    /// Returns whether a write of a transaction can be a script of typed updates.
    pub(super) fn runs_scripts(self) -> bool {
        self >= Self(1)
    }

    /// Returns whether a shard has a ledger, which counts freed bytes and is stored with its level.
    pub(super) fn has_ledger(self) -> bool {
        self >= Self(1)
    }

    /// Returns whether the log of the meta group records the addresses of members that have moved.
    pub fn logs_addresses(self) -> bool {
        self >= Self(1)
    }

    /// Returns whether a large string that is changed in part is stored in chunks.
    pub(super) fn chunks_strings(self) -> bool {
        self >= Self(3)
    }

    /// Returns whether a new password revokes the login tokens of its user.
    pub(super) fn revokes_login_tokens(self) -> bool {
        self >= Self(3)
    }

    /// Returns whether a shard counts its keys.
    pub(super) fn counts_keys(self) -> bool {
        self >= Self(3)
    }

    /// Returns whether retention skips the periods without writes.
    pub(super) fn skips_gaps(self) -> bool {
        self >= Self(4)
    }
}
