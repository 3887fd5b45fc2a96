//! The one listener for peers and clients.
//!
//! A connection starts with a handshake: the first frame says whether the other side is a peer or a
//! client, and which cluster it wants. The frame must be short, arrive soon and match this node;
//! else the connection is closed, with a refusal if the other side speaks a frame format at all.
//! After that, a peer's frames go to the executor one by one; clients are served by
//! [`clients`](crate::net::clients).
//!
//! # Slots
//!
//! Connections before their handshake, peers and clients have a [`ConnectionLimit`] each, so that no
//! kind crowds out the others. When all slots of a kind are taken, the connection that has been
//! quiet longest makes way. The operating system probes quiet connections, and so notices when the
//! other side has vanished. A peer that connects anew has given up its previous connection.
//!
//! A problem with one connection ends that connection, is counted, and touches nothing else.
//!
//! A newer peer may send content that this node does not know. The connection stays, and the
//! content counts as lost on the way.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use kv_types::id::{Incarnation, NodeId};
use kv_types::wire::{
    Frame, FrameError, Hello, HelloRefusal, HelloReply, LocalIdentity, PeerFrame, PeerHello,
    Received, Unknown, VERSION_NEWEST, VERSION_OLDEST,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::bootstrap::foreign_peers::ForeignPeers;
use crate::net::clients::{Client, Clients};
use crate::net::connection_limit::{ConnectionLimit, Slot, SlotGuard};
use crate::net::frames::{Connection, FrameSource, ReadError};
use crate::net::limits::Limits;
use crate::net::links::Seen;
use crate::net::relay::Relay;
use crate::net::sockets;
use crate::observe::counters::Counters;
use crate::security::{Origin, Port, Security, TLS_FIRST_BYTE, Visitor};

/// Time limit of a handshake.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);
/// Limit of connections of operators beside those of clients.
const OPERATORS_MAX: usize = 4;
/// Largest first frame.
const HELLO_BYTES_MAX: usize = 4 * 1024;
/// Time limit for a peer's frame to arrive, once it has begun.
const FRAME_DEADLINE: Duration = Duration::from_secs(30);
/// Pause after the operating system refused to accept, mostly for want of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// State shared by all connections.
#[derive(Debug)]
pub(crate) struct Listener {
    /// Identity of this node.
    pub(crate) identity: watch::Receiver<LocalIdentity>,
    /// Frames of peers, for the executor.
    pub(crate) peers: mpsc::Sender<PeerFrame>,
    /// Server of the client connections.
    pub(crate) clients: Clients,
    /// Counters of the sockets.
    pub(crate) counters: Arc<Counters>,
    /// TLS and logins.
    pub(crate) security: Arc<Security>,
    /// The way to other members, for clients.
    pub(crate) relay: Relay,
    /// The hosts from which peers have connected, for the links.
    pub(crate) seen: Seen,
    /// Members of other clusters that have connected.
    pub(crate) foreign_peers: ForeignPeers,
    /// Slots for new connections.
    pub(crate) limits: ConnectionLimits,
}

/// Slots for connections of every kind.
#[derive(Debug)]
pub(crate) struct ConnectionLimits {
    handshakes: Arc<ConnectionLimit>,
    peers: Arc<ConnectionLimit>,
    /// The last connection that each peer has used.
    last_of_peers: Mutex<BTreeMap<Peer, Weak<Slot>>>,
    clients: Arc<ConnectionLimit>,
    /// For operators while all slots of clients are engaged.
    operators: Arc<ConnectionLimit>,
}

impl ConnectionLimits {
    /// Slots for as many connections as `limits` allows.
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            handshakes: ConnectionLimit::new(limits.handshakes),
            peers: ConnectionLimit::new(limits.peers),
            last_of_peers: Mutex::default(),
            clients: ConnectionLimit::new(limits.clients),
            operators: ConnectionLimit::new(OPERATORS_MAX),
        }
    }

    /// Notes that a peer speaks on this connection, and closes the peer's previous one.
    ///
    /// The handshake alone does not count: a peer that looks for another node at this address
    /// closes its new connection at once, and goes on using the previous one.
    fn is_used(&self, peer: Peer, slot: &Arc<Slot>) {
        // Nothing panics while the lock is held.
        let mut last = self.last_of_peers.lock().unwrap_or_else(PoisonError::into_inner);
        last.retain(|_, slot| slot.strong_count() > 0);
        let before = last.insert(peer, Arc::downgrade(slot));
        if let Some(slot) = before.and_then(|slot| slot.upgrade()) {
            slot.send_away();
        }
    }
}

/// A node and its data directory.
type Peer = (NodeId, Incarnation);

/// A connection whose handshake of TLS is under way; none if that fails.
type Accepted = Pin<Box<dyn Future<Output = Option<(Connection, Origin)>> + Send>>;

/// A connection that was let in, with its slot.
enum Admitted {
    Peer(PeerHello, SlotGuard),
    Client(Client, SlotGuard),
}

impl Listener {
    /// Accepts connections for ever.
    pub(crate) async fn run(self, listener: TcpListener) {
        let this = Arc::new(self);
        for id in 0..=u64::MAX {
            let (stream, from) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!("cannot accept a connection: {error}");
                    // Closing a client's connection frees a file descriptor; the next connection
                    // may be an operator's.
                    this.limits.clients.make_way();
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            this.counters.accepted.add();
            let Some(guard) = this.limits.handshakes.take() else {
                this.counters.refused.add();
                continue;
            };
            if sockets::tune(&stream).is_ok() {
                let accepted = Arc::clone(&this).accept(stream, Origin::plain(from, Port::Main));
                tokio::spawn(Arc::clone(&this).serve(id, Box::pin(accepted), guard));
            }
        }
    }

    /// Shakes hands if a connection begins with TLS; none if it is refused, or goes on as a relay.
    async fn accept(
        self: Arc<Self>,
        stream: TcpStream,
        origin: Origin,
    ) -> Option<(Connection, Origin)> {
        if Relay::is_asked(&stream).await {
            tokio::spawn(self.relay.clone().serve(stream, self.limits.clients.take()?));
            return None;
        }
        let accepted = self.security.accept(stream, origin, |it| it).await;
        if accepted.is_none() {
            self.counters.refused.add();
        }
        accepted.map(|(stream, origin)| (Connection::over(stream), origin))
    }

    async fn serve(self: Arc<Self>, id: u64, accepted: Accepted, guard: SlotGuard) {
        // On the heap, because there are many quiet connections and the handshake is soon over.
        let error = match Box::pin(self.shake_hands(accepted, guard)).await {
            Ok(None) => return,
            Ok(Some((connection, Admitted::Peer(peer, guard)))) => {
                Box::pin(self.serve_peer(connection, peer, guard)).await
            }
            Ok(Some((connection, Admitted::Client(client, guard)))) => {
                self.clients.serve((id, client), connection, guard).await
            }
            Err(error) => Err(error),
        };
        if let Err(error) = error {
            self.count(&error);
            tracing::debug!("connection closed: {error}");
        }
    }

    fn count(&self, error: &ReadError) {
        match error {
            ReadError::Frame(_) | ReadError::Truncated | ReadError::Misplaced => {
                self.counters.malformed.add();
            }
            ReadError::TooSlow => self.counters.too_slow.add(),
            ReadError::Io(_) | ReadError::Closed => {}
        }
    }

    /// Carries out the handshake; none if the other side was refused, or made way for another
    /// connection.
    async fn shake_hands(
        &self,
        accepted: Accepted,
        guard: SlotGuard,
    ) -> Result<Option<(Connection, Admitted)>, ReadError> {
        tokio::select! {
            biased;
            opened = timeout(HANDSHAKE_DEADLINE, self.open(accepted)) => {
                opened.unwrap_or(Err(ReadError::TooSlow))
            }
            () = guard.slot.wanted() => {
                self.counters.refused.add();
                Ok(None)
            }
        }
    }

    async fn open(&self, accepted: Accepted) -> Result<Option<(Connection, Admitted)>, ReadError> {
        let Some((mut connection, origin)) = accepted.await else { return Ok(None) };
        let verdict = match read_hello(&mut connection.source).await {
            Ok(hello) => self.admit(&hello, origin),
            Err(ReadError::Frame(FrameError::Magic([TLS_FIRST_BYTE, 3, ..]))) => {
                self.security
                    .audit
                    .refuse_connection(&origin, "the caller uses TLS, but this node has no --tls");
                self.counters.refused.add();
                return Ok(None);
            }
            Err(error) => match refusal_of(&error) {
                Some(refusal) => Err(refusal),
                None => return Err(error),
            },
        };
        match verdict {
            Ok((reply, admitted)) => {
                connection.send(&Frame::HelloReply(reply)).await?;
                Ok(Some((connection, admitted)))
            }
            Err(refusal) => {
                match refusal {
                    HelloRefusal::Malformed { .. } => self.counters.malformed.add(),
                    _ => self.counters.refused.add(),
                }
                connection.send(&Frame::HelloReply(HelloReply::Refused(refusal))).await?;
                connection.linger().await;
                Ok(None)
            }
        }
    }

    fn admit(&self, hello: &Hello, origin: Origin) -> Result<(HelloReply, Admitted), HelloRefusal> {
        let is_node: bool = hello.peer.is_some() || hello.features & Hello::NODE != 0;
        self.security
            .check(&origin, is_node)
            .map_err(|reason| HelloRefusal::Insecure(reason.into()))?;
        let identity = self.identity.borrow();
        if let Some(peer) = &hello.peer
            && hello.cluster_name.as_ref() == Some(&identity.cluster_name)
        {
            self.foreign_peers.note(identity.cluster, peer, origin.address.ip());
        }
        let welcome = match identity.accept(hello) {
            HelloReply::Refused(refusal) => return Err(refusal),
            HelloReply::Welcome(welcome) => welcome,
        };
        let admitted = match &hello.peer {
            Some(hello) => {
                self.seen.note(hello.node, origin.address.ip().to_canonical());
                self.limits.peers.take().map(|guard| Admitted::Peer(hello.clone(), guard))
            }
            None => {
                let visitor = Visitor::new(Arc::clone(&self.security), origin);
                let client = Client { is_node, visitor, credentials: None };
                let spare = || {
                    (hello.features & Hello::OPERATOR != 0).then(|| self.limits.operators.take())?
                };
                self.limits
                    .clients
                    .take()
                    .or_else(spare)
                    .map(|guard| Admitted::Client(client, guard))
            }
        };
        let admitted = admitted.ok_or(HelloRefusal::TooManyConnections)?;
        Ok((HelloReply::Welcome(welcome), admitted))
    }

    /// Hands a peer's frames to the executor, until the peer has to make way for another
    /// connection. Nothing is sent back: this node's own frames leave on the connection that it
    /// made itself. The writing half stays open only so that the peer notices when this process
    /// ends.
    async fn serve_peer(
        &self,
        mut connection: Connection,
        hello: PeerHello,
        guard: SlotGuard,
    ) -> Result<(), ReadError> {
        let peer: Peer = (hello.node, hello.incarnation);
        // A peer that connected before this node had a cluster may turn out to be foreign. Its next handshake is then
        // rejected and reported.
        let mut identity = self.identity.clone();
        let is_foreign = |own: &LocalIdentity| {
            own.cluster.zip(hello.cluster).is_some_and(|(own, theirs)| own != theirs)
        };
        tokio::select! {
            biased;
            result = self.read_frames(&mut connection.source, peer, &guard.slot) => result,
            Ok(_) = identity.wait_for(is_foreign) => Ok(()),
            () = guard.slot.wanted() => {
                self.counters.displaced.add();
                Ok(())
            }
        }
    }

    async fn read_frames(
        &self,
        source: &mut FrameSource,
        peer: Peer,
        slot: &Arc<Slot>,
    ) -> Result<(), ReadError> {
        let mut is_told = false;
        // A peer that does not want this connection closes it before its first frame.
        source.wait().await?;
        self.limits.is_used(peer, slot);
        loop {
            source.wait().await?;
            slot.touch();
            let received = timeout(FRAME_DEADLINE, source.receive()).await;
            let received = received.map_err(|_| ReadError::TooSlow)??;
            let frame = match received {
                Received::Known(Frame::Peer(frame)) => frame,
                Received::Known(_) => return Err(ReadError::Misplaced),
                Received::Unknown(unknown) => {
                    self.counters.unknown_frames.add();
                    if !std::mem::replace(&mut is_told, true) {
                        tracing::warn!(
                            "ignoring unknown messages from a peer that runs a newer release; this is \
                             logged only once"
                        );
                    }
                    // The messages that this release knows still count.
                    let Unknown::Peer { known } = unknown else { continue };
                    known
                }
            };
            if self.peers.send(frame).await.is_err() {
                return Ok(());
            }
        }
    }
}

async fn read_hello(source: &mut FrameSource) -> Result<Hello, ReadError> {
    source.wait().await?;
    if source.next_size().await? > HELLO_BYTES_MAX {
        return Err(ReadError::Misplaced);
    }
    match source.next_frame().await? {
        Frame::Hello(hello) => Ok(hello),
        Frame::HelloReply(_)
        | Frame::Peer(_)
        | Frame::Request(_)
        | Frame::RequestWith(..)
        | Frame::Requests(_)
        | Frame::LogIn(_)
        | Frame::Reply(_) => Err(ReadError::Misplaced),
    }
}

/// The refusal for the other side; none if the other side would not understand it.
fn refusal_of(error: &ReadError) -> Option<HelloRefusal> {
    match error {
        ReadError::Frame(FrameError::Version(_)) => {
            Some(HelloRefusal::Version { min: VERSION_OLDEST, max: VERSION_NEWEST })
        }
        error => malformed(error).map(|reason| HelloRefusal::Malformed { reason }),
    }
}

/// Describes the mistake in a frame, for a sender that seems to speak this protocol.
pub(crate) fn malformed(error: &ReadError) -> Option<String> {
    match error {
        ReadError::Frame(FrameError::Magic(_) | FrameError::Version(_)) => None,
        ReadError::Frame(error) => Some(error.to_string()),
        ReadError::Misplaced => Some(error.to_string()),
        ReadError::Io(_) | ReadError::Truncated | ReadError::Closed | ReadError::TooSlow => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::clients::Asked;
    use crate::net::frames::pipe;
    use kv_types::id::ClusterId;
    use kv_types::wire::{
        self, ClientReply, ClientRequest, FRAME_BODY_BYTES_MAX, Refusal, ReplyFrame, RequestFrame,
    };
    use tokio::io::AsyncWriteExt as _;
    use tokio::task::JoinHandle;

    const OURS: ClusterId = ClusterId(1);

    /// The end of a connection.
    #[derive(Debug, PartialEq)]
    enum End {
        /// The listener closes it without a word.
        Closed,
        /// The listener says that a frame is malformed, and closes it.
        Told,
        /// The other side closes it in the middle of a frame.
        CutOff,
    }

    /// A listener whose requests go to the test.
    fn listener() -> (Arc<Listener>, mpsc::Receiver<Asked>) {
        let (executor, requests) = mpsc::channel(1);
        let counters = Arc::new(Counters::default());
        let (node, incarnation, cluster) = (NodeId(1), Incarnation(1), Some(OURS));
        let identity = LocalIdentity { cluster_name: "kv".to_owned(), node, incarnation, cluster };
        let has_budget = watch::channel(true).1;
        let listener = Listener {
            identity: watch::channel(identity).1,
            peers: mpsc::channel(1).0,
            clients: Clients::new(
                has_budget,
                executor,
                Arc::clone(&counters),
                crate::net::replies::MemoryBudget::new(256 << 20).into(),
                128 << 20,
                Default::default(),
            ),
            counters,
            security: Security::new(Default::default(), false, None, Default::default()).into(),
            relay: Relay { own: Default::default(), statuses: mpsc::channel(1).0 },
            seen: Seen::default(),
            foreign_peers: ForeignPeers::default(),
            limits: ConnectionLimits::new(Limits { handshakes: 1, peers: 1, clients: 1 }),
        };
        (Arc::new(listener), requests)
    }

    fn client_hello() -> Hello {
        Hello::new(Some("kv".to_owned()), None)
    }

    fn peer_hello(cluster: ClusterId) -> Hello {
        let (node, incarnation, cluster) = (NodeId(9), Incarnation(9), Some(cluster));
        Hello { peer: Some(PeerHello { node, incarnation, cluster }), ..client_hello() }
    }

    fn request() -> Frame {
        Frame::Request(RequestFrame { correlation: 7, body: ClientRequest::Map })
    }

    impl Listener {
        /// The other end of a new connection, and the task that serves it.
        fn connect(self: &Arc<Self>) -> (Connection, JoinHandle<()>) {
            let [ours, theirs] = pipe(1024);
            let guard = self.limits.handshakes.take().unwrap();
            (
                ours,
                tokio::spawn(Arc::clone(self).serve(
                    1,
                    Box::pin(async { Some((theirs, Origin::local())) }),
                    guard,
                )),
            )
        }

        async fn welcomed(self: &Arc<Self>, hello: Hello) -> (Connection, JoinHandle<()>) {
            let (mut connection, served) = self.connect();
            connection.send(&Frame::Hello(hello)).await.unwrap();
            let reply = connection.source.next_frame().await.unwrap();
            assert!(matches!(reply, Frame::HelloReply(HelloReply::Welcome(_))), "{reply:?}");
            (connection, served)
        }
    }

    /// All frames that arrive after `bytes` were sent, until the listener closes the connection.
    async fn last_answers(
        (mut connection, served): (Connection, JoinHandle<()>),
        bytes: &[u8],
        is_cut_off: bool,
    ) -> Vec<Frame> {
        connection.writer.write_all(bytes).await.unwrap();
        connection.writer.flush().await.unwrap();
        if is_cut_off {
            connection.writer.shutdown().await.unwrap();
        }
        let mut answers = vec![];
        while let Ok(frame) = connection.source.next_frame().await {
            answers.push(frame);
        }
        drop(connection);
        served.await.unwrap();
        answers
    }

    #[tokio::test]
    async fn request_reaches_the_executor_and_its_answer_the_client() {
        let (listener, mut requests) = listener();
        let (mut client, _) = listener.welcomed(client_hello()).await;
        client.send(&request()).await.unwrap();
        let Asked { asker, body, .. } = requests.recv().await.unwrap();
        assert_eq!(*body, ClientRequest::Map);
        let reply = ClientReply::Refused(Refusal::NotReady);
        asker.answer(reply.clone());
        let reply = Frame::Reply(ReplyFrame { correlation: 7, body: reply });
        assert_eq!(client.source.next_frame().await.unwrap(), reply);
    }

    #[tokio::test]
    async fn operator_gets_in_while_waiting_clients_hold_all_slots() {
        let (listener, mut requests) = listener();
        let (mut client, _) = listener.welcomed(client_hello()).await;
        client.send(&request()).await.unwrap();
        let _unanswered = requests.recv().await.unwrap();
        let hello = wire::encode(&Frame::Hello(client_hello()));
        let refusal = Frame::HelloReply(HelloReply::Refused(HelloRefusal::TooManyConnections));
        assert_eq!(last_answers(listener.connect(), &hello, false).await, [refusal]);
        listener.welcomed(Hello::of_operator()).await;
    }

    #[tokio::test]
    async fn connections_that_are_meant_for_others_are_refused_with_the_reason() {
        let (listener, _requests) = listener();
        let version = HelloRefusal::Version { min: VERSION_OLDEST, max: VERSION_NEWEST };
        let (version_min, version_max) = (VERSION_NEWEST + 1, VERSION_NEWEST + 2);
        let newer = Hello { version_min, version_max, ..client_hello() };
        let named = Hello::new(Some("other".to_owned()), None);
        let name = HelloRefusal::ClusterName { name: "kv".to_owned() };
        let cluster = HelloRefusal::Cluster { id: OURS };
        let bytes = |hello| wire::encode(&Frame::Hello(hello));
        let mut newer_frame = bytes(client_hello());
        newer_frame[4] = wire::FRAME_VERSION + 1;
        let cases = [
            ("a newer frame", newer_frame, version.clone()),
            ("newer versions only", bytes(newer), version),
            ("another cluster's name", bytes(named), name),
            ("another cluster of the same name", bytes(peer_hello(ClusterId(2))), cluster),
        ];
        for (case, bytes, refusal) in cases {
            let answers = last_answers(listener.connect(), &bytes, false).await;
            assert_eq!(answers, [Frame::HelloReply(HelloReply::Refused(refusal))], "{case}");
        }
        assert_eq!(listener.counters.refused.value(), 4);
    }

    #[tokio::test]
    async fn bytes_without_a_place_on_an_open_connection_end_it() {
        let (listener, _requests) = listener();
        let request = wire::encode(&request());
        let hello = wire::encode(&Frame::Hello(client_hello()));
        let announcing = |length: usize| {
            let length = u32::try_from(length).unwrap().to_le_bytes();
            [&request[..8], &length, &request[12..16]].concat()
        };
        let (client, peer) = (client_hello(), peer_hello(OURS));
        let cases = [
            ("garbage", &client, b"some bytes that are no frame".to_vec(), End::Closed),
            ("a frame that is too long", &client, announcing(FRAME_BODY_BYTES_MAX + 1), End::Told),
            ("another hello", &client, hello, End::Told),
            ("half a header", &client, request[..3].to_vec(), End::CutOff),
            ("half a frame", &client, request[..request.len() - 1].to_vec(), End::CutOff),
            ("no body", &client, announcing(FRAME_BODY_BYTES_MAX), End::CutOff),
            ("garbage of a peer", &peer, vec![255; 64], End::Closed),
            ("a request of a peer", &peer, request.clone(), End::Closed),
        ];
        for (count, (case, hello, bytes, end)) in (1..).zip(cases) {
            let connection = listener.welcomed(hello.clone()).await;
            let answers = last_answers(connection, &bytes, end == End::CutOff).await;
            let is_told = match &answers[..] {
                [] => false,
                [Frame::Reply(ReplyFrame { correlation: 0, body })] => {
                    matches!(body, ClientReply::Refused(Refusal::Malformed { .. }))
                }
                other => panic!("{case}: {other:?}"),
            };
            assert_eq!(is_told, end == End::Told, "{case}");
            assert_eq!(listener.counters.malformed.value(), count, "{case}");
        }
    }
}
