//! Work that shares a transaction: the runs of writes in pipelines, and scripts or `MULTI`s that want the same keys.
//!
//! Such work waits in a *lane*. The first member locks the keys of all, runs, gives the others their turns, and
//! commits. Each member runs in its own task, so rights and memory count as if it were alone. All members came before
//! the transaction's timestamp and are answered after its commit, so their order and their TTLs are legal ones.
//! [`sharing`](crate::sharing) has the cases in which a client could still tell the difference.
//!
//! A group makes one attempt. If anything ends its transaction, nothing was changed, and each member that has had its
//! turn runs again alone. So does one that waits in a lane which has stopped moving.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use kv_router::{Call, CallError, TxnHandle, TxnOp};
use kv_task::{Store as _, TaskId};
use kv_types::access::Login;
use kv_types::meeting::Message;
use kv_types::op::Key;
use kv_types::planted;
use kv_types::time::Instant;

use crate::api::ClientId;
use crate::args::Args;
use crate::commands::{Command, Flag};
use crate::context::Cx;
use crate::crowd::{self, Crowd};
use crate::error::{Error, Result};
use crate::mutants::Mutant;
use crate::resp::Reply;
use crate::sharing::{Guard, SchemaCheck};
use crate::state::{Owner, ScriptPermit, State};

/// The keys, and the bytes of requests, from which on a group takes no further member. Larger work runs alone.
pub(crate) const KEYS_MAX: usize = 2_048;
pub(crate) const BYTES_MAX: usize = 1024 * 1024;
/// The time that a group has for its locks, and for which a lane may stand still.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The time from which on a group gives no further turn.
const TURNS_TIME_MAX: Duration = Duration::from_millis(100);
/// The time without the lane of pipelines after it has not got its locks: one key would hold up all clients.
const PAUSE: Duration = Duration::from_secs(3);

/// The needs of work.
#[derive(Debug, Default)]
pub(crate) struct Wish {
    pub(crate) keys: Vec<Key>,
    pub(crate) bytes: usize,
    pub(crate) has_scripts: bool,
    /// True if it joins all other such work, and not only that with the same keys.
    pub(crate) is_pipeline: bool,
    /// True if it joins no other work.
    pub(crate) is_private: bool,
    /// Its place in the order of arrival.
    pub(crate) ticket: u64,
}

/// A way into a lane: a key, or none for pipelines. The nodes judge a transaction by one login.
type Entrance = (Login, Option<Key>);

#[derive(Debug)]
struct Lane {
    /// The members that have had no turn. The first one leads, unless the lane has a leader.
    waiting: VecDeque<(TaskId, Arc<Wish>)>,
    has_leader: bool,
    moved_at: Instant,
}

/// All that passes from member to member.
#[derive(Debug)]
struct Baton {
    txn: TxnHandle,
    claimed: BTreeSet<Key>,
    permit: Option<ScriptPermit>,
    guard: Box<Guard>,
    /// The publications of all members so far, which the leader sends in this order.
    messages: Vec<Message>,
    /// The time from which on no further member runs, and nothing follows a script.
    until: Instant,
    /// True if a member has ended the transaction, or wants it ended.
    is_broken: bool,
}

/// The end of a group.
#[derive(Clone, Debug)]
enum End {
    Committed,
    /// Nothing was changed.
    Failed,
    Unknown(Box<CallError>),
}

#[derive(Debug)]
enum Word {
    Turn(TaskId, Baton),
    Returned(Baton),
    End(End),
}

/// The lanes of a gate.
///
/// - Each entrance counts the members that have named it, and a lane lasts while it has a leader or a member waits.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    entrances: BTreeMap<Entrance, (u64, usize)>,
    lanes: BTreeMap<u64, Lane>,
    words: BTreeMap<TaskId, Word>,
    paused_until: Instant,
    /// Only of pipelines: scripts that come late still fit a group, because they have its keys.
    crowd: Crowd,
}

impl Groups {
    pub(crate) fn is_empty(&self) -> bool {
        self.entrances.is_empty() && self.lanes.is_empty() && self.words.is_empty()
    }
}

/// Runs the first commands, usually all, in a group and returns their replies. None means that nothing was changed, and
/// they must run alone.
pub(crate) async fn run(
    cx: &mut Cx,
    commands: &[(&'static Command, Args)],
    wish: Wish,
) -> Option<Vec<Reply>> {
    let ticket: u64 = cx.shared.with(|state| state.runner.next_number());
    let (wish, database) = (Arc::new(Wish { ticket, ..wish }), cx.database);
    let (lane, entrances) = cx.shared.with(|state| join(state, cx.client, &wish))?;
    let (result, end): (Option<Result<Vec<Reply>>>, End) = match wait(cx, lane).await {
        Role::Alone => (None, End::Failed),
        Role::Leader => {
            let led = lead(cx, lane, commands, &wish).await;
            cx.shared.with(|state| pass_on(state, lane, true));
            led
        }
        Role::Member(leader, baton) => {
            let (result, baton) = take_turn(cx, commands, baton).await;
            cx.shared.with(|state| tell(state, leader, Word::Returned(baton)));
            kv_types::mark!(TransactionShared);
            let Word::End(end) = listen(cx).await else { unreachable!("the end follows the turn") };
            let end: End = if planted!(Mutant::AnsweredBeforeGroup) { End::Committed } else { end };
            (Some(result), if planted!(Mutant::MemberRunsTwice) { End::Failed } else { end })
        }
    };
    cx.shared.with(|state| leave(state, cx.client, &entrances));
    let error: Error = match (result, end) {
        (Some(Ok(replies)), End::Committed) => return Some(replies),
        (_, End::Unknown(error)) => Error::Call(error),
        // A script that was stopped would only be stopped again.
        (Some(Err(error @ Error::Fatal(_))), _) if commands.len() == 1 => error,
        _ => {
            cx.database = database;
            let waited: Duration = cx.shared.now().saturating_since(cx.began_at);
            return (cx.with_client(|client| client.waited = waited), None).1;
        }
    };
    cx.database = database;
    Some(vec![error.into(); commands.len()])
}

/// Puts the present task into a lane. Returns that, and the entrances that count the task.
fn join(state: &mut State, id: ClientId, wish: &Arc<Wish>) -> Option<(u64, Vec<Entrance>)> {
    let (now, new) = (state.runner.now, wish.ticket);
    let client = state.clients.get_mut(&id).filter(|client| !client.has_hung_up)?;
    let Groups { entrances, lanes, paused_until, crowd, .. } = &mut state.groups;
    let mut own: Vec<Entrance> = match wish.is_pipeline {
        true if now < *paused_until => return None,
        true => {
            crowd.count_arrival(&mut state.runner);
            vec![(client.login, None)]
        }
        false if wish.is_private => Vec::new(),
        false => wish.keys.iter().map(|key| (client.login, Some(key.clone()))).collect(),
    };
    client.is_in_group = true;
    let lane: u64 = own.iter().find_map(|it| entrances.get(it)).map_or(new, |(lane, _)| *lane);
    own.retain(|entrance| {
        let (to, count) = entrances.entry(entrance.clone()).or_insert((lane, 0));
        *count += usize::from(*to == lane);
        *to == lane
    });
    let idle = || Lane { waiting: VecDeque::new(), has_leader: false, moved_at: now };
    lanes
        .entry(lane)
        .or_insert_with(idle)
        .waiting
        .push_back((state.runner.current(), Arc::clone(wish)));
    Some((lane, own))
}

fn leave(state: &mut State, id: ClientId, entrances: &[Entrance]) {
    state.clients.get_mut(&id).into_iter().for_each(|client| client.is_in_group = false);
    for entrance in entrances {
        let (_, count) = state.groups.entrances.get_mut(entrance).expect("it counts the member");
        *count -= 1;
        if *count == 0 {
            state.groups.entrances.remove(entrance);
        }
    }
}

/// Lets the next member lead, because the leader has ended or the first member has left.
fn pass_on(state: &mut State, number: u64, has_ended: bool) {
    let lane: &mut Lane = state.groups.lanes.get_mut(&number).expect("the task was in the lane");
    lane.has_leader &= !has_ended;
    match lane.waiting.front() {
        _ if lane.has_leader => {}
        Some((task, _)) => state.runner.wake(*task),
        None => _ = state.groups.lanes.remove(&number),
    }
}

enum Role {
    Leader,
    Member(TaskId, Baton),
    Alone,
}

async fn wait(cx: &Cx, number: u64) -> Role {
    let look = |state: &mut State| {
        let (me, now) = (state.runner.current(), state.runner.now);
        if let Some(Word::Turn(leader, baton)) = state.groups.words.remove(&me) {
            return Some(Role::Member(leader, baton));
        }
        let lane: &mut Lane = state.groups.lanes.get_mut(&number).expect("the task is in the lane");
        // A client that has hung up may send its command again, so that must not wait for a leader of a shard.
        let has_gone: bool = state.clients.get(&cx.client).is_none_or(|client| client.has_hung_up);
        if has_gone || now >= lane.moved_at.max(cx.began_at) + WAIT_MAX {
            lane.waiting.retain(|(task, _)| *task != me);
            pass_on(state, number, false);
            return Some(Role::Alone);
        }
        lane.waiting.front().filter(|(task, _)| *task == me && !lane.has_leader)?;
        lane.waiting.pop_front();
        lane.has_leader = true;
        Some(Role::Leader)
    };
    loop {
        if let Some(role) = cx.shared.until_at(Some(cx.shared.now() + WAIT_MAX / 4), look).await {
            return role;
        }
    }
}

fn tell(state: &mut State, task: TaskId, word: Word) {
    assert!(
        state.groups.words.insert(task, word).is_none(),
        "a task takes each word before the next"
    );
    state.runner.wake(task);
}

async fn listen(cx: &Cx) -> Word {
    cx.shared.until(|state| state.groups.words.remove(&state.runner.current())).await
}

/// Runs the commands of one member.
async fn take_turn(
    cx: &mut Cx,
    commands: &[(&'static Command, Args)],
    Baton { txn, claimed, permit, guard, messages, until, .. }: Baton,
) -> (Result<Vec<Reply>>, Baton) {
    (cx.claimed, cx.permit, cx.guard, cx.deferred) = (claimed, permit, Some(guard), messages);
    cx.enter(Some(txn));
    let all = async {
        let mut replies: Vec<Reply> = Vec::with_capacity(commands.len());
        for (command, args) in commands {
            cx.guard.iter_mut().for_each(|guard| guard.next_command());
            replies.push(cx.start(command, args.clone()).await.or_else(Error::within_transaction)?);
            // The transaction's clock stands still, so commands after a long script need a new one.
            if command.has(Flag::Script) && cx.shared.now() >= until {
                break;
            }
        }
        Ok(replies)
    };
    let result: Result<Vec<Reply>> = all.await;
    cx.enter(None);
    let (claimed, permit, is_broken) =
        (mem::take(&mut cx.claimed), cx.permit.take(), result.is_err());
    let (guard, messages) =
        (cx.guard.take().expect("it was set above"), mem::take(&mut cx.deferred));
    (result, Baton { txn, claimed, permit, guard, messages, until, is_broken })
}

/// Leads a group. Returns the result of the leader's own commands, if they have run.
async fn lead(
    cx: &mut Cx,
    lane: u64,
    commands: &[(&'static Command, Args)],
    own: &Wish,
) -> (Option<Result<Vec<Reply>>>, End) {
    if own.is_pipeline {
        crowd::gather(&cx.shared, |state| &mut state.groups.crowd).await;
    }
    let began_at: Instant = cx.shared.now();
    let mut check: Option<SchemaCheck> = None;
    let Ok((baton, mut all)) = lock(cx, lane, own, commands.len(), &mut check).await else {
        cx.shared.with(|state| check.map(|check| check.cancel(state)));
        cx.roll_back().await;
        cx.return_permit();
        return (None, End::Failed);
    };
    let (txn, until) = (baton.txn, baton.until);
    let (result, mut baton) = take_turn(cx, commands, baton).await;
    let mut members: Vec<TaskId> = Vec::new();
    while !baton.is_broken
        && cx.shared.now() < until
        && let Some(member) = cx.shared.with(|state| next_member(state, lane, &mut all))
    {
        members.push(member);
        cx.shared.with(|state| tell(state, member, Word::Turn(state.runner.current(), baton)));
        let Word::Returned(returned) = listen(cx).await else { unreachable!("a turn is returned") };
        baton = returned;
    }
    cx.permit = baton.permit;
    // Permits bound the memory of scripts, so a large transaction keeps its permit until it has committed.
    if cx.shared.with(|state| state.runner.router.buffered_bytes(txn)) <= BYTES_MAX {
        cx.return_permit();
    }
    if let Some(check) = check {
        let schema = check.finish(&cx.shared).await;
        let is_current: bool =
            schema.is_ok_and(|schema| schema.version == baton.guard.schema.version);
        baton.is_broken |= !is_current && baton.guard.command_count > 1;
    }
    let end: End = if baton.is_broken {
        _ = cx.shared.call(Call::Txn { txn, op: TxnOp::Rollback }).await;
        End::Failed
    } else {
        (cx.claimed, cx.deferred) = (baton.claimed, baton.messages);
        match cx.commit_and_publish(txn).await {
            Ok(_) => End::Committed,
            Err(Error::Call(error)) if matches!(*error, CallError::UnknownOutcome { .. }) => {
                End::Unknown(error)
            }
            Err(_) => End::Failed,
        }
    };
    cx.return_permit();
    cx.shared.with(|state| {
        state.scripts.idle.release(Owner::Txn(txn), matches!(end, End::Committed));
        if own.is_pipeline {
            let waiting: usize = state.groups.lanes[&lane].waiting.len();
            state.groups.crowd =
                Crowd::after(members.len() + 1, waiting, began_at, state.runner.now);
        }
        members.into_iter().for_each(|task| tell(state, task, Word::End(end.clone())))
    });
    (Some(result), end)
}

/// The needs of a group.
#[derive(Default)]
struct Needs {
    keys: BTreeSet<Key>,
    has_scripts: bool,
    /// The keys and bytes of the members that have had a turn.
    used: (usize, usize),
    /// Members with a higher ticket came after the timestamp and the schema were requested.
    last_ticket: u64,
}

impl Needs {
    fn cover(&self, wish: &Wish) -> bool {
        (self.has_scripts || !wish.has_scripts)
            && wish.keys.iter().all(|key| self.keys.contains(key))
    }
}

/// Begins the transaction of a group, with the keys of those who wait.
async fn lock(
    cx: &mut Cx,
    lane: u64,
    own: &Wish,
    command_count: usize,
    check: &mut Option<SchemaCheck>,
) -> Result<(Baton, Needs)> {
    let mut all = Needs { used: (own.keys.len(), own.bytes), ..Needs::default() };
    cx.shared.with(|state| {
        let (mut count, mut bytes): (usize, usize) = (0, 0);
        for wish in
            [own].into_iter().chain(state.groups.lanes[&lane].waiting.iter().map(|it| &*it.1))
        {
            if count >= KEYS_MAX || bytes >= BYTES_MAX {
                break;
            }
            (count, bytes) = (count + wish.keys.len(), bytes + wish.bytes);
            all.keys.extend(wish.keys.iter().cloned());
            all.has_scripts |= wish.has_scripts;
        }
    });
    // The permit comes before the first lock, so that no lock is held while a permit is waited for.
    if all.has_scripts {
        cx.take_script_permit().await?;
    }
    let txn: TxnHandle = cx.open().await?;
    let call = cx.shared.with(|state| {
        all.last_ticket = state.runner.next_number();
        let may_share: bool = command_count > 1 || !state.groups.lanes[&lane].waiting.is_empty();
        *check = may_share.then(|| SchemaCheck::start(state));
        let op = TxnOp::Lock { keys: all.keys.iter().cloned().collect(), wall: state.unix_time };
        state.start_for(Call::Txn { txn, op }, WAIT_MAX.min(state.config.timeout))
    });
    let result = cx.shared.until(|state| state.runner.take(call)).await;
    if own.is_pipeline && matches!(result, Err(CallError::Unavailable { .. })) {
        cx.shared.with(|state| state.groups.paused_until = state.runner.now + PAUSE);
    }
    result?;
    let guard: Box<Guard> = cx.shared.with(|state| {
        planted!(Mutant::LateMemberOldClock, all.last_ticket = u64::MAX);
        // Admitting those who came during the wait for the locks costs one round trip, and saves them a commit.
        let waiting = state.groups.lanes[&lane].waiting.iter();
        let first_late = waiting.map(|(_, wish)| wish).find(|wish| wish.ticket > all.last_ticket);
        if first_late.is_some_and(|wish| all.cover(wish)) {
            all.last_ticket = state.runner.next_number();
            state.runner.router.renew_time(txn);
            if let Some(outdated) = check.replace(SchemaCheck::start(state)) {
                outdated.cancel(state);
            }
        }
        Guard::new(state).into()
    });
    let (permit, until) = (cx.permit.take(), cx.shared.now() + TURNS_TIME_MAX);
    let (claimed, messages, is_broken) = Default::default();
    Ok((Baton { txn, claimed, permit, guard, messages, until, is_broken }, all))
}

/// Takes the first member off a lane, if the group has all that it needs.
fn next_member(state: &mut State, lane: u64, all: &mut Needs) -> Option<TaskId> {
    let lane: &mut Lane = state.groups.lanes.get_mut(&lane)?;
    lane.moved_at = state.runner.now;
    let has_room: bool = all.used.0 < KEYS_MAX && all.used.1 < BYTES_MAX;
    let fits = |wish: &Wish| wish.ticket < all.last_ticket && all.cover(wish);
    lane.waiting.front().filter(|(_, wish)| has_room && fits(wish))?;
    let (task, wish) = lane.waiting.pop_front()?;
    all.used = (all.used.0 + wish.keys.len(), all.used.1 + wish.bytes);
    Some(task)
}
