//! Deleting keys that the source does not have. Without `--delete-extra`, a migration deletes only what it wrote, and
//! only if the source deleted the key rather than lost it.

use kv_transfer::rdb::Event;
use kv_types::op::KeyRange;

use super::{Migration, SHOWN_MAX};
use crate::failure::Failure;
use crate::output::counted;
use crate::redis::journal::Entry;
use crate::redis::source::Break;
use crate::redis::target::{self, Name, shown};

/// The number of keys that are checked, and then deleted, at a time.
const BATCH_KEYS: usize = 1_024;

impl Migration<'_> {
    /// Returns those keys that exist in the cluster, each with whether this migration wrote its current value.
    fn ownership(&self, names: &[Name]) -> Result<Vec<(Name, bool)>, Failure> {
        let existing = self.target.versions(names)?;
        let commits = existing.iter().map(|(_, version)| Entry::Commit(*version));
        let copied: Vec<bool> = self.target.journal().contains_each(commits)?;
        Ok(existing.into_iter().map(|(name, _)| name).zip(copied).collect())
    }

    /// Deletes those of the keys that may be deleted, and returns their number.
    pub(super) fn delete(&mut self, names: &[Name]) -> Result<u64, Failure> {
        let mut count: u64 = 0;
        for batch in names.chunks(BATCH_KEYS) {
            for (name, is_copied) in self.ownership(batch)? {
                if is_copied || self.may_delete_extra {
                    self.target.take(Event::Key {
                        database: name.0,
                        name: name.1,
                        expires: None,
                    })?;
                    count += 1;
                } else if self.kept_warnings < SHOWN_MAX {
                    self.kept_warnings += 1;
                    self.warn(&format!(
                        "kept {}, whose last change was not made by this migration",
                        shown(&name)
                    ));
                }
            }
            self.target.store()?;
        }
        Ok(count)
    }

    pub(super) fn delete_extras(&mut self) -> Result<u64, Break> {
        self.sum_over_extras(Self::delete)
    }

    /// Stops if the source has restarted or failed over, and lacks copied keys: the cluster may have their only copy.
    pub(super) fn check_for_data_loss(&mut self) -> Result<(), Break> {
        if !self.may_delete_extra && !self.target.journal().contains(Entry::Server(&self.server))? {
            let lost: u64 = self.sum_over_extras(|migration, names| {
                Ok(migration.ownership(names)?.iter().filter(|(_, is_copied)| *is_copied).count()
                    as u64)
            })?;
            if lost > 0 {
                let what = format!(
                    "the source may have lost data in a restart or failover: it lacks {}",
                    counted(lost, "copied key")
                );
                let next = "Those keys are still in the cluster, and --compare lists them. \
                            Restore the source, or add --delete-extra to delete them.";
                return Err(Failure::Usage(what).after("an earlier copy", next).into());
            }
        }
        Ok(self.trust_server()?)
    }

    pub(super) fn trust_server(&self) -> Result<(), Failure> {
        // A server that hides its ID might have restarted at any time.
        self.target.journal().add((!self.server.is_empty()).then_some(Entry::Server(&self.server)))
    }

    /// Visits the keys that only the cluster has, and adds up the results.
    fn sum_over_extras(
        &mut self,
        visit: fn(&mut Self, &[Name]) -> Result<u64, Failure>,
    ) -> Result<u64, Break> {
        let mut sum: u64 = 0;
        for (database, keyspace) in self.target.databases() {
            let mut rest: Option<KeyRange> = Some(KeyRange::from(..).within(keyspace));
            while let Some((_, rows)) = target::list(self.target.session, &mut rest, None)? {
                let keys = rows.into_iter().map(|row| row.key.bytes).collect();
                for batch in self.source.missing(database, keys)?.chunks(BATCH_KEYS) {
                    sum += visit(self, batch)?;
                }
            }
        }
        Ok(sum)
    }
}
