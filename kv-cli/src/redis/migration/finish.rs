//! The end of a migration: checking that the writers have stopped and that both sides are equal.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use super::{Migration, RETRY_PAUSE, ROUND, SHOWN_MAX};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::counted;
use crate::redis::compare::Comparison;
use crate::redis::follower::{Changes, Follower};
use crate::redis::journal::Entry;
use crate::redis::source::Break;
use crate::redis::survey::clause;
use crate::{progress, temporary};

/// The shortest time for which the source is watched. A small comparison would fit between two writes.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// The number of times that differing keys are compared again.
const LOOKS: usize = 3;

impl Migration<'_> {
    pub(super) fn comparison(&self) -> Comparison {
        Comparison { skips_unfit: self.args.skip_unfit, ..Comparison::default() }
    }

    /// Compares both sides. Also returns the number of writes that a follower has seen meanwhile.
    pub(super) fn compare(
        &mut self,
        follower: Option<&Follower>,
    ) -> Result<(Comparison, u64), Break> {
        let (mut comparison, mut write_count) = (self.comparison(), 0_u64);
        let bar = progress::bar(self.target.session.style.format, "keys compared", None);
        comparison.run(&mut self.source, &self.target, &bar)?;
        for look in 0..LOOKS {
            thread::sleep(if look == 0 { ROUND } else { RETRY_PAUSE });
            if let Some(follower) = follower {
                write_count += self.count_writes(follower)?;
            }
            comparison.look_again(&mut self.source, &self.target)?;
            if comparison.difference_count() == 0 || write_count > 0 {
                break;
            }
        }
        Ok((comparison, write_count))
    }

    /// Catches up with the source, and returns the number of changes that were not expiries.
    fn count_writes(&mut self, follower: &Follower) -> Result<u64, Break> {
        let goal: u64 = self.source_offset()?;
        loop {
            let mut changes: Changes = follower.take();
            let mut count: u64 =
                changes.write_count + u64::from(changes.has_all || changes.has_functions);
            while count == 0
                && let Some(names) = changes.keys.pop().map_err(temporary::failure)?
            {
                // Redis replicates an expiry as a deletion. But the cluster's copy expires too, so only a
                // client's deletion leaves a difference.
                let existing = self.target.versions(&names)?.into_iter().map(|(name, _)| name);
                let mut comparison: Comparison = self.comparison();
                comparison.look_up(&mut self.source, &self.target, existing.collect())?;
                count += comparison.difference_count();
                self.copy_keys(&names)?;
            }
            let offset: u64 = changes.position.offset;
            self.store(changes, follower)?;
            if count > 0 || offset >= goal {
                return Ok(count);
            }
            thread::sleep(ROUND);
        }
    }

    pub(super) fn finish_following(&mut self, follower: &Follower) -> Result<ExitCode, Break> {
        let began = Instant::now();
        let (comparison, mut write_count) = self.compare(Some(follower))?;
        while write_count == 0 {
            let is_last: bool = began.elapsed() >= QUIET_TIME;
            write_count = self.count_writes(follower)?;
            if is_last {
                break;
            }
            thread::sleep(ROUND);
        }
        self.source.check_link()?;
        Ok(self.conclude(&comparison, write_count)?)
    }

    /// Without replication, a write shows as a difference, or in the source's change counter.
    pub(super) fn finish_scanned(&mut self) -> Result<ExitCode, Break> {
        let before: u64 = self.source.change_count()?;
        thread::sleep(QUIET_TIME);
        self.reconnect()?;
        let comparison: Comparison = self.compare(None)?.0;
        let after: u64 = self.source.change_count()?;
        self.source.check_link()?;
        // A save resets the counter.
        Ok(self.conclude(&comparison, after.checked_sub(before).unwrap_or(after))?)
    }

    fn conclude(&mut self, comparison: &Comparison, write_count: u64) -> Result<ExitCode, Failure> {
        if write_count > 0 {
            let writes: String = counted(write_count, "write");
            let text = format!(
                "not finished: the source has had {writes} in the meantime; stop its writers"
            );
            self.report(&text, &json!({ "state": "written", "writes": write_count }))?;
            return Ok(ExitCode::No);
        } else if comparison.difference_count() > 0 {
            let advice = "; not finished: stop the writers on both sides and add --again, \
                          or --delete-extra to also delete what only the cluster has";
            return self.verdict(comparison, advice);
        }
        self.set_note(None)?;
        self.target.journal().clear()?;
        self.target.journal().add([Entry::Finished(&self.url.address)])?;
        self.verdict(comparison, "; the migration is finished")
    }

    pub(super) fn verdict(
        &mut self,
        comparison: &Comparison,
        outcome: &str,
    ) -> Result<ExitCode, Failure> {
        let (count, lines) = (comparison.difference_count(), comparison.lines());
        let (keys, skipped) = (comparison.key_count, comparison.skipped.len() as u64);
        let found: String =
            if count == 0 { "no difference".into() } else { counted(count, "difference") };
        let shown: String = lines.iter().take(SHOWN_MAX).map(|line| format!("{line}\n")).collect();
        let rest: String = clause("skipped", skipped, "unfit key");
        let text = format!("{shown}compared {}: {found}{outcome}{rest}", counted(keys, "key"));
        let json = json!({
            "state": "compared", "keys": keys, "differences": count, "named": lines, "skipped": skipped
        });
        self.report(&text, &json)?;
        Ok(ExitCode::of(count == 0))
    }
}
