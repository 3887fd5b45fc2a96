//! All that the tasks of a gate share.
//!
//! The files of this folder hold data, and know no command. Only [`invariants`], [`rights`] and [`statistics`] know
//! the [`State`].

pub(crate) mod channels;
mod client;
mod cursors;
mod interpreters;
mod invariants;
mod multi;
mod rights;
mod scripts;
mod slow_log;
mod slow_scripts;
mod statistics;
mod wait_queues;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_router::{Answer, Call, CallError, CallId, Router};
use kv_task::{CallResult, Host, Runner, TaskId};
use kv_types::access::{Access, Caller, Credentials, Meters};
use kv_types::codec;
use kv_types::id::{Address, KeyspaceId};
use kv_types::meeting::{Line, Serial};
use kv_types::rng::Rng;
use kv_types::txn::AbortReason;
use kv_types::wire::RequestFrame;

use crate::api::{ClientId, Config, Observer, Output, Sentinel};
use crate::audit::Audit;
use crate::batches::Batches;
use crate::census::Census;
use crate::changes::Followers;
use crate::draining::Draining;
use crate::groups::Groups;
use crate::resp::Reply;
use crate::sharing::CachedSchema;
use crate::topics::Listeners;
use crate::tracking::Tracking;
pub(crate) use client::{Client, Database, Replies, Session};
pub(crate) use cursors::Cursors;
pub(crate) use interpreters::{Owner, Pooled};
pub(crate) use multi::{Multi, Watched};
pub(crate) use scripts::{ScriptPermit, Scripts};
pub(crate) use slow_log::SlowLog;
pub(crate) use statistics::{Monitors, Statistics};
pub(crate) use wait_queues::{Blocked, WaitQueue, Waiter};

/// The longest time before its deadline at which the router asks how an unanswered write has ended.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// The share of all clients' memory that the replies of one may take before its commands wait, as a
/// divisor. It is large, because libraries send a whole pipeline before they read.
const UNSENT_SHARE: usize = 4;

/// The state as tasks hold it. The task of a client has the number of the client.
pub(crate) type Shared = kv_task::Shared<State>;

/// The state of a gate.
pub(crate) struct State {
    pub(crate) config: Config,
    pub(crate) runner: Runner,
    pub(crate) unix_time: Duration,
    pub(crate) rng: Rng,
    /// The random number of this life.
    pub(crate) id: u64,
    pub(crate) outputs: VecDeque<Output>,
    /// The caller of each request among the outputs, in their order, and the task that waits for it.
    pub(crate) callers: VecDeque<(Caller, Option<TaskId>)>,
    /// The users and roles, as the node of the gate knows them.
    pub(crate) access: Arc<Access>,
    /// The logins that wait for the driver.
    pub(crate) logins: VecDeque<(ClientId, Credentials)>,
    pub(crate) audit: Audit,
    /// The users' rate limits, which other frontends may share.
    pub(crate) meters: Arc<Mutex<Meters>>,
    pub(crate) clients: BTreeMap<ClientId, Box<Client>>,
    /// The memory of all clients.
    pub(crate) client_bytes: usize,
    pub(crate) statistics: Statistics,
    pub(crate) census: Census,
    pub(crate) monitors: Monitors,
    /// The ids of the keyspaces that were looked up, by their names.
    pub(crate) keyspaces: BTreeMap<String, KeyspaceId>,
    /// The databases that have been selected here, and so have a feed if they need one.
    pub(crate) selected: BTreeSet<KeyspaceId>,
    pub(crate) batches: Batches,
    pub(crate) groups: Groups,
    pub(crate) schema: CachedSchema,
    pub(crate) wait_queues: BTreeMap<Line, WaitQueue>,
    pub(crate) listeners: Listeners,
    pub(crate) followers: Followers,
    pub(crate) tracking: Tracking,
    pub(crate) cursors: Cursors,
    pub(crate) scripts: Scripts,
    /// The settings that `CONFIG SET` has changed.
    pub(crate) settings: BTreeMap<String, String>,
    pub(crate) slow_log: SlowLog,
    pub(crate) observer: Option<Observer>,
    pub(crate) sentinel: Option<Sentinel>,
    pub(crate) draining: Draining,
}

impl State {
    pub(crate) fn new(config: Config, seed: u64) -> Self {
        let mut rng = Rng::fork(seed, "gate");
        let id: u64 = rng.next_u64();
        Self {
            runner: Runner::new(Router::new(config.router.clone(), seed).settling(SETTLE_TIME)),
            config,
            unix_time: Duration::ZERO,
            id,
            rng,
            outputs: VecDeque::new(),
            callers: VecDeque::new(),
            access: Access::first(true).into(),
            logins: VecDeque::new(),
            audit: Audit::default(),
            meters: Arc::default(),
            clients: BTreeMap::new(),
            client_bytes: 0,
            statistics: Statistics::default(),
            census: Census::default(),
            monitors: Monitors::new(),
            keyspaces: BTreeMap::new(),
            selected: BTreeSet::new(),
            batches: Batches::default(),
            groups: Groups::default(),
            schema: CachedSchema::default(),
            wait_queues: BTreeMap::new(),
            listeners: Listeners::default(),
            followers: Followers::default(),
            tracking: Tracking::default(),
            cursors: Cursors::new(id),
            scripts: Scripts::default(),
            settings: BTreeMap::new(),
            slow_log: SlowLog::default(),
            observer: None,
            sentinel: None,
            draining: Draining::default(),
        }
    }

    pub(crate) fn next_serial(&mut self) -> Serial {
        Serial { gate: self.id, number: self.runner.next_number() }
    }

    /// Begins a call that ends within `time`. The present task must take or abandon it.
    pub(crate) fn start_for(&mut self, call: Call, time: Duration) -> CallId {
        let client = self.clients.get(&ClientId(self.runner.current().0));
        // The question about an outcome follows a call that has had its time.
        let is_hurried = client.is_some_and(|client| client.has_hung_up)
            || (matches!(call, Call::Outcome { .. }) && self.config.leader_wait < time);
        let id: CallId = self.runner.start_as(call, time, self.caller());
        // Other tasks, such as that of a wait queue, have no client that might give up and send again.
        if let Some(client) = client {
            let left: Duration = self.config.leader_wait.saturating_sub(client.waited);
            let patience = if is_hurried { Duration::ZERO } else { left };
            self.runner.router.limit_leader_wait(self.runner.now, id, patience);
        }
        id
    }

    /// A client has closed its side. It may send its commands again, so none of them waits for a leader any more.
    pub(crate) fn on_hung_up(&mut self, id: ClientId) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        client.has_hung_up = true;
        self.runner.stop_waiting_for_leaders(TaskId(id.0));
        self.runner.wake(TaskId(id.0));
    }

    /// Returns whether a client has taken enough of its replies for a further command.
    pub(crate) fn has_room(&self, client: &Client) -> bool {
        client.unsent_bytes < self.config.bytes_max / UNSENT_SHARE
    }

    /// Counts the memory of a client anew, and closes the largest ones if all have too much.
    pub(crate) fn account(&mut self, id: ClientId) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let size = client.size();
        self.client_bytes =
            self.client_bytes + size - mem::replace(&mut client.counted_bytes, size);
        if client.resumes() {
            self.outputs.push_back(Output::Resume(id));
        }
        // The largest client goes, not the one that happened to cross the limit.
        while self.client_bytes > self.config.bytes_max
            && let Some((largest, _)) = self.clients.iter().max_by_key(|(_, it)| it.counted_bytes)
        {
            self.reset_client(*largest);
        }
    }

    /// Sends a reply that no request has asked for.
    pub(crate) fn push(&mut self, id: ClientId, reply: &Reply) {
        if let Some(client) = self.clients.get_mut(&id) {
            reply.encode(
                client.session.is_resp3,
                client.held.as_mut().unwrap_or(&mut client.replies),
            );
            self.flush(id);
        }
    }

    /// Gives the replies of a client to the driver.
    pub(crate) fn flush(&mut self, id: ClientId) {
        if let Some(client) = self.clients.get_mut(&id).filter(|client| !client.replies.is_empty())
        {
            let replies: Vec<u8> = mem::take(&mut client.replies);
            if !client.is_broken {
                client.unsent_bytes += replies.len();
                self.outputs.push_back(Output::Write(id, replies));
            }
        }
        self.account(id);
    }

    pub(crate) fn on_written(&mut self, id: ClientId, count: usize) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        // The count of a broken connection is zero already.
        client.unsent_bytes = client.unsent_bytes.saturating_sub(count);
        self.statistics.bytes[1] += count as u64;
        if !client.requests.is_empty() || client.held.is_some() {
            self.runner.wake(TaskId(id.0));
        }
        self.account(id);
    }

    /// Lets the next script look for a permit.
    pub(crate) fn wake_script(&mut self) {
        self.scripts.waiting.front().into_iter().for_each(|task| self.runner.wake(*task));
    }

    /// Closes a connection at once.
    pub(crate) fn reset_client(&mut self, id: ClientId) {
        self.remove_client(id);
        self.outputs.push_back(Output::Reset(id));
    }

    /// Forgets a client. Its task ends at its next look at it.
    pub(crate) fn remove_client(&mut self, id: ClientId) {
        self.leave_topics(id);
        self.tracking.stop(id);
        self.monitors.remove(&id);
        self.client_bytes -= self.clients.remove(&id).map_or(0, |client| client.counted_bytes);
        self.runner.wake(TaskId(id.0));
    }
}

impl Host for State {
    fn runner(&mut self) -> &mut Runner {
        &mut self.runner
    }

    fn start(&mut self, call: Call) -> CallId {
        self.start_for(call, self.config.timeout)
    }

    fn send(&mut self, to: Address, request: RequestFrame, time_left: Option<Duration>) {
        self.callers
            .push_back((self.runner.router.maker_of(&request), self.runner.task_of(&request)));
        self.outputs.push_back(Output::Send { to, request, time_left });
    }

    fn unix_time(&mut self) -> Duration {
        self.unix_time
    }

    fn on_done(&mut self, task: TaskId, result: &CallResult) {
        let Some(client) = self.clients.get_mut(&ClientId(task.0)) else { return };
        let bytes: usize = match result {
            Ok(Answer::Got(Some(found))) => found.value.size(),
            Ok(Answer::Lookups(lookups)) => lookups.size(),
            Ok(Answer::Done(done)) => codec::encoded_bytes(done),
            Err(CallError::Unavailable { .. } | CallError::UnknownOutcome { .. })
            | Err(CallError::Aborted(AbortReason::GivenUp))
                if client.has_hung_up && !client.is_in_group =>
            {
                // The commands behind one that was given up must not run either, when a leader is back.
                return client.quit();
            }
            _ => 0,
        };
        // An answer counts from its arrival, because a command may have many reads under way.
        if bytes > 0 {
            client.fetched_bytes += bytes;
            self.account(ClientId(task.0));
        }
    }
}
