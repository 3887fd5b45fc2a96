//! The port for the etcd v3 API: gRPC over HTTP/2, and the JSON gateway over either version of HTTP.
//!
//! [`kv_etcd`] has the semantics. [`connection`] authenticates requests, [`calls`] dispatches them, and [`wire`] reads
//! and writes their messages. [`metadata`] has their options, [`tokens`] their logins, and [`probes`] the health
//! checks.

mod calls;
mod connection;
mod metadata;
mod probes;
mod tokens;
mod wire;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use kv_client::Client;
use kv_etcd::{Etcd, Hub, Limits, Memory, Replica, Result, Status, members};
use kv_types::access::{Caller, UserId};
use kv_types::id::{Address, Incarnation, NodeId};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::tokens::Tokens;
use super::Frontend;
use super::http::NO_SLOT;
use crate::config::settings::Settings;
use crate::error::NodeError;
use crate::runtime::memory::FrontendBudgets;
use crate::runtime::shutdown::Phase;
use crate::security::{Origin, Port};

/// The most open requests and streams of a user at one node.
const CALLS_MAX: u32 = 10_000;
/// The pause between attempts to publish the port's URL.
const PUBLISH_PAUSE: Duration = Duration::from_millis(500);
/// The longest wait for the keyspace or the hub, including the turns of earlier requests.
const OPEN_TIME_MAX: Duration = Duration::from_secs(15);
/// How long a read that accepts stale data waits before it checks for a quorum, and how long that check may take.
const QUORUM_CHECK_TIME: Duration = Duration::from_millis(500);

/// The state of the port.
pub(super) struct Server {
    frontend: Frontend,
    /// A client with all permissions.
    client: Client,
    member: (NodeId, Incarnation),
    /// The address of the node's main port.
    address: Address,
    url: String,
    leader_wait: Duration,
    memory: Memory,
    limits: Limits,
    tokens: Arc<Tokens>,
    /// It is opened by the first request, so that an unused cluster stays empty.
    etcd: Mutex<Option<Arc<Etcd<Client>>>>,
    hub: Mutex<Weak<RunningHub>>,
    calls: Mutex<BTreeMap<UserId, Arc<Semaphore>>>,
}

/// A hub whose reader ends with its last watch.
struct RunningHub {
    hub: Arc<Hub<Client>>,
    _reader: JoinSet<Status>,
}

impl Server {
    /// Must be called within a runtime.
    pub(super) fn new(
        frontend: Frontend,
        endpoints: &[Address],
        (settings, budgets): (&Settings, &FrontendBudgets),
        member: (NodeId, Incarnation),
    ) -> std::result::Result<Self, NodeError> {
        let scheme: &str = if frontend.security.dialer().is_some() { "https" } else { "http" };
        let address: String = match &settings.etcd_advertise {
            Some(Address(address)) => address.clone(),
            None if frontend.address.ip().is_unspecified() => {
                format!(
                    "{}:{}",
                    settings.address.0.rsplit_once(':').unwrap_or_default().0,
                    frontend.address.port()
                )
            }
            None => frontend.address.to_string(),
        };
        let client: Client = frontend.client(endpoints)?.calling_as(Caller::Upkeep);
        Ok(Self {
            tokens: Tokens::new(client.clone()),
            client,
            address: settings.address.clone(),
            limits: settings.etcd_limits,
            frontend,
            member,
            url: format!("{scheme}://{address}"),
            leader_wait: settings.leader_wait,
            memory: Memory::of(budgets.etcd.clone()),
            etcd: Mutex::default(),
            hub: Mutex::default(),
            calls: Mutex::default(),
        })
    }

    /// Accepts connections until the node stops.
    pub(super) async fn run(self, listener: TcpListener) {
        self.frontend.until_ready(&listener, Port::Etcd).await;
        let (client, incarnation, url) = (self.client.clone(), self.member.1, self.url.clone());
        tokio::spawn(async move {
            while members::publish(&client, incarnation, &url).await.is_err() {
                sleep(PUBLISH_PAUSE).await;
            }
        });
        let this: Arc<Self> = self.into();
        let accept_all = async {
            while let Some((stream, from, slot)) = this.frontend.accept(&listener, NO_SLOT).await {
                let connection =
                    connection::serve(Arc::clone(&this), stream, Origin::plain(from, Port::Etcd));
                tokio::spawn(async move { drop((connection.await, slot)) });
            }
        };
        // etcd's clients spread their requests over all endpoints that accept connections, whatever those reply.
        tokio::select! {
            () = accept_all => {}
            () = this.frontend.availability.ended() => {}
        }
        drop(listener);
        this.frontend.availability.shutdown.reached(Phase::Cancelling).await;
        this.client.stop_writing().await;
    }

    fn member_id(&self) -> u64 {
        self.member.0.0
    }

    async fn etcd(&self) -> Result<Arc<Etcd<Client>>> {
        let mut etcd = timeout(OPEN_TIME_MAX, self.etcd.lock()).await.or(Err(Status::NO_LEADER))?;
        if let Some(etcd) = &*etcd {
            return Ok(Arc::clone(etcd));
        }
        let (client, memory) = (self.client.clone(), self.memory.clone());
        let opened =
            Box::pin(Etcd::open_with(client, self.member_id(), memory, self.limits)).await?;
        Ok(Arc::clone(etcd.insert(opened)))
    }

    fn etcd_at(&self, replica: &Replica<Client>) -> Result<Arc<Etcd<Replica<Client>>>> {
        replica.etcd(self.member_id(), self.memory.clone(), self.limits)
    }

    /// Runs a read that accepts stale data. It is linearizable while there is a quorum, and otherwise `stale` answers
    /// it from this node's own replica.
    async fn read_without_quorum<T, F: Future<Output = Result<T>>>(
        &self,
        fresh: impl Future<Output = Result<T>>,
        stale: impl FnOnce(Replica<Client>) -> F,
    ) -> Result<T> {
        let open = |client: Client| Replica::open(client, self.address.clone());
        // Noticing an isolation takes seconds, which is longer than most clients wait.
        let quorum_lost = async {
            loop {
                sleep(QUORUM_CHECK_TIME).await;
                if let Ok(replica) = open(self.client.with_deadline(QUORUM_CHECK_TIME)).await
                    && !replica.has_quorum().await
                {
                    return;
                }
            }
        };
        if !self.is_isolated() {
            tokio::select! {
                biased;
                result = fresh => if !result.as_ref().is_err_and(Status::is_temporary) {
                    return result;
                },
                () = quorum_lost => {}
            }
        }
        stale(open(self.client.with_deadline(self.leader_wait)).await?).await
    }

    async fn hub(&self) -> Result<Arc<RunningHub>> {
        let mut shared =
            timeout(OPEN_TIME_MAX, self.hub.lock()).await.or(Err(Status::NO_LEADER))?;
        if let Some(running) = shared.upgrade().filter(|running| !running.hub.has_failed()) {
            return Ok(running);
        }
        let hub: Arc<Hub<Client>> = Hub::new(self.etcd().await?).await?.into();
        let running = Arc::new(RunningHub {
            hub: Arc::clone(&hub),
            _reader: JoinSet::from_iter([async move { hub.run().await }]),
        });
        *shared = Arc::downgrade(&running);
        Ok(running)
    }

    /// Forgets the keyspace if a request has found it dropped.
    async fn on_error(&self, status: &Status) {
        if *status == Status::RESET {
            *self.etcd.lock().await = None;
        }
    }

    async fn take_call_slot(&self, user: UserId) -> Result<OwnedSemaphorePermit> {
        let new = || Semaphore::new(CALLS_MAX as usize).into();
        let slots: Arc<Semaphore> =
            Arc::clone(self.calls.lock().await.entry(user).or_insert_with(new));
        slots.try_acquire_owned().or(Err(Status::TOO_MANY_REQUESTS))
    }

    fn is_isolated(&self) -> bool {
        *self.frontend.availability.is_isolated.borrow()
    }

    /// Completes once the node is shutting down, or was removed.
    async fn stopping(&self) -> Status {
        self.frontend.availability.ended().await;
        Status::STOPPED
    }

    /// Completes once clients should use another node.
    async fn unavailable(&self) -> Status {
        self.frontend.availability.lost().await;
        if self.frontend.availability.has_ended() { Status::STOPPED } else { Status::NO_LEADER }
    }
}
