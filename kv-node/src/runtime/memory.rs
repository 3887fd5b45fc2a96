//! The memory of a node: one budget, and the share of each part.
//!
//! A share is smaller than what its part may hold, because a value is copied on its way: into a frame, an
//! entry, a batch of the log. Parts that gain nothing from more memory have an upper limit, too.

use std::str::FromStr;

use bytesize::ByteSize;
use kv_core::node::NodeConfig;
use kv_storage::lsm::TreeOptions;
use kv_task::budget::Budget;

const MIB: usize = 1 << 20;

/// The smallest budget: the largest request must fit in every stage.
const BYTES_MIN: usize = 512 * MIB;

/// A use of memory. No other code divides the budget.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Share {
    /// The block cache.
    Cache,
    /// The active memtable and the one that is being flushed. Their size also bounds the log that is kept in memory.
    Memtables,
    /// Writes that are accepted and not applied yet.
    PendingWrites,
    /// Large requests, from their first byte to their answer: no more than the core takes.
    LargeRequests,
    /// The log for members that are behind.
    Log,
    /// Replies that clients have not taken yet.
    Replies,
    /// Connections, each of which may be in the middle of a small request.
    Connections,
    /// Requests and replies of the Redis frontend.
    Redis,
    /// Lua scripts.
    Scripts,
    /// HTTP bodies, SQL queries and the etcd frontend together.
    OtherFrontends,
}

impl Share {
    /// Its thirty-seconds of the budget, and its limit in MiB.
    const fn size(self) -> (usize, usize) {
        match self {
            Self::Cache => (2, usize::MAX),
            Self::Memtables => (2, 128),
            Self::PendingWrites | Self::LargeRequests => (1, 64),
            Self::Log => (1, 1_024),
            Self::Replies => (2, 256),
            Self::Connections => (8, usize::MAX),
            Self::Redis => (4, 1_024),
            Self::Scripts => (4, 2_048),
            Self::OtherFrontends => (6, 3_072),
        }
    }
}

/// The parts of [`Share::OtherFrontends`]. Each can use as much as the Redis frontend while the others leave it.
pub(crate) struct FrontendBudgets {
    pub(crate) http: Budget,
    pub(crate) sql: Budget,
    pub(crate) etcd: Budget,
}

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

    /// The bytes for one use.
    pub(crate) fn share(self, share: Share) -> usize {
        let (parts, mib_max) = share.size();
        (self.0 / 32 * parts).min(mib_max.saturating_mul(MIB))
    }

    /// Memtables and cache.
    pub(crate) fn tree(self) -> TreeOptions {
        let memtable_bytes = self.share(Share::Memtables) as u64 / 2;
        let cache_bytes = self.share(Share::Cache) as u64;
        TreeOptions { memtable_bytes, cache_bytes, compression: true, ..TreeOptions::new(0) }
    }

    /// Writes under way, and the log for members that are behind.
    pub(crate) fn core(self, config: NodeConfig) -> NodeConfig {
        NodeConfig {
            pending_bytes_max: self.share(Share::PendingWrites),
            // One busy shard may use all of it.
            slack_bytes: usize::MAX,
            node_slack_bytes: self.share(Share::Log),
            ..config
        }
    }

    /// New budgets for the frontends. A node needs them once.
    pub(crate) fn frontend_budgets(self) -> FrontendBudgets {
        let pool = Budget::new(self.share(Share::OtherFrontends));
        let each = || pool.share(self.share(Share::Redis));
        FrontendBudgets { http: each(), sql: each(), etcd: each() }
    }

    /// Scripts that run at a time.
    pub(crate) fn script_count(self) -> usize {
        self.share(Share::Scripts) / (32 * MIB)
    }

    /// Clients that are connected at a time.
    pub(crate) fn client_count(self) -> usize {
        self.share(Share::Connections) / (64 * 1024)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_add_up_to_no_more_than_the_budget() {
        use Share::*;
        // The match keeps the list complete: each share names the next one.
        let next = |share: &Share| match share {
            Cache => Some(Memtables),
            Memtables => Some(PendingWrites),
            PendingWrites => Some(LargeRequests),
            LargeRequests => Some(Log),
            Log => Some(Replies),
            Replies => Some(Connections),
            Connections => Some(Redis),
            Redis => Some(Scripts),
            Scripts => Some(OtherFrontends),
            OtherFrontends => None,
        };
        for bytes in [BYTES_MIN, 1_500_000_000, 8 << 30, 1 << 40] {
            let memory = Memory(bytes);
            let sum: usize =
                std::iter::successors(Some(Cache), next).map(|it| memory.share(it)).sum();
            assert!(sum <= bytes, "{sum} of {bytes}");
            let FrontendBudgets { http, sql, etcd } = memory.frontend_budgets();
            let taken = [http, sql, etcd].map(|budget| budget.reserve());
            taken.iter().for_each(|reservation| while reservation.try_add(MIB) {});
            let sum: usize = taken.iter().map(|reservation| reservation.bytes()).sum();
            assert!(sum <= memory.share(OtherFrontends), "{sum} of {bytes}");
        }
    }

    #[test]
    fn sizes_are_read_as_people_write_them() {
        assert_eq!("512MiB".parse(), Ok(Memory(512 << 20)));
        assert_eq!("1.5 gb".parse(), Ok(Memory(1_500_000_000)));
        assert_eq!("2Gi".parse(), Ok(Memory(2 << 30)));
        assert!("4096".parse::<Memory>().unwrap_err().contains("4.0 KiB"));
        assert!("half".parse::<Memory>().unwrap_err().contains("such as"));
    }
}
