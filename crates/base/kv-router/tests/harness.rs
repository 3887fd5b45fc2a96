//! A router with a manual clock. The test plays the three nodes of its cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_router::{Answer, Call, CallError, CallId, Router, RouterConfig, RouterInput, RouterOutput};
use kv_types::cluster::{ClusterMap, ClusterRecord, Member, MemberState};
use kv_types::id::{Address, ClusterId, Incarnation, NodeId, SessionId, ShardId, Timestamp};
use kv_types::ring;
use kv_types::time::Instant;
use kv_types::wire::{ClientReply, ClientRequest, MapView, Refusal, ReplyFrame};

pub(crate) const CLUSTER: ClusterId = ClusterId(1);
pub(crate) const DEADLINE: Duration = Duration::from_secs(5);
/// The cluster's wall clock when a test starts.
pub(crate) const START_MS: u64 = 1_000;

/// A request that the router sent.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    pub(crate) to: Address,
    pub(crate) correlation: u64,
    pub(crate) body: ClientRequest,
}

/// The requests that the harness answers by itself.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Serves {
    /// Outputs stay in the router, so that the test can check them one by one, in order.
    Nothing,
    Map,
    /// The map, sessions and timestamps.
    Metadata,
}

pub(crate) struct Harness {
    pub(crate) router: Router,
    pub(crate) now: Instant,
    pub(crate) cluster: ClusterId,
    pub(crate) shard_count: u32,
    serves: Serves,
    /// Drops the automatic replies.
    pub(crate) is_mute: bool,
    /// Asserts what must hold for every request that enters `sent`.
    pub(crate) check_request: fn(&Sent),
    /// Requests that are left for the test to answer.
    pub(crate) sent: Vec<Sent>,
    pub(crate) done: BTreeMap<CallId, Result<Answer, CallError>>,
    /// How often the map was requested.
    pub(crate) map_count: u32,
}

pub(crate) fn map(shard_count: u32) -> ClusterMap {
    let member = |id: u64| Member {
        id: NodeId(id),
        incarnation: Incarnation(id),
        address: Address(format!("n{id}")),
        state: MemberState::Active,
    };
    let members: Vec<Member> = (1..=3).map(member).collect();
    ring::initial_map(&ClusterRecord { id: CLUSTER, members, shard_count, replica_count: 3 })
}

pub(crate) fn session(opened: u64) -> SessionId {
    SessionId { opened_ts: Timestamp(opened), nonce: opened }
}

impl Harness {
    /// A router that knows nothing but its endpoints.
    pub(crate) fn new(endpoints: &[&str], shard_count: u32, serves: Serves) -> Self {
        let endpoints: Vec<Address> = endpoints.iter().map(|&name| Address(name.into())).collect();
        Self {
            router: Router::new(RouterConfig::new(endpoints), 1),
            now: Instant::ZERO,
            cluster: CLUSTER,
            shard_count,
            serves,
            is_mute: false,
            check_request: |_| {},
            sent: Vec::new(),
            done: BTreeMap::new(),
            map_count: 0,
        }
    }

    pub(crate) fn call(&mut self, call: Call) -> CallId {
        let id: CallId = self.router.call(self.now, call, self.now + DEADLINE);
        self.drain();
        id
    }

    /// Moves the router's outputs to `sent` and `done`, except the requests that are served here.
    pub(crate) fn drain(&mut self) {
        while self.serves != Serves::Nothing
            && let Some(output) = self.router.poll_output()
        {
            match output {
                RouterOutput::Done { call, result } => {
                    assert!(self.done.insert(call, result).is_none(), "{call:?} ends twice");
                }
                RouterOutput::Send { to, request } => {
                    self.serve(Sent { to, correlation: request.correlation, body: request.body });
                }
            }
        }
    }

    fn serve(&mut self, sent: Sent) {
        let body: ClientReply = match (&sent.body, self.serves) {
            (ClientRequest::Map, _) => {
                self.map_count += 1;
                self.map_reply()
            }
            (ClientRequest::OpenSession { .. }, Serves::Metadata) => {
                ClientReply::SessionOpened(session(1))
            }
            (ClientRequest::Timestamp, Serves::Metadata) => {
                let passed: Duration = self.now.saturating_since(Instant::ZERO);
                ClientReply::Timestamp(Timestamp::at_millis(START_MS + passed.as_millis() as u64))
            }
            _ => {
                (self.check_request)(&sent);
                return self.sent.push(sent);
            }
        };
        if !self.is_mute {
            self.reply(&sent, body);
        }
    }

    /// The map, with n1 as the leader of every shard.
    pub(crate) fn map_reply(&self) -> ClientReply {
        let leaders = (0..=self.shard_count).map(|shard| (ShardId(shard), NodeId(1)));
        let map = ClusterMap { cluster: self.cluster, ..map(self.shard_count) };
        ClientReply::Map(MapView { map, leaders: leaders.collect() })
    }

    fn handle(&mut self, input: RouterInput) {
        self.router.handle(self.now, input);
        self.drain();
    }

    pub(crate) fn reply(&mut self, to: &Sent, body: ClientReply) {
        let reply = ReplyFrame { correlation: to.correlation, body };
        self.handle(RouterInput::Receive { from: to.to.clone(), reply });
    }

    pub(crate) fn refuse(&mut self, to: &Sent, refusal: Refusal) {
        self.reply(to, ClientReply::Refused(refusal));
    }

    pub(crate) fn unreachable(&mut self, to: &Sent) {
        self.handle(RouterInput::Unreachable { to: to.to.clone() });
    }

    /// Advances the clock to the next timer.
    pub(crate) fn wait(&mut self) {
        self.now = self.router.poll_timeout().expect("the router waits for something");
        self.handle(RouterInput::Timeout);
        assert!(self.router.poll_timeout().is_none_or(|at| at > self.now), "the timer is stuck");
    }

    pub(crate) fn take_sent(&mut self) -> Vec<Sent> {
        assert!(self.serves != Serves::Nothing, "requests are not collected");
        self.drain();
        std::mem::take(&mut self.sent)
    }

    /// The only request that was sent.
    #[track_caller]
    pub(crate) fn only(&mut self) -> Sent {
        let mut sent: Vec<Sent> = self.take_sent();
        assert_eq!(sent.len(), 1, "{sent:?}");
        sent.remove(0)
    }

    #[track_caller]
    pub(crate) fn result(&mut self, call: CallId) -> Result<Answer, CallError> {
        self.drain();
        self.done.remove(&call).expect("the call has ended")
    }

    /// No request and no timer is pending.
    #[track_caller]
    pub(crate) fn assert_idle(&mut self) {
        let sent: Vec<Sent> = self.take_sent();
        assert!(sent.is_empty(), "{sent:?}");
        assert_eq!(self.router.poll_timeout(), None);
    }
}
