//! Sleeping through the requests of clients while writes gather.
//!
//! A [crowded](crate::scheduling::Crowding) node lets plain writes wait for the end of a gathering. To wake for each of
//! them would only cost the processor that is scarce. So while its clients do nothing but write, the executor *dozes*:
//! its thread waits for that end or for a peer, and reads the sockets of clients afterwards.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use kv_core::time::Instant;
use kv_core::wire::ClientRequest;
use rustix::event::{PollFd, PollFlags, Timespec, epoll, poll};

use crate::clients::Asked;

/// The time without dozes after a request that does not gather, because more of its kind may follow.
const WAKEFUL: Duration = Duration::from_millis(100);

/// The sockets on which frames of peers arrive. A socket leaves when it is closed.
#[derive(Debug)]
pub(crate) struct PeerSockets(OwnedFd);

impl PeerSockets {
    /// None yet.
    ///
    /// # Errors
    /// If the process may open no further file.
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self(epoll::create(epoll::CreateFlags::CLOEXEC)?))
    }

    /// Adds a socket.
    ///
    /// # Errors
    /// If the system has no room for it.
    pub(crate) fn add(&self, socket: BorrowedFd<'_>) -> io::Result<()> {
        Ok(epoll::add(&self.0, socket, epoll::EventData::new_u64(0), epoll::EventFlags::IN)?)
    }

    /// Blocks the thread until a socket has unread bytes or has ended. Returns false if the time was over first.
    fn wait(&self, longest: Duration) -> bool {
        let timeout = Timespec::try_from(longest).unwrap_or_default();
        // A signal ends the wait early, which does no harm.
        poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&timeout)) != Ok(0)
    }
}

/// Decides whether the executor may doze.
#[derive(Debug)]
pub(crate) struct Dozing {
    peers: Arc<PeerSockets>,
    wakeful_until: Instant,
}

impl Dozing {
    /// Dozes that these sockets end.
    pub(crate) fn new(peers: Arc<PeerSockets>) -> Self {
        Self { peers, wakeful_until: Instant::ZERO }
    }

    /// Notes a request. A large one arrives in pieces, of which each would wait for the end of a doze.
    pub(crate) fn on_asked(&mut self, now: Instant, asked: &Asked) {
        self.note(now, matches!(*asked.body, ClientRequest::Write { .. }) && asked.share.is_none());
    }

    fn note(&mut self, now: Instant, gathers: bool) {
        if !gathers {
            self.wakeful_until = now + WAKEFUL;
        }
    }

    /// Returns whether all recent requests were of the kind that gathers.
    pub(crate) fn is_allowed(&self, now: Instant) -> bool {
        now >= self.wakeful_until
    }

    /// Blocks the thread for so long, or until a peer has sent something.
    pub(crate) fn doze(&self, longest: Duration) {
        self.peers.wait(longest);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::os::fd::AsFd as _;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn unread_bytes_and_the_end_of_a_peer_end_the_wait() {
        let (peers, moment) = (PeerSockets::new().unwrap(), Duration::from_millis(1));
        let (mut ours, mut theirs) = UnixStream::pair().unwrap();
        theirs.write_all(b"x").unwrap();
        assert!(!peers.wait(moment), "the socket is that of a client");
        peers.add(ours.as_fd()).unwrap();
        assert!(peers.wait(moment) && peers.wait(moment));
        ours.read_exact(&mut [0]).unwrap();
        assert!(!peers.wait(moment));
        drop(theirs);
        assert!(peers.wait(moment));
        drop(ours);
        assert!(!peers.wait(moment));
    }

    #[test]
    fn a_request_that_does_not_gather_forbids_dozes_for_a_while() {
        let mut dozing = Dozing::new(PeerSockets::new().unwrap().into());
        let mut is_allowed_after = |millis: u64, gathers: bool| {
            let now = Instant::ZERO + Duration::from_millis(millis);
            dozing.note(now, gathers);
            dozing.is_allowed(now)
        };
        assert!(is_allowed_after(0, true) && !is_allowed_after(10, false));
        assert!(!is_allowed_after(109, true) && is_allowed_after(110, true));
    }
}
