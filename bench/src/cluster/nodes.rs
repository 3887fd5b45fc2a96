//! The processes of one store, started anew in an empty directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::client::Client;
use super::process::{self, Process};
use super::proxy::{Identify, Proxies, identify_by_hello};
use super::resp::Resp;
use super::{etcd, ours};

/// Nodes of each cluster.
pub const NODE_COUNT: usize = 3;
/// How long a cluster may take to get ready: longer than any election or recovery here.
const READY_DEADLINE: Duration = Duration::from_secs(60);
/// The age from which a leadership of ours moves.
const LEADER_PAUSE: Duration = Duration::from_secs(10);
/// Pause between two looks at a cluster that is not ready yet.
const READY_PAUSE: Duration = Duration::from_millis(50);

/// A store, and how it is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Kind {
    /// `kv-node`, as it is by default.
    Ours,
    /// etcd, as it is by default.
    Etcd,
    /// etcd with timers that find a dead leader sooner.
    #[value(skip)]
    EtcdTuned,
    /// The least work that three synced copies take.
    Yardstick,
    /// One Redis that syncs each write.
    Redis,
    /// Another build of `kv-node`.
    #[value(skip)]
    Other(usize),
}

impl Kind {
    /// Returns whether this is a fault-tolerant store with its default timeouts.
    pub fn is_default_cluster(self) -> bool {
        matches!(self, Self::Ours | Self::Other(_) | Self::Etcd)
    }

    /// How tables call it.
    pub fn name(self) -> String {
        match self {
            Self::Ours => "ours",
            Self::Etcd => "etcd",
            Self::EtcdTuned => "etcd, heartbeat 50 ms, election 500 ms",
            Self::Yardstick => "yardstick",
            Self::Redis => "Redis, one node",
            Self::Other(at) => return format!("other build {}", at + 1),
        }
        .into()
    }
}

/// The programs of the stores that are measured.
pub type Programs = BTreeMap<Kind, PathBuf>;

/// The size and the settings of a cluster.
pub struct Shape {
    pub nodes: usize,
    pub shards: u32,
    /// Further options for every node.
    pub options: Vec<String>,
    /// True if nodes of ours serve Redis' clients, too.
    pub has_gates: bool,
    /// True if they serve HTTP at those ports instead.
    pub has_http: bool,
    /// True if nodes reach each other through proxies that can add delay.
    pub has_proxies: bool,
}

impl Default for Shape {
    fn default() -> Self {
        Self {
            nodes: NODE_COUNT,
            shards: ours::SHARD_COUNT,
            options: Vec::new(),
            has_gates: false,
            has_http: false,
            has_proxies: false,
        }
    }
}

/// What is known of a cluster that is ready.
pub struct State {
    /// The node that leads each part of the keys. A part is a shard of ours, and all of etcd.
    pub leaders: BTreeMap<u32, usize>,
}

impl State {
    /// The node that leads the most parts.
    pub fn leading_node(&self) -> usize {
        let led_count =
            |node: &usize| self.leaders.values().filter(|leader| *leader == node).count();
        self.leaders.values().copied().max_by_key(led_count).unwrap_or(0)
    }
}

/// A cluster. Its processes and its files go with it.
pub struct Cluster {
    kind: Kind,
    program: PathBuf,
    shape: Shape,
    /// For clients.
    addresses: Vec<String>,
    /// For each other; ours uses one address for both, and these for its gates.
    peer_addresses: Vec<String>,
    /// Where nodes listen for their peers. Behind proxies, these are not the advertised addresses.
    listening: Vec<String>,
    proxies: Option<Proxies>,
    processes: Vec<Option<Process>>,
    /// Behind the processes, so that it is removed after they have ended.
    dir: TempDir,
}

impl Cluster {
    /// Starts all nodes, with their files somewhere below `dir`, and waits until they are ready.
    pub async fn start(kind: Kind, programs: &Programs, dir: &Path) -> Result<Self> {
        Self::start_with(kind, programs, dir, Shape::default()).await
    }

    /// The same in another shape.
    pub async fn start_with(
        kind: Kind,
        programs: &Programs,
        dir: &Path,
        shape: Shape,
    ) -> Result<Self> {
        let program = programs.get(&kind).context("the store is left out")?.clone();
        let count = if kind == Kind::Redis { 1 } else { shape.nodes };
        let mut addresses = process::addresses(2 * count)?;
        ensure!(addresses.len() == 2 * count, "too few free ports");
        let peer_addresses = addresses.split_off(count);
        let (advertised, identify): (&[String], Identify) = match kind {
            Kind::Etcd | Kind::EtcdTuned => (&peer_addresses, etcd::identify),
            _ => (&addresses, identify_by_hello),
        };
        let listening: Vec<String> =
            if shape.has_proxies { process::addresses(count)? } else { advertised.to_vec() };
        let proxies: Option<Proxies> = shape
            .has_proxies
            .then(|| Proxies::start(advertised, &listening, identify))
            .transpose()?;
        let dir = tempfile::Builder::new().prefix("cluster-").tempdir_in(dir)?;
        let processes = (0..count).map(|_| None).collect();
        let mut cluster = Self {
            kind,
            program,
            shape,
            addresses,
            peer_addresses,
            listening,
            proxies,
            processes,
            dir,
        };
        for at in 0..count {
            cluster.restart(at)?;
        }
        cluster.wait_until_settled().await?;
        Ok(cluster)
    }

    /// Bytes in the tables of the fullest node of ours.
    pub fn table_bytes(&self) -> u64 {
        (0..NODE_COUNT).map(|at| self.table_bytes_of(at)).max().unwrap_or(0)
    }

    /// Bytes in the tables of one node of ours.
    pub fn table_bytes_of(&self, at: usize) -> u64 {
        let files = std::fs::read_dir(self.dir.path().join(format!("node-{at}/tree")));
        files.into_iter().flatten().filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum()
    }

    /// Which store it is.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Where clients connect.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// The port for Redis' clients, or for HTTP, of the first node.
    pub fn gate(&self) -> &str {
        &self.peer_addresses[0]
    }

    /// Starts a node that is not running.
    pub fn restart(&mut self, at: usize) -> Result<()> {
        let data = self.dir.path().join(format!("node-{at}"));
        let mut command = Command::new(&self.program);
        match self.kind {
            Kind::Ours | Kind::Other(_) => {
                let founders: &[String] = &self.addresses[..self.shape.nodes];
                ours::arguments(&mut command, at, &data, founders, &self.listening[at]);
                if at < founders.len() {
                    command.arg(format!("--shards={}", self.shape.shards));
                }
                if self.shape.has_gates {
                    command.args(["--auto-upgrade", "--redis", &self.peer_addresses[at]]);
                } else if self.shape.has_http {
                    command.args(["--auto-upgrade", "--http", &self.peer_addresses[at]]);
                }
            }
            Kind::Yardstick => {
                _ = command.arg("yardstick").arg(data).arg(at.to_string()).args(&self.addresses)
            }
            Kind::Redis => {
                let port = self.addresses[at].rsplit(':').next().unwrap_or_default();
                command.args(["--bind", "127.0.0.1", "--port", port, "--save", ""]);
                command.args(["--appendonly", "yes", "--appendfsync", "always"]);
                command.args(["--auto-aof-rewrite-percentage", "0", "--dir"]).arg(self.dir.path());
            }
            Kind::Etcd | Kind::EtcdTuned => {
                etcd::arguments(
                    &mut command,
                    at,
                    &data,
                    &self.addresses,
                    &self.peer_addresses,
                    &self.listening[at],
                );
            }
        }
        if self.kind == Kind::EtcdTuned {
            command.args(["--heartbeat-interval", "50", "--election-timeout", "500"]);
        }
        command.args(&self.shape.options);
        let log = self.dir.path().join(format!("node-{at}.log"));
        self.processes[at] = Some(Process::start(command, &log)?);
        Ok(())
    }

    /// Starts another node of ours, which joins the cluster. Returns its address.
    pub fn start_joining(&mut self) -> Result<String> {
        let address: String = process::addresses(1)?.pop().context("no free port")?;
        self.addresses.push(address.clone());
        self.listening.push(address.clone());
        self.processes.push(None);
        self.restart(self.processes.len() - 1)?;
        Ok(address)
    }

    /// Sets the delay in each direction between a node and its peers.
    pub fn set_delay(&self, at: usize, delay: Duration) -> Result<()> {
        self.proxies.as_ref().context("the cluster has no proxies")?.set_delay(at, delay);
        Ok(())
    }

    /// Stops a node with SIGTERM, and waits for it to exit.
    pub async fn stop(&mut self, at: usize) -> Result<()> {
        self.processes[at].take().context("the node is not running")?.stop().await
    }

    /// Kills a node with SIGKILL, and waits for its end.
    pub fn kill(&mut self, at: usize) {
        self.processes[at] = None;
    }

    /// Process ids of the nodes that run.
    pub fn process_ids(&self) -> Vec<u32> {
        self.processes.iter().flatten().map(Process::id).collect()
    }

    /// Seconds of CPU time that the nodes that run have taken so far.
    pub fn cpu_seconds(&self) -> f64 {
        self.process_ids().iter().map(|id| process::cpu_seconds(&id.to_string())).sum()
    }

    /// Seconds of CPU time of each node: of its first thread, which in ours is the executor, and of all.
    pub fn first_threads(&self) -> Vec<(f64, f64)> {
        let of = |id: u32| {
            [format!("{id}/task/{id}"), id.to_string()].map(|it| process::cpu_seconds(&it)).into()
        };
        self.process_ids().into_iter().map(of).collect()
    }

    /// The most memory that a node has, in MiB, by a field of its status in `/proc`.
    pub fn memory_mib(&self, field: &str) -> Result<u64> {
        self.process_ids()
            .into_iter()
            .try_fold(0, |most, id| Ok(process::memory_mib(id, field)?.max(most)))
    }

    /// Waits until every node runs, all agree on who leads, and none is behind. Nobody may write.
    pub async fn wait_until_ready(&self) -> Result<State> {
        let deadline = Instant::now() + READY_DEADLINE;
        while Instant::now() < deadline {
            if let Some(state) = self.state(true).await? {
                return Ok(state);
            }
            sleep(READY_PAUSE).await;
        }
        bail!("a cluster was not ready after {} s", READY_DEADLINE.as_secs())
    }

    /// Waits until the cluster is ready, and the leaders of ours have moved to their places.
    pub async fn wait_until_settled(&self) -> Result<()> {
        let mut leaders: BTreeMap<u32, usize> = self.wait_until_ready().await?.leaders;
        if !matches!(self.kind, Kind::Ours | Kind::Other(_)) {
            return Ok(());
        }
        sleep(LEADER_PAUSE).await;
        let deadline = Instant::now() + READY_DEADLINE;
        while Instant::now() < deadline {
            sleep(Duration::from_secs(1)).await;
            let before = std::mem::replace(&mut leaders, self.wait_until_ready().await?.leaders);
            if before == leaders {
                return Ok(());
            }
        }
        bail!("the leaders did not come to rest")
    }

    /// Waits until all agree on who leads.
    pub async fn wait_for_leaders(&self) -> Result<State> {
        let deadline = Instant::now() + READY_DEADLINE;
        while Instant::now() < deadline {
            if let Some(state) = self.state(false).await? {
                return Ok(state);
            }
            sleep(READY_PAUSE).await;
        }
        bail!("a cluster had no leader for {} s", READY_DEADLINE.as_secs())
    }

    async fn state(&self, is_quiet: bool) -> Result<Option<State>> {
        Ok(match self.kind {
            Kind::Yardstick | Kind::Redis => {
                let answer = Resp::new(&self.addresses[0]).ask(&[b"GET", b"key"]).await;
                answer.ok().map(|_| State { leaders: BTreeMap::new() })
            }
            Kind::Ours | Kind::Other(_) => {
                ours::state(&self.addresses, self.shape.shards, is_quiet).await?
            }
            Kind::Etcd | Kind::EtcdTuned => etcd::state(&self.addresses, is_quiet).await,
        })
    }

    /// `count` clients over `connection_count` connections, or sets of them, with the time after
    /// which one of etcd turns to another node.
    pub async fn clients(
        &self,
        count: usize,
        connection_count: usize,
        patience: Duration,
    ) -> Result<Vec<Client>> {
        let mut roots = vec![];
        for at in 0..connection_count.clamp(1, count.max(1)) {
            roots.push(match self.kind {
                Kind::Yardstick | Kind::Redis => Client::Resp(Resp::new(&self.addresses[0])),
                Kind::Ours | Kind::Other(_) => Client::ours(&self.addresses)?,
                Kind::Etcd | Kind::EtcdTuned => Client::etcd(&self.addresses, at, patience).await?,
            });
        }
        Ok((0..count).map(|at| roots[at % roots.len()].clone()).collect())
    }
}
