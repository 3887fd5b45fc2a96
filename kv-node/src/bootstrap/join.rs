//! Joining: from an empty data directory to a member of an existing cluster.
//!
//! The directory got its incarnation when it was opened. The node asks members of the cluster, at
//! the addresses that it was given, to be added under that incarnation, until a member answers with
//! the node's new id. The node stores the id durably together with the cluster's record and map,
//! and starts. The cluster knows members by their incarnation and gives each of them one id, so
//! repeating the request has the same result, even after a crash at any point.
//!
//! A node that was given no addresses waits for `kv cluster add-node`, which tells it where the
//! cluster is. Meanwhile it answers status requests, and refuses everything else.
//!
//! A node that comes in place of an earlier member first checks that the member had no keys with a single replica.
//! Its disk may only be unmounted. Healthy nodes would hand such keys to the new member, which disappears when the
//! disk is mounted again. So the node waits until the operator has removed the earlier member.
//!
//! The routing core of clients, which is simulated, decides which members to ask, how often, and
//! what an answer means; this module carries its decisions out.
//!
//! **What this leaves out:** remembering the addresses of `add-node` over a restart; the command
//! has to be repeated then.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use kv_client::links::SharedPin;
use kv_core::node::Status;
use kv_router::{
    Answer, Call, CallError, ClusterMismatch, Router, RouterConfig, RouterInput, RouterOutput,
};
use kv_types::access::Caller;
use kv_types::cluster::{ClusterMap, Identity, Member};
use kv_types::id::{Address, NodeId};
use kv_types::keyspace::{Catalog, Setting};
use kv_types::level::FormatLevel;
use kv_types::storage::StorageRequest;
use kv_types::time::Instant;
use kv_types::wire::{
    Added, AdminReply, AdminRequest, ClientReply, ClientRequest, Context, Frame, Hello,
    HelloRefusal, HelloReply, Refusal, ReplyFrame, RequestFrame,
};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::bootstrap::place::Place;
use crate::config::settings::Settings;
use crate::disk::Disk;
use crate::error::NodeError;
use crate::net::clients::Asked;
use crate::net::frames::ReadError;
use crate::net::replies::Asker;
use crate::net::sockets::{self, Target};
use crate::runtime::clock::Clock;
use crate::runtime::executor::Inbox;
use crate::security::Security;

/// Time limit of one round of requests, after which a failure is reported.
const ROUND: Duration = Duration::from_secs(2);
/// Time limit for the answer of one member.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay of the timer when the router has set none.
const FAR_AWAY: Duration = Duration::from_secs(3_600);
/// Limit of answers that wait for the joiner.
const ANSWER_COUNT_MAX: usize = 16;
/// Limit of seeds that `add-node` may name.
const SEEDS_MAX: usize = 1_024;

/// A node that belongs to no cluster.
pub(crate) struct Joiner {
    identity: Identity,
    address: Address,
    security: Arc<Security>,
    clock: Clock,
    seed: u64,
    /// The router that asks the cluster; none while the node waits.
    router: Option<Router>,
    /// The cluster of the first seed that responds. Its map may list addresses that another cluster has taken over.
    pin: SharedPin,
    /// Addresses that the router was told to ask.
    seeds: Vec<Address>,
    /// True if the node was told to join on its command line. Then a refusal ends the node.
    is_told: bool,
    /// The place whose earlier member must be checked before the node joins.
    place: Option<Place>,
    /// The earlier member, while the keyspaces are being read.
    predecessor: Option<NodeId>,
    /// The time of the next check, while the node waits for the operator.
    paused_until: Option<Instant>,
    answers: (mpsc::Sender<Heard>, mpsc::Receiver<Heard>),
    /// Clients that asked the node to join, and wait for the result.
    asking: Vec<Asker>,
    /// Seeds that belong to a cluster of another name.
    foreign: BTreeMap<Address, String>,
    /// The last problem, which is reported once.
    last_trouble: String,
    last_failure: String,
}

/// The result of a request to a member.
struct Heard {
    from: Address,
    reply: Result<ReplyFrame, AskError>,
}

/// Reason why a member did not answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    /// The connection failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The received bytes are no answer.
    #[error("{0}")]
    Read(#[from] ReadError),
    /// No answer came in time.
    #[error("timed out waiting for a response")]
    Timeout,
    /// The node refuses the connection.
    #[error("rejected: {0}")]
    Refused(HelloRefusal),
    /// The node is not in the expected cluster.
    #[error(transparent)]
    Mismatch(#[from] ClusterMismatch),
}

impl Joiner {
    /// A joiner that has begun to ask if the node was told to join, and waits otherwise.
    pub(crate) fn new(
        settings: &Settings,
        security: Arc<Security>,
        identity: Identity,
        seed: u64,
    ) -> Self {
        let place = settings.place.unwrap_or_else(|| Place::of_address(&settings.address, &[]));
        let mut joiner = Self {
            identity,
            address: settings.address.clone(),
            security,
            clock: Clock::start(),
            seed,
            router: None,
            pin: SharedPin::default(),
            seeds: Vec::new(),
            is_told: !settings.seeds.is_empty(),
            // Without seeds, it joins at the operator's request.
            place: (!settings.seeds.is_empty()).then_some(place),
            predecessor: None,
            paused_until: None,
            answers: mpsc::channel(ANSWER_COUNT_MAX),
            asking: Vec::new(),
            foreign: BTreeMap::new(),
            last_trouble: String::new(),
            last_failure: String::new(),
        };
        if joiner.is_told {
            joiner.ask(settings.seeds.clone());
        } else {
            tracing::info!(
                "this node is waiting to join a cluster: add it with 'kv --endpoints MEMBER cluster \
                 add-node {}', or start it with --join MEMBER",
                joiner.address
            );
            if joiner.identity.node != NodeId::UNKNOWN && settings.place.is_none() {
                tracing::warn!(
                    "it was first started as bootstrap node {}; to finish bootstrapping, start it with --id \
                     and --peers again",
                    joiner.identity.node
                );
            }
        }
        joiner
    }

    /// Runs until the node is a member, durably, and returns its new identity; none if the node is
    /// told to stop first.
    ///
    /// # Errors
    /// [`NodeError::NotTaken`], [`NodeError::WrongSeeds`]. *Nothing was changed.*
    pub(crate) async fn run(
        mut self,
        inbox: &mut Inbox,
        disk: &mut Disk,
        shutdown: &mut Pin<&mut impl Future<Output = ()>>,
    ) -> Result<Option<Identity>, NodeError> {
        if self.is_told && self.seeds.iter().all(|seed| *seed == self.address) {
            let reason = format!("{} is the node itself", self.address);
            return Err(NodeError::WrongSeeds { reason });
        }
        loop {
            if let Some(result) = self.drain_router() {
                match self.on_result(result)? {
                    Some(identity) => return Ok(Some(self.finish(identity, disk))),
                    None => continue,
                }
            }
            if self.paused_until.take_if(|until| *until <= self.clock.now()).is_some() {
                self.begin_round();
                continue;
            }
            let timeout = self.paused_until.or_else(|| self.router.as_ref()?.poll_timeout());
            let pause = timeout.map_or(FAR_AWAY, |at| at.saturating_since(self.clock.now()));
            tokio::select! {
                () = &mut *shutdown => return Ok(None),
                () = tokio::time::sleep(pause) => self.input(RouterInput::Timeout),
                Some(heard) = self.answers.1.recv() => self.on_heard(heard),
                Some(asked) = inbox.clients.recv() => self.on_asked(asked),
                // Members that have learned of this node's membership before the node itself.
                Some(_) = inbox.peers.recv() => {}
                Some(_) = inbox.accounts.recv() => {}
                Some(reply) = inbox.admin.recv() => {
                    // The asker may have gone.
                    let _ = reply.send(self.status());
                }
            }
        }
    }

    /// Begins to ask the cluster at `seeds`.
    fn ask(&mut self, seeds: Vec<Address>) {
        self.seeds = seeds.clone();
        self.pin = SharedPin::default();
        self.router = Some(Router::new(RouterConfig::new(seeds), self.seed));
        self.begin_round();
    }

    fn begin_round(&mut self) {
        if self.place.is_some() { self.call(Call::Map) } else { self.ask_to_be_added() }
    }

    fn ask_to_be_added(&mut self) {
        let (incarnation, address) = (self.identity.incarnation, self.address.clone());
        self.call(Call::AddMember { incarnation, address, newest: FormatLevel::NEWEST });
    }

    fn call(&mut self, call: Call) {
        let now = self.clock.now();
        if let Some(router) = &mut self.router {
            router.call(now, call, now + ROUND);
        }
    }

    fn on_map(&mut self, map: &ClusterMap) {
        let is_added = map.members.iter().any(|it| it.incarnation == self.identity.incarnation);
        let is_earlier = |member: &&Member| {
            map.is_active(member.id)
                && self.place.is_some_and(|place| place.was_held_by(member, &self.address))
        };
        self.predecessor =
            map.members.iter().find(is_earlier).map(|it| it.id).filter(|_| !is_added);
        if self.predecessor.is_some() { self.call(Call::Keyspaces) } else { self.ask_to_be_added() }
    }

    fn on_keyspaces(&mut self, old: NodeId, catalog: &Catalog) {
        let Some(keyspace) = catalog.eventual().find(|it| it.count(Setting::Replicas) == 1) else {
            return self.ask_to_be_added();
        };
        self.report(format!(
            "its data directory is empty, but {old} ran here, and has the only replica of some keys of keyspace '{}'. \
             If the disk is unmounted, mount it and restart the node. If it is lost, accept the loss of those keys \
             with 'kv cluster remove-node {} --force'",
            keyspace.name, old.0
        ));
        self.paused_until = Some(self.clock.now() + ROUND);
    }

    fn report(&mut self, trouble: String) {
        if trouble != self.last_trouble {
            tracing::warn!("this node cannot join yet, retrying: {trouble}");
            self.last_trouble = trouble;
        }
    }

    fn input(&mut self, input: RouterInput) {
        let now = self.clock.now();
        if let Some(router) = &mut self.router {
            router.handle(now, input);
        }
    }

    /// Sends the router's requests; returns the result of the call, if it has ended.
    fn drain_router(&mut self) -> Option<Result<Answer, CallError>> {
        while let Some(output) = self.router.as_mut()?.poll_output() {
            match output {
                RouterOutput::Done { result, .. } => return Some(result),
                RouterOutput::Send { to, request } => {
                    let hello = Hello::new(Some(self.identity.cluster_name.clone()), None);
                    let (heard, security) = (self.answers.0.clone(), Arc::clone(&self.security));
                    let pin: SharedPin = self.pin.clone();
                    tokio::spawn(async move {
                        let asked = timeout(
                            ANSWER_TIMEOUT,
                            exchange((&to, security.dialer()), &pin, hello, request),
                        )
                        .await;
                        let reply = asked.unwrap_or(Err(AskError::Timeout));
                        // The node may have joined meanwhile.
                        let _ = heard.send(Heard { from: to, reply }).await;
                    });
                }
            }
        }
        None
    }

    fn on_heard(&mut self, Heard { from, reply }: Heard) {
        match reply {
            Ok(reply) => {
                self.foreign.remove(&from);
                self.input(RouterInput::Receive { from, reply });
            }
            Err(error) => {
                if let AskError::Refused(HelloRefusal::ClusterName { name }) = &error {
                    self.foreign.insert(from.clone(), name.clone());
                }
                self.last_failure = format!("; {from}: {error}");
                self.input(RouterInput::Unreachable { to: from });
            }
        }
    }

    /// The new identity of the node, if the cluster has added it. After other failures than a
    /// refusal the cluster is asked again.
    fn on_result(
        &mut self,
        result: Result<Answer, CallError>,
    ) -> Result<Option<Identity>, NodeError> {
        match (&result, self.predecessor.take()) {
            (Ok(Answer::Map(view)), _) => self.on_map(&view.map),
            (Ok(Answer::Keyspaces(view)), Some(old)) => self.on_keyspaces(old, &view.catalog),
            _ => return self.on_end_of_round(result),
        }
        Ok(None)
    }

    fn on_end_of_round(
        &mut self,
        result: Result<Answer, CallError>,
    ) -> Result<Option<Identity>, NodeError> {
        let trouble = match result {
            Ok(Answer::MemberAdded(added)) => match self.identity_as(*added) {
                Some(identity) => return Ok(Some(identity)),
                None => "its response does not list this node as a member".to_owned(),
            },
            Ok(_) => "unexpected response".to_owned(),
            Err(CallError::Refused(refusal)) if self.is_told => {
                return Err(NodeError::NotTaken(refusal));
            }
            Err(CallError::Refused(refusal)) => {
                tracing::warn!("the cluster rejected this node: {refusal}");
                self.router = None;
                self.answer_asking(&ClientReply::Refused(refusal));
                return Ok(None);
            }
            Err(error) => format!("{error}{}", self.last_failure),
        };
        // No patience helps if every seed belongs to another cluster.
        if self.is_told && self.seeds.iter().all(|seed| self.foreign.contains_key(seed)) {
            return Err(self.wrong_seeds());
        }
        self.report(trouble);
        self.begin_round();
        Ok(None)
    }

    /// The error for seeds that all belong to clusters of other names.
    fn wrong_seeds(&self) -> NodeError {
        let foreign = self.foreign.iter();
        let foreign =
            foreign.map(|(seed, name)| format!("{seed} belongs to the cluster named {name:?}"));
        let names = foreign.collect::<Vec<_>>().join(", ");
        let own = &self.identity.cluster_name;
        NodeError::WrongSeeds {
            reason: format!("the configured cluster name is {own:?}, but {names}"),
        }
    }

    fn identity_as(&self, added: Added) -> Option<Identity> {
        let Added { id, cluster, map, level: lock } = added;
        let is_me = map.member(id)?.incarnation == self.identity.incarnation;
        let is_one = cluster.is_valid() && map.cluster == cluster.id;
        let identity = self.identity.clone();
        let (cluster, map) = (Some(cluster), Some(map));
        (is_me && is_one).then_some(Identity { node: id, cluster, map, lock, ..identity })
    }

    fn finish(mut self, identity: Identity, disk: &mut Disk) -> Identity {
        // Returns as soon as the identity is durable.
        disk.execute(StorageRequest::StoreIdentity(identity.clone()));
        let id = identity.node;
        if let Some(record) = &identity.cluster {
            tracing::info!("{id} has joined cluster {}", record.id);
            let joined = AdminReply::Joined { id, cluster: record.id };
            self.answer_asking(&ClientReply::Admin(joined));
        }
        identity
    }

    fn on_asked(&mut self, Asked { asker, body, context, .. }: Asked) {
        match *body {
            ClientRequest::Status | ClientRequest::Report => {
                asker.answer(ClientReply::Status(self.status()))
            }
            // The cluster takes every node that asks, and this one cannot know its users.
            ClientRequest::Admin(_)
                if self.security.access.borrow().is_none()
                    && context.caller != Some(Caller::Node) =>
            {
                let text = "a node with TLS can join only through --join, or at the request of a client \
                     with a node certificate";
                asker.answer(ClientReply::Refused(Refusal::last(Refusal::NO_LOGIN, text)));
            }
            ClientRequest::Admin(AdminRequest::Join { seeds })
                if (1..=SEEDS_MAX).contains(&seeds.len()) =>
            {
                self.asking.retain(|asker| !asker.is_gone());
                self.asking.push(asker);
                // The question of a client that repeats its request is already on its way.
                let is_asked = self.router.is_some() && self.seeds == seeds;
                if !self.is_told && !is_asked {
                    tracing::info!("received a request to join a cluster");
                    self.ask(seeds);
                }
            }
            _ => asker.answer(ClientReply::Refused(Refusal::NotReady)),
        }
    }

    fn answer_asking(&mut self, body: &ClientReply) {
        for asker in std::mem::take(&mut self.asking) {
            asker.answer(body.clone());
        }
    }

    fn status(&self) -> Status {
        Status {
            // The old id, if there was one, is replaced when the node joins.
            node: NodeId::UNKNOWN,
            incarnation: self.identity.incarnation,
            cluster_name: self.identity.cluster_name.clone(),
            cluster: None,
            damage: None,
            is_full: false,
            shards: Vec::new(),
            peers: vec![],
            log: Box::default(),
            ignored_frame_count: 0,
            pending_bytes: 0,
        }
    }
}

/// Sends one request of this node to one member, on a connection of its own, if `pin` allows it.
pub(crate) async fn exchange(
    to: Target<'_>,
    pin: &SharedPin,
    mut hello: Hello,
    request: RequestFrame,
) -> Result<ReplyFrame, AskError> {
    let mut connection = sockets::connect(to).await?;
    hello.features |= Hello::NODE;
    connection.send(&Frame::Hello(hello)).await?;
    match connection.source.next_frame().await? {
        Frame::HelloReply(HelloReply::Welcome(welcome)) => {
            pin.lock().check(welcome.cluster, &request.body)?;
        }
        Frame::HelloReply(HelloReply::Refused(refusal)) => return Err(AskError::Refused(refusal)),
        Frame::Hello(_)
        | Frame::Peer(_)
        | Frame::Request(_)
        | Frame::RequestWith(..)
        | Frame::Requests(_)
        | Frame::LogIn(_)
        | Frame::Reply(_) => {
            return Err(ReadError::Misplaced.into());
        }
    }
    let mut context = Context::default();
    context.caller = Some(Caller::Node);
    connection.send(&Frame::RequestWith(request, context)).await?;
    match connection.source.next_frame().await? {
        Frame::Reply(reply) => Ok(reply),
        Frame::Hello(_)
        | Frame::HelloReply(_)
        | Frame::Peer(_)
        | Frame::Request(_)
        | Frame::RequestWith(..)
        | Frame::LogIn(_)
        | Frame::Requests(_) => Err(ReadError::Misplaced.into()),
    }
}
