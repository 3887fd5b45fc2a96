//! The commands of one connection, in their order.
//!
//! Each command takes effect after the one before it, also in a pipeline and on other shards. Three kinds of
//! runs within a pipeline need not wait for each other, because they take effect at one moment: reads,
//! which share a timestamp; plain `SET`s, which are part of one [batch](batches); and other writes with the reads
//! between them, which are part of one [group](groups). [`sharing`] cuts a run where a client could notice.

use std::time::Duration;

use kv_router::CallError;
use kv_task::{Store as _, join_all};
use kv_types::access::Right;
use kv_types::op::{KEY_BYTES_MAX, Key};

use crate::api::{ClientId, Output};
use crate::args::{Args, integer, shown};
use crate::batches::{self, Set};
use crate::blocking;
use crate::commands::{self, Command, Flag, scripts, users};
use crate::context::Cx;
use crate::error::{Error, Result, command_error};
use crate::groups::{self, Wish};
use crate::mutants::Mutant;
use crate::resp::{Reply, size_of_words};
use crate::sharing::{self, Plan};
use crate::state::{Client, Replies, Shared, State};

/// The most commands of a run of reads, and of one of writes.
const READS_MAX: usize = 32;
const WRITES_MAX: usize = 512;
/// The reads in a row that end a run of writes. They are quicker on a snapshot, and lock nothing there.
const READS_BETWEEN_MAX: usize = 4;
/// The largest value of a `SET` in a run.
const RUN_VALUE_BYTES_MAX: usize = 16 * 1024;
/// The largest request of a client that has to log in first.
const STRANGER_BYTES_MAX: usize = 64 * 1024;
/// The bytes of replies that leave even if further commands wait.
const FLUSH_BYTES: usize = 256;

/// The next work of a connection.
enum Work {
    /// A request that is refused or queued, and so has its reply already.
    Answered(Reply),
    One(&'static Command, Args),
    Reads(Vec<(&'static Command, Args)>),
    Sets(Vec<Args>),
    Writes(Vec<(&'static Command, Args)>),
}

impl Work {
    fn request_count(&self) -> usize {
        match self {
            Self::Answered(_) | Self::One(..) => 1,
            Self::Reads(run) | Self::Writes(run) => run.len(),
            Self::Sets(sets) => sets.len(),
        }
    }

    /// One of its commands, unless that is unknown, only queued, or a plain `SET`.
    fn command(&self, at: usize) -> Option<&'static Command> {
        match self {
            Self::Answered(_) | Self::Sets(_) => None,
            Self::One(command, _) => Some(command),
            Self::Reads(run) | Self::Writes(run) => Some(run[at].0),
        }
    }

    /// The requests that run now.
    fn requests(&self) -> Vec<&Args> {
        match self {
            Self::Answered(_) => Vec::new(),
            Self::One(_, args) => vec![args],
            Self::Reads(run) | Self::Writes(run) => run.iter().map(|(_, args)| args).collect(),
            Self::Sets(sets) => sets.iter().collect(),
        }
    }
}

/// Serves a client until no request of it waits.
pub(crate) async fn serve(shared: Shared, id: ClientId) {
    loop {
        let next = shared.until(|state| match state.clients.get(&id) {
            // A client that does not read its replies gets no further ones. Without requests the task goes on
            // to its end, which may have to close the connection.
            Some(client) if !state.has_room(client) && !client.requests.is_empty() => None,
            Some(_) | None => Some(begin(state, &shared, id)),
        });
        let Some((work, mut cx)) = next.await else { return };
        let began_at = cx.began_at;
        // Runs are boxed, so that the task of a single command does not carry their state.
        let replies: Vec<Reply> = match &work {
            Work::Answered(reply) => vec![reply.clone()],
            Work::One(command, args) if command.has(Flag::Script) || command.name == "exec" => {
                Box::pin(run_writes(&mut cx, &[(command, args.clone())])).await
            }
            Work::Writes(writes) => Box::pin(run_writes(&mut cx, writes)).await,
            Work::One(command, args) => vec![run_one(&mut cx, command, args).await],
            Work::Reads(reads) => Box::pin(run_reads(&mut cx, reads)).await,
            Work::Sets(sets) => Box::pin(run_sets(&mut cx, sets)).await,
        };
        // A client knows the request of a reply only by counting.
        assert_eq!(replies.len(), work.request_count(), "each request has one reply");
        let database = cx.database;
        drop(cx);
        shared.with(|state| {
            let time = state.runner.now.saturating_since(began_at);
            for (at, reply) in replies.iter().enumerate() {
                let command: Option<&'static Command> = work.command(at);
                let name: &'static str = command
                    .map_or(if let Work::Sets(_) = work { "set" } else { "other" }, |it| it.name);
                state
                    .observer
                    .iter_mut()
                    .for_each(|observer| observer(name, time, matches!(reply, Reply::Error(_))));
                state.statistics.note(state.runner.now, name, time, reply);
                if command.is_some_and(Command::only_reads_keys) {
                    state.statistics.note_lookup(name, reply);
                }
            }
            state.before_replies(id);
            state.audit_replies(id, &replies);
            // The client may have been killed meanwhile, or closed for its memory.
            let Some(client) = state.clients.get_mut(&id) else { return };
            (client.session.database, client.fetched_bytes, client.waited) =
                (database, 0, Duration::ZERO);
            let earlier_bytes: usize = client.replies.len();
            replies.iter().for_each(|reply| answer(client, reply));
            let reply_bytes: usize = client.replies.len() - earlier_bytes;
            // Messages for a subscription made in `MULTI` follow the reply to `EXEC`.
            client.replies.extend(client.held.take().unwrap_or_default());
            let is_due = client.replies.len() >= FLUSH_BYTES;
            // The time of a blocking command is mostly its wait, which would fill the slow log.
            if let Work::One(command, args) = &work
                && !command.has(Flag::Blocking)
            {
                state.slow_log.note(client, args, time, state.unix_time);
            }
            // A rejection must not prolong the wait that it announces.
            if !matches!(work, Work::Answered(_)) {
                state.charge(id, 0, reply_bytes);
            }
            state.after_replies(id);
            // Short replies of a pipeline gather for one write. The end of the task flushes the rest.
            if is_due { state.flush(id) } else { state.account(id) }
        });
    }
}

/// Adds a reply to the output of a client, unless `CLIENT REPLY` has turned it off.
fn answer(client: &mut Client, reply: &Reply) {
    // A subscriber counts on its confirmations as on its messages.
    let is_confirmation = matches!(reply, Reply::Several(_));
    match &mut client.session.replies {
        Replies::None if !is_confirmation => {}
        Replies::After(count @ 1..) if !is_confirmation => *count -= 1,
        _ => reply.encode(client.session.is_resp3, &mut client.replies),
    }
}

/// Takes the next work, or else ends the task of the client.
fn begin(state: &mut State, shared: &Shared, id: ClientId) -> Option<(Work, Cx)> {
    let client = state.clients.get_mut(&id)?;
    let is_stranger: bool = !state.access.is_admitted(client.login);
    if let Some(args) = client.next_request() {
        client.active_at = state.runner.now;
        let (database, is_resp3) = (client.session.database, client.session.is_resp3);
        let needs_login = is_stranger
            .then(|| commands::check(&args).ok())
            .flatten()
            .filter(|command| !command.has(Flag::NoAuth));
        let work: Work = if let Some(command) = needs_login {
            client.last_command = command.name;
            client.session.multi.is_spoiled = client.session.multi.is_open();
            // Otherwise the `AUTH` with which the client recovers would be queued.
            if matches!(command.name, "exec" | "discard") {
                client.session.multi = Default::default();
            }
            Work::Answered(state.refuse(id, "AUTH").into())
        } else {
            choose_within_limits(state, id, args).unwrap_or_else(Work::Answered)
        };
        if !state.monitors.is_empty() {
            // The commands of a transaction are shown when it runs, and so before its `EXEC`.
            let is_exec: bool = work.command(0).is_some_and(|command| command.name == "exec");
            let queued = state
                .clients
                .get(&id)
                .filter(|_| is_exec)
                .and_then(|it| it.session.multi.queued.clone());
            for args in queued.iter().flatten().chain(work.requests()) {
                state.show(id, database.number, args, false);
            }
        }
        return Some((work, Cx::new(state, shared.clone(), id, (database, is_resp3))));
    }
    // The memory of clients is shared, and the largest one goes when it runs out.
    if is_stranger && client.parser.size() > STRANGER_BYTES_MAX {
        (client.is_ended, client.fault) =
            (true, Some("NOAUTH authenticate before sending a request of this size".into()));
    }
    // The empty queue is replaced to free its buffer: most connections are idle.
    (client.is_served, client.requests) = Default::default();
    let (is_ended, is_broken) = (client.is_ended, client.is_broken);
    // An error of the protocol is told last, behind the replies to all whole requests before it.
    if let Some(fault) = client.fault.take() {
        state.push(id, &Reply::Error(fault));
    }
    state.flush(id);
    if is_ended {
        state.remove_client(id);
        state.outputs.extend((!is_broken).then_some(Output::Close(id)));
    }
    None
}

fn choose_within_limits(
    state: &mut State,
    id: ClientId,
    args: Args,
) -> std::result::Result<Work, Reply> {
    let allowance: Option<usize> = state.admit(id, &args)?;
    // `CLIENT CACHING` covers one command, and an invalidation must keep its place between a client's replies.
    let needs_order: bool = state.tracking.trackers.get(&id).is_some_and(|tracker| {
        tracker.excepted_count > 0 || !commands::check(&args).is_ok_and(Command::only_reads_keys)
    });
    let count_max: usize = if needs_order { 1 } else { allowance.unwrap_or(usize::MAX) };
    let client: &mut Client = state.clients.get_mut(&id).expect("its request was just taken");
    let work: Work = choose(client, args, count_max)?;
    if allowance.is_some() {
        state.charge_requests(id, work.requests());
    }
    Ok(work)
}

/// The work that begins with a request, with at most `allowance` commands, or else the reply to a request that does
/// not run now.
fn choose(client: &mut Client, args: Args, allowance: usize) -> std::result::Result<Work, Reply> {
    // A page in a browser can post to any port, with commands in its body.
    if [&b"post"[..], b"host:"].iter().any(|word| args.words[0].eq_ignore_ascii_case(word)) {
        client.quit();
        let text = "this port speaks Redis' protocol; HTTP has the option --http";
        return Err(command_error(text).into());
    }
    let session = &mut client.session;
    // The check comes before the queue of `MULTI`, so that a wrong request is refused at once.
    let command = commands::check(&args).map_err(|error| session.multi.spoil(error))?;
    client.last_command = command.name;
    // In version 2 a message looks like a reply, and a client could not tell them apart.
    if !session.is_resp3 && session.topic_count() > 0 && !command.has(Flag::Subscribed) {
        let only = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context";
        let name: String = shown(&args.words[0]);
        return Err(command_error(format_args!("Can't execute '{name}': {only}")).into());
    }
    if session.multi.is_open() && !command.has(Flag::Immediate) {
        return Err(session.multi.queue(args));
    }
    // A run takes only requests that have arrived, and ends at the first one of another kind. A single
    // `GET` or `SET` is no run: alone it needs neither a timestamp nor a transaction.
    let count: usize = write_count(client, command, &args).min(allowance);
    if count > 1 {
        let all = [args].into_iter().chain((1..count).filter_map(|_| client.next_request()));
        return Ok(Work::Writes(
            all.filter_map(|args| Some((commands::check(&args).ok()?, args))).collect(),
        ));
    }
    let mut run = |count_max: usize, fits: fn(&Args) -> bool| {
        let others =
            client.requests.iter().take(if fits(&args) { count_max.min(allowance) - 1 } else { 0 });
        let count: usize = others.take_while(|other| fits(other)).count();
        let others = (0..count).filter_map(|_| client.next_request());
        (count > 0).then(|| [args.clone()].into_iter().chain(others).collect::<Vec<Args>>())
    };
    let is_read = |args: &Args| commands::check(args).is_ok_and(Command::only_reads_keys);
    if let Some(reads) = run(READS_MAX, is_read) {
        let found = reads.into_iter().filter_map(|args| Some((commands::check(&args).ok()?, args)));
        return Ok(Work::Reads(found.collect()));
    }
    Ok(run(WRITES_MAX, is_plain_set).map_or(Work::One(command, args), Work::Sets))
}

/// The length of the run of writes that begins with a request; zero if it has only plain `SET`s.
fn write_count(client: &Client, first: &Command, args: &Args) -> usize {
    if client.requests.is_empty() || first.has(Flag::Read) {
        return 0;
    }
    let (mut count, mut bytes, mut is_plain): (usize, usize, bool) = (0, 0, true);
    for (at, args) in [args].into_iter().chain(&client.requests).take(WRITES_MAX).enumerate() {
        bytes += size_of_words(&args.words);
        let command = commands::check(args).ok().filter(|command| command.may_share());
        let Some(command) =
            command.filter(|_| bytes <= groups::BYTES_MAX && at < count + READS_BETWEEN_MAX)
        else {
            break;
        };
        if !command.has(Flag::Read) {
            (count, is_plain) = (at + 1, is_plain && at == count && is_plain_set(args));
        }
    }
    if is_plain { 0 } else { count }
}

/// The needs of a run of writes, a script or an `EXEC`; none if it gains nothing from a group.
fn wish_of(cx: &Cx, run: &[(&'static Command, Args)]) -> Option<Wish> {
    let (mut wish, mut writes) = (Wish::default(), false);
    let mut add = |command: &Command, args: &Args| {
        wish.keys.extend(cx.keys(&command.keys(args)));
        wish.bytes += size_of_words(&args.words);
        wish.has_scripts |= command.has(Flag::Script);
        writes |= !command.has(Flag::Read) && command.may_share();
    };
    if cx.shared.with(|state| scripts::has_slow(state, cx.client, run)) {
        return None;
    }
    match run {
        [(command, _)] if command.name == "exec" => cx
            .with_client(|client| {
                // A group hides from `WATCH` what its earlier members have written.
                let multi = Some(&client.session.multi).filter(|it| {
                    !it.is_spoiled && it.watched.is_empty() && it.bytes <= groups::BYTES_MAX
                });
                for args in multi.into_iter().flat_map(|multi| multi.queued.iter().flatten()) {
                    commands::check(args).into_iter().for_each(|command| add(command, args));
                }
            })
            .ok()?,
        _ => run.iter().for_each(|(command, args)| add(command, args)),
    }
    wish.is_pipeline = run.len() > 1 && !wish.has_scripts;
    // Scripts of a pipeline share their transaction even if they name no key.
    let has_gain: bool = writes && (run.len() > 1 || !wish.keys.is_empty());
    (has_gain && wish.keys.len() <= 4 * groups::KEYS_MAX).then_some(wish)
}

async fn run_writes(cx: &mut Cx, run: &[(&'static Command, Args)]) -> Vec<Reply> {
    let mut replies: Vec<Reply> = Vec::with_capacity(run.len());
    while replies.len() < run.len() {
        let rest: &[(&'static Command, Args)] = &run[replies.len()..];
        let private = |wish: Wish| Wish { is_private: true, is_pipeline: false, ..wish };
        let (part, wish): (_, Option<Wish>) = match plan(cx, rest) {
            Plan::Open => (rest, wish_of(cx, rest)),
            Plan::Private(count) => (&rest[..count], wish_of(cx, &rest[..count]).map(private)),
            Plan::Alone => (&rest[..1], None),
        };
        if let Some(wish) = wish
            && let Some(done) = groups::run(cx, part, wish).await
        {
            replies.extend(done);
            cx.began_at = cx.shared.now();
        } else {
            replies.extend(run_each(cx, part).await);
        }
    }
    replies
}

fn plan(cx: &Cx, run: &[(&'static Command, Args)]) -> Plan {
    if run[0].0.name != "exec" {
        return sharing::plan(cx, run.iter().map(|(command, args)| (*command, args)));
    }
    let queued: Option<Vec<Args>> =
        cx.with_client(|client| client.session.multi.queued.clone()).unwrap_or_default();
    let all = queued.iter().flatten().filter_map(|args| Some((commands::check(args).ok()?, args)));
    if sharing::plan(cx, all) == Plan::Open { Plan::Open } else { Plan::Alone }
}

/// Runs commands one by one, but none behind one that is given up.
async fn run_each(cx: &mut Cx, run: &[(&'static Command, Args)]) -> Vec<Reply> {
    let mut replies: Vec<Reply> = Vec::with_capacity(run.len());
    for (command, args) in run {
        replies.push(match cx.with_client(|client| client.has_quit) {
            Ok(false) => run_one(cx, command, args).await,
            // A client that has only closed its side still reads this, and must not take its command for wrong.
            Ok(true) | Err(_) => Reply::Error(
                "CLUSTERDOWN an earlier command was given up; nothing was changed".into(),
            ),
        });
        // Each command may wait for a leader anew.
        cx.began_at = cx.shared.now();
        _ = cx.with_client(|client| client.waited = Duration::ZERO);
    }
    replies
}

/// Returns whether a request is a plain `SET` that is small enough for a batch.
fn is_plain_set(args: &Args) -> bool {
    let [name, key, value, options @ ..] = &args.words[..] else { return false };
    name.eq_ignore_ascii_case(b"set")
        && key.len() <= KEY_BYTES_MAX
        && value.len() <= RUN_VALUE_BYTES_MAX
        && (options.is_empty() || lifetime_ms(args).is_some())
}

/// The lifetime of a `SET` that has no other option, if a batch takes it.
fn lifetime_ms(args: &Args) -> Option<u64> {
    let [_, _, _, option, number] = &args.words[..] else { return None };
    let (_, unit_ms): (&[u8], u64) = [(&b"ex"[..], 1_000), (b"px", 1)]
        .into_iter()
        .find(|(name, _)| option.eq_ignore_ascii_case(name))?;
    let ms: u64 = u64::try_from(integer(number)?).ok()?.checked_mul(unit_ms)?;
    batches::LIFETIMES.contains(&ms).then_some(ms)
}

async fn run_one(cx: &mut Cx, command: &'static Command, args: &Args) -> Reply {
    // The nodes know no users of wait queues, in which a stranger would see and delay the others.
    if command.has(Flag::Blocking) {
        let right: Right = if command.has(Flag::Write) { Right::Write } else { Right::Read };
        if let Err(error) =
            cx.keys(&command.keys(args)).iter().try_for_each(|key| users::demand_on(cx, right, key))
        {
            return error.into();
        }
    }
    let result: Result = match cx.execute(command, args).await {
        Err(Error::Wait(wait)) => Box::pin(blocking::block(cx, command, args, *wait)).await,
        result => result,
    };
    result.unwrap_or_else(Reply::from)
}

async fn run_reads(cx: &mut Cx, reads: &[(&'static Command, Args)]) -> Vec<Reply> {
    let is_get = |command: &Command| command.name == "get";
    let gets = reads.iter().filter(|(command, _)| is_get(command));
    let keys: Vec<Key> = gets.map(|(_, args)| cx.key(&args.words[1])).collect();
    cx.shared.with(|state| {
        if state.tracking.is_used() {
            state.note_read(&cx.shared, cx.client, keys.clone());
        }
    });
    let mut found = match cx.consistent_with(&keys).await {
        Ok(found) => found.into_iter(),
        Err(error) => return vec![error.into(); reads.len()],
    };
    let replies: Vec<Option<Reply>> = reads
        .iter()
        .map(|(command, _)| is_get(command).then(|| found.next()).flatten()?.map(Reply::from))
        .collect();
    let rest = || reads.iter().zip(&replies).filter(|(_, reply)| reply.is_none()).map(|it| it.0);
    let mut contexts: Vec<Cx> = rest().map(|_| cx.same_snapshot()).collect();
    let all = contexts
        .iter_mut()
        .zip(rest())
        .map(|(cx, (command, args))| cx.start(command, args.clone()));
    let mut results = join_all(all.collect()).await.into_iter();
    let mut next = || results.next().expect("the rest has run").unwrap_or_else(Reply::from);
    replies.into_iter().map(|reply| reply.unwrap_or_else(&mut next)).collect()
}

async fn run_sets(cx: &mut Cx, sets: &[Args]) -> Vec<Reply> {
    let set: &'static Command = commands::check(&sets[0]).expect("it is a `SET`");
    let as_run = || Vec::from_iter(sets.iter().map(|args| (set, args.clone())));
    if sharing::plan(cx, sets.iter().map(|args| (set, args))) != Plan::Open {
        return Box::pin(run_writes(cx, &as_run())).await;
    }
    let write = |args: &Args| Set {
        key: cx.key(&args.words[1]),
        value: args.words[2].clone(),
        lifetime_ms: lifetime_ms(args),
    };
    let writes: Vec<Set> = sets.iter().map(write).collect();
    cx.shared.with(|state| {
        let keys = writes.iter().map(|write| write.key.clone());
        state.note_write(cx.client, keys);
    });
    let reply = |result: Result<()>| result.map_or_else(Reply::from, |()| Reply::OK);
    if let Some(result) = batches::write(&cx.shared, writes).await {
        match cx.outcome(result).await.map(drop) {
            // After an unknown outcome the batch may still commit, so its writes must not be sent again.
            Err(Error::Call(error)) if !matches!(*error, CallError::UnknownOutcome { .. }) => {
                if kv_types::planted!(Mutant::FailedBatchAnswered) {
                    return vec![Reply::OK; sets.len()];
                }
            }
            result => return vec![reply(result); sets.len()],
        }
    }
    // Nothing was changed, and the cause may be the key of another client.
    run_each(cx, &as_run()).await
}
