//! The router itself.

mod batch;
mod callers;
mod commit;
mod confirming;
mod default_ttl;
mod drafting;
mod eventual;
mod expiry;
mod patience;
mod predicting;
mod refusal;
mod relays;
mod rerun;
mod scan;
mod scanning;
mod settling;
mod throttling;
mod transaction;
mod unique;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use kv_types::access::Caller;
use kv_types::cluster::{ClusterMap, ShardEntry};
use kv_types::eventual::Reply;
use kv_types::id::{Address, NodeId, SessionId, ShardId, Timestamp};
use kv_types::index::Schema;
use kv_types::rng::Rng;
use kv_types::tables::{SerialMap, SortedMap};
use kv_types::time::Instant;
use kv_types::txn::AbortReason;
use kv_types::wire::{
    ClientReply, ClientRequest, MapView, Refusal, ReplyFrame, RequestFrame, TxnReply, TxnRequest,
};
use kv_types::{codec, connection};

use super::call::{Kind, Target};
use super::heard::Heard;
use super::homes::Homes;
use super::ids::Ids;
use super::job::{Goal, Job, LATE_MAX, Part, Passage, Stage};
use super::proximity::Proximity;
use super::range::{Ahead, Scan};
use super::seen::Seen;
use super::throttle::{RetryBudget, Throttle};
use super::transaction::{Transaction, overwrites};
use super::{
    Answer, Call, CallError, CallId, Freshness, RouterConfig, RouterInput, RouterOutput, TxnHandle,
};

/// A deadline that never comes: the router's own jobs end when no other job needs them.
const NEVER: Instant = Instant::from_nanos(u64::MAX);
/// The number of failed attempts of a call after which the map is fetched again, because an address
/// in it may be outdated.
const FAILURES_BEFORE_MAP: u32 = 3;

/// The routing core of one client.
///
/// - Every job has exactly one wake-up filed, never behind its deadline.
/// - Every call ends with exactly one [`RouterOutput::Done`].
#[derive(Debug)]
pub struct Router {
    config: RouterConfig,
    rng: Rng,
    now: Instant,
    map: Option<ClusterMap>,
    /// Addresses of members of the last map that are not among the configured endpoints.
    members: Vec<Address>,
    leaders: SortedMap<ShardId, NodeId>,
    /// The newest schema that a node has told. The router knows only as much as unique indexes make it learn.
    schema: Arc<Schema>,
    /// The puts with new values under the unique indexes of that schema, by the id of the index.
    streaks: SortedMap<u32, predicting::Streak>,
    ids: Ids,
    /// The timestamp of the last session, and the time at which it came: the router's only wall clock.
    clock: (Timestamp, Instant),
    jobs: SerialMap<CallId, Box<Job>>,
    /// The router's own ones among the jobs.
    own: BTreeSet<CallId>,
    throttles: SortedMap<NodeId, Throttle>,
    retries: RetryBudget,
    last_call: u64,
    scans: BTreeMap<CallId, Scan>,
    /// Rows that shards have told beyond the pages of finished scans.
    ahead: Ahead,
    /// The token of the session.
    seen: Seen,
    txns: BTreeMap<TxnHandle, Transaction>,
    last_txn: u64,
    /// The job of each request whose answer still counts.
    correlations: SerialMap<u64, CallId>,
    last_correlation: u64,
    wake_ups: BTreeSet<(Instant, CallId)>,
    heard: Heard,
    homes: Homes,
    proximity: Proximity,
    /// True if the driver can use relays.
    may_relay: bool,
    routes: SortedMap<Address, relays::Route>,
    /// The time before its deadline at which a write is settled; zero if writes are not settled.
    settle_time: Duration,
    /// True after [`Router::stop_writing`].
    has_stopped_writing: bool,
    outputs: VecDeque<RouterOutput>,
}

impl Router {
    /// Creates a router that knows only its endpoints. `seed` determines its session nonces and its
    /// jitter.
    ///
    /// # Panics
    /// If there is no endpoint.
    pub fn new(config: RouterConfig, seed: u64) -> Self {
        assert!(!config.endpoints.is_empty(), "a router needs at least one endpoint");
        let heard = Heard::new(config.attempt_timeout);
        Self {
            config,
            rng: Rng::fork(seed, "router"),
            now: Instant::ZERO,
            map: None,
            members: Vec::new(),
            leaders: SortedMap::new(),
            schema: Arc::default(),
            streaks: SortedMap::new(),
            ids: Ids::default(),
            clock: Default::default(),
            jobs: SerialMap::default(),
            own: BTreeSet::new(),
            throttles: SortedMap::new(),
            retries: RetryBudget::default(),
            last_call: 0,
            scans: BTreeMap::new(),
            ahead: Ahead::default(),
            seen: Seen::default(),
            txns: BTreeMap::new(),
            last_txn: 0,
            correlations: SerialMap::default(),
            last_correlation: 0,
            wake_ups: BTreeSet::new(),
            heard,
            homes: Homes::default(),
            proximity: Proximity::default(),
            may_relay: false,
            routes: SortedMap::new(),
            settle_time: Duration::ZERO,
            has_stopped_writing: false,
            outputs: VecDeque::new(),
        }
    }

    /// Starts a call. It ends at the latest at `deadline`. Drain [`Router::poll_output`]
    /// afterwards.
    pub fn call(&mut self, now: Instant, call: Call, deadline: Instant) -> CallId {
        self.call_as(now, call, deadline, Caller::Nobody)
    }

    /// Handles one input; any input is allowed at any time. Drain [`Router::poll_output`]
    /// afterwards.
    pub fn handle(&mut self, now: Instant, input: RouterInput) {
        self.now = self.now.max(now);
        match input {
            RouterInput::Timeout => self.on_timeout(),
            RouterInput::Receive { from, reply } => self.on_reply(&from, reply),
            RouterInput::Unreachable { to } => self.on_unreachable(&to),
        }
        self.move_lines();
    }

    /// Bytes have come from the node at `from`, though perhaps no whole reply: jobs that wait for a
    /// reply from there go on waiting.
    pub fn note_arriving(&mut self, now: Instant, from: &Address) {
        self.now = self.now.max(now);
        self.heard.note(self.now, from, 0);
    }

    /// The driver could not connect to `to`: requests to that address since the last connection
    /// have certainly not arrived, and are tried again. Drain [`Router::poll_output`] afterwards.
    pub fn handle_unsent(&mut self, now: Instant, to: Address) {
        let is_unsent = |job: &Job| {
            job.asks(&to)
                && matches!(job.stage, Stage::Sent { correlation, .. } if self.took_current_route(&to, correlation))
        };
        for id in self.jobs_where(is_unsent) {
            self.jobs.get_mut(&id).into_iter().for_each(|job| job.unsent_count += 1);
        }
        self.handle(now, RouterInput::Unreachable { to });
    }

    /// The token of the session. Sequential reads of another router that joins the session see
    /// everything that this one has seen. None while the session has a gap, which the next
    /// sequential read closes.
    pub fn session_token(&self) -> Option<Timestamp> {
        (!self.seen.has_gap()).then_some(self.seen.at())
    }

    /// Joins the session with this token: sequential reads now see everything that it has seen.
    pub fn join_session(&mut self, token: Timestamp) {
        self.seen.raise(token);
    }

    /// The call of the user for which a request is sent, with the time until its deadline; none if
    /// the router has reasons of its own. A driver makes the context of the request from it.
    pub fn caller_of(&self, request: &RequestFrame) -> Option<(CallId, Duration)> {
        let id = *self.correlations.get(&request.correlation)?;
        let call = match &self.jobs.get(&id)?.goal {
            Goal::User(_) => id,
            Goal::Part(part) => part.call,
            // Beats and rollbacks keep and free locks, however late or unimportant the call is.
            Goal::Step(step) if matches!(step.request, TxnRequest::Beat | TxnRequest::Rollback) => {
                return None;
            }
            Goal::Step(step) => self.txns.get(&step.handle)?.call?,
            Goal::Probe(probe) => self.txns.get(&probe.handle)?.call?,
            Goal::Moment(handle) => self.txns.get(handle)?.call?,
            Goal::FetchMap | Goal::OpenSession { .. } | Goal::CloseGap { .. } | Goal::Watch(_) => {
                return None;
            }
        };
        Some((call, self.jobs.get(&call)?.deadline.saturating_since(self.now)))
    }

    /// The number of shards, once the router has a map.
    pub fn shard_count(&self) -> Option<u32> {
        self.map.as_ref().map(ClusterMap::shard_count)
    }

    /// The next output, none when drained.
    pub fn poll_output(&mut self) -> Option<RouterOutput> {
        self.outputs.pop_front()
    }

    /// The time at which to call [`Router::handle`] with [`RouterInput::Timeout`].
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.wake_ups.first().map(|(at, _)| *at).filter(|at| *at < NEVER)
    }

    fn add_job(&mut self, goal: Goal, deadline: Instant) -> CallId {
        self.insert_job(Job::new(goal, deadline))
    }

    fn insert_job(&mut self, mut job: Job) -> CallId {
        self.last_call += 1;
        let id = CallId(self.last_call);
        job.filed = job.wake_at();
        self.wake_ups.insert((job.filed, id));
        self.own.extend(job.is_own().then_some(id));
        self.jobs.insert(id, job.into());
        id
    }

    fn set_stage(&mut self, id: CallId, stage: Stage) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        if let Stage::Sent { correlation, to, .. } = &job.stage {
            // All attempts of a write have one id, so the result of any is that of all.
            let is_one =
                matches!(job.goal, Goal::User(_)) && job.request.is_some() && job.trip.is_none();
            // A join that has worked makes the node refuse its repetition.
            let is_join = || matches!(job.call(), Some(Call::Join { .. }));
            if is_one || job.route().1 == Kind::Read || job.question.is_some() || is_join() {
                job.late.push_back((*correlation, to.clone()));
            } else {
                self.correlations.remove(correlation);
            }
        }
        if job.late.len() > LATE_MAX
            && let Some((correlation, _)) = job.late.pop_front()
        {
            self.correlations.remove(&correlation);
        }
        job.stage = stage;
        self.file(id);
    }

    /// Files the time at which the job must be looked at next.
    fn file(&mut self, id: CallId) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let wake_at = job.wake_at();
        if wake_at != job.filed {
            self.wake_ups.remove(&(job.filed, id));
            self.wake_ups.insert((wake_at, id));
            job.filed = wake_at;
        }
    }

    fn remove_job(&mut self, id: CallId) -> Option<Box<Job>> {
        self.leave_throttle(id);
        let job = self.jobs.remove(&id)?;
        self.own.remove(&id);
        if let Stage::Sent { correlation, .. } = &job.stage {
            self.correlations.remove(correlation);
        }
        self.wake_ups.remove(&(job.filed, id));
        for (correlation, _) in &job.late {
            self.correlations.remove(correlation);
        }
        job.request.into_iter().for_each(|request| self.ids.end(request));
        if let Some(sequence) = job.trip.as_ref().and_then(|trip| trip.sequence) {
            self.homes.end_write(sequence, job.sent_count);
        }
        Some(job)
    }

    fn finish(&mut self, id: CallId, result: Result<Answer, CallError>) {
        let Some(job) = self.remove_job(id) else {
            return;
        };
        // The error of a call that has certainly changed nothing names the right that it has lacked.
        let result = match (result, &job.denial) {
            (Err(CallError::Unavailable { .. } | CallError::Aborted(_)), Some(denial)) => {
                Err(CallError::Refused(Refusal::clone(denial)))
            }
            (result, _) => result,
        };
        if let (Some(call), Ok(answer)) = (job.call(), &result) {
            self.seen.see(call.seen_at(answer));
            if let Answer::Timestamp(at) = answer {
                self.seen.issued = self.seen.issued.max(*at);
            }
            self.ids.note_answered(call);
            self.count_streak(&job);
            self.retries.on_answer(self.now, job.sent_count > 1);
        }
        self.outputs.push_back(RouterOutput::Done { call: id, result });
    }

    fn on_timeout(&mut self) {
        while let Some((at, id)) = self.wake_ups.first().copied()
            && at <= self.now
        {
            let Some(job) = self.jobs.get_mut(&id) else {
                return;
            };
            if job.deadline <= self.now {
                self.give_up(id);
            } else if job.patient_until.is_some_and(|at| at <= self.now) {
                self.on_patience_timeout(id);
            } else if job.settle_at.is_some_and(|at| at <= self.now) {
                self.settle(id);
            } else if matches!(job.stage, Stage::Sent { .. }) && mem::take(&mut job.is_queued) {
                // Only the answer may be lost. If each waiter of a long queue doubted the leader and paused, the
                // holder of the lock would have to search for the leader too, and so would all other calls.
                self.send(id);
            } else if matches!(job.stage, Stage::Sent { .. }) {
                job.met_load = true;
                if !self.waits_on(id) {
                    mark!(AttemptTimedOut);
                    self.on_attempt_failed(id);
                }
            } else {
                self.advance(id);
            }
        }
    }

    /// Ends the job without an answer. If it waited for the router's own map or session, its error
    /// names the last refusal of those.
    fn give_up(&mut self, id: CallId) {
        let own = self.own.iter().filter_map(|id| self.jobs.get(id));
        let own_refusal = own.filter_map(|job| job.last_refusal.clone()).next();
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        if job.stage == Stage::Parked {
            job.last_refusal = job.last_refusal.take().or(own_refusal);
        }
        if matches!(job.passage, Passage::Waits(node) if node != NodeId::UNKNOWN) {
            job.last_refusal = Some(Refusal::Overloaded);
        }
        let (error, last) = (job.give_up(), job.last_refusal.clone());
        if job.step().is_some() {
            self.drop_step(id);
        } else if let Goal::Probe(_) = job.goal {
            self.on_probed(id, Err(AbortReason::LockTimeout));
        } else if let Some((txn, _)) = self.step_of(id) {
            self.on_step_deadline(txn, last);
        } else if self.scans.contains_key(&id) {
            self.on_scan_deadline(id, last);
        } else {
            self.finish(id, Err(self.eventual_doubt(id).unwrap_or(error)));
        }
    }

    /// An attempt had no useful answer, so the node that was asked no longer counts as the leader.
    fn on_attempt_failed(&mut self, id: CallId) {
        if let Some(Stage::Sent { to, correlation, .. }) =
            self.jobs.get(&id).map(|job| job.stage.clone())
        {
            self.on_route_failed(&to, correlation);
            let now = self.now;
            self.throttle_at(&to).into_iter().for_each(|throttle| throttle.on_failure(now));
        }
        let shard_count = self.map.as_ref().map_or(1, ClusterMap::shard_count);
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        if job.trip.is_some() {
            return self.try_next_home(id, true);
        }
        if job.asks_any_replica() {
            self.avoid_asked(id);
        } else if let Some(shard) = job.route().0.shard(shard_count) {
            self.leaders.remove(&shard);
        }
        self.pause(id);
        self.doubt_map(id);
    }

    /// Fetches the map again if a call has failed often.
    fn doubt_map(&mut self, id: CallId) {
        let failure_count = self.jobs.get(&id).map_or(0, |job| job.failure_count);
        if failure_count >= FAILURES_BEFORE_MAP && self.map.is_some() {
            self.fetch_map();
        }
    }

    /// Called when the time of an attempt is over. Returns true, and goes on waiting, if the answer
    /// may be on its way.
    fn waits_on(&mut self, id: CallId) -> bool {
        let Some(job) = self.jobs.get_mut(&id) else { return false };
        let Stage::Sent { correlation, to, until } = &mut job.stage else { return false };
        let Some(due_until) = self.heard.due_until(self.now, to, *correlation) else {
            return false;
        };
        *until = due_until;
        self.file(id);
        true
    }

    fn on_unreachable(&mut self, to: &Address) {
        for id in self.jobs_where(|job| job.asks(to)) {
            // A single node may be down beside a leader.
            if self.jobs.get(&id).is_some_and(|job| job.failure_count >= FAILURES_BEFORE_MAP) {
                self.note_leader(id, false);
            }
            self.on_attempt_failed(id);
        }
    }

    fn jobs_where(&self, is_it: impl Fn(&Job) -> bool) -> Vec<CallId> {
        self.jobs.iter().filter(|(_, job)| is_it(job)).map(|(id, _)| *id).collect()
    }

    /// Pauses before the next attempt, if there may be one: exponential, with half of it jittered.
    fn pause(&mut self, id: CallId) {
        if self.withdraw_instead_of_retry(id) {
            return;
        }
        let batch = self.jobs.get(&id).and_then(|job| self.txns.get(&job.step()?.handle)?.call);
        self.leave_throttle(batch.unwrap_or(id));
        if !self.may_retry(id) {
            return self.drop_step(id);
        }
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let doublings = job.failure_count.min(16);
        job.failure_count += 1;
        let longest = (self.config.backoff_min * (1 << doublings)).min(self.config.backoff_max);
        let until = self.now + self.rng.duration(longest / 2, longest);
        self.set_stage(id, Stage::Pausing { until });
    }

    /// Takes the next step of a job: fetches a map, opens a session, closes a gap, or sends the
    /// request.
    fn advance(&mut self, id: CallId) {
        if !self.passes_throttle(id) {
            return;
        }
        self.predict(id);
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        // The router's own jobs have no deadline, so they end here when no other job needs them.
        if job.is_own() && !self.jobs.values().any(|job| job.needs_own()) {
            self.remove_job(id);
            return;
        }
        if let Goal::Watch(txn) = job.goal {
            return self.on_watch(txn);
        }
        let (target, kind) = job.route();
        let needs_token =
            matches!(target, Target::Replica(_, Freshness::Sequential)) && self.seen.has_gap();
        let misfit = self.map.as_ref().and_then(|map| job.call()?.check(map.cluster).err());
        if target == Target::Range {
            self.advance_scan(id);
        } else if target == Target::Several {
            self.advance_several(id);
        } else if target.needs_map() && self.map.is_none() {
            // The map comes first, because without it the leader that opens sessions is not known.
            self.set_stage(id, Stage::Parked);
            self.fetch_map();
        } else if kind == Kind::Write && job.request.is_none() && !self.assign_request(id) {
            self.set_stage(id, Stage::Parked);
            self.open_session();
        } else if let Some(error) = misfit {
            self.finish(id, Err(error));
        } else if needs_token {
            self.set_stage(id, Stage::Parked);
            let close = |router: &mut Self| Goal::CloseGap { gap_count: router.seen.gap_count() };
            self.ensure_own_job(|goal| matches!(goal, Goal::CloseGap { .. }), close);
        } else {
            self.send(id);
        }
    }

    /// Takes the next step of a transaction or batch.
    fn advance_several(&mut self, id: CallId) {
        match self.step_of(id) {
            Some((txn, op)) => self.advance_step(txn, op),
            None if self.jobs.get(&id).is_some_and(|job| job.is_rerun) => self.advance_rerun(id),
            None => self.advance_batch(id),
        }
    }

    fn ensure_own_job(&mut self, is_it: fn(&Goal) -> bool, make: fn(&mut Self) -> Goal) {
        if !self.own.iter().any(|id| self.jobs.get(id).is_some_and(|job| is_it(&job.goal))) {
            let goal = make(self);
            let id = self.add_job(goal, NEVER);
            self.advance(id);
        }
    }

    fn fetch_map(&mut self) {
        self.ensure_own_job(|goal| matches!(goal, Goal::FetchMap), |_| Goal::FetchMap);
    }

    fn open_session(&mut self) {
        let open = |router: &mut Self| Goal::OpenSession { nonce: router.rng.next_u64() };
        self.ensure_own_job(|goal| matches!(goal, Goal::OpenSession { .. }), open);
    }

    /// Gives a write its identity, if there is a session.
    fn assign_request(&mut self, id: CallId) -> bool {
        let Some(session) = self.ids.session else {
            return false;
        };
        let shard_count = self.map.as_ref().map_or(1, ClusterMap::shard_count);
        let shard = self.jobs.get(&id).and_then(|job| job.route().0.shard(shard_count));
        let request = self.ids.request(session, shard.unwrap_or(ShardId::META));
        if let Some(job) = self.jobs.get_mut(&id) {
            job.request = Some(request);
        }
        true
    }

    fn send(&mut self, id: CallId) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        if let Some(subject) = job.subject() {
            return self.send_eventual(id, subject);
        }
        let Some(body) = job.body(self.now, self.map.as_ref(), &self.seen) else {
            return self.pause(id);
        };
        // Half of the time stays for other nodes, in case that this one is silent for good.
        let usual: Duration = self.config.attempt_timeout;
        let longest: Duration = (job.deadline.saturating_since(self.now) / 2).max(usual);
        let time = (usual + connection::extra_time(codec::encoded_bytes(&body))).min(longest);
        let to = self.address_for(id);
        if !self.may_send(id, &to) {
            return self.pause(id);
        }
        self.send_to(id, to, body, self.now + time);
    }

    fn send_to(&mut self, id: CallId, to: Address, body: ClientRequest, until: Instant) {
        self.probe_direct_route(&to);
        self.last_correlation += 1;
        let correlation = self.last_correlation;
        self.correlations.insert(correlation, id);
        self.set_stage(id, Stage::Sent { correlation, to: to.clone(), until });
        if let Some(job) = self.jobs.get_mut(&id) {
            job.sent_count += 1;
            job.met_load = false;
        }
        self.outputs
            .push_back(RouterOutput::Send { to, request: RequestFrame { correlation, body } });
    }

    /// The address to ask: that of the node that the call names, of the shard's leader, of any of
    /// its replicas, or any endpoint.
    fn address_for(&mut self, id: CallId) -> Address {
        let Some(job) = self.jobs.get(&id) else {
            return self.any_endpoint(id);
        };
        let (target, _) = job.route();
        if let Target::Node(address) = target {
            return address.clone();
        }
        let Some(map) = &self.map else {
            return self.any_endpoint(id);
        };
        let entry = target.shard(map.shard_count()).and_then(|shard| map.entry(shard));
        let Some(ShardEntry { shard, voters, .. }) = entry else {
            return self.any_endpoint(id);
        };
        // A read that any replica may answer goes to a near one even if the leader is known.
        let leader = self.leaders.get(shard).copied().filter(|_| !job.asks_any_replica());
        let node = leader.or_else(|| {
            let mut others: Vec<_> =
                voters.iter().filter(|voter| Some(**voter) != job.avoided).collect();
            let is_shunned = |node: &&NodeId| {
                self.throttles.get(node).is_some_and(|throttle| throttle.is_shunned(self.now))
            };
            if job.asks_any_replica() {
                self.proximity.retain_near(self.now, &mut others);
            } else if !others.iter().all(is_shunned) {
                others.retain(|node| !is_shunned(node));
            }
            let at = self.rng.below(others.len().max(1) as u64);
            others
                .get(usize::try_from(at).unwrap_or(0))
                .copied()
                .or_else(|| voters.first())
                .copied()
        });
        if let Target::Replica(..) = target
            && let Some(job) = self.jobs.get_mut(&id)
        {
            job.replica = node.map(|node| (node, self.now));
        }
        match node.and_then(|node| map.member(node)) {
            Some(member) => member.address.clone(),
            None => self.any_endpoint(id),
        }
    }

    /// An address from the configuration, or of a member of the last map. A job tries all before it tries one again,
    /// because each silent one costs it a timeout.
    fn any_endpoint(&mut self, id: CallId) -> Address {
        let count = self.config.endpoints.len() + self.members.len();
        let at = usize::try_from(self.rng.below(count as u64)).unwrap_or(0);
        let known = self.config.endpoints.iter().chain(&self.members).cycle().skip(at).take(count);
        let mut none: Vec<Address> = Vec::new();
        let tried = self.jobs.get_mut(&id).map_or(&mut none, |job| &mut job.tried);
        if known.clone().all(|address| tried.contains(address)) {
            tried.clear();
        }
        let mut untried = known.filter(|address| !tried.contains(address));
        let address: Address = untried.next().unwrap_or(&self.config.endpoints[0]).clone();
        tried.push(address.clone());
        address
    }

    fn on_reply(&mut self, from: &Address, reply: ReplyFrame) {
        let ReplyFrame { correlation, body } = reply;
        self.heard.note(self.now, from, correlation);
        self.homes.silent.remove(from);
        self.on_route_worked(from, correlation);
        if let ClientReply::Refused(Refusal::NotLeader { hint: Some(leader), .. }) = body {
            self.on_redirect(from, leader);
        } else if let ClientReply::Map(view) = &body {
            // A call that learns its leader from each new map is never redirected.
            view.leaders.iter().for_each(|(_, leader)| self.on_redirect(from, *leader));
        }
        self.throttle_at(from).into_iter().for_each(Throttle::on_reply);
        let asked = self.correlations.get(&correlation).copied();
        let Some((id, job)) = asked.and_then(|id| Some((id, self.jobs.get(&id)?))) else {
            return;
        };
        let is_last = matches!(&job.stage, Stage::Sent { to, correlation: last, .. }
            if to == from && *last == correlation);
        // An earlier attempt may wait at another node than the last one, or be refused there.
        let counts_late =
            !matches!(body, ClientReply::Refused(_) | ClientReply::Txn(TxnReply::Waiting { .. }));
        let is_late = || job.late.iter().any(|(late, to)| *late == correlation && to == from);
        // This is how a leader ends the attempt that a repetition has replaced in its queue.
        let is_replaced = matches!(body, ClientReply::Refused(Refusal::Overloaded)) && is_late();
        if is_replaced && job.step().is_some() {
            return self.note_queued(id);
        }
        if !(is_last || counts_late && is_late()) {
            return;
        }
        if let (Some((node, asked_at)), ClientReply::ReplicaRead { .. }, true) =
            (job.replica, &body, is_last)
        {
            self.proximity.on_response(node, self.now.saturating_since(asked_at));
        }
        match (&job.goal, body) {
            (_, ClientReply::Refused(refusal)) => self.on_refused(id, refusal),
            (_, ClientReply::Unchecked { schema, .. }) => self.on_unchecked(id, schema),
            (Goal::Probe(_), ClientReply::Page(page)) => self.on_probed(id, Ok(page)),
            (Goal::OpenSession { .. }, ClientReply::SessionWith(session, schema)) => {
                self.learn_schema(schema);
                self.on_session(id, session);
            }
            (Goal::User(_), ClientReply::Eventual(clock, reply)) => {
                self.on_eventual_reply(id, (from, clock), *reply)
            }
            (Goal::Part(_), ClientReply::Eventual(clock, reply))
                if is_last && matches!(*reply, Reply::Again(_)) =>
            {
                self.on_eventual_reply(id, (from, clock), *reply);
            }
            (Goal::Step(_), ClientReply::Txn(reply)) => self.on_step_reply(id, reply),
            (Goal::Step(step), ClientReply::TxnUntil(reply, until)) => {
                let is_blind = matches!(&step.request, TxnRequest::Run(run) if overwrites(&run.earlier, &run.ops));
                if let Some(txn) = self.txns.get_mut(&step.handle).filter(|_| !is_blind) {
                    txn.see_expiry(until);
                }
                self.on_step_reply(id, reply);
            }
            (_, ClientReply::Txn(reply)) if job.question.is_some() => self.on_settled(id, &reply),
            (Goal::Part(Part { call, shard, question }), body) => {
                let (call, shard) = (*call, *shard);
                if let Some(answer) = question.answer(body) {
                    self.on_part(call, shard, answer);
                }
            }
            (Goal::FetchMap | Goal::User(Call::Map), ClientReply::Map(view)) => {
                self.on_map(id, view);
            }
            (Goal::OpenSession { .. }, ClientReply::SessionOpened(session)) => {
                self.on_session(id, session);
            }
            (Goal::Moment(handle), ClientReply::Timestamp(at)) => self.on_moment(id, *handle, at),
            (Goal::CloseGap { gap_count }, ClientReply::Timestamp(at)) => {
                self.seen.close(*gap_count, at);
                self.remove_job(id);
                self.advance_parked();
            }
            (Goal::User(call), body) => {
                if let Some(answer) = call.answer(body) {
                    self.finish(id, answer.into_result());
                }
            }
            // A sound node answers in kind.
            _ => {}
        }
    }

    fn on_map(&mut self, id: CallId, view: MapView) {
        if self.map.as_ref().is_some_and(|map| map.cluster != view.map.cluster) {
            // Only a driver without a `ClusterPin` gets here. The other cluster knows none of the old
            // sessions, and its oracle has not issued the timestamps that they have seen.
            self.leaders.clear();
            self.ahead.clear();
            self.schema = Arc::default();
            self.streaks.clear();
            self.homes.placements.clear();
            self.seen = Seen::default();
            for id in self.jobs_where(|job| matches!(job.goal, Goal::CloseGap { .. })) {
                self.remove_job(id);
            }
            self.ids.session.into_iter().for_each(|session| self.lose_session(session));
        }
        self.map = Some(view.map.clone());
        let addresses = view.map.members.iter().map(|member| &member.address);
        let endpoints = &self.config.endpoints;
        let others = addresses.filter(|address| !endpoints.contains(address));
        self.members = others.cloned().collect();
        self.leaders.extend(view.leaders.iter().copied());
        if self.jobs.get(&id).is_some_and(|job| job.goal == Goal::FetchMap) {
            self.remove_job(id);
        } else {
            self.finish(id, Ok(Answer::Map(view)));
        }
        self.advance_parked();
    }

    fn on_session(&mut self, id: CallId, session: SessionId) {
        self.remove_job(id);
        self.ids.open(session);
        self.clock = (session.opened_ts, self.now);
        self.advance_parked();
    }

    fn advance_parked(&mut self) {
        for id in self.jobs_where(|job| job.stage == Stage::Parked) {
            self.advance(id);
        }
    }
}
