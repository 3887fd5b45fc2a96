//! The ports for other protocols than the store's own: [`redis`], [`http`] and [`etcd`].
//!
//! All are clients of the cluster, which connect as this node and name the user of each call. They
//! share a thread, so the executor never waits for a parser.

mod etcd;
mod http;
mod redis;
mod unready;

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::thread;
use std::time::Duration;

use kv_client::Client;
use kv_types::access::Access;
use kv_types::id::{Address, Incarnation, NodeId};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::task::{JoinSet, LocalSet};
use tokio::time::sleep;

use crate::config::settings::Settings;
use crate::error::NodeError;
use crate::net::sockets;
use crate::observe::counters::Counters;
use crate::runtime::memory::Share;
use crate::runtime::shutdown::{Phase, Shutdown};
use crate::runtime::{random, run};
use crate::security::{Port, Security};

/// Pause after the operating system refused to accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The sockets of the ports that are to be served.
#[derive(Debug)]
pub(crate) struct Frontends {
    /// For Redis' protocol.
    pub(crate) redis: Option<TcpListener>,
    /// For HTTP.
    pub(crate) http: Option<TcpListener>,
    /// For the etcd API.
    pub(crate) etcd: Option<TcpListener>,
}

/// What the frontends must know about their node: when to send clients elsewhere, and whether its clock is wrong.
#[derive(Clone, Debug)]
pub(crate) struct Availability {
    pub(crate) shutdown: Shutdown,
    /// The verdict of the node's [`kv_gate::IsolationDetector`].
    pub(crate) is_isolated: watch::Receiver<bool>,
    pub(crate) is_removed: watch::Receiver<bool>,
    /// See [`kv_core::node::Node::clock_error_ms`].
    pub(crate) clock_error_ms: Arc<AtomicI64>,
}

impl Availability {
    /// Completes once the node will never serve again: it is stopping, or was removed.
    async fn ended(&self) {
        let mut is_removed = self.is_removed.clone();
        tokio::select! {
            () = self.shutdown.reached(Phase::Draining) => {}
            Ok(_) = is_removed.wait_for(|is_removed| *is_removed) => {}
        }
    }

    fn has_ended(&self) -> bool {
        self.shutdown.has_reached(Phase::Draining) || *self.is_removed.borrow()
    }

    /// Completes with the reason once the node is stopping or isolated.
    async fn lost(&self) -> &'static str {
        let mut is_isolated = self.is_isolated.clone();
        tokio::select! {
            () = self.shutdown.reached(Phase::Draining) => "this node is shutting down",
            Ok(_) = is_isolated.wait_for(|is_isolated| *is_isolated) => "this node cannot reach a quorum",
        }
    }
}

impl Frontends {
    pub(crate) fn has_any(&self) -> bool {
        self.redis.is_some() || self.http.is_some() || self.etcd.is_some()
    }

    /// Tells clients to try elsewhere, until the result is dropped.
    ///
    /// # Errors
    /// [`NodeError::System`]. *Nothing was changed.*
    pub(crate) fn reject_all(&self, security: &Arc<Security>) -> Result<JoinSet<!>, NodeError> {
        let mut tasks = JoinSet::new();
        for (listener, port) in
            [(&self.redis, Port::Redis), (&self.http, Port::Http), (&self.etcd, Port::Etcd)]
        {
            let Some(listener) = listener else { continue };
            let copy: TcpListener = listener
                .try_clone()
                .map_err(|source| NodeError::System { what: "use the listening socket", source })?;
            let (listener, security) = (run::prepare(copy)?, Arc::clone(security));
            tasks.spawn(async move { unready::reject(&listener, port, &security).await });
        }
        Ok(tasks)
    }

    /// Serves the ports until the result is dropped. Their connections take from `slots`.
    ///
    /// # Errors
    /// [`NodeError::System`]. *Nothing was changed.*
    pub(crate) fn open(
        self,
        settings: &Settings,
        member: (NodeId, Incarnation),
        slots: usize,
        shared: (&Arc<Counters>, &Arc<Security>),
        availability: &Availability,
    ) -> Result<oneshot::Sender<()>, NodeError> {
        let (stop, stopped) = oneshot::channel::<()>();
        if !self.has_any() {
            return Ok(stop);
        }
        let peers =
            settings.config.iter().flat_map(|config| &config.peers).map(|(_, address)| address);
        let others = peers.chain(&settings.seeds).filter(|address| **address != settings.address);
        let endpoints: Vec<Address> =
            [&settings.address].into_iter().chain(others).cloned().collect();
        let (runtime, seed, slots) =
            (run::runtime()?, random::number()?, Arc::new(Semaphore::new(slots)));
        let (redis, http, etcd) = {
            let _inside = runtime.enter();
            let frontend = |listener: Option<TcpListener>, name| {
                listener.map(|it| Frontend::new(it, name, &slots, shared, availability)).transpose()
            };
            let budgets = settings.memory.frontend_budgets();
            let http = frontend(self.http, "HTTP")?.map(|(frontend, listener)| {
                http::Server::new(frontend, &endpoints, (settings, &budgets))
                    .map(|server| (server, listener))
            });
            let etcd = frontend(self.etcd, "the etcd API")?.map(|(frontend, listener)| {
                etcd::Server::new(frontend, &endpoints, (settings, &budgets), member)
                    .map(|server| (server, listener))
            });
            (frontend(self.redis, "the Redis API")?, http.transpose()?, etcd.transpose()?)
        };
        let config = kv_gate::Config {
            bytes_max: settings.memory.share(Share::Redis),
            script_count_max: settings.memory.script_count(),
            leader_wait: settings.leader_wait,
            client_count_max: slots.available_permits(),
            system_bytes: crate::runtime::system::memory_bytes() as u64,
            ..kv_gate::Config::new(endpoints)
        };
        let sentinel: Option<kv_gate::Sentinel> = settings.sentinel.clone();
        let body = move || {
            let tasks = LocalSet::new();
            http.map(|(server, listener)| runtime.spawn(server.run(listener)));
            etcd.map(|(server, listener)| runtime.spawn(server.run(listener)));
            redis.map(|(frontend, listener)| {
                tasks.spawn_local(redis::run(frontend, listener, config, sentinel, seed))
            });
            tasks.block_on(&runtime, async { _ = stopped.await });
            drop(tasks);
            // A script may compute for some more seconds, and nobody waits for it.
            runtime.shutdown_background();
        };
        let spawned =
            thread::Builder::new().name("frontends".into()).stack_size(STACK_BYTES).spawn(body);
        spawned.map(|_| stop).map_err(|source| NodeError::System { what: "start a thread", source })
    }
}

/// The stack of threads that run Lua. JSON nests 1,000 deep below 200 Lua calls, which overflows the default 2 MiB in
/// an unoptimized build. Pages that are never touched take no memory.
pub(crate) const STACK_BYTES: usize = 16 * 1024 * 1024;

/// What the connections of a port share. The listening socket is separate, because it closes before they do.
#[derive(Debug)]
struct Frontend {
    availability: Availability,
    address: SocketAddr,
    slots: Arc<Semaphore>,
    counters: Arc<Counters>,
    security: Arc<Security>,
}

impl Frontend {
    fn new(
        listener: TcpListener,
        name: &str,
        slots: &Arc<Semaphore>,
        shared: (&Arc<Counters>, &Arc<Security>),
        availability: &Availability,
    ) -> Result<(Self, tokio::net::TcpListener), NodeError> {
        let address = listener
            .local_addr()
            .map_err(|source| NodeError::System { what: "use the listening socket", source })?;
        tracing::info!("{name} is served on {address}");
        let frontend = Self {
            availability: availability.clone(),
            address,
            slots: Arc::clone(slots),
            counters: Arc::clone(shared.0),
            security: Arc::clone(shared.1),
        };
        Ok((frontend, run::prepare(listener)?))
    }

    /// A client that connects as this node.
    fn client(&self, endpoints: &[Address]) -> Result<Client, NodeError> {
        let endpoints: Vec<String> = endpoints.iter().map(|address| address.0.clone()).collect();
        Client::connect_with(endpoints, self.security.client_options()).map_err(|error| {
            NodeError::System { what: "start a client", source: std::io::Error::other(error) }
        })
    }

    /// Waits for the users and roles, and rejects clients meanwhile.
    async fn until_ready(&self, listener: &tokio::net::TcpListener, port: Port) -> Arc<Access> {
        tokio::select! {
            access = self.security.known_access() => access,
            never = unready::reject(listener, port, &self.security) => never,
        }
    }

    /// The next connection with its slot; none once the node is stopping.
    /// One for which there is no slot gets `refusal`.
    async fn accept(
        &self,
        listener: &tokio::net::TcpListener,
        refusal: &[u8],
    ) -> Option<(TcpStream, SocketAddr, OwnedSemaphorePermit)> {
        loop {
            let accepted =
                self.availability.shutdown.before(Phase::Draining, listener.accept()).await?;
            let Ok((stream, from)) = accepted else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            match Arc::clone(&self.slots).try_acquire_owned() {
                Ok(slot) if sockets::tune(&stream).is_ok() => return Some((stream, from, slot)),
                Ok(_) => {}
                Err(_) => drop(socket2::SockRef::from(&stream).send(refusal)),
            }
        }
    }
}
