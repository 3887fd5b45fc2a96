//! The processes of one store, started anew in an empty directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, sleep_until};

use super::client::Client;
use super::process::{self, Process};
use super::proxy::{Identify, Proxies, identify_by_hello};
use super::resp::Resp;
use super::{etcd, ours};

/// Nodes of each cluster.
pub const NODE_COUNT: usize = 3;
/// How long a cluster may take to get ready: longer than any election or recovery here.
const READY_DEADLINE: Duration = Duration::from_secs(60);
/// Our leaders move at least 10 s after their election, which can take 2 s.
const LEADER_PAUSE: Duration = Duration::from_secs(12);
/// Pause between two looks at a cluster that is not ready yet.
const READY_PAUSE: Duration = Duration::from_millis(50);

/// A store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// `kv-node`, as it is by default.
    Ours,
    /// etcd, as it is by default.
    Etcd,
    /// One Redis that syncs each write.
    Redis,
    /// Another build of `kv-node`.
    Other(usize),
}

impl Kind {
    /// How tables call it.
    pub fn name(self) -> String {
        match self {
            Self::Ours => "kv",
            Self::Etcd => "etcd",
            Self::Redis => "Redis",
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
    /// The option that gives each node of ours a frontend, such as `--redis`.
    pub frontend: Option<&'static str>,
    /// True if nodes reach each other through proxies that can add delay.
    pub has_proxies: bool,
}

impl Default for Shape {
    fn default() -> Self {
        Self {
            nodes: NODE_COUNT,
            shards: ours::SHARD_COUNT,
            options: Vec::new(),
            frontend: None,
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
    /// For each other; ours uses one address for both, and these for its frontends.
    peer_addresses: Vec<String>,
    /// Where nodes listen for their peers. Behind proxies, these are not the advertised addresses.
    listening: Vec<String>,
    proxies: Option<Proxies>,
    processes: Vec<Option<Process>>,
    /// When a node was last started.
    started_at: Instant,
    /// Behind the processes, so that it is removed after they have ended.
    dir: TempDir,
}

impl Cluster {
    /// Starts all nodes, with their files somewhere below `dir`, and waits until they are ready.
    pub async fn start(kind: Kind, programs: &Programs, dir: &Path) -> Result<Self> {
        Self::start_with(kind, programs, dir, Shape::default()).await
    }

    /// Starts a cluster of each store.
    pub async fn start_each(programs: &Programs, dir: &Path) -> Result<Vec<Self>> {
        let launch = |kind: &Kind| Self::launch(*kind, programs, dir, Shape::default());
        let clusters: Vec<Self> = programs.keys().map(launch).collect::<Result<_>>()?;
        for cluster in &clusters {
            cluster.wait_until_settled().await?;
        }
        Ok(clusters)
    }

    /// Like [`Cluster::start`], in another shape.
    pub async fn start_with(
        kind: Kind,
        programs: &Programs,
        dir: &Path,
        shape: Shape,
    ) -> Result<Self> {
        let cluster = Self::launch(kind, programs, dir, shape)?;
        cluster.wait_until_settled().await?;
        Ok(cluster)
    }

    /// Starts all nodes without waiting, so that several clusters can settle at the same time.
    pub fn launch(kind: Kind, programs: &Programs, dir: &Path, shape: Shape) -> Result<Self> {
        let program = programs.get(&kind).context("the store is left out")?.clone();
        let count = if kind == Kind::Redis { 1 } else { shape.nodes };
        let mut addresses = process::addresses(2 * count)?;
        ensure!(addresses.len() == 2 * count, "too few free ports");
        let peer_addresses = addresses.split_off(count);
        let (advertised, identify): (&[String], Identify) = match kind {
            Kind::Etcd => (&peer_addresses, etcd::identify),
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
            started_at: Instant::now(),
            dir,
        };
        for at in 0..count {
            cluster.restart(at)?;
        }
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

    /// The directory with the files of all nodes.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Which store it is.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Where clients connect.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// The address of each node's frontend.
    pub fn frontends(&self) -> &[String] {
        &self.peer_addresses
    }

    /// Starts a node that is not running.
    pub fn restart(&mut self, at: usize) -> Result<()> {
        let data = self.dir.path().join(format!("node-{at}"));
        let mut command = Command::new(&self.program);
        match self.kind {
            Kind::Ours | Kind::Other(_) => {
                let founders: &[String] = &self.addresses[..self.shape.nodes];
                ours::arguments(&mut command, at, &data, founders, &self.listening[at]);
                if at < founders.len() && self.shape.shards != ours::SHARD_COUNT {
                    command.arg(format!("--shards={}", self.shape.shards));
                }
                if let Some(option) = self.shape.frontend {
                    command.args([option, &self.peer_addresses[at]]);
                }
            }
            Kind::Redis => {
                let port = self.addresses[at].rsplit(':').next().unwrap_or_default();
                command.args(["--bind", "127.0.0.1", "--port", port, "--save", ""]);
                command.args(["--appendonly", "yes", "--appendfsync", "always"]);
                command.args(["--auto-aof-rewrite-percentage", "0", "--dir"]).arg(self.dir.path());
            }
            Kind::Etcd => {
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
        command.args(&self.shape.options);
        let log = self.dir.path().join(format!("node-{at}.log"));
        self.processes[at] = Some(Process::start(command, &log)?);
        self.started_at = Instant::now();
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
        self.wait_until_ready().await?;
        if !matches!(self.kind, Kind::Ours | Kind::Other(_)) {
            return Ok(());
        }
        sleep_until(self.started_at + LEADER_PAUSE).await;
        let mut leaders = self.wait_until_ready().await?.leaders;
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
            Kind::Redis => {
                let answer = Resp::new(&self.addresses[0]).ask(&[b"GET", b"key"]).await;
                answer.ok().map(|_| State { leaders: BTreeMap::new() })
            }
            Kind::Ours | Kind::Other(_) => {
                ours::state(&self.addresses, self.shape.shards, is_quiet).await?
            }
            Kind::Etcd => etcd::state(&self.addresses, is_quiet).await,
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
                Kind::Redis => bail!("Redis is measured with redis-benchmark"),
                Kind::Ours | Kind::Other(_) => Client::ours(&self.addresses)?,
                Kind::Etcd => Client::etcd(&self.addresses, at, patience).await?,
            });
        }
        Ok((0..count).map(|at| roots[at % roots.len()].clone()).collect())
    }
}
