//! The steps of `kv migrate`.
//!
//! The key `migration` of the keyspace of scripts names the source, the run that copies it, and the position up to
//! which all changes are stored. It is the [`Fence`] of every write. So a new run stops all earlier ones, and once the
//! migration is finished and the key is gone, nothing overwrites what programs store.
//! The migration of a single database uses `migration.N`, so that databases can move independently.

mod copy;
mod delete;
mod finish;

use std::io::{self, Write};
use std::thread;
use std::time::{Duration, Instant};

use kv_client::{Bytes, Key};
use kv_gate::Library;
use kv_router::{Answer, Call};
use kv_task::{Handle as _, Store as _};
use kv_transfer::{Fence, patiently};
use kv_types::id::KeyspaceId;
use kv_types::op::{KeyRange, Value, WriteOp};
use serde_json::json;

use super::compare::Comparison;
use super::follower::{Changes, Follower, Position};
use super::journal::{Entry, Journal};
use super::source::{Break, Source, invalid, is_rejection, number, unexpected};
use super::target::{self, Target};
use super::url::Url;
use crate::args::MigrateArgs;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::session::Session;
use crate::{output, temporary};

/// The least time of a round, in which the changes of a key become one.
const ROUND: Duration = Duration::from_millis(250);
/// The time between two lines about the state, and before a lost source is tried again.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The most differences that a person is shown.
const SHOWN_MAX: usize = 20;

/// Copies a Redis and follows it, or compares it with the cluster.
pub(crate) fn migrate(
    session: &Session,
    args: &MigrateArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let url: Url = Url::parse(&args.source, &args.tls, args.database)?;
    if session.client.keyspace_id() != KeyspaceId::DEFAULT {
        return Err(Failure::Usage(
            "migrate does not accept --keyspace: each database is copied to its own keyspace"
                .into(),
        ));
    }
    crate::time::warn_of_lag(session)?;
    let address: String = url.address.clone();
    let failure = |cause: Break| match cause {
        Break::Final(failure) => *failure,
        Break::Source(error) => Failure::Dropped {
            what: format!("the source {address}: {error}"),
            code: ExitCode::Unreachable,
        },
    };
    let mut migration = Migration::open(session, args, url, out).map_err(failure)?;
    if args.compare {
        let comparison: Comparison = migration.compare(None).map_err(failure)?.0;
        return migration.verdict(&comparison, "");
    }
    let has_replaced_run: bool = migration.take_over()?;
    loop {
        let cause: Failure = match migration.follow() {
            Ok(Some(code)) => return Ok(code),
            Ok(None) => continue,
            Err(Break::Source(error)) if !args.finish => {
                session.remark(&format!("the source {address}: {error}; trying again"));
                thread::sleep(RETRY_PAUSE);
                continue;
            }
            Err(cause) => failure(cause),
        };
        if let Failure::Dropped { what, code: ExitCode::No } = &cause {
            return session.style.print(what, &json!({ "state": "taken over" }), migration.out);
        }
        let next = "Fix the cause, then run the command again.";
        return Err(if migration.has_keys {
            cause.after("copying part of the data", next)
        } else if has_replaced_run || migration.set_note(None).is_err() {
            cause.after("registering this migration", next)
        } else {
            // The note is gone again. It would have let a later run overwrite keys that applications store meanwhile.
            cause
        });
    }
}

struct Migration<'a> {
    args: &'a MigrateArgs,
    url: Url,
    source: Source,
    /// The source's [`Source::server_id`] when the current attempt began.
    server: String,
    target: Target<'a>,
    /// The random number of this run.
    run: u64,
    /// None until a copy is complete.
    position: Option<Position>,
    /// True once this run or an earlier one may have stored keys.
    has_keys: bool,
    may_delete_extra: bool,
    /// True if the values of a restarted source may replace the copied ones.
    may_roll_back: bool,
    /// The number of warnings about keys that were not deleted.
    kept_warnings: usize,
    out: &'a mut dyn Write,
}

impl<'a> Migration<'a> {
    fn open(
        session: &'a Session,
        args: &'a MigrateArgs,
        url: Url,
        out: &'a mut dyn Write,
    ) -> Result<Self, Break> {
        let mut source: Source = Source::connect(&url)?;
        if source.info("cluster")?.get("cluster_enabled").is_some_and(|flag| flag == "1") {
            let what = "the source is a node of a Redis Cluster, and has only part of its keys";
            let next = "Stop the writers, save each primary with 'redis-cli --rdb FILE', \
                        and load each file with 'kv import'.";
            return Err(Failure::Mistyped { what: what.into(), next: Some(next.into()) }.into());
        }
        if let Some(database) = url.database
            && !source.select(database)?
        {
            return Err(invalid(format!("has no database {database}")).into());
        }
        let mut target: Target<'a> = Target::open(session)?;
        target.only_database = url.database;
        Ok(Self {
            args,
            url,
            source,
            server: String::new(),
            target,
            run: session.client.store().draw(),
            position: None,
            has_keys: false,
            may_delete_extra: args.delete_extra,
            may_roll_back: args.again,
            kept_warnings: 0,
            out,
        })
    }

    fn note(&self) -> Bytes {
        let at = self
            .position
            .as_ref()
            .map(|it| format!(" {} {} {}", it.history, it.offset, it.database));
        format!("{} {:016x}{}", self.url.address, self.run, at.unwrap_or_default()).into()
    }

    /// Learns how far an earlier run has come, or else checks that there is nothing to lose. Returns whether
    /// there was an earlier run, which is now stopped.
    fn take_over(&mut self) -> Result<bool, Failure> {
        let session: &Session = self.target.session;
        let (client, store) = (&session.client, session.client.store());
        let name: String = self
            .url
            .database
            .map_or_else(|| "migration".into(), |number| format!("migration.{number}"));
        let mut earlier: String = String::new();
        if let Some(key) = self.target.existing_system_key(&name)
            && let Answer::Got(Some(found)) = client.wait(store.call(Call::Get { key }))?
        {
            let Value::String(note) = found.value;
            earlier = String::from_utf8_lossy(&note).into();
        }
        let words: Vec<&str> = earlier.split_whitespace().collect();
        self.has_keys = self.has_any_key()?
            || self.url.database.is_none()
                && !self.target.system_hash(Library::SOURCES)?.is_empty();
        if self.has_keys && words.first() != Some(&&*self.url.address) {
            return Err(self.not_empty(&name, words.first().copied())?);
        }
        if let [_, _, history, offset, database] = words[..]
            && self.has_keys
            && !self.args.again
            && !self.args.delete_extra
        {
            let [offset, database] = [offset, database].map(|word| number(word.as_bytes()));
            self.position = Some(Position { history: history.into(), offset, database });
        }
        let key: Key = self.target.system_key(&name)?;
        let put = || {
            store.call(Call::Write(WriteOp::Put {
                key: key.clone(),
                value: Value::String(self.note()),
            }))
        };
        client.wait(patiently(store, put))?;
        let journal = Journal::new(session, key.keyspace, &name);
        self.target.fence = Some(Fence { key, value: self.note() });
        if !self.has_keys {
            journal.clear()?;
        } else if !journal.record_commits()? {
            // Release 0.3.0 kept no journal. Only a new copy lets this run delete the keys that the source deletes.
            self.position = None;
        }
        self.target.journal = Some(journal);
        Ok(!earlier.is_empty())
    }

    /// The error for a cluster whose keys do not belong to an unfinished migration from this source.
    fn not_empty(&self, name: &str, other_source: Option<&str>) -> Result<Failure, Failure> {
        let address: &str = &self.url.address;
        if let Some(key) = self.target.existing_system_key(name)
            && Journal::new(self.target.session, key.keyspace, name)
                .contains(Entry::Finished(address))?
        {
            let what =
                format!("the cluster has keys: the migration from {address} is already finished");
            let next =
                "Point your applications at the cluster. --compare shows what has changed since.";
            return Ok(Failure::Mistyped { what, next: Some(next.into()) });
        }
        let what: String = match other_source {
            Some(other) => format!("the cluster has keys of a migration from {other}"),
            None => "the cluster has keys or functions, which a migration could overwrite".into(),
        };
        let next = "Migrate into an empty cluster or an empty database (--database), \
                    or merge an RDB file with 'kv import'.";
        Ok(Failure::Mistyped { what, next: Some(next.into()) })
    }

    fn has_any_key(&self) -> Result<bool, Failure> {
        for keyspace in self.target.databases().into_values() {
            let mut rest: Option<KeyRange> = Some(KeyRange::from(..).within(keyspace));
            while let Some((_, rows)) = target::list(self.target.session, &mut rest, None)? {
                if !rows.is_empty() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Stores the note, or removes it.
    fn set_note(&mut self, note: Option<Bytes>) -> Result<(), Failure> {
        let (client, fence) = (
            &self.target.session.client,
            self.target.fence.as_mut().expect("the run has taken over"),
        );
        if note.as_ref() == Some(&fence.value) {
            Ok(())
        } else {
            Ok(client.wait(fence.replace(client.store(), note))?)
        }
    }

    fn set_position(&mut self, position: Option<Position>) -> Result<(), Failure> {
        self.position = position;
        self.set_note(Some(self.note()))
    }

    fn report(&mut self, text: &str, json: &serde_json::Value) -> Result<(), Failure> {
        self.target.session.style.print(text, json, self.out)?;
        Ok(self.out.flush()?)
    }

    fn warn(&self, text: &str) {
        output::warn(self.target.session, text);
    }

    /// Replaces a connection that may have been idle for longer than the source allows.
    fn reconnect(&mut self) -> io::Result<()> {
        self.source = Source::connect(&self.url)?;
        if self.source.server_id()? == self.server {
            self.source.check_link()
        } else {
            Err(io::Error::other("has restarted"))
        }
    }

    fn run_without_replication(&mut self) -> Result<ExitCode, Break> {
        self.copy_by_scan()?;
        if self.args.finish {
            return self.finish_scanned();
        }
        let text =
            "not finished: later writes are not followed; stop the writers, then run with --finish";
        self.report(text, &json!({ "state": "not following" }))?;
        Ok(ExitCode::Done)
    }

    /// Joins the source, and stores its changes. Ends with none if all has to be copied again.
    fn follow(&mut self) -> Result<Option<ExitCode>, Break> {
        // What a broken connection has left of a key is read again.
        self.target.load = kv_transfer::Load::default();
        self.source = Source::connect(&self.url)?;
        self.source.check_link()?;
        self.server = self.source.server_id()?;
        if self.url.database.is_some() && self.source.libraries().is_ok_and(|all| !all.is_empty()) {
            self.warn("the source's functions are not copied, because they belong to no database");
        }
        let joined: Option<Follower> = if self.args.scan { None } else { self.join()? };
        let Some(follower) = joined else { return self.run_without_replication().map(Some) };
        let (goal, mut reported_at) = (self.source_offset()?, None::<Instant>);
        loop {
            let (began, changes) = (Instant::now(), follower.take());
            let (lag, offset) = (changes.since, changes.position.offset);
            if !self.store(changes, &follower)? {
                return Ok(None);
            } else if self.args.finish && offset >= goal {
                return self.finish_following(&follower).map(Some);
            } else if reported_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
                let (behind, lag) = (
                    self.source_offset()?.saturating_sub(offset),
                    lag.map(|it| it.elapsed()).unwrap_or_default(),
                );
                let text =
                    format!("following: {behind} bytes and {:.1} s behind", lag.as_secs_f64());
                let lag_ms: u64 = lag.as_millis() as u64;
                self.report(
                    &text,
                    &json!({ "state": "following", "behind_bytes": behind, "lag_ms": lag_ms }),
                )?;
                reported_at = Some(began);
            }
            thread::sleep(ROUND.saturating_sub(began.elapsed()));
        }
    }

    fn source_offset(&mut self) -> io::Result<u64> {
        self.source
            .info("replication")?
            .get("master_repl_offset")
            .map(|offset| number(offset.as_bytes()))
            .ok_or_else(|| invalid("did not report a replication offset"))
    }

    /// Becomes a replica. The source sends all its keys first, unless it still has the commands behind the position.
    /// Returns none if the source does not allow replication.
    fn join(&mut self) -> Result<Option<Follower>, Break> {
        let counts_replicas: bool =
            self.source.info("replication")?.contains_key("min_slaves_good_slaves");
        let mut replica: Source = Source::connect(&self.url)?;
        if let Err(error) = replica.ask(&["REPLCONF", "capa", "eof", "capa", "psync2"]) {
            return self.fall_back(error);
        }
        // Valkey writes its own format, which has expiries of fields, only for a replica that names its release. Redis
        // answers with an error, which does no harm.
        replica.send([vec![&b"REPLCONF"[..], b"version", b"9.0.0"]])?;
        replica.line()?;
        let (history, next): (&str, String) = self
            .position
            .as_ref()
            .map_or_else(|| ("?", "-1".into()), |it| (&*it.history, (it.offset + 1).to_string()));
        replica.send([vec![b"PSYNC", history.as_bytes(), next.as_bytes()]])?;
        let line: String = replica.line()?;
        if counts_replicas && line.starts_with('+') {
            self.warn(
                "the source counts this migration toward min-replicas-to-write and WAIT; \
                 raise them by one while it runs, or use --scan",
            );
        }
        match (&line.split(' ').collect::<Vec<&str>>()[..], self.position.clone()) {
            (["+CONTINUE", renamed @ ..], Some(mut position)) => {
                if let Some(history) = renamed.first() {
                    position.history = (*history).into();
                }
                // A server that continues the stream has lost nothing, even if it has restarted.
                self.trust_server()?;
                Ok(Some(Follower::start(replica, &self.url, position)?))
            }
            (["+FULLRESYNC", history, offset], _) => {
                let (history, offset) = ((*history).into(), number(offset.as_bytes()));
                self.copy_snapshot(replica, Position { history, offset, database: 0 }).map(Some)
            }
            _ => self.fall_back(unexpected(&line)),
        }
    }

    fn fall_back(&self, error: io::Error) -> Result<Option<Follower>, Break> {
        if !is_rejection(&error) {
            return Err(error.into());
        }
        self.warn(&format!(
            "copying with SCAN and DUMP, because the source rejects replication and {error}"
        ));
        Ok(None)
    }

    /// Stores the present values of what has changed. Returns false if all has to be copied again.
    fn store(&mut self, mut changes: Changes, follower: &Follower) -> Result<bool, Break> {
        if changes.has_all {
            return Ok(self.set_position(None).map(|()| false)?);
        }
        while let Some(names) = changes.keys.pop().map_err(temporary::failure)? {
            self.copy_keys(&names)?;
        }
        if changes.has_functions {
            let mut survey = self.survey();
            self.read_libraries(&mut survey)?;
            survey.check(self.args.skip_unfit)?;
            self.store_libraries(&survey.libraries)?;
        }
        follower.acknowledge(changes.position.offset);
        self.set_position(Some(changes.position))?;
        changes.error.map_or(Ok(true), Err)
    }
}
