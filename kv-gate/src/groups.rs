//! Work that shares a transaction: the runs of writes in pipelines, and scripts or `MULTI`s that want the same keys.
//!
//! Such work waits in a *lane*. The first member locks the keys of all, runs, gives the others their turns, and
//! commits. Each member runs in its own task, so rights and memory count as if it were alone. All members came before
//! the commit and are answered after it, so their order is a legal one.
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
use kv_types::op::Key;
use kv_types::planted;
use kv_types::time::Instant;

use crate::api::ClientId;
use crate::args::Args;
use crate::commands::Command;
use crate::context::Cx;
use crate::crowd::{self, Crowd};
use crate::error::{Error, Result};
use crate::resp::Reply;
use crate::state::{ScriptPermit, State};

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

/// Runs commands in a group, and returns their replies. None means that nothing was changed, and they must run alone.
pub(crate) async fn run(
    cx: &mut Cx,
    commands: &[(&'static Command, Args)],
    wish: Wish,
) -> Option<Vec<Reply>> {
    let (wish, database) = (Arc::new(wish), cx.database);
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
            let Word::End(end) = listen(cx).await else { unreachable!("the end follows the turn") };
            let end: End = if planted!(AnsweredBeforeGroup) { End::Committed } else { end };
            (Some(result), if planted!(MemberRunsTwice) { End::Failed } else { end })
        }
    };
    let deferred = mem::take(&mut cx.deferred);
    cx.shared.with(|state| leave(state, cx.client, &entrances));
    let error: Error = match (result, end) {
        (Some(Ok(replies)), End::Committed) => {
            return (cx.publish(deferred).await, Some(replies)).1;
        }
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
    let (now, new) = (state.runner.now, state.runner.next_number());
    let client = state.clients.get_mut(&id).filter(|client| !client.has_hung_up)?;
    let Groups { entrances, lanes, paused_until, crowd, .. } = &mut state.groups;
    let mut own: Vec<Entrance> = match wish.is_pipeline {
        true if now < *paused_until => return None,
        true => {
            crowd.count_arrival(&mut state.runner);
            vec![(client.login, None)]
        }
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
    Baton { txn, claimed, permit, .. }: Baton,
) -> (Result<Vec<Reply>>, Baton) {
    (cx.claimed, cx.permit) = (claimed, permit);
    cx.enter(Some(txn));
    let all = async {
        let mut replies: Vec<Reply> = Vec::with_capacity(commands.len());
        for (command, args) in commands {
            replies.push(cx.start(command, args.clone()).await.or_else(Error::within_transaction)?);
        }
        Ok(replies)
    };
    let result: Result<Vec<Reply>> = all.await;
    cx.enter(None);
    let (claimed, permit, is_broken) =
        (mem::take(&mut cx.claimed), cx.permit.take(), result.is_err());
    (result, Baton { txn, claimed, permit, is_broken })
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
    let Ok((baton, mut all)) = lock(cx, lane, own).await else {
        cx.roll_back().await;
        cx.return_permit();
        return (None, End::Failed);
    };
    let (txn, until) = (baton.txn, cx.shared.now() + TURNS_TIME_MAX);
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
    cx.return_permit();
    let op: TxnOp = if baton.is_broken { TxnOp::Rollback } else { TxnOp::Commit };
    let end: End = match cx.outcome(cx.shared.call(Call::Txn { txn, op }).await).await {
        Ok(()) if !baton.is_broken => End::Committed,
        Err(Error::Call(error)) if matches!(*error, CallError::UnknownOutcome { .. }) => {
            End::Unknown(error)
        }
        Ok(()) | Err(_) => End::Failed,
    };
    cx.shared.with(|state| {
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
}

/// Begins the transaction of a group, with the keys of those who wait.
async fn lock(cx: &mut Cx, lane: u64, own: &Wish) -> Result<(Baton, Needs)> {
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
        let op = TxnOp::Lock { keys: all.keys.iter().cloned().collect(), wall: state.unix_time };
        state.start_for(Call::Txn { txn, op }, WAIT_MAX.min(state.config.timeout))
    });
    let result = cx.shared.until(|state| state.runner.take(call)).await;
    if own.is_pipeline && matches!(result, Err(CallError::Unavailable { .. })) {
        cx.shared.with(|state| state.groups.paused_until = state.runner.now + PAUSE);
    }
    result?;
    Ok((Baton { txn, claimed: BTreeSet::new(), permit: cx.permit.take(), is_broken: false }, all))
}

/// Takes the first member off a lane, if the group has all that it needs. It may have come after the locks.
fn next_member(state: &mut State, lane: u64, all: &mut Needs) -> Option<TaskId> {
    let lane: &mut Lane = state.groups.lanes.get_mut(&lane)?;
    lane.moved_at = state.runner.now;
    let has_room: bool = all.used.0 < KEYS_MAX && all.used.1 < BYTES_MAX;
    let fits = |wish: &Wish| {
        (all.has_scripts || !wish.has_scripts) && wish.keys.iter().all(|it| all.keys.contains(it))
    };
    lane.waiting.front().filter(|(_, wish)| has_room && fits(wish))?;
    let (task, wish) = lane.waiting.pop_front()?;
    all.used = (all.used.0 + wish.keys.len(), all.used.1 + wish.bytes);
    Some(task)
}
