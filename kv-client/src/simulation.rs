//! The interface for kv-sim, which runs this library on a simulated network and [scheduler](simulate).
//!
//! The network replaces the TCP connections, and with them the handshake, TLS and the login.

use kv_router::{Answer, Call, CallError, CallId, RouterInput};
use kv_types::id::Address;
use kv_types::wire::{Context, RequestFrame};
use tokio::sync::mpsc;

use crate::access::Options;
use crate::runtime;
pub use crate::runtime::{Scheduler, Timer, simulate};
use crate::{Client, ConnectError};

/// What a simulated client does.
#[derive(Debug)]
pub enum Output {
    /// It sends a request to a node, through a relay if one is named.
    Send(Address, Option<Address>, Box<RequestFrame>, Context),
    /// It starts a call.
    Call(CallId, Call),
    /// A call ends.
    Done(CallId, Result<Answer, CallError>),
}

/// Takes the replies and the broken connections of a simulated client.
#[derive(Debug)]
pub struct Inbox(mpsc::UnboundedSender<RouterInput>);

impl Inbox {
    /// Passes an input on, unless the client has ended.
    pub fn deliver(&self, input: RouterInput) {
        _ = self.0.send(input);
    }
}

/// The driver's end of a simulated network.
pub(crate) struct Network {
    pub(crate) output: Box<dyn Fn(Output) + Send>,
    pub(crate) inputs: mpsc::UnboundedReceiver<RouterInput>,
}

/// Starts a client in the current simulated process.
///
/// # Errors
/// Without endpoints.
pub fn connect(
    endpoints: Vec<String>,
    output: impl Fn(Output) + Send + 'static,
) -> Result<(Client, Inbox), ConnectError> {
    let (client, mut driver) = Client::unstarted(endpoints, Options::default())?;
    let (inbox, inputs) = mpsc::unbounded_channel();
    driver.network = Some(Network { output: Box::new(output), inputs });
    runtime::Spawner::current().spawn(driver.run());
    Ok((client, Inbox(inbox)))
}
