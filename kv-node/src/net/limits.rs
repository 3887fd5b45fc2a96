//! Limits on connections, derived from the number of files that the process may have open.
//!
//! Half of the files are for clients, and most of the others for tables, links and the log.

use crate::runtime::memory::Memory;
use crate::runtime::open_files;

/// Limit of client connections, however many files may be open: each connection takes some memory.
const CLIENTS_MAX: usize = 20_000;
/// Limit of connections at the ports for Redis and HTTP.
const FRONTENDS_MAX: usize = 65_536;
/// Limit of peer connections: one per peer is normal, and a second one while the end of the first
/// goes unnoticed.
const PEERS_MAX: usize = 1_024;
/// Limit of connections whose handshake is not done.
const HANDSHAKES_MAX: usize = 1_024;

/// Files that the ports for Redis and HTTP leave to the rest of the node, however few there are.
const OWN_FILES: usize = 60;

/// Limit of connections at the admin port.
pub(crate) fn admin_count() -> usize {
    (open_files::limit() / 16).clamp(2, 64) as usize
}

/// Limits on connections, by kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    /// Connections before the end of their handshake.
    pub(crate) handshakes: usize,
    /// Connections of peers.
    pub(crate) peers: usize,
    /// Connections of clients.
    pub(crate) clients: usize,
}

impl Limits {
    /// Limits that fit the open files of this process, and the memory of the node.
    pub(crate) fn of_process(memory: Memory) -> Self {
        let limits = Self::of(open_files::limit());
        Self { clients: limits.clients.min(memory.client_count()), ..limits }
    }

    /// The limits if there are ports for other protocols, and that of their connections. These get most of the
    /// files, and as many slots as fit into memory when they are quiet.
    pub(crate) fn with_frontends(memory: Memory) -> (Self, usize) {
        let (limits, files) =
            (Self::of_process(memory), usize::try_from(open_files::limit()).unwrap_or(usize::MAX));
        let frontends = (files / 8 * 5)
            .min(files.saturating_sub(OWN_FILES))
            .min(memory.client_count() * 8)
            .clamp(1, FRONTENDS_MAX);
        (
            Self {
                clients: limits.clients.min(files / 16).max(1),
                handshakes: limits.handshakes.min(files / 16).max(1),
                ..limits
            },
            frontends,
        )
    }

    fn of(file_count_max: u64) -> Self {
        let files = usize::try_from(file_count_max).unwrap_or(usize::MAX);
        let share = |part: usize, max: usize| (files / part).clamp(1, max);
        Self {
            handshakes: share(8, HANDSHAKES_MAX),
            peers: share(16, PEERS_MAX),
            clients: share(2, CLIENTS_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_keep_a_quarter_of_the_files() {
        for files in [64, 1_024, 4_096, 20_000, 1 << 20] {
            let Limits { handshakes, peers, clients } = Limits::of(files);
            assert!(handshakes + peers + clients <= usize::try_from(files).unwrap() / 4 * 3);
        }
        assert_eq!(Limits::of(1_024), Limits { handshakes: 128, peers: 64, clients: 512 });
        assert_eq!(Limits::of(1 << 20).clients, CLIENTS_MAX);
    }
}
