//! Low-level connections for applications that drive a [`Router`] themselves.
//!
//! Most applications should use [`Client`](crate::Client) instead.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_router::{Router, RouterInput};
use kv_types::id::Address;
use kv_types::time::Instant;
use kv_types::wire::{Context, Hello, RequestFrame};
use tokio::sync::mpsc;

use crate::access::Options;
use crate::connection::{Connection, ConnectionEvent, dial};
use crate::dial::Routes;
use crate::error::{ConnectionError, ConnectionFailure};
#[doc(hidden)]
pub use crate::pin::SharedPin;

/// Limit of events that wait for the driver. Connections wait for room and stop reading.
const EVENT_COUNT_MAX: usize = 1_024;
/// Events handled in one turn.
const TURN_MAX: usize = 128;

/// A pool with one connection per node, opened on demand on the caller's runtime. Requests go only to the first cluster
/// reached; see [`kv_router::ClusterPin`].
#[derive(Debug)]
pub struct Links {
    events: mpsc::Receiver<ConnectionEvent>,
    /// Cloned into each connection; also keeps `events` open while there is none.
    sender: mpsc::Sender<ConnectionEvent>,
    arrived: Vec<ConnectionEvent>,
    /// By node and relay.
    connections: BTreeMap<(Address, Option<Address>), Connection>,
    connection_count: u64,
    pin: SharedPin,
    /// The last failure of each node that cannot be reached.
    failures: BTreeMap<Address, Arc<ConnectionError>>,
    /// True if new connections are those of an operator.
    pub(crate) is_of_operator: bool,
    pub(crate) options: Options,
    pub(crate) routes: Arc<Routes>,
}

impl Default for Links {
    fn default() -> Self {
        Self::new(Options::default())
    }
}

impl Links {
    /// Creates an empty pool.
    pub fn new(options: Options) -> Self {
        let (sender, events) = mpsc::channel(EVENT_COUNT_MAX);
        let (connections, failures) = Default::default();
        Self {
            events,
            sender,
            arrived: Vec::new(),
            connections,
            connection_count: 0,
            pin: options.cluster.clone().unwrap_or_default(),
            failures,
            is_of_operator: false,
            options,
            routes: Arc::default(),
        }
    }

    /// Sends a request, opening a connection if necessary. Delivery is not guaranteed.
    pub fn send(&mut self, to: Address, request: RequestFrame, context: Context) {
        self.send_via(to, None, request, context);
    }

    /// Sends a request like [`Links::send`], through the relay that the router has chosen.
    pub fn send_via(
        &mut self,
        to: Address,
        via: Option<Address>,
        request: RequestFrame,
        context: Context,
    ) {
        let connection = self.connections.entry((to, via)).or_insert_with_key(|(address, via)| {
            self.connection_count += 1;
            let mut hello =
                if self.is_of_operator { Hello::of_operator() } else { Hello::new(None, None) };
            hello.features |= if self.options.is_node { Hello::NODE } else { 0 };
            Connection::open(
                self.connection_count,
                address.clone(),
                (hello, self.options.credentials.clone()),
                self.pin.clone(),
                dial(
                    (address.clone(), via.clone()),
                    self.options.clone(),
                    (Arc::clone(&self.routes), self.failures.contains_key(address)),
                ),
                self.sender.clone(),
            )
        });
        connection.send(request, context);
    }

    /// Waits until there are events for [`Links::tell`] to deliver. This method is cancel safe.
    pub async fn wait(&mut self) {
        self.events.recv_many(&mut self.arrived, TURN_MAX).await;
    }

    /// Delivers responses and connection failures to the router.
    pub fn tell(&mut self, router: &mut Router, now: Instant) {
        for event in self.arrived.drain(..) {
            match event {
                ConnectionEvent::Opened { address } => drop(self.failures.remove(&address)),
                ConnectionEvent::Reply { from, reply } => {
                    router.handle(now, RouterInput::Receive { from, reply })
                }
                ConnectionEvent::Arriving { from } => router.note_arriving(now, &from),
                ConnectionEvent::Lost { address, connection, may_have_arrived, error } => {
                    let lost = self.connections.iter().find(|(_, held)| held.id() == connection);
                    let Some(route) = lost.map(|(route, _)| route.clone()) else { continue };
                    self.connections.remove(&route);
                    // A failed probe of the direct route says nothing about the requests on a relay.
                    if router.relay_to(&address) != route.1.as_ref() {
                        continue;
                    }
                    self.failures.insert(address.clone(), Arc::new(error));
                    // The router can send requests that never left to another node without any doubt.
                    if may_have_arrived {
                        router.handle(now, RouterInput::Unreachable { to: address });
                    } else {
                        router.handle_unsent(now, address);
                    }
                }
            }
        }
    }

    pub(crate) fn failures(&self) -> Vec<ConnectionFailure> {
        let failure = |(address, error): (&Address, &Arc<ConnectionError>)| ConnectionFailure {
            address: address.clone(),
            error: Arc::clone(error),
        };
        self.failures.iter().map(failure).collect()
    }
}
