//! Relays for clients that reach this node, and not the member that they need ([`kv_client::dial`]).
//!
//! A relay leads only to the main port of a member, which treats it like any connection from a stranger.

use std::time::Duration;

use kv_client::dial::{self, RELAY};
use kv_core::node::Status;
use kv_types::id::Address;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::admin::{Ask, ask};
use crate::net::connection_limit::SlotGuard;
use crate::net::sockets;

/// Time limit of the request and of the connection to the member.
const DEADLINE: Duration = Duration::from_secs(3);
/// The longest request: a host name has at most 253 bytes.
const LINE_BYTES_MAX: usize = 264;

/// The knowledge of where the members are.
#[derive(Clone, Debug)]
pub(crate) struct Relay {
    pub(crate) own: Address,
    pub(crate) statuses: Ask<Status>,
}

impl Relay {
    /// Returns whether a connection asks for a relay.
    pub(crate) async fn is_asked(stream: &TcpStream) -> bool {
        let mut first: [u8; 1] = [0];
        stream.peek(&mut first).await.is_ok() && first == [RELAY]
    }

    /// Passes bytes on until both sides end, or the slot is wanted. Any refusal just closes the connection.
    pub(crate) async fn serve(self, mut client: TcpStream, guard: SlotGuard) {
        let Ok(Some(mut member)) = timeout(DEADLINE, self.open(&mut client)).await else { return };
        tokio::select! {
            _ = copy_bidirectional(&mut client, &mut member) => {}
            () = guard.slot.wanted() => {}
        }
    }

    async fn open(&self, client: &mut TcpStream) -> Option<TcpStream> {
        let mut line: Vec<u8> = Vec::with_capacity(LINE_BYTES_MAX);
        while line.last() != Some(&b'\n') {
            let room: usize = LINE_BYTES_MAX - line.len();
            client.take(room as u64).read_buf(&mut line).await.ok().filter(|count| *count > 0)?;
        }
        let wanted = Address(str::from_utf8(&line[1..]).ok()?.trim_end().to_owned());
        if wanted != self.own {
            ask(&self.statuses).await?.peers.iter().find(|peer| peer.address == wanted)?;
        }
        let member: TcpStream = dial::connect(&wanted).await.ok()?;
        sockets::tune(&member).and(client.write_u8(RELAY).await).ok().map(|()| member)
    }
}
