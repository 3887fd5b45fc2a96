//! The command line.

use std::any::TypeId;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::{ArgGroup, Args as ClapArgs, CommandFactory as _, Parser, Subcommand};
use kv_core::level::Level;

use crate::bootstrap::bootstrap_options::BootstrapOptions;
use crate::error::NodeError;
use crate::observe::logging::LogArgs;
use crate::observe::traces::Collector;
use crate::runtime::memory::Memory;
use crate::runtime::scheduling::Scheduling;
use crate::security::SecurityArgs;
use crate::security::authority::TlsCommand;

/// A node of a key-value cluster.
#[derive(Debug, Parser)]
#[command(name = "kv-node", version, long_version = env!("KV_VERSION"), arg_required_else_help = true)]
#[command(after_help = "Example: kv-node dev\n\n\
                  Exit codes: 0 asked to stop, nothing found; 1 damage found; 2 usage or configuration; 3 I/O. \
                  Logs go to standard error (RUST_LOG sets the level).")]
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

fn with_local_path(option: clap::Arg) -> clap::Arg {
    if option.get_value_parser().type_id() != TypeId::of::<PathBuf>() {
        return option;
    }
    option.value_parser(PathBufValueParser::new().try_map(kv_text::local_path))
}

/// A command.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Runs one node until it is told to stop by SIGINT or SIGTERM.
    #[command(
        after_help = "Example: kv-node start --data-dir data --listen 127.0.0.1:7104 --join 127.0.0.1:7101\n\n\
                      An option that is left out comes from a variable, as --data-dir from KV_NODE_DATA_DIR, or else \
                      from the file of --config."
    )]
    Start(Box<StartArgs>),
    /// Shows or checks the options with which 'start' would run.
    #[command(subcommand, after_help = "Example: kv-node config check --config /etc/kv/node.toml")]
    Config(ConfigCommand),
    /// Asks a node whether it can serve, and ends with 1 if not. Options come from where those of 'start' do.
    #[command(after_help = "Example: kv-node health --admin 127.0.0.1:7100")]
    Health(HealthArgs),
    /// Prints a script that lets a shell complete the commands of kv-node.
    #[command(after_help = "Example: kv-node completions bash")]
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Writes a man page for each command into a directory.
    #[command(after_help = "Example: kv-node man-pages man1")]
    ManPages {
        /// The directory; it is made if it is missing.
        directory: PathBuf,
    },
    /// Runs a whole cluster in one process, to try things out.
    #[command(after_help = "Example: kv-node dev --nodes 5 --data-dir data")]
    Dev(DevArgs),
    /// Verifies everything in the data directory of a node that is stopped, and measures its disk.
    /// Changes and repairs nothing.
    #[command(after_help = "Example: kv-node doctor --data-dir data")]
    Doctor(DoctorArgs),
    /// Serves all that the data directory of a stopped node has, for 'kv backup', when the majority of its cluster is
    /// lost. Says what may be missing, and changes nothing.
    #[command(after_help = "Example: kv-node salvage --data-dir data")]
    Salvage(SalvageArgs),
    /// Makes an authority and certificates, for those who have none.
    #[command(subcommand, after_help = "Example: kv-node tls init kv1 kv2 kv3")]
    Tls(TlsCommand),
    /// Writes alerts for Prometheus and boards for Grafana that fit the metrics of this program.
    #[command(after_help = "Example: kv-node monitoring /etc/prometheus/kv")]
    Monitoring {
        /// The directory; it is made if it is missing.
        directory: PathBuf,
    },
}

/// A command about the options.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Prints the options as a file for --config, each with its source.
    #[command(after_help = "Example: kv-node config print --data-dir data --listen 127.0.0.1:7101")]
    Print(Box<StartArgs>),
    /// Checks the options and the certificates, and starts nothing.
    #[command(after_help = "Example: kv-node config check --config /etc/kv/node.toml")]
    Check(Box<StartArgs>),
}

/// A node to ask.
#[derive(Debug, ClapArgs)]
pub(crate) struct HealthArgs {
    /// Its address of --admin.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7100")]
    pub(crate) admin: String,
    /// Ask only whether its process answers: the one reason to restart it.
    #[arg(long)]
    pub(crate) live: bool,
    /// Readiness checks to ignore, such as has_disk_space.
    #[arg(long, value_name = "CHECK,...", value_delimiter = ',', conflicts_with = "live")]
    pub(crate) exclude: Vec<String>,
    /// Its file of options.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) security: SecurityArgs,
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

/// Default of the days within which everything that is stored is read once.
pub(crate) const SCRUB_DAYS: u32 = 7;

/// Default of the milliseconds from which a request counts as slow.
pub(crate) const SLOW_MS: u64 = 100;

/// Port of the first node of `dev`, at which `kv` looks by default.
pub(crate) const BASE_PORT: u16 = 7101;

/// One node.
#[derive(Debug, ClapArgs)]
#[command(group(ArgGroup::new("forming").args(["peers", "founders"])))]
pub(crate) struct StartArgs {
    /// File of TOML with further options, such as: data-dir = "data".
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The nodes that form the cluster, the same on all nodes and for ever. With this, one command line forms, joins,
    /// restarts, and replaces a member that has lost its data. --join may name further members.
    #[arg(long, value_name = "HOST:PORT,...")]
    pub(crate) founders: Option<String>,
    /// The lasting name of this node, if its address changes; for a founder, its host in --founders or the first label
    /// of that. Default: its address.
    #[arg(long, requires = "founders", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) name: Option<String>,
    /// Id of this node, at least 1; one of --peers. Never give it to another node. Only for nodes that
    /// form a cluster: a node that joins one is given an id.
    #[arg(long, requires = "peers")]
    pub(crate) id: Option<u64>,
    /// Directory for the data of the node. Made if missing; belongs to this node alone.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// Address at which peers and clients connect.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) listen: String,
    /// All nodes that form the cluster, this one included, the same on each:
    /// 1=HOST:PORT,2=HOST:PORT,... Later, this node and any that it can reach are enough.
    #[arg(long, value_name = "ID=HOST:PORT,...", requires = "id")]
    pub(crate) peers: Option<String>,
    /// Members of the cluster to join; one is enough. A node that is a member already just starts, and
    /// also looks here for the others if it does not find them. Without --join and --peers, a node that
    /// is no member waits for 'kv cluster add-node'.
    #[arg(long, value_name = "HOST:PORT,...", conflicts_with = "peers")]
    pub(crate) join: Option<String>,
    /// Address at which others reach this node, also after it has moved. Default: --listen. With
    /// --peers, the address of the node in that list counts.
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "peers")]
    pub(crate) advertise: Option<String>,
    /// Name of the cluster, the same on each node.
    #[arg(long, value_name = "NAME", default_value = "kv")]
    pub(crate) cluster: String,
    /// Address for the dashboard, /metrics, /livez, /readyz and /status over HTTP. Default: none.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) admin: Option<String>,
    /// Address for clients of Redis. Default: none.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) redis: Option<String>,
    /// Address for reading and writing data over HTTP, under /v1/. Default: none.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) http: Option<String>,
    /// Further names under which --http is asked, such as that of a load balancer. Addresses, localhost and
    /// the node's own name are always allowed.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', requires = "http")]
    pub(crate) http_host: Vec<String>,
    /// Time for which a request at --redis or --http waits for a leader. Keep it below the time after which clients
    /// send a request again, or both copies may run.
    #[arg(long, value_name = "SECONDS", default_value_t = kv_gate::LEADER_WAIT_DEFAULT.as_secs())]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=20))]
    pub(crate) leader_wait: u64,
    /// Allow addresses beyond this machine without --tls. Nothing is encrypted then, and everybody who can connect can
    /// pose as a node, and so read and write everything.
    #[arg(long)]
    pub(crate) insecure: bool,
    /// Count of shards, a power of two. Fixed when the cluster is formed.
    #[arg(long, value_name = "COUNT", default_value_t = 16, requires = "forming")]
    pub(crate) shards: u32,
    /// Copies of each shard, an odd number, when the cluster is formed; the same on each node. Default: as
    /// many as the nodes allow, up to 7.
    #[arg(long, value_name = "COUNT", requires = "forming")]
    pub(crate) replicas: Option<u32>,
    /// The highest level of stored forms at which a new cluster begins; a lower one lets earlier releases join.
    #[arg(long, default_value_t = Level::NEWEST.0)]
    #[arg(value_parser = clap::value_parser!(u32).range(..=i64::from(Level::NEWEST.0)))]
    pub(crate) level: u32,
    /// How long an empty node listens for members of an existing cluster with the same name before it forms a new
    /// one. This catches a bootstrap node that has lost its data directory. 0 turns the check off.
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 2_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(..=60_000))]
    pub(crate) bootstrap_wait_ms: u64,
    /// Time between two signs of life of a leader; about a round trip, for nodes that are far apart.
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 100)]
    #[arg(value_parser = clap::value_parser!(u64).range(10..=500))]
    pub(crate) heartbeat_ms: u64,
    /// Silence of a leader after which an election begins, up to twice as late; at least three heartbeats, and the same
    /// on each node.
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 1_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(100..=10_000))]
    pub(crate) election_ms: u64,
    /// The most memory that the node uses, at least 512MiB. Default: a quarter of what the machine or
    /// container has.
    #[arg(long, value_name = "SIZE")]
    pub(crate) memory: Option<Memory>,
    /// Free space below which the disk counts as full, in MiB, until there is twice as much. It is kept
    /// for work that must go on when the disk is full.
    #[arg(long, value_name = "MIB", default_value_t = 256)]
    #[arg(value_parser = clap::value_parser!(u64).range(DISK_RESERVE_MIB_MIN..=1_048_576))]
    pub(crate) disk_reserve: u64,
    /// Seconds for which old values stay readable at their timestamps, behind the newest write of their
    /// shard. They take space on the disk for as long.
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=31_536_000))]
    pub(crate) retention: u64,
    /// Days within which everything that is stored is read once, to find damage while the other nodes
    /// still have the data.
    #[arg(long, value_name = "DAYS", default_value_t = SCRUB_DAYS)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=365))]
    pub(crate) scrub_days: u32,
    /// Raise the cluster to the newest level as soon as the programs of all members know it. After
    /// that no node can go back to an earlier release. The same on each node; without it, 'kv cluster
    /// upgrade' does it.
    #[arg(long)]
    pub(crate) auto_upgrade: bool,
    /// CPU scheduling policy. Use batch only on a dedicated machine: it saves context switches and enables
    /// spinning, but responds much more slowly when other programs keep the cores busy.
    #[arg(long, value_name = "POLICY", value_enum, default_value_t = Scheduling::Normal)]
    pub(crate) scheduling: Scheduling,
    /// Time for which a busy node looks for more work before it sleeps. That answers sooner, and takes up
    /// to one processor. Default: 500 with --scheduling batch and several processors, otherwise 0.
    #[arg(long, value_name = "MICROSECONDS", value_parser = clap::value_parser!(u64).range(..=10_000))]
    pub(crate) spin_us: Option<u64>,
    /// Processors that the node may count on. From 8 on, a busy node leaves its writes to two further threads. Default:
    /// those of the machine or container.
    #[arg(long, value_name = "COUNT")]
    pub(crate) processors: Option<std::num::NonZero<u16>>,
    /// Let leaders read by a lease, without asking the others for each batch of reads. The same on
    /// each node, also on those that join; changed only while all are stopped. A read may be stale if
    /// a clock is worse than --clock-drift-max-ppm says, or if the machine of a node is suspended and
    /// resumed.
    #[arg(long)]
    pub(crate) leader_lease: bool,
    /// Largest error of the monotonic clock of any node, fast or slow, in parts per million.
    #[arg(long, value_name = "PPM", default_value_t = 10_000, requires = "leader_lease")]
    pub(crate) clock_drift_max_ppm: u32,
    /// Time from which a request counts as slow, and is logged with its cause.
    #[arg(long, value_name = "MILLISECONDS", default_value_t = SLOW_MS)]
    pub(crate) slow_ms: u64,
    /// Collector of OpenTelemetry, as http://HOST:4318, for spans of the requests whose callers record a
    /// trace. Default: none.
    #[arg(long, value_name = "URL")]
    pub(crate) otlp: Option<Collector>,
    #[arg(skip)]
    pub(crate) bootstrap: BootstrapOptions,
    #[command(flatten)]
    pub(crate) log: LogArgs,
    #[command(flatten)]
    pub(crate) security: SecurityArgs,
}

/// A data directory to examine.
#[derive(Debug, ClapArgs)]
pub(crate) struct DoctorArgs {
    /// The directory.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// Do not measure the disk, which writes and removes a file of 64 MiB.
    #[arg(long)]
    pub(crate) skip_probe: bool,
}

/// A data directory to save.
#[derive(Debug, ClapArgs)]
pub(crate) struct SalvageArgs {
    /// The directory.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// Port on this machine at which it is served.
    #[arg(long, value_name = "PORT", default_value_t = 7099, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) port: u16,
    /// Directory with room for a copy of the data, which is removed at the end. Default: that above --data-dir.
    #[arg(long, value_name = "DIR")]
    pub(crate) work_dir: Option<PathBuf>,
}

/// A cluster in one process.
#[derive(Debug, ClapArgs)]
pub(crate) struct DevArgs {
    /// Count of nodes.
    #[arg(long, value_name = "COUNT", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=9))]
    pub(crate) nodes: u16,
    /// Port of the first node; the others follow.
    #[arg(long, value_name = "PORT", default_value_t = BASE_PORT)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65_500))]
    pub(crate) base_port: u16,
    /// Address of the dashboard, and of the first node's metrics. Default: 127.0.0.1:7100; any free port
    /// if that is taken, or with another --base-port.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) admin: Option<String>,
    /// Address for clients of Redis. Default: 127.0.0.1:6379, or the next free port.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) redis: Option<String>,
    /// Address for reading and writing data over HTTP, under /v1/. Default: none.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) http: Option<String>,
    /// Directory for the data. Default: a temporary one, removed at exit.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
}
