//! One command, from its first read to its commit.
//!
//! A command begins alone, where each operation takes effect by itself; that is all that most commands
//! need. One with several steps first asks for a snapshot ([`Cx::consistent`]) or a transaction
//! ([`Cx::atomic`]). Within `EXEC` or a script it is in one already, so the same code serves all three.
//!
//! A transaction takes exclusive locks, and those of the keys that its command names at once. So commands that name
//! their keys do not deadlock. Its operations run on the router's drafts, which may come from a deposed leader. So no
//! reply that depends on a read leaves before a commit, not even an error.
//!
//! A command runs again only if its transaction was certainly aborted. Before a command fails it has made
//! no update: Redis has no rollback of single commands within a transaction, and neither has this.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call, CallError, TxnHandle, TxnOp, TxnOptions};
use kv_task::{CallResult, Store as _, answer, join_all};
use kv_types::access::Right;
use kv_types::id::{ShardId, Timestamp};
use kv_types::meeting::Message;
use kv_types::op::{Found, Key, Value, WriteOp};
use kv_types::read::{BATCH_KEYS_MAX, Inspection, Lookup, Lookups};
use kv_types::time::Instant;
use kv_types::txn::{AbortReason, Age, TxnOutcome, TxnWrite};
use kv_types::values::{Compound, KeyOp, Kind, Lifetime, Next, Only, Op, Output, StringOp};
use kv_types::wire::Refusal;

use crate::api::ClientId;
use crate::args::Args;
use crate::commands::{Command, Flag, Running};
use crate::deletions::Deletions;
use crate::error::{Error, Result, value_error};
use crate::mutants::Mutant;
use crate::outbox::Outbox;
use crate::resp::Reply;
use crate::results::output_of;
use crate::scripting::{self, Scripting};
use crate::sharing::Guard;
use crate::state::{Client, Database, Multi, Owner, ScriptPermit, Shared, State};
use crate::{audit, pages};

/// The most reads of one command that are under way at a time.
const READS_MAX: usize = 32;
/// The work after which a command lets the driver run, in microseconds, and an estimate of that of an operation.
const COST_MAX: u32 = 8_000;
const OPERATION_COST: u32 = 4;
/// An estimate of the memory of a locked key, without its name.
const LOCK_BYTES: usize = 384;

/// The state that operations see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    Alone,
    At(Timestamp),
    Txn(TxnHandle),
}

/// The occasion on which a blocking command runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    /// It has just arrived.
    First,
    /// It has arrived, and has left keys out because others wait for them.
    Withheld,
    /// It was woken for a key.
    Woken(Key),
    /// It cannot wait: it is part of a transaction, or its time is over.
    Last,
}

/// The surroundings of a command.
pub(crate) struct Cx {
    pub(crate) shared: Shared,
    pub(crate) client: ClientId,
    pub(crate) database: Database,
    pub(crate) is_resp3: bool,
    pub(crate) began_at: Instant,
    /// The rank in a deadlock, which all attempts share.
    pub(crate) age: Age,
    scope: Scope,
    /// The request that a transaction would be for.
    request: Option<(&'static Command, Args)>,
    /// The keys that the transaction has locked for itself alone.
    pub(crate) claimed: BTreeSet<Key>,
    /// Publications that wait for the commit.
    pub(crate) deferred: Vec<Message>,
    pub(crate) deletions: Deletions,
    /// Set while the transaction is shared with other commands.
    pub(crate) guard: Option<Box<Guard>>,
    pub(crate) attempt: Attempt,
    /// The right to run scripts.
    pub(crate) permit: Option<ScriptPermit>,
    pub(crate) scripting: Scripting,
    /// An estimate of the memory of all locks that this context has taken.
    pub(crate) lock_bytes: usize,
    /// The commands of `EXEC`, for its further attempts.
    pub(crate) multi: Option<Box<Multi>>,
    /// What the command has done so far that no rollback undoes. An error reports it.
    pub(crate) lasting_effect: Option<&'static str>,
    /// The work since the command last let the driver run.
    cost: u32,
}

impl Cx {
    pub(crate) fn new(
        state: &State,
        shared: Shared,
        client: ClientId,
        (database, is_resp3): (Database, bool),
    ) -> Self {
        Self {
            shared,
            client,
            database,
            is_resp3,
            began_at: state.runner.now,
            age: Age::from_unix_time(state.unix_time),
            scope: Scope::Alone,
            request: None,
            claimed: BTreeSet::new(),
            deferred: Vec::new(),
            deletions: Deletions::default(),
            guard: None,
            attempt: Attempt::First,
            permit: None,
            scripting: Scripting::default(),
            lock_bytes: 0,
            multi: None,
            lasting_effect: None,
            cost: 0,
        }
    }

    /// A context of the same client outside of any snapshot or transaction.
    pub(crate) fn detached(&self) -> Self {
        self.shared.with(|state| {
            Self::new(state, self.shared.clone(), self.client, (self.database, self.is_resp3))
        })
    }

    /// The context of a further read of the same snapshot.
    pub(crate) fn same_snapshot(&self) -> Self {
        Self { scope: self.scope, ..self.detached() }
    }

    /// The key with this name in the selected database.
    pub(crate) fn key(&self, bytes: &Bytes) -> Key {
        Key { keyspace: self.database.keyspace, bytes: bytes.clone() }
    }

    /// Takes the next word as a key.
    pub(crate) fn next_key(&self, args: &mut Args) -> Result<Key> {
        Ok(Key { keyspace: self.database.keyspace, bytes: args.next()? })
    }

    pub(crate) fn keys(&self, words: &[Bytes]) -> Vec<Key> {
        words.iter().map(|word| self.key(word)).collect()
    }

    /// The write that sets a key to a string.
    pub(crate) fn put(&self, key: &Bytes, value: Bytes) -> TxnWrite {
        TxnWrite { key: self.key(key), value: Some(Value::String(value)) }
    }

    /// Returns whether the command has neither a snapshot nor a transaction.
    pub(crate) fn is_alone(&self) -> bool {
        self.scope == Scope::Alone
    }

    /// Returns whether the command that runs is the client's own, and its reply the next one.
    pub(crate) fn is_whole_command(&self) -> bool {
        self.is_alone() && self.request.as_ref().is_some_and(|(command, _)| command.has(Flag::Read))
    }

    pub(crate) fn transaction(&self) -> Option<TxnHandle> {
        let Scope::Txn(txn) = self.scope else { return None };
        Some(txn)
    }

    pub(crate) fn unix_ms(&self) -> u64 {
        self.shared.with(|state| state.unix_time.as_millis() as u64)
    }

    pub(crate) fn random_below(&self, bound: usize) -> usize {
        self.shared.with(|state| state.rng.below(bound as u64)) as usize
    }

    /// Works on the connection, unless it has ended.
    pub(crate) fn with_client<T>(&self, work: impl FnOnce(&mut Client) -> T) -> Result<T> {
        let done = self.shared.with(|state| state.clients.get_mut(&self.client).map(|it| work(it)));
        done.ok_or_else(|| Error::Fatal("ERR the connection has ended".into()))
    }

    /// Counts memory that the command takes. Fails if that has cost the client its connection.
    pub(crate) fn charge_memory(&self, bytes: usize) -> Result<()> {
        self.with_client(|client| client.fetched_bytes += bytes)?;
        self.shared.with(|state| state.account(self.client));
        self.with_client(|_| ())
    }

    /// Waits for the right to run scripts, which the command keeps through all of its attempts.
    pub(crate) async fn take_script_permit(&mut self) -> Result<()> {
        if self.permit.is_some() {
            return Ok(());
        }
        let (task, deadline) = self.shared.with(|state| {
            state.scripts.waiting.push_back(state.runner.current());
            (state.runner.current(), state.runner.now + state.config.timeout)
        });
        let look = |state: &mut State| state.scripts.permit(task, state.config.script_count_max);
        self.permit = self.shared.until_at(Some(deadline), look).await;
        self.shared.with(|state| {
            let at = state.scripts.waiting.iter().position(|waiter| *waiter == task);
            at.map(|at| state.scripts.waiting.remove(at));
            // Several permits may have become free, and only the first in the queue was woken.
            state.wake_script();
        });
        let busy = "BUSY too many scripts are running; nothing was changed";
        self.permit.as_ref().map(drop).ok_or_else(|| Error::Fatal(busy.into()))
    }

    /// Begins one attempt of a command, whose keys are noted for the caches of clients first.
    pub(crate) fn start(
        &mut self,
        command: &Command,
        args: Args,
    ) -> impl Future<Output = Result> + use<'_> {
        self.shared.with(|state| {
            if !state.tracking.is_used() {
            } else if command.has(Flag::Write) {
                state.note_write(self.client, self.keys(&command.keys(&args)));
            } else if command.has(Flag::Read) {
                state.note_read(&self.shared, self.client, self.keys(&command.keys(&args)));
            }
        });
        match command.help(&args) {
            Some(lines) => Box::pin(std::future::ready(Ok(lines))) as Running<'_>,
            None if command.has(Flag::Audited) => Box::pin(audit::run(self, command.run, args)),
            None => (command.run)(self, args),
        }
    }

    /// Runs a command until it is committed or has failed.
    pub(crate) async fn execute(&mut self, command: &'static Command, args: &Args) -> Result {
        assert!(self.is_alone(), "a command that may run again is no part of another one");
        let (database, mut has_run) = (self.database, false);
        let until = self.shared.with(|state| state.runner.now + state.config.timeout);
        self.request = Some((command, args.clone()));
        // The command may have had an attempt in a group that failed.
        scripting::release_memory(self, None);
        loop {
            let mut result = self.start(command, args.clone()).await;
            let owner: Owner = scripting::owner(self);
            // The command has chosen its own scope. Only a transaction holds locks, and so needs an end.
            if let Some(txn) = self.transaction() {
                result = Box::pin(self.end_transaction(txn, result)).await;
            }
            if self.permit.is_some() {
                self.shared.with(|state| state.scripts.idle.release(owner, result.is_ok()));
                scripting::release_memory(self, result.as_ref().ok());
            }
            // A further attempt takes a new snapshot or transaction, but keeps `age`: the younger one of a
            // deadlock is aborted, so the command does not lose for ever.
            self.scope = Scope::Alone;
            assert!(self.claimed.is_empty(), "locks end with their attempt");
            assert!(self.deferred.is_empty(), "publications end with their attempt");
            let goes_again: bool = match &result {
                Err(Error::Call(error)) => self.may_repeat(error, until, has_run),
                Err(Error::Rerun) => !mem::replace(&mut self.scripting.is_last_run, true),
                _ => false,
            };
            if result.is_err() {
                // A `SELECT` within a failed `EXEC` is taken back with the rest.
                self.database = database;
            }
            if !goes_again {
                self.scripting.is_last_run = false;
                self.return_permit();
                return match (result, self.lasting_effect.take()) {
                    (Err(error), Some(effect)) if !matches!(error, Error::Wait(_)) => {
                        Err(error.after(effect))
                    }
                    (result, _) => result,
                };
            }
            has_run = true;
        }
    }

    /// Returns whether a command runs again after an error: only if it has certainly changed nothing.
    fn may_repeat(&self, error: &CallError, until: Instant, has_run: bool) -> bool {
        match error {
            // The cause may be a missing leader. A client that has waited too long, or has hung up, may send
            // the command again, and then both copies would run.
            CallError::Aborted(AbortReason::GivenUp) => self.shared.with(|state| {
                let until = until.min(self.began_at + state.config.leader_wait);
                let client = state.clients.get(&self.client);
                state.runner.now < until && client.is_some_and(|client| !client.has_hung_up)
            }),
            CallError::Aborted(_) | CallError::Refused(Refusal::SnapshotTooOld { .. }) => {
                self.shared.now() < until
            }
            CallError::UnknownOutcome { .. } => {
                !has_run && kv_types::planted!(Mutant::UnknownRunsAgain)
            }
            _ => false,
        }
    }

    /// Commits. A command that has failed commits only its reads.
    pub(crate) async fn end_transaction(&mut self, txn: TxnHandle, mut result: Result) -> Result {
        let deletions: Deletions = mem::take(&mut self.deletions);
        match result {
            Err(Error::Call(_) | Error::Fatal(_) | Error::Rerun) => {
                return (self.roll_back().await, result).1;
            }
            Err(Error::Command(_) | Error::Value(_) | Error::Wait(_)) => {
                self.shared.with(|state| state.runner.router.forget_writes(txn));
                self.deferred.clear();
            }
            Ok(_) => {}
        }
        let commit_ts: Option<Timestamp> = self.commit_and_publish(txn).await?;
        if let (Ok(reply), Some(commit_ts)) = (&mut result, commit_ts) {
            deletions.correct(reply, commit_ts);
        }
        result
    }

    /// Publications follow the commit, so that no subscriber hears of an attempt that is aborted.
    pub(crate) async fn commit_and_publish(&mut self, txn: TxnHandle) -> Result<Option<Timestamp>> {
        let outbox: Outbox = Outbox::reserve(self).await;
        let result = self.commit(Call::Txn { txn, op: TxnOp::Commit }).await;
        outbox.finish(&self.shared, result.is_ok()).await;
        result
    }

    /// Makes further operations a part of a transaction that another context ends, or of none.
    pub(crate) fn enter(&mut self, txn: Option<TxnHandle>) {
        self.scope = txn.map_or(Scope::Alone, Scope::Txn);
    }

    /// Gives up the right to run scripts.
    pub(crate) fn return_permit(&mut self) {
        if self.permit.take().is_some() {
            self.shared.with(State::wake_script);
        }
    }

    /// Lets the driver work now and then. Operations on drafts wait for nothing, and could keep it from that.
    pub(crate) async fn pace(&mut self, cost: u32) {
        self.cost += cost;
        self.guard.iter_mut().for_each(|guard| guard.charge(cost));
        if self.cost >= COST_MAX {
            self.cost = 0;
            self.shared.sleep(Duration::from_nanos(1)).await;
        }
    }

    /// Gives the transaction up, if there is one.
    pub(crate) async fn roll_back(&mut self) {
        (self.deferred, self.claimed) = Default::default();
        if let Scope::Txn(txn) = mem::replace(&mut self.scope, Scope::Alone) {
            // A failed call has ended the transaction already.
            let _ = self.shared.call(Call::Txn { txn, op: TxnOp::Rollback }).await;
        }
    }

    async fn commit(&self, call: Call) -> Result<Option<Timestamp>> {
        self.outcome(self.shared.call(call).await).await
    }

    /// The timestamp of a call that commits, if it wrote. An outcome that has stayed unknown is asked for once more.
    pub(crate) async fn outcome(&self, result: CallResult) -> Result<Option<Timestamp>> {
        let error: CallError = match result {
            Ok(answer) => return Ok(answer::committed(answer)),
            Err(error) => error,
        };
        let CallError::UnknownOutcome { id: Some(id), .. } = error else {
            return Err(error.into());
        };
        match self.shared.call(Call::Outcome { id }).await {
            Ok(Answer::Outcome(TxnOutcome::Committed { commit_ts })) => Ok(Some(commit_ts)),
            Ok(Answer::Outcome(TxnOutcome::Aborted)) => {
                Err(CallError::Aborted(AbortReason::GivenUp).into())
            }
            Ok(_) | Err(_) => Err(error.into()),
        }
    }

    /// The timestamp of the snapshot, or else a new one.
    pub(crate) async fn timestamp(&self) -> Result<Timestamp> {
        match self.scope {
            Scope::At(at) => Ok(at),
            Scope::Alone | Scope::Txn(_) => {
                Ok(answer::timestamp(self.shared.call(Call::Timestamp).await?))
            }
        }
    }

    /// Lets all further reads see one moment.
    pub(crate) async fn consistent(&mut self) -> Result<()> {
        if self.is_alone() && !kv_types::planted!(Mutant::ReadsApart) {
            self.scope = Scope::At(self.timestamp().await?);
        }
        Ok(())
    }

    /// Does the same, and reads as many of these strings at that moment as the request for it can bring along. The
    /// result has an entry for each of the first keys; `None` if it must be read alone.
    pub(crate) async fn consistent_with(
        &mut self,
        keys: &[Key],
    ) -> Result<Vec<Option<Option<Bytes>>>> {
        // A key that is refused would end the batch, and be audited twice.
        let count: usize = self.shared.with(|state| {
            let (access, login) = (&state.access, state.login_of(self.client));
            let may_read_all: bool = access.is_admin(login);
            let is_allowed = |key: &&Key| may_read_all || access.allows(login, Right::Read, key);
            keys.iter().take(BATCH_KEYS_MAX).take_while(is_allowed).count()
        });
        if count > 0 && self.is_alone() && !kv_types::planted!(Mutant::ReadsApart) {
            match self.shared.call(Call::GetMany(keys[..count].to_vec())).await {
                Ok(answer) => {
                    let Lookups { at, results } = answer::lookups(answer);
                    self.scope = Scope::At(at);
                    let string = |result: Lookup| match result {
                        Lookup::Found(Found { value: Value::String(it), .. }) => Some(Some(it)),
                        Lookup::Missing => Some(None),
                        Lookup::Skipped => None,
                    };
                    return Ok(results.into_iter().map(string).collect());
                }
                // The cause shows again for the key that it concerns.
                Err(CallError::Refused(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.consistent().await.map(|()| Vec::new())
    }

    /// Makes all further operations one transaction.
    pub(crate) async fn atomic(&mut self) -> Result<()> {
        let request = self.request.as_ref().filter(|_| self.is_alone());
        let keys = request.map(|(command, args)| self.keys(&command.keys(args)));
        self.begin(keys.unwrap_or_default()).await
    }

    /// Begins a transaction, unless there is one, and locks keys.
    pub(crate) async fn begin(&mut self, keys: Vec<Key>) -> Result<()> {
        if self.is_alone() {
            self.open().await?;
        } else if keys.len() < 2 {
            return Ok(());
        }
        let Some(txn) = self.transaction() else { return Ok(()) };
        let op = TxnOp::Lock { keys, wall: self.shared.with(|state| state.unix_time) };
        Ok(self.shared.call(Call::Txn { txn, op }).await.map(drop)?)
    }

    /// The rank of an attempt that begins now, which is that of the command's first one.
    pub(crate) fn txn_options(&self) -> TxnOptions {
        let mut options = TxnOptions::new(self.age);
        options.elapsed = self.shared.now().saturating_since(self.began_at);
        options
    }

    /// Begins a transaction that has no locks yet.
    pub(crate) async fn open(&mut self) -> Result<TxnHandle> {
        let txn: TxnHandle = self.shared.begin_with(self.txn_options()).await?;
        // As in Redis, a value that the transaction writes does not expire within it.
        self.shared.with(|state| state.runner.router.stop_time(txn));
        self.scope = Scope::Txn(txn);
        Ok(txn)
    }

    /// Runs an operation, and a read that is too large for that page by page.
    pub(crate) async fn run(&mut self, key: &Key, op: Op) -> Result<Output> {
        let read: Option<Op> = pages::count_of(&op).map(|_| op.clone());
        match (self.run_once(key, op).await, read) {
            (Err(error), Some(read)) if pages::is_too_large(&error) => {
                Box::pin(pages::gather(self, key, read)).await
            }
            (result, _) => result,
        }
    }

    /// Runs an operation as it is.
    pub(crate) async fn run_once(&mut self, key: &Key, op: Op) -> Result<Output> {
        match self.scope {
            Scope::Txn(_) => self.run_all(key, vec![op]).await,
            Scope::Alone | Scope::At(_) => self.run_unlocked(key.clone(), op).await,
        }
    }

    async fn run_unlocked(&self, key: Key, op: Op) -> Result<Output> {
        let at = if let Scope::At(at) = self.scope { Some(at) } else { None };
        // Unlike typed reads, gets that wait for one node share a request.
        if let (Some(at), Op::String(StringOp::Get)) = (at, &op) {
            let found: Option<Found> = answer::found(self.alone(Call::GetAt { key, at }).await?);
            return Ok(found.map(|Found { value: Value::String(it), .. }| it).into());
        }
        output_of(self.alone(Call::Run { key, op: op.into(), at }).await?)
    }

    /// Makes a call outside of a transaction, where a refused value ends nothing else.
    pub(crate) async fn alone(&self, call: Call) -> Result<Answer> {
        let result: CallResult = self.shared.call(call).await;
        result.map_err(|error| value_error(&error).map_or_else(|| error.into(), Error::Value))
    }

    /// Asks a shard a question as of the snapshot. None if the answer is unknown or too large, and in a
    /// transaction, whose own writes and locks the shard would ignore.
    pub(crate) async fn inspect(&self, shard: ShardId, inspection: Inspection) -> Result<Output> {
        let Scope::At(at) = self.scope else { return Ok(Output::None) };
        match self.alone(Call::Inspect(shard, at, inspection.into())).await.and_then(output_of) {
            Err(error) if pages::is_too_large(&error) => Ok(Output::None),
            result => result,
        }
    }

    pub(crate) async fn shard_count(&self) -> Result<u32> {
        match self.shared.with(|state| state.runner.router.shard_count()) {
            Some(count) => Ok(count),
            None => Ok(answer::map(self.shared.call(Call::Map).await?).map.shard_count()),
        }
    }

    /// Runs operations on a key, all or none, and returns the last result. Several need a transaction.
    pub(crate) async fn run_all(&mut self, key: &Key, mut ops: Vec<Op>) -> Result<Output> {
        let Scope::Txn(txn) = self.scope else {
            assert_eq!(ops.len(), 1, "several operations are in a transaction");
            return self.run_unlocked(key.clone(), ops.remove(0)).await;
        };
        let is_new: bool = self.admit(key, &ops).await?;
        // Without a draft, a read alone would take a shared lock. Two transactions that both read a key and then write
        // it would deadlock.
        if is_new && !ops.iter().any(Op::is_update) {
            ops.insert(0, Op::Key(KeyOp::Claim));
        }
        let op = TxnOp::Run { key: key.clone(), ops };
        output_of(self.shared.call(Call::Txn { txn, op }).await?)
    }

    /// Checks and records operations that the transaction is about to run. Returns whether the key is new to it.
    pub(crate) async fn admit(&mut self, key: &Key, ops: &[Op]) -> Result<bool> {
        // An operation that is refused here is an error of its command alone, and the transaction goes on.
        ops.iter().try_for_each(Op::check)?;
        self.pace(OPERATION_COST).await;
        if let Some(guard) = &mut self.guard {
            guard.admit(key, ops)?;
        }
        // The arguments of `MOVE` and `COPY` name only keys of the selected database.
        if key.keyspace != self.database.keyspace && ops.iter().any(Op::is_update) {
            self.shared.with(|state| state.note_write(self.client, [key.clone()]));
        }
        let is_new: bool = self.claimed.insert(key.clone());
        // Both the gate and the shard's leader keep the name.
        self.lock_bytes += if is_new { LOCK_BYTES + 2 * key.bytes.len() } else { 0 };
        Ok(is_new)
    }

    /// Runs reads at one moment, side by side where that is possible. Only a failed call fails all.
    pub(crate) async fn read_each(&mut self, reads: Vec<(Key, Op)>) -> Result<Vec<Result<Output>>> {
        if self.transaction().is_some() {
            self.begin(reads.iter().map(|(key, _)| key.clone()).collect()).await?;
        } else if reads.len() > 1 {
            self.consistent().await?;
        }
        let mut results: Vec<Result<Output>> = Vec::with_capacity(reads.len());
        for part in reads.chunks(if self.transaction().is_some() { 1 } else { READS_MAX }) {
            let read = |(key, op): &(Key, Op)| self.run_unlocked(key.clone(), op.clone());
            let outputs = match part {
                [(key, op)] => vec![self.run(key, op.clone()).await],
                _ => join_all(part.iter().map(read).collect()).await,
            };
            for output in outputs {
                match output {
                    Err(error @ Error::Call(_)) => return Err(error),
                    output => results.push(output),
                }
            }
            self.charge_memory(part.len() * size_of::<Reply>())?;
        }
        Ok(results)
    }

    /// Sets and removes keys, all or none.
    pub(crate) async fn write_all(&mut self, writes: Vec<TxnWrite>) -> Result<()> {
        if self.transaction().is_some() {
            self.begin(writes.iter().map(|write| write.key.clone()).collect()).await?;
            for TxnWrite { key, value } in writes {
                let Some(Value::String(value)) = value else {
                    self.remove(&key).await?;
                    continue;
                };
                let set = StringOp::Set(value, Only::Always, Lifetime::Default);
                self.run(&key, Op::String(set)).await?;
            }
            return Ok(());
        }
        // Of several writes of one key only the last one counts, and a single put needs no transaction.
        match writes.last().filter(|last| writes.iter().all(|it| it.key == last.key)).cloned() {
            Some(TxnWrite { key, value: Some(value) }) => {
                self.alone(Call::Write(WriteOp::Put { key, value })).await.map(drop)
            }
            Some(_) | None => {
                self.commit(Call::WriteBatch { age: self.age, writes }).await.map(drop)
            }
        }
    }

    /// Runs an operation on several keys.
    pub(crate) async fn compound(&mut self, mut compound: Compound) -> Result<Output> {
        if compound.is_update() {
            self.atomic().await?
        } else {
            self.consistent().await?
        }
        let mut last = Output::None;
        loop {
            match compound.next(last)? {
                Next::Run(key, ops) => last = self.run_all(&key, ops).await?,
                Next::Done(output) => return Ok(output),
            }
        }
    }

    /// Runs an operation whose result is a number; no result counts as zero.
    pub(crate) async fn int(&mut self, key: &Key, op: Op) -> Result<i64> {
        Ok(if let Output::Int(number) = self.run(key, op).await? { number } else { 0 })
    }

    /// Runs an operation whose result is the reply.
    pub(crate) async fn reply(&mut self, key: &Key, op: Op) -> Result {
        Ok(self.run(key, op).await?.into())
    }

    /// The type of a key; none if the key does not exist.
    pub(crate) async fn kind(&mut self, key: &Key) -> Result<Option<Kind>> {
        let found: Output = self.run(key, Op::Key(KeyOp::Kind)).await?;
        Ok(if let Output::Kind(kind) = found { Some(kind) } else { None })
    }
}
