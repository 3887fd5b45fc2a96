//! A cluster of real `kv-node` processes on this machine.
//!
//! Nodes are addressed by their index `at`, from 0; the node id of a bootstrap node is one more. Every method panics
//! if it fails, which fails the test.

mod builder;
mod clients;
mod nodes;

use std::collections::BTreeMap;
use std::path::PathBuf;

use kv_client::blocking::Client;
use rustix::fs::statvfs;
use rustix::process::{Resource, getrlimit, setrlimit};
use tempfile::TempDir;

pub use self::builder::Builder;
use self::builder::{Network, Storage};
use crate::disks::Disks;
use crate::hosts::Hosts;
use crate::process::Process;
use crate::proxy::{Proxies, identify_by_hello};
use crate::run::Run;
use crate::{build, ports};

const MEMORY: &str = "/dev/shm";
/// The free memory below which data goes to a disk after all, as in a container with its default of 64 MiB.
const MEMORY_BYTES_MIN: u64 = 2 << 30;

/// A cluster in a temporary directory. Its processes end with it.
#[derive(Debug)]
pub struct Cluster {
    /// Environment variables for `kv`, such as its credentials.
    pub kv_env: BTreeMap<&'static str, String>,
    settings: Builder,
    ports: Vec<Ports>,
    // Fields are dropped in this order: the processes show their logs when a test fails, so the directory goes last.
    processes: Vec<Option<Process>>,
    client: Option<Client>,
    proxies: Option<Proxies>,
    hosts: Option<Hosts>,
    disks: Option<Disks>,
    dir: TempDir,
}

/// The ports reserved for one node. It serves the frontends only with [`Builder::frontends`], or if the test passes
/// the option itself.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    /// The port that peers and native clients connect to.
    pub native: u16,
    /// The Redis API.
    pub redis: u16,
    /// The HTTP API.
    pub http: u16,
    /// The etcd API.
    pub etcd: u16,
    /// The dashboard, metrics and probes.
    pub admin: u16,
    /// The port on which the node listens if a proxy has `native`.
    behind_proxy: u16,
}

impl Ports {
    fn reserve() -> Self {
        let [native, redis, http, etcd, admin, behind_proxy] =
            ports::free(6).try_into().expect("as many as were asked for");
        Self { native, redis, http, etcd, admin, behind_proxy }
    }
}

impl Cluster {
    /// Starts `node_count` nodes with the default settings, and waits until they are ready.
    pub fn start(node_count: usize) -> Self {
        Self::builder(node_count).start()
    }

    /// Describes a cluster of `node_count` bootstrap nodes.
    pub fn builder(node_count: usize) -> Builder {
        Builder::new(node_count)
    }

    fn new(settings: Builder) -> Self {
        raise_open_file_limit();
        let count = settings.node_count;
        let mut cluster = Self {
            kv_env: BTreeMap::new(),
            ports: (0..count).map(|_| Ports::reserve()).collect(),
            processes: (0..count).map(|_| None).collect(),
            client: None,
            proxies: None,
            hosts: (settings.network == Network::Namespaces).then(|| Hosts::start(count + 1)),
            disks: (settings.storage == Storage::SmallDisks).then(|| Disks::mount(count)),
            dir: temporary_directory(settings.storage),
            settings,
        };
        if cluster.settings.network == Network::Proxies {
            let listening: Vec<_> = (0..count).map(|at| cluster.listen_address(at)).collect();
            let proxies = Proxies::start(&cluster.addresses(), &listening, identify_by_hello);
            cluster.proxies = Some(proxies.expect("the proxies can listen"));
        }
        if cluster.settings.has_tls {
            // Clients of the frontends verify the address that they connect to.
            let addresses: Vec<String> = (0..count).map(|at| cluster.ip(at)).collect();
            Run::new(build::kv_node())
                .line(&format!("tls init node,{}", addresses.join(",")))
                .current_dir(cluster.path(""))
                .succeeds();
            cluster.kv_env.insert("KV_TLS_CA", cluster.path("certs/ca.crt").display().to_string());
        }
        cluster.connect_with(cluster.default_client_options());
        cluster
    }

    /// The number of nodes, running or not.
    pub fn size(&self) -> usize {
        self.ports.len()
    }

    /// The ports of a node.
    pub fn ports(&self, at: usize) -> Ports {
        self.ports[at]
    }

    /// The IP address of a node.
    pub fn ip(&self, at: usize) -> String {
        self.hosts.as_ref().map_or_else(|| "127.0.0.1".into(), |hosts| hosts.address(at))
    }

    /// The address of a node for peers and native clients.
    pub fn address(&self, at: usize) -> String {
        format!("{}:{}", self.ip(at), self.ports[at].native)
    }

    fn listen_address(&self, at: usize) -> String {
        match self.settings.network {
            Network::Proxies => format!("{}:{}", self.ip(at), self.ports[at].behind_proxy),
            Network::Loopback | Network::Namespaces => self.address(at),
        }
    }

    fn addresses(&self) -> Vec<String> {
        (0..self.size()).map(|at| self.address(at)).collect()
    }

    /// The addresses of all nodes, for `--endpoints`.
    pub fn endpoints(&self) -> String {
        self.addresses().join(",")
    }

    /// A file in the cluster's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The data directory of a node.
    pub fn data_dir(&self, at: usize) -> PathBuf {
        match &self.disks {
            Some(disks) => disks.path(at).join("data"),
            None => self.path(&format!("node-{}", at + 1)),
        }
    }

    /// The network of [`Builder::namespaces`]. Node `at` is on host `at`.
    pub fn hosts(&self) -> &Hosts {
        self.hosts.as_ref().expect("the cluster was built with namespaces")
    }

    /// The host of the clients in that network.
    pub fn client_host(&self) -> usize {
        self.settings.node_count
    }

    /// The file systems of [`Builder::small_disks`].
    pub fn disks(&self) -> &Disks {
        self.disks.as_ref().expect("the cluster was built with small disks")
    }

    /// The proxies of [`Builder::proxies`].
    pub fn proxies(&self) -> &Proxies {
        self.proxies.as_ref().expect("the cluster was built with proxies")
    }
}

/// All tests share one process, and some open more connections than the usual soft limit of 1,024 allows.
fn raise_open_file_limit() {
    const WANTED: u64 = 65_536;
    let mut limit = getrlimit(Resource::Nofile);
    limit.current =
        limit.current.map(|soft| soft.max(WANTED).min(limit.maximum.unwrap_or(u64::MAX)));
    setrlimit(Resource::Nofile, limit).expect("a soft limit may rise up to the hard one");
}

fn temporary_directory(storage: Storage) -> TempDir {
    let has_memory = statvfs(MEMORY).is_ok_and(|fs| fs.f_bavail * fs.f_frsize >= MEMORY_BYTES_MIN);
    let dir = if storage != Storage::Disk && has_memory {
        tempfile::tempdir_in(MEMORY)
    } else {
        tempfile::tempdir()
    };
    dir.expect("a temporary directory can be created")
}
