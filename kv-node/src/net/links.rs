//! Connections to the peers.
//!
//! Each peer has one outgoing link: a task that connects, shakes hands, writes the executor's
//! frames, and starts over when the connection ends. Frames between nodes may be lost: a frame that
//! does not fit, or comes while there is no connection, is dropped at once. The core sends again
//! whatever still matters, and an old heartbeat helps nobody.
//!
//! The core is told of the end of a connection. The operating system ends the connections of a
//! process that has died, for whatever reason, so the core need not wait until it notices the
//! peer's silence.
//!
//! A connection that has stopped delivering is closed and made anew, as [`kv_types::connection`] explains.
//! The core is not told that the peer's process has ended, because that is unknown.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kv_core::node::LinkState;
use kv_types::cluster::{ClusterMap, MEMBERS_MAX};
use kv_types::connection::ATTEMPT_INTERVAL;
use kv_types::id::{Address, NodeId};
use kv_types::rng::Rng;
use kv_types::wire::{Frame, Hello, HelloRefusal, HelloReply, LocalIdentity, PeerFrame, PeerHello};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::net::frames::{Connection, Outbox, ReadError, Unsent, outbox, write_frames};
use crate::net::sockets::{self, Target};
use crate::observe::counters::Counters;
use crate::security::Security;

/// Unsent bytes per link. A burst of entries fits; a peer that is slower for longer gets them again
/// from the core.
const UNSENT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Time limit of connecting and handshake together.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// Limit of addresses that are tried for one peer: the reported one, the configured one, the one in
/// the map, and an earlier one.
const ADDRESS_COUNT_MAX: usize = 4;
/// First pause before connecting again.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
/// Longest pause: well below an election timeout, so that a restarted peer is connected before a
/// node campaigns.
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// The executor's end of a link.
#[derive(Debug)]
pub(crate) struct Link {
    outbox: Outbox,
    is_connected: Arc<AtomicBool>,
    is_retired: Arc<AtomicBool>,
    counters: Arc<Counters>,
    addresses: watch::Sender<Vec<Address>>,
}

/// Channel on which links report the state of their connections to the executor. The pauses between
/// two connections bound it.
pub(crate) type LinkStates = mpsc::UnboundedSender<(NodeId, LinkState)>;

/// The host from which each peer has last connected. A peer that has moved is there long before its name leads there.
#[derive(Clone, Debug, Default)]
pub(crate) struct Seen(Arc<Mutex<BTreeMap<NodeId, IpAddr>>>);

impl Seen {
    pub(crate) fn note(&self, peer: NodeId, host: IpAddr) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Without TLS, anybody can claim any id.
        if all.len() >= MEMBERS_MAX {
            all.clear();
        }
        all.insert(peer, host.to_canonical());
    }

    /// That host with the port of the peer's address, if the address is a name.
    fn instead_of(&self, peer: NodeId, name: &Address) -> Option<Address> {
        let port: u16 = name
            .0
            .rsplit(':')
            .next()
            .filter(|_| name.0.parse::<SocketAddr>().is_err())?
            .parse()
            .ok()?;
        let host: IpAddr = *self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&peer)?;
        Some(Address(SocketAddr::new(host, port).to_string()))
    }
}

/// State of a link's task.
pub(crate) struct LinkTask {
    /// The peer.
    pub(crate) peer: NodeId,
    /// Addresses at which the peer may listen, the likeliest first.
    pub(crate) addresses: watch::Receiver<Vec<Address>>,
    /// Identity of this node.
    pub(crate) identity: watch::Receiver<LocalIdentity>,
    /// Channel for reports that the connection stands or has broken off.
    pub(crate) states: LinkStates,
    /// Counters of the sockets.
    pub(crate) counters: Arc<Counters>,
    /// The certificates.
    pub(crate) security: Arc<Security>,
    /// The hosts from which peers have connected.
    pub(crate) seen: Seen,
    /// Generator for the pauses, so that nodes do not connect in step.
    pub(crate) rng: Rng,
}

type Opened = Result<Connection, LinkError>;

/// Reason why a link has no connection.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error("{0}")]
    Read(#[from] ReadError),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("timed out waiting for a response")]
    Timeout,
    #[error("its address has changed")]
    Moved,
    #[error("it rejected the connection: {0}")]
    Refused(HelloRefusal),
    #[error("the node at that address is {0}; check --peers")]
    OtherNode(NodeId),
    #[error("the node at that address has not joined a cluster yet")]
    NotJoined,
}

impl LinkError {
    /// Returns true if the peer's side ended an open connection, as happens when the peer's process
    /// ends.
    fn is_end_of_peer(&self) -> bool {
        let is_end = |error: &io::Error| {
            use io::ErrorKind::{BrokenPipe, ConnectionReset};
            matches!(error.kind(), BrokenPipe | ConnectionReset)
        };
        match self {
            Self::Io(error) | Self::Read(ReadError::Io(error)) => is_end(error),
            Self::Read(ReadError::Closed | ReadError::Truncated) => true,
            Self::Read(ReadError::Frame(_) | ReadError::Misplaced | ReadError::TooSlow)
            | Self::Timeout
            | Self::Refused(_)
            | Self::OtherNode(_)
            | Self::NotJoined
            | Self::Moved => false,
        }
    }
}

impl Link {
    /// Starts to connect to one of `addresses`.
    fn open(task: LinkTask, addresses: watch::Sender<Vec<Address>>) -> Self {
        let (outbox, unsent) = outbox(UNSENT_BYTES_MAX);
        let is_connected = Arc::new(AtomicBool::new(false));
        let is_retired = Arc::new(AtomicBool::new(false));
        let counters = Arc::clone(&task.counters);
        tokio::spawn(task.run(unsent, Arc::clone(&is_connected), Arc::clone(&is_retired)));
        Self { outbox, is_connected, is_retired, counters, addresses }
    }

    /// Sends a frame, or drops it.
    pub(crate) fn send(&self, frame: PeerFrame) {
        let is_taken = self.is_connected.load(Ordering::Relaxed)
            && self.outbox.push(&Frame::Peer(frame)).is_ok();
        if !is_taken {
            self.counters.dropped_frames.add();
        }
    }
}

/// The links of a node.
#[derive(Debug)]
pub(crate) struct Links {
    /// By peer.
    pub(crate) peers: BTreeMap<NodeId, Link>,
    identity: watch::Receiver<LocalIdentity>,
    states: LinkStates,
    counters: Arc<Counters>,
    security: Arc<Security>,
    seen: Seen,
    seed: u64,
}

impl Links {
    /// No links yet.
    pub(crate) fn new(
        identity: watch::Receiver<LocalIdentity>,
        states: LinkStates,
        (counters, security, seen): (Arc<Counters>, Arc<Security>, Seen),
        seed: u64,
    ) -> Self {
        Self { peers: BTreeMap::new(), identity, states, counters, security, seen, seed }
    }

    /// Starts to connect to a peer, which may listen at any of `addresses`, the likeliest first.
    pub(crate) fn open(&mut self, peer: NodeId, addresses: &[&Address]) {
        let mut distinct = Vec::new();
        for address in addresses {
            if !distinct.contains(*address) {
                distinct.push((*address).clone());
            }
        }
        let (sender, addresses) = watch::channel(distinct);
        let task = LinkTask {
            peer,
            addresses,
            identity: self.identity.clone(),
            states: self.states.clone(),
            counters: Arc::clone(&self.counters),
            security: Arc::clone(&self.security),
            seen: self.seen.clone(),
            rng: Rng::fork(self.seed, &format!("link to {peer}")),
        };
        self.peers.insert(peer, Link::open(task, sender));
    }

    /// Tries `address` first from here on, where the peer is reported to be. The other addresses
    /// stay, because the report may be out of date.
    pub(crate) fn redirect(&mut self, peer: NodeId, address: Address) {
        let Some(link) = self.peers.get(&peer) else {
            return self.open(peer, &[&address]);
        };
        link.addresses.send_if_modified(|addresses| {
            let is_new = addresses.first() != Some(&address);
            addresses.retain(|known| *known != address);
            addresses.insert(0, address);
            addresses.truncate(ADDRESS_COUNT_MAX);
            is_new
        });
    }

    /// Opens links to all members that have none, and closes links to other nodes. A removed node
    /// has to learn of its removal, and keeps its link as long as the connection stands.
    pub(crate) fn follow(&mut self, map: &ClusterMap, me: NodeId) {
        self.peers.retain(|peer, link| {
            if map.member(*peer).is_none() {
                link.is_retired.store(true, Ordering::Relaxed);
            }
            map.address(*peer).is_some() && !link.outbox.is_ended()
        });
        for member in map.members.iter().filter(|member| member.id != me) {
            if !self.peers.contains_key(&member.id) {
                self.open(member.id, &[&member.address]);
            }
        }
    }

    /// Sends one frame to an address, on a connection of its own.
    pub(crate) fn send_once(&self, address: Address, frame: PeerFrame) {
        let (hello, security) = (hello(&self.identity.borrow()), Arc::clone(&self.security));
        tokio::spawn(timeout(OPEN_TIMEOUT, async move {
            let mut connection = sockets::connect((&address, security.dialer())).await?;
            connection.send(&Frame::Hello(hello)).await?;
            connection.source.next_frame().await?;
            Ok::<(), ReadError>(connection.send(&Frame::Peer(frame)).await?)
        }));
    }

    /// The link to a current or removed member; opened if there is none.
    pub(crate) fn to(&mut self, peer: NodeId, map: Option<&ClusterMap>) -> Option<&Link> {
        let is_open = self.peers.get(&peer).is_some_and(|link| !link.outbox.is_ended());
        if !is_open && let Some(map) = map {
            self.open(peer, &[map.address(peer)?]);
            let is_retired = map.member(peer).is_none();
            self.peers.get(&peer)?.is_retired.store(is_retired, Ordering::Relaxed);
        }
        self.peers.get(&peer)
    }
}

impl LinkTask {
    async fn run(
        mut self,
        mut unsent: Unsent,
        is_connected: Arc<AtomicBool>,
        is_retired: Arc<AtomicBool>,
    ) {
        let mut pause = BACKOFF_MIN;
        let mut last_reason = String::new();
        loop {
            let (address, opened) = self.open_any().await;
            let error = match opened {
                Err(error) => error,
                Ok(connection) => {
                    let me = self.identity.borrow().node;
                    tracing::info!("{me} is connected to {} at {address}", self.peer);
                    last_reason.clear();
                    pause = BACKOFF_MIN;
                    // Nothing may be left that was meant for the connection before.
                    unsent.clear();
                    is_connected.store(true, Ordering::Relaxed);
                    self.tell(LinkState::Up);
                    let error = tokio::select! {
                        error = converse(connection, &mut unsent) => error,
                        // A peer that has moved may have left another node at its old address, so
                        // the connection is made anew.
                        Some(()) = moved(&mut self.addresses, &address) => LinkError::Moved,
                    };
                    is_connected.store(false, Ordering::Relaxed);
                    unsent.clear();
                    if error.is_end_of_peer() {
                        self.tell(LinkState::Down);
                    }
                    error
                }
            };
            if is_retired.load(Ordering::Relaxed) || unsent.is_abandoned() {
                return;
            }
            // A repeated reason is logged once.
            let reason = format!("{address}: {error}");
            if reason != last_reason {
                let me = self.identity.borrow().node;
                tracing::warn!("{me} has no connection to {} at {reason}", self.peer);
                last_reason = reason;
            }
            sleep(self.rng.duration(pause / 2, pause)).await;
            pause = (pause * 2).min(BACKOFF_MAX);
        }
    }

    fn tell(&self, state: LinkState) {
        // Without an executor there is no receiver.
        let _ = self.states.send((self.peer, state));
    }

    /// Tries all addresses, the likeliest first, and also those that become known meanwhile: an old one may stay silent
    /// for long. After a failure, returns that of the likeliest.
    async fn open_any(&mut self) -> (Address, Opened) {
        let (mut tried, mut attempts, mut failures) =
            (Vec::<Address>::new(), JoinSet::new(), BTreeMap::new());
        loop {
            let mut known: Vec<Address> = self.addresses.borrow_and_update().clone();
            known.extend(self.seen.instead_of(self.peer, &known[0]));
            if let Some(address) = known.iter().find(|it| !tried.contains(it)).cloned() {
                tried.push(address.clone());
                let (peer, hello, security) =
                    (self.peer, hello(&self.identity.borrow()), Arc::clone(&self.security));
                attempts.spawn(async move {
                    let opened = timeout(
                        OPEN_TIMEOUT,
                        Self::open((&address, security.dialer()), peer, hello),
                    )
                    .await;
                    (address, opened.unwrap_or(Err(LinkError::Timeout)))
                });
            } else if attempts.is_empty() {
                let error: LinkError = failures.remove(&known[0]).unwrap_or(LinkError::Timeout);
                return (known.swap_remove(0), Err(error));
            }
            match timeout(ATTEMPT_INTERVAL, attempts.join_next()).await {
                Ok(Some(Ok((address, Err(error))))) => drop(failures.insert(address, error)),
                Ok(Some(Ok(opened))) => return opened,
                // While a silent address has its time, the peer may start at the one that has refused.
                _ if failures.remove(&known[0]).is_some() => tried.retain(|it| *it != known[0]),
                _ => {}
            }
        }
    }

    async fn open(to: Target<'_>, peer: NodeId, hello: Hello) -> Opened {
        let mut connection = sockets::connect_for_long(to).await?;
        connection.send(&Frame::Hello(hello)).await?;
        match connection.source.next_frame().await? {
            Frame::HelloReply(HelloReply::Welcome(welcome)) if welcome.node == peer => {
                Ok(connection)
            }
            Frame::HelloReply(HelloReply::Welcome(welcome)) if welcome.node == NodeId::UNKNOWN => {
                Err(LinkError::NotJoined)
            }
            Frame::HelloReply(HelloReply::Welcome(welcome)) => {
                Err(LinkError::OtherNode(welcome.node))
            }
            Frame::HelloReply(HelloReply::Refused(refusal)) => Err(LinkError::Refused(refusal)),
            Frame::Hello(_)
            | Frame::Peer(_)
            | Frame::Request(_)
            | Frame::RequestWith(..)
            | Frame::Requests(_)
            | Frame::LogIn(_)
            | Frame::Reply(_) => Err(ReadError::Misplaced.into()),
        }
    }
}

fn hello(identity: &LocalIdentity) -> Hello {
    let LocalIdentity { node, incarnation, cluster, .. } = *identity;
    let peer = PeerHello { node, incarnation, cluster };
    Hello::new(Some(identity.cluster_name.clone()), Some(peer))
}

/// Completes when the peer is reported to be at another address than `address`; none if no more
/// reports can come.
async fn moved(addresses: &mut watch::Receiver<Vec<Address>>, address: &Address) -> Option<()> {
    let is_elsewhere = |known: &Vec<Address>| known.first() != Some(address);
    addresses.changed().await.ok()?;
    addresses.wait_for(is_elsewhere).await.ok().map(|_| ())
}

/// Writes until the connection ends. The peer sends nothing on this connection, so anything to read
/// means its end.
async fn converse(mut connection: Connection, unsent: &mut Unsent) -> LinkError {
    let error = tokio::select! {
        result = write_frames(&mut connection.writer, unsent) => result.err().unwrap_or(ReadError::Closed),
        result = connection.source.wait() => result.err().unwrap_or(ReadError::Misplaced),
    };
    error.into()
}
