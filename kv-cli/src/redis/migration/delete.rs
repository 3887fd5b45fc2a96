//! Deleting keys that the source does not have. Without `--delete-extra`, a migration deletes only what it wrote, and
//! only if the source deleted the key rather than lost it.

use indicatif::ProgressBar;
use kv_gate::Library;
use kv_transfer::rdb::Event;
use kv_transfer::record::quoted;
use kv_types::op::KeyRange;

use super::{Migration, SHOWN_MAX};
use crate::failure::Failure;
use crate::output::counted;
use crate::redis::compare::{hash_of, read_digest};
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
        let journal = self.target.journal();
        let mut copied: Vec<bool> = journal.contains_each(commits)?;
        if copied.contains(&false) {
            // The cluster itself changes the version of a hash when it removes expired fields.
            let hashes = existing.iter().map(|(name, _)| Entry::Fingerprint(hash_of(name)));
            for (at, had_expiries) in journal.contains_each(hashes)?.into_iter().enumerate() {
                if had_expiries && !copied[at] {
                    let (database, key) = &existing[at].0;
                    let read = read_digest(&self.target, *database, key)?;
                    let parts = read.fingerprints(*database).map(Entry::Fingerprint);
                    copied[at] = !journal.contains_each(parts)?.contains(&false);
                }
            }
        }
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

    /// Stops if the source has restarted or failed over, and lacks copied data: the cluster may have the only copy.
    pub(super) fn check_for_data_loss(&mut self) -> Result<(), Break> {
        let journal = self.target.journal();
        let has_copied: bool = journal.record_commits()?;
        if !has_copied || self.may_delete_extra || journal.contains(Entry::Server(&self.server))? {
            return Ok(self.trust_server()?);
        }
        let stop = |sign: &str, next: &'static str| {
            let what = format!("the source may have lost data in a restart or failover: it {sign}");
            Err(Failure::Usage(what).after("an earlier copy", next).into())
        };
        let next = "The cluster still has that data, and --compare lists the differences. \
                    Restore the source, or add --delete-extra to delete what it lacks.";
        let lost: u64 = self.sum_over_extras(|migration, names| {
            Ok(migration.ownership(names)?.iter().filter(|(_, is_copied)| *is_copied).count()
                as u64)
        })?;
        if lost > 0 {
            return stop(&format!("lacks {}", counted(lost, "copied key")), next);
        }
        let mut theirs = self.survey();
        self.read_libraries(&mut theirs)?;
        let ours = self.target.system_hash(Library::SOURCES)?;
        for (name, code) in &ours {
            if theirs.libraries.iter().all(|library| library.name != *name)
                && self.target.journal().contains(Entry::Library(code))?
            {
                return stop(&format!("lacks the copied library {}", quoted(name)), next);
            }
        }
        // An older value cannot be told from a newer one, so the user decides. Without an ID there is no sign of a
        // restart, and every ordinary write would stop the next copy.
        let has_other_code: bool =
            theirs.libraries.iter().any(|it| ours.get(&it.name) != Some(&it.source));
        if !self.may_roll_back
            && !self.server.is_empty()
            && (has_other_code || self.has_changed_keys()?)
        {
            let next = "The cluster still has that copy, and --compare lists the differences. \
                        Restore the source, or add --again if its data is current.";
            return stop("differs from what was copied", next);
        }
        Ok(self.trust_server()?)
    }

    /// Returns whether the two sides differ in any key that no other client has written in the cluster.
    fn has_changed_keys(&mut self) -> Result<bool, Break> {
        let mut comparison = self.comparison();
        comparison.run(&mut self.source, &self.target, &ProgressBar::hidden())?;
        let names: Vec<Name> = comparison.suspects.iter().map(|(name, _)| name.clone()).collect();
        let foreign: usize =
            self.ownership(&names)?.iter().filter(|(_, is_copied)| !is_copied).count();
        Ok(comparison.difference_count() > foreign as u64)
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
