//! The life of one node: from settings to the end of its executor.
//!
//! The order at the start matters: settings, then sockets, then the disk. A mistake or an address
//! in use is noticed before anything is written, and the lock of the data directory stops a second
//! process on the same directory. A node that belongs to no cluster and is not to form one joins a
//! cluster first ([`join`](crate::bootstrap::join)). A member is watched until it takes part
//! ([`discovery`](crate::bootstrap::discovery)).

use std::future::{Future, pending};
use std::net::{SocketAddr, TcpListener};
use std::pin::Pin;
use std::sync::Arc;

use kv_client::tls::Tls;
use kv_core::node::{Node, NodeConfig};
use kv_types::cluster::{ClusterMap, Identity};
use kv_types::id::NodeId;
use kv_types::wire::LocalIdentity;
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use crate::admin::placement::Placement;
use crate::bootstrap::discovery::Discovery;
use crate::bootstrap::foreign_peers::ForeignPeers;
use crate::bootstrap::founders;
use crate::bootstrap::join::Joiner;
use crate::bootstrap::place::Place;
use crate::bootstrap::rivals::RivalCheck;
use crate::config::args::StartArgs;
use crate::config::settings::Settings;
use crate::error::NodeError;
use crate::frontends::{Availability, Frontends};
use crate::net::clients::Clients;
use crate::net::limits::Limits;
use crate::net::links::{Links, Seen};
use crate::net::listener::{ConnectionLimits, Listener};
use crate::net::relay::Relay;
use crate::net::replies::MemoryBudget;
use crate::observe::counters::Counters;
use crate::runtime::clock::Clock;
use crate::runtime::executor::{Executor, Inbox, Published, Surroundings};
use crate::runtime::memory::Share;
use crate::runtime::shutdown::{Phase, Shutdown};
use crate::runtime::{random, stop};
use crate::security::{Audit, Certificates, Security};
use crate::{admin, disk};

/// Limit of peer frames that wait for the executor. Few: each can be large, and waiting ones grow
/// stale.
const PEER_FRAME_COUNT_MAX: usize = 256;
/// Limit of client requests that wait for the executor.
const REQUEST_COUNT_MAX: usize = 256;
/// Limit of status requests that wait for the executor.
const ADMIN_COUNT_MAX: usize = 16;
/// Limit of maps that were found and wait for the executor.
const MAP_COUNT_MAX: usize = 1;

/// Limit of connections that wait to be accepted. After a restart, all clients connect at once.
const BACKLOG: i32 = 4_096;

/// A node with open sockets, and nothing else yet.
#[derive(Debug)]
pub(crate) struct BoundNode {
    settings: Settings,
    certificates: Option<Arc<Certificates>>,
    listener: TcpListener,
    admin: Option<TcpListener>,
    frontends: Frontends,
    shutdown: Shutdown,
}

/// Runs one node in this process until a signal ends it.
///
/// # Errors
/// [`NodeError`] if it cannot start. *No data was changed.*
pub(crate) fn start(args: StartArgs) -> Result<(), NodeError> {
    let mut settings: Settings = args.check()?;
    let (has_place, directory) = (settings.place.is_some(), settings.data_dir.clone());
    // The ports are closed yet, so that founders who ask each other get their answers at once.
    if has_place {
        let (tls, runtime) = (settings.security.files().map(Tls::new).transpose()?, runtime()?);
        let tls: Option<Tls> = tls.map(|it| it.of_node(settings.security.allow_plain));
        let forms: bool = runtime.block_on(founders::forms(&settings, tls.as_ref()))?;
        runtime.shutdown_background();
        settings.config = settings.config.filter(|_| forms);
    }
    match bind(settings, Shutdown::default())?.run(stop::requested(true)?) {
        Err(NodeError::NotMember { .. } | NodeError::Removed { .. }) if has_place => {
            Err(founders::begin_again(&directory))
        }
        ended => ended,
    }
}

/// Binds the addresses of a node.
///
/// # Errors
/// [`NodeError::Listen`]. *Nothing was changed.*
pub(crate) fn bind(settings: Settings, shutdown: Shutdown) -> Result<BoundNode, NodeError> {
    let certificates = Certificates::open(&settings.security).map_err(|error| match error {
        NodeError::Tls(source) => NodeError::Certificate(source),
        other => other,
    })?;
    let listener = listen(&settings.listen)?;
    let optional =
        |addresses: &[SocketAddr]| (!addresses.is_empty()).then(|| listen(addresses)).transpose();
    let admin = optional(&settings.admin)?;
    let frontends = Frontends {
        redis: optional(&settings.redis)?,
        http: optional(&settings.http)?,
        etcd: optional(&settings.etcd)?,
    };
    Ok(BoundNode { settings, certificates, listener, admin, frontends, shutdown })
}

fn listen(addresses: &[SocketAddr]) -> Result<TcpListener, NodeError> {
    TcpListener::bind(addresses)
        .and_then(|listener| socket2::SockRef::from(&listener).listen(BACKLOG).map(|()| listener))
        .map_err(|source| NodeError::Listen { address: names(addresses), source })
}

fn open(port: &mut Option<TcpListener>, addresses: &[SocketAddr]) -> Result<SocketAddr, NodeError> {
    let listener = port.take().map_or_else(|| listen(addresses), Ok)?;
    port.insert(listener)
        .local_addr()
        .map_err(|source| NodeError::System { what: "use the listening socket", source })
}

fn names(addresses: &[SocketAddr]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// A runtime on the calling thread.
///
/// # Errors
/// [`NodeError::System`]. *Nothing was changed.*
pub(crate) fn runtime() -> Result<Runtime, NodeError> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_stack_size(crate::frontends::STACK_BYTES)
        .build()
        .map_err(|source| NodeError::System { what: "start a runtime", source })
}

impl BoundNode {
    /// The address for HTTP: that of the settings, or else the first of these that is free.
    pub(crate) fn open_admin(&mut self, addresses: &[SocketAddr]) -> Result<SocketAddr, NodeError> {
        open(&mut self.admin, addresses)
    }

    /// The same for Redis' protocol.
    pub(crate) fn open_redis(&mut self, addresses: &[SocketAddr]) -> Result<SocketAddr, NodeError> {
        open(&mut self.frontends.redis, addresses)
    }

    /// The addresses of the HTTP and etcd APIs, if they are served.
    pub(crate) fn optional_apis(&self) -> [Option<SocketAddr>; 2] {
        [&self.frontends.http, &self.frontends.etcd]
            .map(|listener| listener.as_ref()?.local_addr().ok())
    }

    /// Opens the data directory and runs the node on this thread until `signal` completes.
    ///
    /// # Errors
    /// [`NodeError`] if it cannot start. *No data was changed.*
    pub(crate) fn run(self, signal: impl Future<Output = ()>) -> Result<(), NodeError> {
        let runtime = runtime()?;
        let result = runtime.block_on(async {
            let (mut signal, shutdown) = (std::pin::pin!(signal), self.shutdown.clone());
            let Some(Assembled { executor, inbox, discovery, handovers, frontends: _frontends }) =
                self.assemble(&mut signal).await?
            else {
                return Ok(());
            };
            // As a task the executor is woken by other tasks without a system call.
            let (stop, stopped) = oneshot::channel::<()>();
            let executor = tokio::spawn(executor.run(inbox, async { _ = stopped.await }));
            let mut ended =
                std::pin::pin!(async { executor.await.expect("a panic aborts the process") });
            let verdict = tokio::select! {
                result = &mut ended => return result,
                () = async { signal.await; shutdown.run(&handovers).await } => Ok(()),
                error = final_verdict(discovery) => Err(error),
            };
            drop(stop);
            ended.await.and(verdict)
        });
        // The system may take long to resolve a name, and the result is not needed any more.
        runtime.shutdown_background();
        result
    }

    /// Makes the core and everything around it; none if the node is told to stop before it belongs
    /// to a cluster.
    async fn assemble(
        self,
        signal: &mut Pin<&mut impl Future<Output = ()>>,
    ) -> Result<Option<Assembled>, NodeError> {
        let Self { mut settings, certificates, listener, admin, frontends, shutdown } = self;
        let (limits, frontend_slots) = match frontends.has_any() {
            true => Limits::with_frontends(settings.memory),
            false => (Limits::of_process(settings.memory), 0),
        };
        let (stored_sender, stored) = mpsc::unbounded_channel();
        let seed = random::number()?;
        let (reply_budget, counters) = (
            Arc::new(MemoryBudget::new(settings.memory.share(Share::Replies))),
            Arc::<Counters>::default(),
        );
        let (mut recovered, mut disk) = disk::open(
            &settings,
            stored_sender,
            (Arc::clone(&reply_budget), Arc::clone(&counters.disk)),
            None,
        )?;
        let audit = Audit::open(settings.audit_file())?;
        let security = Arc::new(Security::new(
            settings.security.clone(),
            settings.is_public(),
            certificates,
            audit,
        ));
        // The ports must not take a closed cluster for an open one, not even until the core runs.
        let access_while_joining = security.access.send_replace(None);
        let (identity_sender, identity) = watch::channel(local(&recovered.identity));
        let (link_sender, link_states) = mpsc::unbounded_channel();
        let (budget_sender, has_budget) = watch::channel(true);
        let (verdict_sender, verdicts) = mpsc::channel(1);
        let (reaps, is_reaping) = watch::channel(None);
        tokio::spawn(crate::runtime::reaper::run(
            is_reaping,
            settings.address.clone(),
            Arc::clone(&security),
        ));
        let (isolated_sender, is_isolated) = watch::channel(false);
        let (removed_sender, is_removed) = watch::channel(false);
        let clock_error_ms = Arc::default();
        let published = Published {
            is_isolated: isolated_sender,
            is_removed: removed_sender,
            clock_error_ms: Arc::clone(&clock_error_ms),
            reaps,
            foreign_peers: ForeignPeers::default(),
            identity: identity_sender,
            has_budget: budget_sender,
            verdicts: verdict_sender,
            security: Arc::clone(&security),
        };
        let (peers_sender, peers) = mpsc::channel(PEER_FRAME_COUNT_MAX);
        let (clients_sender, clients) = mpsc::channel(REQUEST_COUNT_MAX);
        let (admin_sender, admin_receiver) = mpsc::channel(ADMIN_COUNT_MAX);
        let (account_sender, accounts) = mpsc::channel(ADMIN_COUNT_MAX);
        let (map_sender, maps) = mpsc::channel(MAP_COUNT_MAX);
        let (handover_sender, handovers) = mpsc::channel(1);
        let (shared, replies) = (Arc::clone(&counters), Arc::clone(&reply_budget));
        let seen = Seen::default();
        let acceptor = Listener {
            identity: identity.clone(),
            peers: peers_sender,
            clients: Clients::new(
                has_budget,
                clients_sender,
                shared,
                replies,
                settings.memory.share(Share::LargeRequests),
                shutdown.clone(),
            ),
            counters: Arc::clone(&counters),
            security: Arc::clone(&security),
            relay: Relay { own: settings.address.clone(), statuses: admin_sender.clone() },
            seen: seen.clone(),
            foreign_peers: published.foreign_peers.clone(),
            limits: ConnectionLimits::new(limits),
        };
        // The listener runs already while the node joins: the command that adds the node reaches it
        // there.
        let (accepting, closing) = (acceptor.run(prepare(listener)?), shutdown.clone());
        tokio::spawn(async move { closing.before(Phase::Closing, accepting).await });
        let placement = Arc::new(Placement::new(settings.place, settings.address.clone()));
        if let Some(admin) = admin {
            tokio::spawn(admin::run(
                prepare(admin)?,
                admin_sender.clone(),
                account_sender,
                (Arc::clone(&counters), Arc::clone(&security), Arc::clone(&placement)),
                shutdown.clone(),
            ));
        }
        tracing::info!("{} listens on {}", who(recovered.identity.node), names(&settings.listen));
        let mut inbox = Inbox {
            stored,
            links: link_states,
            peers,
            clients,
            admin: admin_receiver,
            accounts,
            maps,
            handovers,
        };
        let listening = founders::listen_for_former_peers(
            &mut settings,
            &recovered.identity,
            &published.foreign_peers,
        );
        tokio::select! {
            result = listening => result?,
            () = &mut *signal => {
                disk.close();
                return Ok(None);
            }
        }
        if settings.config.is_none() && recovered.identity.cluster.is_none() {
            security.access.send_replace(access_while_joining);
            // A founder that joins gives up its id, so that former peers no longer take it for the old member.
            published.identity.send_modify(|identity| identity.node = NodeId::UNKNOWN);
            // Only the other members could repair the data, and the node knows none.
            if let Some(damage) = recovered.damage {
                return Err(NodeError::Unusable(damage));
            }
            let path = settings.data_dir.clone();
            kv_storage::access::forget(&*disk.vfs)
                .map_err(|source| NodeError::DataDir { path, source })?;
            let joiner = Joiner::new(&settings, Arc::clone(&security), recovered.identity, seed);
            let _rejecting = frontends.reject_all(&security)?;
            let Some(identity) = joiner.run(&mut inbox, &mut disk, signal).await? else {
                disk.close();
                return Ok(None);
            };
            recovered.identity = identity;
            published.identity.send_modify(|identity| *identity = local(&recovered.identity));
            // Whoever has added the node gets the answer before the next write to the disk.
            tokio::task::yield_now().await;
        }
        published.set_cluster(local(&recovered.identity).cluster);
        let access = disk.first_access(&settings, &recovered.identity)?;
        // A cluster that begins closed needs the level with users, and has no release to go back to.
        if access.as_ref().is_some_and(|access| access.version == 0 && !access.is_open()) {
            settings.auto_upgrade = true;
        }
        security.access.send_replace(None);
        if let Some(access) = access {
            security
                .publish(&access.at(crate::runtime::clock::unix_time().as_millis() as u64).into());
        }
        settings.bootstrap.warn_if_ignored(&recovered.identity);
        let member_count: usize =
            recovered.identity.map.as_ref().map_or(0, |map| map.members.len());
        if settings.is_lone_founder && member_count > 1 {
            tracing::warn!(
                "this node is the only bootstrap node, so it would form a second cluster if it lost its data; add \
                 --bootstrap=false to its options"
            );
        }
        if let Some(map) = recovered.identity.map.clone().filter(ClusterMap::is_recovered) {
            let cluster_name: String = identity.borrow().cluster_name.clone();
            let rivals = RivalCheck { map, cluster_name, tls: security.dialer().cloned() };
            rivals.check_before_serving(recovered.identity.node).await?;
            tokio::spawn(rivals.watch(map_sender.clone()));
        }
        let discovery = Discovery {
            identity: identity.clone(),
            addresses: settings.member_addresses(&recovered.identity),
            address: settings.address.clone(),
            tls: security.dialer().cloned(),
            status: admin_sender,
            maps: map_sender,
        };
        let me: NodeId = recovered.identity.node;
        let is_successor = |place: &Place| place.is_successor(me, recovered.identity.incarnation);
        if let Some(place) = settings.place.filter(is_successor) {
            let (address, security) = (settings.address.clone(), Arc::clone(&security));
            tokio::spawn(founders::succeed((place, placement), me, address, security));
        }
        let config = settings.config_of(&recovered.identity);
        let clock = Clock::start();
        let node = Node::new(config.clone(), recovered, clock.node_start(seed))
            .map_err(NodeError::Mismatch)?;
        let availability = Availability { shutdown, is_isolated, is_removed, clock_error_ms };
        let frontends = frontends.open(
            &settings,
            (config.id, node.identity().incarnation),
            frontend_slots,
            (&counters, &security),
            &availability,
        )?;
        let links = open_links(
            &node,
            &config,
            Links::new(identity, link_sender, (counters, security, seen), seed),
        );
        let surroundings = Surroundings { disk, links, published, reply_budget };
        let executor = Executor::new(settings, node, clock, surroundings)?;
        Ok(Some(Assembled {
            executor,
            inbox,
            frontends,
            handovers: handover_sender,
            discovery: tokio::spawn(discovery.run(verdicts)),
        }))
    }
}

/// A node that is about to run.
struct Assembled {
    executor: Executor,
    inbox: Inbox,
    discovery: JoinHandle<Option<NodeError>>,
    handovers: mpsc::Sender<watch::Sender<bool>>,
    /// The ports for other protocols close when this is dropped.
    frontends: oneshot::Sender<()>,
}

/// The reason why the cluster has no place for the node; never completes if there is a place.
async fn final_verdict(discovery: JoinHandle<Option<NodeError>>) -> NodeError {
    match discovery.await {
        Ok(Some(error)) => error,
        Ok(None) | Err(_) => pending().await,
    }
}

/// Opens links to the nodes in the configuration and in the map. The command line may know
/// addresses better than the map does.
fn open_links(node: &Node, config: &NodeConfig, mut links: Links) -> Links {
    for (peer, address) in config.peers.iter().filter(|(peer, _)| *peer != config.id) {
        let mapped = node.map().and_then(|map| map.member(*peer)).map(|member| &member.address);
        links.open(*peer, &[&[address], mapped.as_slice()].concat());
    }
    if let Some(map) = node.map() {
        links.follow(map, config.id);
    }
    links
}

/// The identity that other nodes are told.
fn local(identity: &Identity) -> LocalIdentity {
    LocalIdentity {
        cluster_name: identity.cluster_name.clone(),
        node: identity.node,
        incarnation: identity.incarnation,
        cluster: identity.cluster.as_ref().map(|record| record.id),
    }
}

/// The node's name in logs.
fn who(node: NodeId) -> String {
    if node == NodeId::UNKNOWN { "a node without an id".to_owned() } else { node.to_string() }
}

/// A listener for the runtime of the caller.
pub(crate) fn prepare(listener: TcpListener) -> Result<tokio::net::TcpListener, NodeError> {
    listener
        .set_nonblocking(true)
        .and_then(|()| tokio::net::TcpListener::from_std(listener))
        .map_err(|source| NodeError::System { what: "use the listening socket", source })
}
