//! The options of a test cluster.

use super::Cluster;

/// The options of a [`Cluster`]. Without any, a test gets what users get: the newest format version and the default
/// settings.
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until it is started"]
pub struct Builder {
    pub(super) node_count: usize,
    pub(super) options: Vec<String>,
    pub(super) has_frontends: bool,
    pub(super) has_tls: bool,
    pub(super) network: Network,
    pub(super) storage: Storage,
}

/// How the nodes reach each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Network {
    Loopback,
    Proxies,
    Namespaces,
}

/// Where the data directories are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Storage {
    Memory,
    Disk,
    SmallDisks,
}

impl Builder {
    pub(super) fn new(node_count: usize) -> Self {
        Self {
            node_count,
            options: Vec::new(),
            has_frontends: false,
            has_tls: false,
            network: Network::Loopback,
            storage: Storage::Memory,
        }
    }

    /// Adds options of `kv-node start` for every node.
    pub fn options(mut self, options: &[&str]) -> Self {
        self.options.extend(options.iter().map(|option| option.to_string()));
        self
    }

    /// Serves the Redis, HTTP and etcd APIs and the admin address on every node; see [`Cluster::ports`].
    pub fn frontends(mut self) -> Self {
        self.has_frontends = true;
        self
    }

    /// Requires TLS, with a CA in the cluster's `certs` directory. The cluster's own client presents the certificate
    /// of the nodes, `certs/node`; `kv` only trusts the CA.
    pub fn tls(mut self) -> Self {
        self.has_tls = true;
        self
    }

    /// Puts a proxy in front of each node; see [`Cluster::proxies`].
    pub fn proxies(mut self) -> Self {
        self.network = Network::Proxies;
        self
    }

    /// Gives each node a network namespace, and all clients one more; see [`Cluster::hosts`]. Needs root.
    pub fn namespaces(mut self) -> Self {
        self.network = Network::Namespaces;
        self
    }

    /// Gives each node a file system that a test can fill; see [`Cluster::disks`]. Needs root.
    pub fn small_disks(mut self) -> Self {
        self.storage = Storage::SmallDisks;
        self
    }

    /// Keeps the data on a real disk, for tests of disk I/O or with much data. By default it is in memory: a disk that
    /// is shared with a compiler can take over a second to sync, and a leader then rightly steps down.
    pub fn on_disk(mut self) -> Self {
        self.storage = Storage::Disk;
        self
    }

    /// Creates the cluster without starting a node.
    pub fn prepare(self) -> Cluster {
        Cluster::new(self)
    }

    /// Starts all nodes, and waits until the cluster is [ready](Cluster::wait_until_ready).
    pub fn start(self) -> Cluster {
        let mut cluster = self.prepare();
        (0..cluster.size()).for_each(|at| cluster.restart(at));
        cluster.wait_until_ready();
        cluster
    }
}
