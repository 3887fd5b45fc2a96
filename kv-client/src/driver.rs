//! The background task, which carries out the router's decisions.
//!
//! The task owns the router, the connections and the callers that wait. It turns each event (a
//! call, a reply, a lost connection, a timeout) into one input for the router, then drains the
//! router's outputs. The task decides nothing: a send that fails is dropped or reported as
//! unreachable, and the router retries.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use kv_router::RouterOutput;
use kv_router::{
    Answer, Call, CallError, CallId, Router, RouterConfig, RouterInput, TxnHandle, TxnOp,
    TxnOptions,
};
use kv_task::{answer, mismatch};
use kv_types::id::{Address, Timestamp};
use kv_types::op::{Found, WriteResult};
use kv_types::tables::SerialMap;
use kv_types::time::Instant;
use kv_types::values::Output;
use kv_types::wire::{Context, RequestFrame};
use tokio::sync::{mpsc, oneshot};

use crate::access::Options;
use crate::dial::Routes;
use crate::error::{ClientError, ConnectError};
use crate::links::Links;
use crate::simulation::{self, Network};
use crate::{random, runtime};

/// Limit of calls that wait for the task; further callers wait for room.
const REQUEST_COUNT_MAX: usize = 1_024;
/// Calls handled in one turn.
const TURN_MAX: usize = 128;
/// Delay of the timer when the router has set none.
const FAR_AWAY: Duration = Duration::from_secs(3_600);
/// Longest time before its deadline at which the router begins to settle an unanswered write: some
/// rounds of replication, even where that is slow.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// Time limit of a rollback for a dropped transaction.
const ROLLBACK_TIME_LIMIT: Duration = Duration::from_secs(1);

/// Interval between two looks at whether callers have left.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// The limits of a wait for a leader.
#[derive(Clone)]
pub(crate) struct Patience {
    pub(crate) time: Duration,
    pub(crate) has_left: Arc<dyn Fn() -> bool + Send + Sync>,
}

// Only the task calls the function, so a caller that unwinds sees nothing of it.
impl UnwindSafe for Patience {}
impl RefUnwindSafe for Patience {}

impl fmt::Debug for Patience {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.time.fmt(f)
    }
}

/// The result of a call.
pub(crate) type Reply = Result<Answer, ClientError>;

/// A request of a handle to the task.
#[derive(Debug)]
pub(crate) enum Request {
    /// A call.
    Call {
        /// The call.
        call: Call,
        /// Time limit, counted from the moment when the task starts the call.
        time_limit: Duration,
        /// The context of its requests.
        context: Arc<Context>,
        /// The limits of its wait for a leader, if it has any.
        patience: Option<Patience>,
        /// Receiver of the result.
        reply: oneshot::Sender<Reply>,
    },
    /// Asks for the session's token.
    Token {
        /// Receiver of the token; gets none if the session has seen something of unknown age.
        reply: oneshot::Sender<Option<Timestamp>>,
    },
    /// Continues the session that had this token.
    Join {
        /// The token.
        token: Timestamp,
        /// Receiver of the confirmation.
        reply: oneshot::Sender<()>,
    },
    /// See [`Router::stop_writing`].
    StopWriting {
        /// Receiver of the confirmation.
        reply: oneshot::Sender<()>,
    },
    /// Begin a transaction.
    Begin {
        /// Its options.
        options: TxnOptions,
        /// Receiver of the handle.
        reply: oneshot::Sender<TxnHandle>,
    },
}

/// The result of a compare-and-set. A condition that does not hold is reported here, not as an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CasResult {
    /// Whether the condition held and the value was written.
    pub applied: bool,
    /// The key's version after the operation, or `None` if the key does not exist. In a transaction, a written value
    /// has the version [`VERSION_BUFFERED`](kv_types::txn::VERSION_BUFFERED) until the commit.
    pub version: Option<Timestamp>,
}

/// The task's state.
pub(crate) struct Driver {
    router: Router,
    started: tokio::time::Instant,
    requests: mpsc::Receiver<Request>,
    /// Transactions that their users have dropped.
    dropped: mpsc::UnboundedReceiver<TxnHandle>,
    links: Links,
    /// Replaces the links in a simulation.
    pub(crate) network: Option<Network>,
    waiting: SerialMap<CallId, (oneshot::Sender<Reply>, Arc<Context>)>,
    /// The calls whose callers may leave.
    watched: BTreeMap<CallId, Patience>,
    /// The calls of an operator, for which nodes keep some connections free.
    operating: BTreeSet<CallId>,
}

impl Driver {
    /// A driver, and the senders for calls and for dropped transactions.
    pub(crate) fn new(
        endpoints: Vec<Address>,
        options: Options,
    ) -> Result<(mpsc::Sender<Request>, mpsc::UnboundedSender<TxnHandle>, Self), ConnectError> {
        if endpoints.is_empty() {
            return Err(ConnectError::NoEndpoints);
        }
        let mut links = Links::new(options);
        let seed = random::seed().map_err(ConnectError::Randomness)?;
        let mut router =
            Router::new(RouterConfig::new(endpoints.clone()), seed).settling(SETTLE_TIME);
        // A secret without TLS must stay on this machine.
        if links.options.tls.is_some() || links.options.credentials.is_none() {
            router.enable_relays();
            // A node is on the members' network, so it needs a relay only during a partition.
            if !links.options.is_node {
                links.routes = Routes::through(endpoints).into();
            }
        }
        let (requests_sender, requests) = mpsc::channel(REQUEST_COUNT_MAX);
        let (dropped_sender, dropped) = mpsc::unbounded_channel();
        let driver = Self {
            router,
            started: tokio::time::Instant::now(),
            requests,
            dropped,
            links,
            network: None,
            waiting: SerialMap::default(),
            watched: BTreeMap::new(),
            operating: BTreeSet::new(),
        };
        Ok((requests_sender, dropped_sender, driver))
    }

    /// Serves calls until every handle is gone.
    pub(crate) async fn run(mut self) {
        let mut alarm_at: Option<tokio::time::Instant> = None;
        let mut alarm = pin!(runtime::sleep(FAR_AWAY));
        let mut look = pin!(runtime::sleep(Duration::ZERO));
        let mut requests: Vec<Request> = Vec::new();
        loop {
            let wake_at = self.wake_at();
            // An early timeout does no harm, and moving the timer costs a system call.
            if alarm_at.is_none_or(|at| wake_at < at) {
                alarm.set(runtime::sleep_until(*alarm_at.insert(wake_at)));
            }
            let simulated = async { self.network.as_mut()?.inputs.recv().await };
            // A fixed order lets a simulation repeat. Nothing starves: only new calls lead to further events, and they
            // come last. Replies precede the alarm, so that a process that was paused does not time out in vain.
            tokio::select! {
                biased;
                () = self.links.wait() => {
                    let now = self.now();
                    self.links.tell(&mut self.router, now);
                }
                Some(input) = simulated => self.input(input),
                () = &mut alarm => {
                    alarm_at = None;
                    self.input(RouterInput::Timeout);
                }
                Some(txn) = self.dropped.recv() => self.roll_back(txn),
                () = &mut look, if !self.watched.is_empty() => {
                    look.set(runtime::sleep(LOOK_INTERVAL));
                    self.look_for_leavers();
                }
                count = self.requests.recv_many(&mut requests, TURN_MAX) => match count {
                    0 => return,
                    _ => {
                        let now = self.now();
                        requests.drain(..).for_each(|request| self.start(now, request));
                    }
                },
            }
            self.drain_outputs();
        }
    }

    fn now(&self) -> Instant {
        Instant::ZERO + self.started.elapsed()
    }

    fn wake_at(&self) -> tokio::time::Instant {
        match self.router.poll_timeout() {
            Some(at) => self.started + at.saturating_since(Instant::ZERO),
            None => tokio::time::Instant::now() + FAR_AWAY,
        }
    }

    fn input(&mut self, input: RouterInput) {
        let now = self.now();
        self.router.handle(now, input);
    }

    fn look_for_leavers(&mut self) {
        let now = self.now();
        for (call, _) in self.watched.iter().filter(|(_, patience)| (patience.has_left)()) {
            self.router.limit_leader_wait(now, *call, Duration::ZERO);
        }
    }

    fn start(&mut self, now: Instant, request: Request) {
        match request {
            Request::Call { call, time_limit, context, patience, reply } => {
                let is_operating = matches!(
                    call,
                    Call::Map
                        | Call::Status { .. }
                        | Call::Report { .. }
                        | Call::Compact { .. }
                        | Call::Admin(_)
                        | Call::Levels
                );
                let observed: Option<(&Network, Call)> =
                    self.network.as_ref().map(|it| (it, call.clone()));
                let call = self.router.call_as(
                    now,
                    call,
                    now + time_limit,
                    context.caller.unwrap_or_default(),
                );
                if let Some((network, copy)) = observed {
                    (network.output)(simulation::Output::Call(call, copy));
                }
                self.operating.extend(is_operating.then_some(call));
                if let Some(patience) = patience {
                    self.router.limit_leader_wait(now, call, patience.time);
                    self.watched.insert(call, patience);
                }
                self.waiting.insert(call, (reply, context));
            }
            // The asker may have gone, and then needs no answer.
            Request::Token { reply } => {
                let _ = reply.send(self.router.session_token());
            }
            Request::Join { token, reply } => {
                self.router.join_session(token);
                let _ = reply.send(());
            }
            Request::StopWriting { reply } => {
                self.router.stop_writing(now);
                let _ = reply.send(());
            }
            Request::Begin { options, reply } => {
                let txn = self.router.begin_with(now, options);
                // Without a receiver the transaction has no user.
                if reply.send(txn).is_err() {
                    self.roll_back(txn);
                }
            }
        }
    }

    /// Rolls back a transaction that has no user.
    fn roll_back(&mut self, txn: TxnHandle) {
        let now = self.now();
        let call = Call::Txn { txn, op: TxnOp::Rollback };
        self.router.call(now, call, now + ROLLBACK_TIME_LIMIT);
    }

    fn drain_outputs(&mut self) {
        while let Some(output) = self.router.poll_output() {
            match output {
                RouterOutput::Send { to, request } => self.send(to, request),
                RouterOutput::Done { call, result } => self.finish(call, result),
            }
        }
    }

    fn send(&mut self, to: Address, request: RequestFrame) {
        let mut context = Context::default();
        if let Some((call, time_left)) = self.router.caller_of(&request)
            && let Some((_, of_call)) = self.waiting.get(&call)
        {
            context.clone_from(of_call);
            context.time_left = Some(time_left);
        }
        context.caller = self.links.options.is_node.then(|| self.router.maker_of(&request));
        self.links.is_of_operator = !self.operating.is_empty();
        let via: Option<Address> = self.router.relay_for(&to, &request).cloned();
        match &self.network {
            Some(network) => {
                (network.output)(simulation::Output::Send(to, via, request.into(), context))
            }
            None => self.links.send_via(to, via, request, context),
        }
    }

    fn finish(&mut self, call: CallId, result: Result<Answer, CallError>) {
        self.watched.remove(&call);
        self.operating.remove(&call);
        let Some((reply, _)) = self.waiting.remove(&call) else {
            return;
        };
        if let Some(network) = &self.network {
            (network.output)(simulation::Output::Done(call, result.clone()));
        }
        let result =
            result.map_err(|call| ClientError::Call { call, connections: self.links.failures() });
        // The caller may have gone, and then needs no answer.
        let _ = reply.send(result);
    }
}

/// The answer to a get at any level.
pub(crate) fn found_at_any(answer: Answer) -> Option<Found> {
    match answer {
        Answer::GotReplica { found, .. } => found,
        other => answer::found(other),
    }
}

/// The answer to a step of a transaction, if the step was a read.
pub(crate) fn found_if_any(answer: Answer) -> Option<Option<Found>> {
    match answer {
        Answer::Got(found) => Some(found),
        other => {
            answer::buffered(other);
            None
        }
    }
}

/// The answer to a compare-and-set.
pub(crate) fn cas(answer: Answer) -> CasResult {
    let Answer::Written(WriteResult::Cas { applied, version }) = answer else { mismatch() };
    CasResult { applied, version }
}

/// The answer to a typed operation, or to a change of a keyspace.
pub(crate) fn done(answer: Answer) -> Result<Output, ClientError> {
    answer::done(answer).result.map_err(ClientError::of_value)
}
