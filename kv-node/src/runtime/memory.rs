//! The memory of a node: one budget, and the share of each part.
//!
//! A share is smaller than what its part may hold, because a value is copied on its way: into a frame, an
//! entry, a batch of the log. Parts that gain nothing from more memory have an upper limit, too.

use std::str::FromStr;

use bytesize::ByteSize;
use kv_core::node::NodeConfig;
use kv_storage::lsm::TreeOptions;

const MIB: usize = 1 << 20;

/// The smallest budget: the largest request must fit in every stage.
const BYTES_MIN: usize = 512 * MIB;

/// The budget of one node, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Memory(usize);

impl FromStr for Memory {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let size: ByteSize = text.parse().map_err(|_| "expected a size, such as 512MiB or 4GB")?;
        match usize::try_from(size.0).unwrap_or(usize::MAX) {
            bytes @ BYTES_MIN.. => Ok(Self(bytes)),
            _ => Err(format!("{size} is too small; a node needs at least 512MiB")),
        }
    }
}

impl Memory {
    /// The default for each of so many nodes: together they have a quarter of the machine or container.
    pub(crate) fn usual(node_count: usize) -> Self {
        Self((crate::runtime::system::memory_bytes() / 4 / node_count).max(BYTES_MIN))
    }

    fn share(self, divisor: usize, mib_max: usize) -> usize {
        (self.0 / divisor).min(mib_max * MIB)
    }

    /// Memtables and cache. The size of a memtable also bounds the log that is kept in memory.
    pub(crate) fn tree(self) -> TreeOptions {
        let (memtable_bytes, cache_bytes) = (self.share(32, 64) as u64, self.0 as u64 / 16);
        TreeOptions { memtable_bytes, cache_bytes, ..TreeOptions::new(0) }
    }

    /// Writes under way, and the log for members that are behind.
    pub(crate) fn core(self, config: NodeConfig) -> NodeConfig {
        NodeConfig {
            pending_bytes_max: self.request_bytes(),
            // One busy shard may use all of it.
            slack_bytes: usize::MAX,
            node_slack_bytes: self.share(32, 1_024),
            ..config
        }
    }

    /// Large requests, from their first byte to their answer: no more than the core takes.
    pub(crate) fn request_bytes(self) -> usize {
        self.share(32, 64)
    }

    /// Replies that clients have not taken yet.
    pub(crate) fn reply_bytes(self) -> usize {
        self.share(16, 256)
    }

    /// Requests and replies at each of the ports for Redis, HTTP and etcd.
    pub(crate) fn frontend_bytes(self) -> usize {
        self.share(8, 1_024)
    }

    /// Scripts that run at a time.
    pub(crate) fn script_count(self) -> usize {
        self.share(8, 2_048) / (32 * MIB)
    }

    /// Clients, each of which may be in the middle of a small request.
    pub(crate) fn client_count(self) -> usize {
        self.0 / 4 / (64 * 1024)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_people_write_them() {
        assert_eq!("512MiB".parse(), Ok(Memory(512 << 20)));
        assert_eq!("1.5 gb".parse(), Ok(Memory(1_500_000_000)));
        assert_eq!("2Gi".parse(), Ok(Memory(2 << 30)));
        assert!("4096".parse::<Memory>().unwrap_err().contains("4.0 KiB"));
        assert!("half".parse::<Memory>().unwrap_err().contains("such as"));
    }
}
