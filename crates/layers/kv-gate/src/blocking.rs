//! Blocking commands: the gate's side of the [wait queues](kv_types::meeting) at the leaders.
//!
//! A command that finds nothing ends with a [`Wait`]. Its client then joins a queue for each key, and the
//! command runs again at each wake-up. A task for each queue tells the leader of the gate's first client.
//! On the wire, the name of a queue is a [`Line`] and a wake-up is a `Turn`.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_router::{Answer, Call, CallError};
use kv_task::{Host as _, Store as _, TaskId, join_all};
use kv_types::meeting::{self, Line, Request};
use kv_types::op::Key;
use kv_types::time::Instant;

use crate::api::ClientId;
use crate::args::{Args, float};
use crate::commands::Command;
use crate::context::{Attempt, Cx};
use crate::error::{Error, Result, Wait, command_error, ensure};
use crate::mutants::Mutant;
use crate::resp::Reply;
use crate::state::{Blocked, Client, Shared, State, WaitQueue, Waiter};

/// The pause after a leader has refused a queue for good. Its first client is then woken all the same,
/// and so hears what is wrong with the key.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// The most questions to a new leader that waits for all gates to return.
const QUESTIONS_MAX: usize = 8;

/// A time in seconds, of which zero means for ever.
pub(crate) fn timeout_of(word: &[u8]) -> Result<Option<Duration>> {
    let seconds =
        float(word).ok_or_else(|| command_error("timeout is not a float or out of range"))?;
    ensure(seconds >= 0.0, "timeout is negative")?;
    ensure(seconds * 1e3 < i64::MAX as f64, "timeout is out of range")?;
    Ok(timeout_of_millis((seconds * 1e3).ceil() as i64))
}

/// The same in milliseconds, from the next word.
pub(crate) fn next_timeout_ms(args: &mut Args) -> Result<Option<Duration>> {
    let millis = args.int_from(i64::MIN, "timeout is not an integer or out of range")?;
    ensure(millis >= 0, "timeout is negative").map(|()| timeout_of_millis(millis))
}

/// A hundred years count as for ever.
fn timeout_of_millis(millis: i64) -> Option<Duration> {
    (1..3_000_000_000_000).contains(&millis).then(|| Duration::from_millis(millis.cast_unsigned()))
}

/// The keys from which a pop may take now, in their order.
pub(crate) async fn candidates(cx: &mut Cx, wait: &Wait) -> Vec<Key> {
    match &cx.attempt {
        // A wake-up is the right to one key only. Other clients may be ahead in the other queues.
        Attempt::Woken(key) => return vec![key.clone()],
        Attempt::Last => return wait.keys.clone(),
        Attempt::First | Attempt::Withheld => {}
    }
    // A newcomer must not take an element for which others have waited.
    let is_free = |key: &Key| is_free(cx.shared.clone(), wait.line(key));
    let verdicts: Vec<bool> = join_all(wait.keys.iter().map(is_free).collect()).await;
    if verdicts.contains(&false) {
        cx.attempt = Attempt::Withheld;
    }
    let free = wait.keys.iter().zip(verdicts).filter(|(_, is_free)| *is_free);
    free.map(|(key, _)| key.clone()).collect()
}

/// Returns whether a queue is empty. A refusal shows again at the pop, which reports it.
async fn is_free(shared: Shared, line: Line) -> bool {
    for _ in 0..QUESTIONS_MAX {
        match shared.call(Call::Meeting(Request::Pass(line.clone()).into())).await {
            Ok(Answer::Meeting(reply)) if *reply == meeting::Reply::Later => {}
            Ok(Answer::Meeting(reply)) => return *reply == meeting::Reply::Done,
            Err(CallError::Refused(_)) => return true,
            Ok(_) | Err(_) => break,
        }
    }
    false
}

/// Lets a client wait until its command has got something.
pub(crate) async fn block(
    cx: &mut Cx,
    command: &'static Command,
    args: &Args,
    wait: Wait,
) -> Result {
    let (shared, id) = (cx.shared.clone(), cx.client);
    let args: &Args = wait.request.as_ref().unwrap_or(args);
    // A command may name a key twice, and still has one place in its queue.
    let lines: BTreeSet<Line> = wait.keys.iter().map(|key| wait.line(key)).collect();
    let deadline = wait.timeout.map(|timeout| match kv_types::planted!(Mutant::WaitEndsEarly) {
        true => cx.began_at + timeout * 9 / 10,
        false => cx.began_at + timeout,
    });
    // The keys that the command may have left out, and has not looked at since.
    let mut unseen: Vec<&Key> =
        wait.keys.iter().filter(|_| cx.attempt == Attempt::Withheld).collect();
    // The replies to earlier commands of a pipeline leave now, because the wait may never end.
    let number = shared.with(|state| (state.flush(id), state.runner.next_number()).1);
    // The clocks of gates differ, so the order of arrival is that of the cluster's timestamps.
    let waiter: Waiter = (cx.timestamp().await?, number, id);
    let earlier: Option<Blocked> =
        cx.with_client(|client| client.blocked.replace(Blocked::default()))?;
    assert!(earlier.is_none(), "a client waits for one command at a time");
    shared.with(|state| lines.iter().for_each(|line| join(state, &shared, line, waiter)));
    // Only the first client of a queue needs this, and it gets a wake-up when it becomes the first.
    let mut recheck: Option<(Instant, Key)> = None;
    let result = loop {
        let (until, expiring) =
            recheck.take().filter(|(at, _)| deadline.is_none_or(|end| *at < end)).unzip();
        let wake_up = shared.until_at(until.or(deadline), |state| next_wake_up(state, id)).await;
        cx.attempt = match wake_up.or_else(|| expiring.map(Ok)) {
            Some(Ok(key)) => Attempt::Woken(key),
            Some(Err(reply)) => break Ok(reply),
            // The command has not looked at all of its keys, and must not call them empty unseen.
            None if !unseen.is_empty() => Attempt::Last,
            None => break Ok(Reply::NullArray),
        };
        let result: Result = cx.execute(command, args).await;
        if let Err(Error::Wait(wait)) = &result {
            recheck.clone_from(&wait.recheck);
        }
        match (result, &cx.attempt) {
            // A wake-up promises no element. The client keeps its place for the next one.
            (Err(Error::Wait(_)), Attempt::Woken(key))
                if !kv_types::planted!(Mutant::UnseenKeyEmpty) =>
            {
                unseen.retain(|other| *other != key)
            }
            (Err(Error::Wait(_)), _) => unseen.clear(),
            // An outage does not end a wait, nor cost the client its place.
            (Err(Error::Call(error)), Attempt::Woken(key))
                if matches!(*error, CallError::Unavailable { .. } | CallError::Aborted(_))
                    && deadline.is_none_or(|at| shared.now() < at) =>
            {
                shared.with(|state| wake(state, id, key));
            }
            (result, _) => break result,
        }
    };
    shared.with(|state| {
        state.clients.get_mut(&id).into_iter().for_each(|client| client.blocked = None);
        lines.iter().for_each(|line| leave(state, line, waiter));
    });
    result
}

/// The key of the next wake-up, or the reply that ends the wait.
fn next_wake_up(state: &mut State, id: ClientId) -> Option<std::result::Result<Key, Reply>> {
    // A nil reply would claim a timeout. With no reply at all, the client's library resends the command elsewhere.
    if let Some(client) = state.clients.get_mut(&id).filter(|client| client.is_draining) {
        client.quit();
        return Some(Err(Reply::Several(Vec::new())));
    }
    // An element must not go to a client that has hung up.
    let is_there = |client: &Client| {
        !client.is_ended || (client.is_broken && kv_types::planted!(Mutant::GoneClientPops))
    };
    let Some(client) = state.clients.get_mut(&id).filter(|client| is_there(client)) else {
        return Some(Err(Reply::NullArray));
    };
    let blocked = client.blocked.as_mut()?;
    blocked.release.take().map(Err).or_else(|| blocked.wake_ups.pop_front().map(Ok))
}

fn first_waiter(state: &State, line: &Line) -> Option<Waiter> {
    state.wait_queues.get(line)?.waiters.first().copied()
}

fn blocked(state: &mut State, id: ClientId) -> Option<&mut Blocked> {
    state.clients.get_mut(&id)?.blocked.as_mut()
}

/// Lets a blocked client try a key. One wake-up for each key is enough, because the attempt sees all writes
/// before it.
fn wake(state: &mut State, id: ClientId, key: &Key) {
    if let Some(blocked) = blocked(state, id)
        && !blocked.wake_ups.contains(key)
    {
        blocked.wake_ups.push_back(key.clone());
        state.runner.wake(TaskId(id.0));
    }
}

fn join(state: &mut State, shared: &Shared, line: &Line, waiter: Waiter) {
    let queue = state.wait_queues.entry(line.clone()).or_insert_with(|| {
        let task = state.runner.spawn(keep_registered(shared.clone(), line.clone()));
        WaitQueue { task, waiters: BTreeSet::new(), is_registered: false }
    });
    state.runner.wake(queue.task);
    assert!(queue.waiters.insert(waiter), "a client joins a queue once");
    if !queue.is_registered {
        blocked(state, waiter.2).into_iter().for_each(|client| client.unregistered_count += 1);
    }
}

/// The leader knows of a queue, so no newcomer passes its clients any more.
fn on_registered(state: &mut State, line: &Line) {
    let Some(queue) = state.wait_queues.get_mut(line).filter(|queue| !queue.is_registered) else {
        return;
    };
    queue.is_registered = true;
    for (.., id) in queue.waiters.clone() {
        blocked(state, id).into_iter().for_each(|client| client.unregistered_count -= 1);
    }
}

fn leave(state: &mut State, line: &Line, waiter: Waiter) {
    let queue = state.wait_queues.get_mut(line).expect("a queue lasts until it is empty");
    assert!(queue.waiters.remove(&waiter), "a client keeps its place until it leaves");
    state.runner.wake(queue.task);
}

/// Tells the leader of the first client of a queue, again and again, and passes its wake-ups on.
async fn keep_registered(shared: Shared, line: Line) {
    let (mut first, mut turn): (Option<Waiter>, u64) = (None, 0);
    loop {
        let call = shared.with(|state| {
            if first_waiter(state, &line) != first {
                // Wake-ups are counted for each client, and the new one has had none.
                (first, turn) = (first_waiter(state, &line), 0);
            }
            let (serial, since) = (state.next_serial(), first.map(|(since, ..)| since));
            let request = Request::Wait { line: line.clone(), serial, since, turn };
            let call = state.start(Call::Meeting(request.into()));
            if first.is_none() {
                state.runner.abandon(call);
                state.wait_queues.remove(&line);
            }
            call
        });
        // The last request has only left the queue. If it is lost, the leader forgets the gate anyway.
        let Some((.., client)) = first else { return };
        // The leader holds the request for a while. A new first client cannot wait for that, and must not get
        // the wake-up of the old one.
        let answer = shared.until(|state| match first_waiter(state, &line) == first {
            true => state.runner.take(call).map(Some),
            false => Some((state.runner.abandon(call), None).1),
        });
        match answer.await {
            Some(Ok(Answer::Meeting(reply))) => {
                shared.with(|state| on_registered(state, &line));
                let meeting::Reply::Turn(next) = *reply else { continue };
                turn = next;
            }
            Some(Err(CallError::Refused(_))) => shared.sleep(REFUSED_PAUSE).await,
            Some(_) | None => continue,
        }
        shared.with(|state| wake(state, client, &line.key));
    }
}
