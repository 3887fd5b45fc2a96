//! The command line.

use std::any::TypeId;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::{
    ArgGroup, Args as ClapArgs, CommandFactory as _, FromArgMatches as _, Parser, Subcommand,
};
use kv_types::level::FormatLevel;

use crate::bootstrap::bootstrap_options::BootstrapOptions;
use crate::error::NodeError;
use crate::observe::logging::LogArgs;
use crate::observe::traces::Collector;
use crate::runtime::memory::Memory;
use crate::runtime::scheduling::Scheduling;
use crate::security::SecurityArgs;
use crate::security::authority::TlsCommand;

/// The server of kv, a distributed key-value store replicated with Raft.
#[derive(Debug, Parser)]
#[command(name = "kv-node", version, long_version = env!("KV_VERSION"), arg_required_else_help = true)]
#[command(
    after_help = "Example: kv-node dev\n\nExit codes: 0 success or clean shutdown; 1 corruption found \
     or health check failed; 2 usage or configuration error; 3 I/O error. Logs go to standard error \
     (RUST_LOG sets the level)."
)]
#[command(mut_subcommands = with_local_paths)]
pub(crate) struct Args {
    /// The command.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Makes every path option of a command reject remote locations, so that a new one cannot forget to.
fn with_local_paths(command: clap::Command) -> clap::Command {
    command.mut_args(with_local_path).mut_subcommands(with_local_paths)
}

fn zone_name(name: &str) -> Result<String, String> {
    kv_types::zones::check_name(name).map(|()| name.to_owned())
}

fn with_local_path(option: clap::Arg) -> clap::Arg {
    if option.get_value_parser().type_id() != TypeId::of::<PathBuf>() {
        return option;
    }
    // Options that take a URL check it later, with a message that does not repeat a secret in it.
    let takes_url: bool = option.get_value_names().is_some_and(|names| names[0].contains("URL"));
    let check = move |path: PathBuf| {
        if takes_url && kv_bucket::is_url(&path) { Ok(path) } else { kv_text::local_path(path) }
    };
    option.value_parser(PathBufValueParser::new().try_map(check))
}

/// A command.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a node until it receives SIGINT or SIGTERM.
    #[command(
        after_help = "Example: kv-node start --data-dir data --listen 127.0.0.1:7104 --join \
             127.0.0.1:7101\n\nYou can also set each option with an environment variable (KV_NODE_DATA_DIR \
             for --data-dir) or in the --config file. Flags override the environment, which overrides the \
             file."
    )]
    Start(Box<StartArgs>),
    /// Print or validate the configuration that 'start' would use.
    #[command(subcommand, after_help = "Example: kv-node config check --config /etc/kv/node.toml")]
    Config(ConfigCommand),
    /// Check whether a node is ready, and exit with 1 if not. Reads the same configuration as 'start'.
    #[command(after_help = "Example: kv-node health --admin 127.0.0.1:7100")]
    Health(HealthArgs),
    /// Print a shell completion script.
    #[command(after_help = "Example: kv-node completions bash")]
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Write man pages to a directory.
    #[command(after_help = "Example: kv-node man-pages man1")]
    ManPages {
        /// Output directory, created if missing.
        directory: PathBuf,
    },
    /// Run a local development cluster in one process.
    #[command(after_help = "Example: kv-node dev --nodes 5 --data-dir data")]
    Dev(DevArgs),
    /// Check a stopped node's data for corruption and benchmark its disk. Does not modify the data.
    #[command(after_help = "Example: kv-node doctor --data-dir data")]
    Doctor(DoctorArgs),
    /// Make a stopped node the only member of its cluster, after the permanent loss of the others. Writes that only
    /// they had are lost.
    #[command(after_help = "Example: kv-node recover --data-dir data --yes")]
    Recover(RecoverArgs),
    /// Serve a stopped node's data read-only for 'kv backup', after a permanent loss of quorum. Reports what
    /// may be missing.
    #[command(after_help = "Example: kv-node salvage --data-dir data")]
    Salvage(SalvageArgs),
    /// Create a certificate authority (CA) and TLS certificates.
    #[command(subcommand, after_help = "Example: kv-node tls init kv1 kv2 kv3")]
    Tls(TlsCommand),
    /// Write Prometheus alerting rules and Grafana dashboards to a directory.
    #[command(after_help = "Example: kv-node monitoring /etc/prometheus/kv")]
    Monitoring {
        /// Output directory, created if missing.
        directory: PathBuf,
    },
}

/// A command about the options.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print the effective configuration as TOML, with the source of each value.
    #[command(after_help = "Example: kv-node config print --data-dir data --listen 127.0.0.1:7101")]
    Print(Box<StartArgs>),
    /// Validate the configuration and certificates without starting the node.
    #[command(after_help = "Example: kv-node config check --config /etc/kv/node.toml")]
    Check(Box<StartArgs>),
}

/// A node to ask.
#[derive(Debug, ClapArgs)]
#[command(mut_args = hide_server_option)]
pub(crate) struct HealthArgs {
    /// The node's admin address.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7100")]
    pub(crate) admin: String,
    /// Check liveness instead of readiness. Use this to decide whether to restart the node.
    #[arg(long)]
    pub(crate) live: bool,
    /// Readiness checks to ignore, such as has_disk_space.
    #[arg(long, value_name = "CHECK,...", value_delimiter = ',', conflicts_with = "live")]
    pub(crate) exclude: Vec<String>,
    /// Keep checking for up to this long, such as 10m, until the check passes.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = humantime::parse_duration)]
    pub(crate) wait: std::time::Duration,
    /// The node's configuration file.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) security: SecurityArgs,
}

/// `health` accepts all security options of `start`, but only needs to know whether the node uses TLS.
fn hide_server_option(option: clap::Arg) -> clap::Arg {
    if option.get_id() == "tls" {
        option.help("Connect over TLS. Pass the same directory as to 'kv-node start'")
    } else if option.get_help_heading() == Some("Security") {
        option.hide(true)
    } else {
        option
    }
}

/// Prints the script for a shell.
pub(crate) fn print_completions(shell: clap_complete::Shell) {
    // The generator panics if it cannot write.
    let mut script: Vec<u8> = Vec::new();
    clap_complete::generate(shell, &mut Args::command(), "kv-node", &mut script);
    _ = std::io::Write::write_all(&mut std::io::stdout(), &script);
}

/// Writes a page for each command.
pub(crate) fn write_pages(path: PathBuf) -> Result<(), NodeError> {
    let written = std::fs::create_dir_all(&path)
        .and_then(|()| clap_mangen::generate_to(Args::command(), &path));
    written.map_err(|source| NodeError::File { path, source })
}

/// Least room that a node needs when its disk is full: two segments of the log.
pub(crate) const DISK_RESERVE_MIB_MIN: u64 = 64;

/// Port of the first node of `dev`, at which `kv` looks by default.
pub(crate) const BASE_PORT: u16 = 7101;

/// One node.
#[derive(Debug, ClapArgs)]
#[command(group(ArgGroup::new("forming").args(["peers", "founders"])))]
pub(crate) struct StartArgs {
    /// TOML configuration file. Keys are option names, as in: data-dir = "data".
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Bootstrap nodes. Use the same list on every node and never change it. The same command line then
    /// bootstraps, joins, restarts, or replaces a member that lost its data. --join can list additional
    /// members.
    #[arg(long, value_name = "HOST:PORT,...")]
    pub(crate) founders: Option<String>,
    /// Whether a bootstrap node with an empty data directory may form a new cluster. A cluster with only one bootstrap
    /// node accepts no other members until you set this to false there.
    #[arg(long = "bootstrap", value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set)]
    #[arg(id = "bootstrap", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) may_bootstrap: bool,
    /// Stable name for a node whose address can change. For a bootstrap node, use its host name in --founders
    /// or the first label of that name. Default: the node's address.
    #[arg(long, requires = "founders", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) name: Option<String>,
    /// This node's id in --peers, at least 1. Never reuse an id. Only bootstrap nodes need one; a joining
    /// node is assigned its id.
    #[arg(long, requires = "peers")]
    pub(crate) id: Option<u64>,
    /// Data directory, created if missing. Each node needs its own.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// Address to listen on for peers and native clients. In this and the other ports, an empty host as in :7101
    /// stands for all IPv4 and IPv6 addresses.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) listen: String,
    /// Bootstrap nodes with their ids, including this node. Use the same list on each. After bootstrap, the
    /// list only needs this node and a reachable member.
    #[arg(long, value_name = "ID=HOST:PORT,...", requires = "id")]
    pub(crate) peers: Option<String>,
    /// Members of an existing cluster to join; one is enough. A node that has already joined uses them to
    /// find members that have moved. Without --join, --peers or --founders, a new node waits for 'kv cluster
    /// add-node'.
    #[arg(long, value_name = "HOST:PORT,...", conflicts_with = "peers")]
    pub(crate) join: Option<String>,
    /// Address that peers and clients use to reach this node. It may change between restarts. An IP address
    /// alone gets the port of --listen. Default: this node's entry in --peers or --founders, otherwise --listen.
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "peers")]
    pub(crate) advertise: Option<String>,
    /// Cluster name. Must be the same on every node.
    #[arg(long, value_name = "NAME", default_value = "kv")]
    pub(crate) cluster: String,
    /// HTTP address for the dashboard, /metrics, /livez, /readyz and /status. Default: disabled.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) admin: Option<String>,
    /// Address for the Redis API. Default: disabled.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) redis: Option<String>,
    /// Answer Redis Sentinel discovery for this master name, so that clients that list the nodes as their
    /// Sentinels fail over by themselves. Use the same name on every node. Default: disabled.
    #[arg(long, value_name = "NAME", requires = "redis")]
    pub(crate) redis_sentinel: Option<String>,
    /// This node's Redis address as Sentinel discovery reports it, for NAT or TLS host names. Default: the local
    /// address of the client's connection.
    #[arg(long, value_name = "HOST:PORT", requires = "redis_sentinel")]
    pub(crate) redis_advertise: Option<String>,
    /// Address for the HTTP API (/v1/). Default: disabled.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) http: Option<String>,
    /// Additional Host header values that the HTTP API accepts, such as a load balancer's name. IP addresses,
    /// localhost and the node's own name are always accepted.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', requires = "http")]
    pub(crate) http_host: Vec<String>,
    /// Address for the etcd v3 API, over gRPC and JSON. Default: disabled.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) etcd: Option<String>,
    /// Address of this node in etcd's member list, from which some clients take their endpoints. Default: --etcd, with
    /// the node's own host in place of a wildcard.
    #[arg(long, value_name = "HOST:PORT", requires = "etcd")]
    pub(crate) etcd_advertise: Option<String>,
    /// The largest request of the etcd API, up to 8,000,000 bytes.
    #[arg(long, value_name = "BYTES", default_value_t = kv_etcd::Limits::default().request_bytes as u32)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=8_000_000))]
    pub(crate) etcd_max_request_bytes: u32,
    /// The most comparisons of an etcd transaction, and the most operations of each branch, up to 4,096.
    #[arg(long, value_name = "COUNT", default_value_t = kv_etcd::Limits::default().txn_operations as u32)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=4_096))]
    pub(crate) etcd_max_txn_ops: u32,
    /// How long a Redis, HTTP or etcd request waits for a leader, from 1 to 20. Keep it below your clients' retry
    /// timeout, or both a request and its retry may run.
    #[arg(long, value_name = "SECONDS", default_value_t = kv_gate::LEADER_WAIT_DEFAULT.as_secs())]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=20))]
    pub(crate) leader_wait: u64,
    /// This node's failure domain, such as an availability zone or a rack. Once every node has a zone, the replicas of
    /// each shard are spread over the zones. Default: the zone that was last set, if any.
    #[arg(long, value_name = "NAME", value_parser = zone_name)]
    pub(crate) zone: Option<String>,
    /// Allow non-loopback addresses without TLS. Traffic is unencrypted, and anyone who can connect can
    /// impersonate a node and read or write all data.
    #[arg(long)]
    pub(crate) insecure: bool,
    /// Number of shards, a power of two. Cannot be changed after bootstrap.
    #[arg(long, value_name = "COUNT", default_value_t = 16, requires = "forming")]
    pub(crate) shards: u32,
    /// Replication factor of a new cluster. Must be odd and the same on every node. Default: as many as the
    /// nodes allow, from 3 to 7.
    #[arg(long, value_name = "COUNT", requires = "forming")]
    pub(crate) replicas: Option<u32>,
    /// Highest format version (level) for a new cluster. Choose 4 to let nodes of 0.5.0 join.
    #[arg(long, default_value_t = FormatLevel::NEWEST.0)]
    #[arg(value_parser = clap::value_parser!(u32).range(..=i64::from(FormatLevel::NEWEST.0)))]
    pub(crate) level: u32,
    /// How long an empty node listens for members of an existing cluster with the same name before it forms a new
    /// one. This catches a bootstrap node that has lost its data directory. 0 turns the check off.
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 2_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(..=60_000))]
    pub(crate) bootstrap_wait_ms: u64,
    /// Raft heartbeat interval, from 10 to 500. For distant nodes, use about one round-trip time.
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 100)]
    #[arg(value_parser = clap::value_parser!(u64).range(10..=500))]
    pub(crate) heartbeat_ms: u64,
    /// Election timeout, from 100 to 10000, randomized between this value and twice this value. Must be at
    /// least three heartbeat intervals and the same on every node.
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 1_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(100..=10_000))]
    pub(crate) election_ms: u64,
    /// Memory budget, at least 512MiB. Default: a quarter of the machine's or container's memory.
    #[arg(long, value_name = "SIZE")]
    pub(crate) memory: Option<Memory>,
    /// Disk space reserved for work that must continue on a full disk, at least 64. The disk counts as full
    /// when less than this is free, until twice this much is free.
    #[arg(long, value_name = "MIB", default_value_t = 256)]
    #[arg(value_parser = clap::value_parser!(u64).range(DISK_RESERVE_MIB_MIN..=1_048_576))]
    pub(crate) disk_reserve: u64,
    /// How long old versions (MVCC) stay readable and use disk space, measured from the shard's latest write.
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=31_536_000))]
    pub(crate) retention: u64,
    /// Longest outage that cluster time skips by itself, or 0 for none. After a longer one, keys expire late until you
    /// run 'kv cluster time --step'. The limit protects keys with a TTL if all clocks are wrong. Set it on every node.
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = humantime::parse_duration)]
    pub(crate) time_step_max: std::time::Duration,
    #[command(flatten)]
    pub(crate) backups: crate::runtime::backups::BackupArgs,
    /// Period in which the background scrub reads all stored data, to find corruption while other replicas
    /// can repair it.
    #[arg(long, value_name = "DAYS", default_value_t = 7)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=365))]
    pub(crate) scrub_days: u32,
    /// Finalize an upgrade as soon as all members support the new format version, without 'kv cluster
    /// upgrade'. You cannot downgrade afterwards. Must be the same on every node.
    #[arg(long)]
    pub(crate) auto_upgrade: bool,
    /// CPU scheduling policy. Use batch only on a dedicated machine: it saves context switches and enables
    /// spinning, but responds much more slowly when other programs keep the cores busy.
    #[arg(long, value_name = "POLICY", value_enum, default_value_t = Scheduling::Normal)]
    pub(crate) scheduling: Scheduling,
    /// How long a busy node polls for work before it sleeps. Lowers latency, but uses up to one CPU core.
    /// Default: 500 with --scheduling batch and multiple cores, otherwise 0.
    #[arg(long, value_name = "MICROSECONDS", value_parser = clap::value_parser!(u64).range(..=10_000))]
    pub(crate) spin_us: Option<u64>,
    /// Number of CPU cores available to the node. With 8 or more, a busy node offloads writes to two extra
    /// threads. Default: the machine's or container's core count.
    #[arg(long, value_name = "COUNT")]
    pub(crate) processors: Option<std::num::NonZero<u16>>,
    /// Serve reads under a leader lease, without a quorum round trip. Must be the same on every node,
    /// including new ones; change it only while all nodes are stopped. Reads can be stale if clock drift
    /// exceeds --clock-drift-max-ppm or a machine is suspended and resumed.
    #[arg(long)]
    pub(crate) leader_lease: bool,
    /// Maximum drift of any node's monotonic clock that leader leases tolerate, in parts per million.
    #[arg(long, value_name = "PPM", default_value_t = 10_000, requires = "leader_lease")]
    pub(crate) clock_drift_max_ppm: u32,
    /// Log requests that take at least this long, with the cause.
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 100)]
    pub(crate) slow_ms: u64,
    /// OpenTelemetry collector (http://HOST:4318) for the spans of requests that clients trace. Default:
    /// disabled.
    #[arg(long, value_name = "URL")]
    pub(crate) otlp: Option<Collector>,
    #[arg(skip)]
    pub(crate) bootstrap: BootstrapOptions,
    #[command(flatten)]
    pub(crate) log: LogArgs,
    #[command(flatten)]
    pub(crate) security: SecurityArgs,
}

impl StartArgs {
    /// The required options, with clap's defaults for all others. Reads neither environment nor file.
    pub(crate) fn with_defaults(data_dir: PathBuf, listen: String) -> Self {
        let defaults: Self = Self::augment_args(clap::Command::new("start"))
            .try_get_matches_from(["start", "--data-dir=unused", "--listen=unused"])
            .and_then(|matches| Self::from_arg_matches(&matches))
            .expect("only these two options are required");
        Self { data_dir, listen, ..defaults }
    }
}

/// A data directory to examine.
#[derive(Debug, ClapArgs)]
pub(crate) struct DoctorArgs {
    /// Data directory of a stopped node.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// Skip the disk benchmark, which writes a temporary 64 MiB file.
    #[arg(long)]
    pub(crate) skip_probe: bool,
}

/// Options of `kv-node recover`.
#[derive(Debug, ClapArgs)]
pub(crate) struct RecoverArgs {
    /// Data directory of a stopped node.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// Perform the recovery. Without this, only show what it would do.
    #[arg(long)]
    pub(crate) yes: bool,
}

/// A data directory to save.
#[derive(Debug, ClapArgs)]
pub(crate) struct SalvageArgs {
    /// Data directory of a stopped node.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// Port to listen on at 127.0.0.1.
    #[arg(long, value_name = "PORT", default_value_t = 7099, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) port: u16,
    /// Directory with enough disk space for a temporary copy of the data. Default: the parent of --data-dir.
    #[arg(long, value_name = "DIR")]
    pub(crate) work_dir: Option<PathBuf>,
}

/// A cluster in one process.
#[derive(Debug, ClapArgs)]
pub(crate) struct DevArgs {
    /// Number of nodes, from 1 to 9.
    #[arg(long, value_name = "COUNT", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=9))]
    pub(crate) nodes: u16,
    /// Port of the first node. The other nodes use consecutive ports.
    #[arg(long, value_name = "PORT", default_value_t = BASE_PORT)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65_500))]
    pub(crate) base_port: u16,
    /// Address for the dashboard and the first node's metrics. Default: 127.0.0.1:7100, or a free port if
    /// that is in use or you change --base-port.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) admin: Option<String>,
    /// Address for the Redis API. Default: 127.0.0.1:6379, or the next free port.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) redis: Option<String>,
    /// Address for the HTTP API (/v1/). Default: disabled.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) http: Option<String>,
    /// Address for the etcd v3 API, over gRPC and JSON. Default: disabled.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) etcd: Option<String>,
    /// Data directory. Default: a temporary directory, removed at exit.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
}
