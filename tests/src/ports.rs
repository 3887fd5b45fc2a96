//! Ports that no other test gets, in this process or in another one.
//!
//! A port is free long before its node listens, and again while that node restarts, so a look at
//! the port cannot tell whether a test has it. A process therefore *claims* blocks of ports until it
//! ends, and gives each port out once. The claim is a UDP socket on the first port of the block:
//! only one process can have that, it does not hinder TCP, and it goes with a process that is killed.
//!
//! The ports lie below the range from which the operating system gives ports to outgoing
//! connections. Otherwise, a node that is restarted could find its port taken by somebody's
//! connection, and a peer that keeps connecting to a port nobody listens on could end up connected
//! to itself. Those from 30,000 on are left to `.ci/costs` and `tests/clients/run`.

use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

const PORTS: Range<u16> = 10_000..30_000;
const BLOCK: u16 = 100;

/// The blocks of one process.
#[derive(Debug)]
struct Claims {
    sockets: Vec<UdpSocket>,
    /// The ports of the last block that were not given out.
    left: Range<u16>,
}

impl Claims {
    const NONE: Self = Self { sockets: Vec::new(), left: 0..0 };

    fn take(&mut self, count: u16) -> Vec<u16> {
        assert!(count <= BLOCK, "a block has the ports");
        if self.left.len() < usize::from(count) {
            let claimed =
                PORTS.step_by(BLOCK.into()).find_map(|first| Some((claim(first)?, first)));
            let (socket, first) = claimed.expect("this machine has a block of free ports");
            self.sockets.push(socket);
            self.left = first..first + BLOCK;
        }
        self.left.by_ref().take(count.into()).collect()
    }
}

/// Claims a block, unless a test has it or another program listens there.
fn claim(first: u16) -> Option<UdpSocket> {
    let socket = UdpSocket::bind(("127.0.0.1", first)).ok()?;
    let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    (first..first + BLOCK).all(is_free).then_some(socket)
}

/// `count` ports in a row that nobody uses.
///
/// # Panics
/// If there are none.
pub fn free(count: u16) -> Vec<u16> {
    static CLAIMS: Mutex<Claims> = Mutex::new(Claims::NONE);
    CLAIMS.lock().expect("no test has found the ports used up").take(count)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn processes_get_different_ports_although_nobody_listens_yet() {
        let mut processes = [Claims::NONE, Claims::NONE];
        let ports: BTreeSet<u16> = (0..20).flat_map(|turn| processes[turn % 2].take(30)).collect();
        assert_eq!(ports.len(), 600);
    }
}
