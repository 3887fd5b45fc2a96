//! Copying keys and functions: from a replication snapshot, with `SCAN`, or by name.

use std::fs::File;
use std::io::{self, BufWriter, Read, Write as _};
use std::time::Instant;

use kv_gate::Library;
use kv_transfer::rdb::{self, Event};
use serde_json::json;

use super::{Migration, REPORT_INTERVAL};
use crate::failure::Failure;
use crate::output::counted;
use crate::redis::files::pass;
use crate::redis::follower::{Follower, Position};
use crate::redis::journal::Entry;
use crate::redis::source::{Break, Scan, Source, unexpected};
use crate::redis::survey::{Status, Survey, clause};
use crate::redis::target::Name;
use crate::temporary;

/// A reader that keeps a copy. It remembers a write error, which must not be blamed on the source and retried.
struct Tee<'a, R> {
    input: R,
    copy: BufWriter<&'a File>,
    write_error: Option<io::Error>,
}

impl<R: Read> Read for Tee<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count: usize = self.input.read(buffer)?;
        if let Err(error) = self.copy.write_all(&buffer[..count]) {
            return Err(self.write_error.insert(error).kind().into());
        }
        Ok(count)
    }
}

/// The state of a full copy.
struct Progress {
    had_keys: bool,
    began: Instant,
    reported_at: Instant,
    copied: u64,
    total: u64,
}

/// Returns a filter for the events of a file that belong to the chosen database, if there is one.
fn scope(chosen: Option<u64>) -> impl FnMut(&Event) -> bool {
    let mut is_included: bool = true;
    move |event| match event {
        Event::Key { database, .. } => {
            is_included = chosen.is_none_or(|number| number == *database);
            is_included
        }
        Event::Item(_) | Event::Unfit(_) => is_included,
        Event::Library(_) => chosen.is_none(),
        Event::Selected(_) => true,
    }
}

impl<'a> Migration<'a> {
    /// A survey in which nothing counts as expired: a running server decides that itself.
    pub(super) fn survey(&self) -> Survey<'a> {
        Survey::new(self.target.session, 0)
    }

    /// Checks and stores the snapshot that follows `FULLRESYNC`. Later commands are noted meanwhile.
    pub(super) fn copy_snapshot(
        &mut self,
        mut replica: Source,
        position: Position,
    ) -> Result<Follower, Break> {
        let mut survey = Survey::new(self.target.session, self.source.now()?);
        let file: File = self.download(&mut replica, &mut survey)?;
        survey.check(self.args.skip_unfit)?;
        // A source that is a replica itself selects no database before its next command.
        let position = Position { database: survey.stream_database, ..position };
        let follower = Follower::start(replica, &self.url, position.clone())?;
        let mut progress: Progress = self.begin_copy(survey.count(Status::Live))?;
        let (mut is_included, mut status_of) = (scope(self.url.database), survey.replay());
        let mut skipped: Vec<Name> = Vec::new();
        pass(&file, "the source's snapshot", |event| {
            match (is_included(&event).then(|| status_of(&event)), event) {
                (Some(Status::Live), event) => {
                    if matches!(event, Event::Key { .. }) {
                        self.advance(&mut progress, 1)?;
                    }
                    self.target.take(event)?;
                }
                (Some(Status::Unfit), Event::Key { database, name, .. }) => {
                    skipped.push((database, name))
                }
                _ => {}
            }
            Ok(())
        })?;
        self.target.store()?;
        // An earlier copy of a key that no longer fits is stale.
        self.delete(&skipped)?;
        self.end_copy(&progress, &survey, Some(position))?;
        Ok(follower)
    }

    fn download(&self, replica: &mut Source, survey: &mut Survey<'_>) -> Result<File, Break> {
        let file: File = temporary::file().map_err(temporary::failure)?;
        // The snapshot is preceded by its length, or else enclosed in a delimiter.
        let line: String = replica.line()?;
        let header: &str = line.strip_prefix('$').ok_or_else(|| unexpected(&line))?;
        let delimiter: &str = header.strip_prefix("EOF:").unwrap_or("");
        let mut tee =
            Tee { input: &mut replica.stream, copy: BufWriter::new(&file), write_error: None };
        let mut is_included = scope(self.url.database);
        let read = rdb::read_file(&mut tee, |event| {
            if is_included(&event) {
                survey.note(&event);
            }
            Ok(())
        });
        tee.write_error.take().map_or_else(|| tee.copy.flush(), Err).map_err(temporary::failure)?;
        drop(tee);
        read?;
        replica.stream.read_exact(&mut vec![0; delimiter.len()])?;
        Ok(file)
    }

    /// Copies all keys with `SCAN` and `DUMP`.
    pub(super) fn copy_by_scan(&mut self) -> Result<(), Break> {
        // Reading everything twice finds unfit values and missing permissions before anything is written.
        let mut checked: Survey<'_> = self.survey();
        self.read_libraries(&mut checked)?;
        let mut scan = Scan::new(self.source.databases()?.into_keys());
        while !self.args.skip_unfit
            && let Some(names) = scan.next_page(&mut self.source)?
        {
            self.source.read(&names, |event| {
                checked.note(&event);
                Ok(())
            })?;
        }
        checked.check(self.args.skip_unfit)?;
        let sizes = self.source.databases()?;
        let mut progress: Progress = self.begin_copy(sizes.values().sum())?;
        let mut scan = Scan::new(sizes.into_keys());
        while let Some(names) = scan.next_page(&mut self.source)? {
            let page: Survey<'_> = self.copy_keys(&names)?;
            checked.unfit_count += page.unfit_count;
            self.advance(&mut progress, page.count(Status::Live))?;
        }
        self.end_copy(&progress, &checked, None)
    }

    fn begin_copy(&mut self, total: u64) -> Result<Progress, Break> {
        self.reconnect()?;
        self.check_for_data_loss()?;
        self.set_position(None)?;
        let (had_keys, began) = (std::mem::replace(&mut self.has_keys, true), Instant::now());
        Ok(Progress { had_keys, began, reported_at: began, copied: 0, total })
    }

    fn advance(&mut self, progress: &mut Progress, count: u64) -> Result<(), Failure> {
        progress.copied += count;
        if progress.reported_at.elapsed() < REPORT_INTERVAL {
            return Ok(());
        }
        progress.reported_at = Instant::now();
        let Progress { copied, total, .. } = *progress;
        let text = format!("copying: {copied} of {}", counted(total, "key"));
        self.report(&text, &json!({ "state": "copying", "keys": copied, "total": total }))
    }

    fn end_copy(
        &mut self,
        progress: &Progress,
        survey: &Survey<'_>,
        position: Option<Position>,
    ) -> Result<(), Break> {
        self.store_libraries(&survey.libraries)?;
        self.reconnect()?;
        let deleted: u64 = if progress.had_keys { self.delete_extras()? } else { 0 };
        // The options cover what the user has seen, and not a loss that happens later in this run.
        (self.may_delete_extra, self.may_roll_back) = (false, false);
        self.set_position(position)?;
        let (keys, skipped) = (progress.copied, survey.unfit_count);
        let seconds: f64 = progress.began.elapsed().as_secs_f64();
        let text = format!(
            "copied {} in {seconds:.1} s{}{}",
            counted(keys, "key"),
            clause("skipped", skipped, "unfit value"),
            clause("deleted", deleted, "extra key")
        );
        let json = json!({
            "state": "copied", "keys": keys, "seconds": seconds, "skipped": skipped, "deleted": deleted
        });
        Ok(self.report(&text, &json)?)
    }

    /// Stores the current values of distinct keys, and deletes the copies of those that are gone or no longer fit.
    pub(super) fn copy_keys(&mut self, names: &[Name]) -> Result<Survey<'a>, Break> {
        let mut survey: Survey<'a> = self.survey();
        // A key is passed on only with its first item, because the target deletes a key that has none.
        let mut pending: Option<Event> = None;
        self.source.read(names, |event| {
            survey.note(&event);
            survey.check(self.args.skip_unfit)?;
            match event {
                Event::Key { .. } => pending = Some(event),
                Event::Unfit(_) if pending.is_some() => {}
                _ => {
                    for event in pending.take().into_iter().chain([event]) {
                        self.target.take(event)?;
                    }
                }
            }
            Ok(())
        })?;
        self.target.store()?;
        let gone =
            names.iter().zip(&survey.statuses).filter(|(_, status)| **status != Status::Live);
        self.delete(&gone.map(|(name, _)| name.clone()).collect::<Vec<Name>>())?;
        Ok(survey)
    }

    pub(super) fn read_libraries(&mut self, survey: &mut Survey<'_>) -> Result<(), Break> {
        if self.url.database.is_none() {
            for source in self.source.libraries()? {
                survey.note(&Event::Library(source));
            }
        }
        Ok(())
    }

    /// Replaces the libraries that were copied earlier.
    pub(super) fn store_libraries(&mut self, libraries: &[Library]) -> Result<(), Failure> {
        if self.url.database.is_some() {
            return Ok(());
        }
        let (journal, mut obsolete) = (self.target.journal(), Vec::new());
        for (name, code) in self.target.system_hash(Library::SOURCES)? {
            if self.may_delete_extra || journal.contains(Entry::Library(&code))? {
                obsolete.push(name);
            }
        }
        journal.add(libraries.iter().map(|library| Entry::Library(&library.source)))?;
        self.target.set_libraries(libraries, &obsolete)
    }
}
