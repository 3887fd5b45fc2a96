//! The command line.

mod access;
mod backup;
mod bench;
mod cluster;
mod feeds;
mod indexes;
mod keyspaces;
mod many;
#[cfg(test)]
mod reference;
mod siblings;
mod sql;
mod topics;
mod verify;

use std::any::TypeId;
use std::cell::RefCell;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::parser::ValueSource;
use clap::{Args as ClapArgs, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use kv_client::Consistency;
use kv_types::id::Timestamp;
use kv_types::op::{Expect, Value};
use kv_types::txn::OutcomeId;

use crate::format::Format;
use crate::values::{PutOptions, ValueCommand};
pub(crate) use access::{LoginArgs, RoleCommand, UserCommand};
pub(crate) use backup::{BackupArgs, BackupCommand, RestoreArgs, UndeleteArgs};
pub(crate) use bench::{BenchArgs, Ycsb};
pub(crate) use cluster::{ClusterCommand, How};
pub(crate) use feeds::{ElectArgs, FeedCommand, Fencing, Guard, LeaseCommand, LockArgs, WatchArgs};
pub(crate) use indexes::{CreateArgs, FindArgs, IndexCommand};
pub(crate) use keyspaces::{KeyspaceArgs, KeyspaceCommand};
pub(crate) use many::Quotes;
pub(crate) use many::{
    DeleteArgs, ExportArgs, FileFormat, ImportArgs, KeysArgs, MigrateArgs, RdbVersion, ScanArgs,
    Selection, SourceTls, SpaceArgs,
};
pub(crate) use siblings::SiblingsCommand;
pub(crate) use sql::{RowFormat, SqlArgs};
pub(crate) use verify::{VerifyArgs, Workload};

/// Command-line client for the key-value store. Omit the command to start an interactive shell.
#[derive(Debug, Parser)]
#[command(name = "kv", version, long_version = env!("KV_VERSION"), after_help = AFTER_HELP)]
#[command(mut_args = with_local_path, mut_subcommands = with_local_paths)]
pub(crate) struct Args {
    /// Node addresses. One is enough; list several for failover. Default: the endpoints in your
    /// profile, or 127.0.0.1:7101.
    #[arg(long, env = "KV_ENDPOINTS", value_name = "HOST:PORT,...")]
    #[arg(global = true, display_order = 100, value_parser = Endpoints::parse)]
    endpoints: Vec<Endpoints>,
    /// Keyspace to operate on. In the interactive shell, switch with 'use NAME'.
    #[arg(long, global = true, display_order = 100, env = "KV_KEYSPACE", value_name = "NAME")]
    keyspace: Option<String>,
    /// Override the write quorum (W) or read quorum (R) of an eventual keyspace. Ignored for strict
    /// keyspaces, which use Raft.
    #[arg(long, global = true, display_order = 100, value_name = "COUNT")]
    pub(crate) quorum: Option<u32>,
    /// Output format for results and errors.
    #[arg(long, global = true, display_order = 100, value_enum, default_value_t = Format::Text)]
    pub(crate) output: Format,
    /// Timeout for a command, or for each page of a scan. Time spent waiting for shards to move
    /// does not count.
    #[arg(long, global = true, display_order = 100, value_name = "SECONDS", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(crate) timeout: u64,
    /// When reading commands from a file or pipe, stop at the first error. A missing key or an
    /// unmet cas condition is not an error.
    #[arg(long)]
    pub(crate) stop_on_error: bool,
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    #[command(flatten)]
    pub(crate) fencing: Fencing,
    #[command(flatten)]
    pub(crate) login: LoginArgs,
    /// True if the keyspace comes from the command line rather than from the environment.
    #[arg(skip)]
    is_keyspace_typed: bool,
}

impl Args {
    /// The parser for the command line, with its help grouped by topic.
    pub(crate) fn parser() -> clap::Command {
        topics::with_grouped_help(Self::command()).override_usage("kv [OPTIONS] [COMMAND]")
    }

    /// Parses the arguments of this process.
    pub(crate) fn from_command_line() -> Result<Self, clap::Error> {
        let mut matches = Self::parser().try_get_matches()?;
        let is_keyspace_typed = matches.value_source("keyspace") == Some(ValueSource::CommandLine);
        let args = Self { is_keyspace_typed, ..Self::from_arg_matches_mut(&mut matches)? };
        // A global option after the subcommand silently replaces one before it, and that lock would go unchecked.
        let options = std::env::args_os().take_while(|word| word != "--");
        let guards = options
            .filter(|word| word == "--guard" || word.as_encoded_bytes().starts_with(b"--guard="));
        if args.fencing.guard.is_some() && guards.count() > 1 {
            return Err(Self::parser().error(
                clap::error::ErrorKind::ArgumentConflict,
                "--guard can be given only once",
            ));
        }
        Ok(args)
    }

    /// The keyspace, if the command is about keys.
    pub(crate) fn keyspace(&self) -> Option<&str> {
        // That server is not the cluster, which may not even exist.
        if matches!(self.command, Some(Command::Verify(VerifyArgs { url: Some(_), .. }))) {
            return None;
        }
        let has_keys = !matches!(
            self.command,
            Some(
                Command::Keyspace(_)
                    | Command::Cluster { .. }
                    | Command::Outcome { .. }
                    | Command::Top { .. }
                    | Command::WhySlow { .. }
                    | Command::Doctor
                    | Command::User(_)
                    | Command::Role(_)
                    | Command::Login { .. }
                    | Command::Logout
                    | Command::Whoami
                    | Command::Backup(_)
                    | Command::Restore(_)
                    | Command::Completions { .. }
                    | Command::ManPages { .. }
            )
        );
        self.keyspace.as_deref().filter(|_| has_keys)
    }

    /// The keyspace that was chosen for a command which works on all of them.
    pub(crate) fn ignored_keyspace(&self) -> Option<&str> {
        let is_for_all = matches!(
            self.command,
            Some(
                Command::Backup(BackupArgs { command: None, .. })
                    | Command::Restore(RestoreArgs { abandon: false, .. })
            )
        );
        self.keyspace.as_deref().filter(|_| is_for_all)
    }

    /// The value of `--keyspace` if the command neither uses it nor has a warning of its own.
    pub(crate) fn unused_keyspace(&self) -> Option<&str> {
        let is_unused =
            self.is_keyspace_typed && self.keyspace().or_else(|| self.ignored_keyspace()).is_none();
        self.keyspace.as_deref().filter(|_| is_unused)
    }

    /// Where to find the cluster, if that is said.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.endpoints.iter().flat_map(|list| list.0.iter().cloned()).collect()
    }
}

/// A list of addresses, at least one.
#[derive(Clone, Debug)]
struct Endpoints(Vec<String>);

impl Endpoints {
    fn parse(text: &str) -> Result<Self, String> {
        match kv_client::parse_endpoints(text) {
            Ok(list) if list.is_empty() => Err("expected at least one HOST:PORT".to_owned()),
            Ok(list) => Ok(Self(list)),
            Err(error) => Err(error.to_string()),
        }
    }
}

const AFTER_HELP: &str = "\
Example: kv put greeting hello

Run 'kv help COMMAND' for a command's options. Put keys and values that start with '-' after '--'.
With --output json, a key or value that is not UTF-8 is printed as {\"b64\": \"...\"}.

Exit codes:
  0  Success
  1  The result is empty or false, such as a missing key or an unmet condition
  2  Invalid usage or rejected request; nothing was changed
  3  The cluster is unreachable; nothing was changed
  4  The outcome is unknown, or the command was only partly applied
  5  The transaction aborted or a lock wait timed out; nothing was changed

Other environment variables:
  NO_COLOR     Disables colored output
  TRACEPARENT  Trace context to which nodes started with --otlp add their spans";

/// Makes every path option of a command reject remote locations, so that a new one cannot forget to.
fn with_local_paths(command: clap::Command) -> clap::Command {
    command.mut_args(with_local_path).mut_subcommands(with_local_paths)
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

/// Interactive shell. Quote text that contains spaces, and use $'...' for arbitrary bytes, as in Bash.
#[derive(Debug, Parser)]
#[command(name = "kv", no_binary_name = true)]
#[command(override_usage = "COMMAND (help, exit)")]
#[command(mut_subcommands = with_local_paths)]
pub(crate) struct Line {
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: LineCommand,
    #[command(flatten)]
    pub(crate) fencing: Fencing,
}

impl Line {
    /// Parses the words of a line. The parser is kept, because to build it takes longer than a command.
    pub(crate) fn of(mut words: Vec<OsString>) -> Result<Self, clap::Error> {
        // Lines are pasted from a shell, and typed as for Redis.
        if words.len() > 1 && words[0] == "kv" {
            words.remove(0);
        }
        words
            .iter_mut()
            .take(1)
            .filter(|it| !it.as_encoded_bytes().starts_with(b"-"))
            .for_each(|it| it.make_ascii_lowercase());
        thread_local! {
            static PARSER: RefCell<clap::Command> = topics::with_grouped_help(Line::command()).into();
        }
        let mut matches =
            PARSER.with_borrow_mut(|parser| parser.try_get_matches_from_mut(words))?;
        Self::from_arg_matches_mut(&mut matches)
    }
}

/// A command of the prompt.
#[derive(Debug, Subcommand)]
#[expect(clippy::large_enum_variant, reason = "there is one per line of input")]
pub(crate) enum LineCommand {
    /// What also is a command of its own.
    #[command(flatten)]
    Other(Command),
    /// Start a transaction.
    Begin,
    /// Read a key and lock it for writing, within a transaction.
    GetForUpdate {
        /// Key to read.
        key: OsString,
    },
    /// Commit the transaction, applying all its writes atomically.
    Commit,
    /// Roll back the transaction, discarding its writes.
    Rollback,
    /// Switch to another keyspace, even within a transaction.
    Use {
        /// Keyspace name, or 'default'.
        name: String,
    },
}

/// A command.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Set the value of a key.
    #[command(visible_alias = "set", after_help = "Example: kv put lock ann --ttl 30s --nx")]
    Put(PutArgs),
    /// Print the value of a key.
    ///
    /// Reads are linearizable by default: they see every write that was acknowledged before they
    /// started.
    #[command(after_help = "Example: kv get greeting --consistency stale:5s")]
    Get(GetArgs),
    /// List keys and their string values.
    ///
    /// Reads from a consistent snapshot, in key order. Each line contains a key, a tab and a value.
    #[command(visible_alias = "ls", after_help = "Example: kv scan --prefix user/ --limit 10")]
    Scan(ScanArgs),
    /// List keys of any type.
    ///
    /// Reads from a consistent snapshot, in key order.
    #[command(after_help = "Example: kv keys user/ --long")]
    Keys(KeysArgs),
    /// Count the keys in a range.
    ///
    /// Counts keys of any type in a consistent snapshot.
    #[command(after_help = "Example: kv count user/")]
    Count(Selection),
    /// Show which key prefixes use the most space.
    #[command(after_help = "Example: kv space user/ --depth 2")]
    Space(SpaceArgs),
    /// Delete keys and report whether they existed.
    #[command(visible_aliases = ["del", "rm"], after_help = "Example: kv delete --prefix cache/")]
    Delete(DeleteArgs),
    /// Compare-and-swap: set a key only if it is in the expected state.
    ///
    /// You can expect a value, a version, or that the key does not exist. Exits with 1 if the
    /// condition is not met.
    #[command(after_help = "Example: kv cas light red green")]
    Cas(CasArgs),
    /// A typed command.
    #[command(flatten)]
    Value(ValueCommand),
    /// Run the commands in a file as one ACID transaction.
    ///
    /// In the interactive shell, use begin and commit instead.
    #[command(after_help = "Example: kv txn --file transfer.txt")]
    Txn(TxnArgs),
    /// Apply a batch of writes atomically, with optional conditions.
    #[command(after_help = "Example: kv batch --file writes.txt")]
    Batch(BatchArgs),
    /// Resolve a transaction whose outcome is unknown.
    ///
    /// If the transaction is still undecided, this command aborts it. Exits with 0 if it committed,
    /// 5 if it aborted, 4 if the outcome is no longer recorded, and 3 if the cluster is
    /// unreachable.
    #[command(after_help = "Example: kv outcome s3-17-00000000deadbeef-4-9-2dde84a8")]
    Outcome {
        /// Transaction ID from the error message.
        id: OutcomeId,
    },
    /// Manage keyspaces and their retention, default TTL and size limit.
    #[command(arg_required_else_help = false)]
    #[command(subcommand, after_help = "Example: kv keyspace create sessions --default-ttl 30m")]
    Keyspace(KeyspaceCommand),
    /// Manage and query secondary indexes.
    #[command(arg_required_else_help = false)]
    #[command(subcommand, after_help = "Example: kv index find by-mail ann@example.org")]
    Index(IndexCommand),
    /// Manage a keyspace's change feed (CDC), which watches require.
    #[command(arg_required_else_help = false)]
    #[command(subcommand, after_help = "Example: kv feed on")]
    Feed(FeedCommand),
    /// Stream changes to a key or prefix in commit order.
    #[command(after_help = "Example: kv watch --prefix user/ --snapshot")]
    Watch(WatchArgs),
    /// Manage leases, which make a group of keys expire together.
    #[command(arg_required_else_help = false)]
    #[command(subcommand, after_help = "Example: kv lease grant 30s")]
    Lease(LeaseCommand),
    /// Run a command while holding a distributed lock.
    #[command(after_help = "Example: kv lock nightly -- ./report.sh")]
    Lock(LockArgs),
    /// List held locks and elections, with their holders and waiters.
    ///
    /// Requires read access to the kv.system keyspace.
    #[command(after_help = "Example: kv locks")]
    Locks,
    /// Run a command as the elected leader, or show the current leader.
    #[command(after_help = "Example: kv elect mailer --as 10.0.0.1:8080 -- ./serve.sh")]
    Elect(ElectArgs),
    /// Run SQL statements on hashes and JSON values.
    #[command(
        after_help = "Example: kv sql 'SELECT key, size FROM keys ORDER BY size DESC LIMIT 10'

CREATE TABLE name (column TEXT|INTEGER|FLOAT, ...) ON HASH|JSON PREFIX 'text'
CREATE [UNIQUE] INDEX name ON table (column, ...);  DROP TABLE|INDEX name;  SHOW TABLES
SELECT [DISTINCT] ... [FROM table] [WHERE ...] [GROUP BY ...] [HAVING ...] [ORDER BY ...] [LIMIT n] [OFFSET n]
INSERT INTO table (key, column, ...) VALUES (...), ...;  UPDATE table SET column = ... [WHERE ...]
DELETE FROM table [WHERE ...];  BEGIN;  COMMIT;  ROLLBACK;  EXPLAIN [ANALYZE] ..."
    )]
    Sql(SqlArgs),
    /// Read and resolve conflicting writes in an eventual keyspace.
    #[command(
        subcommand,
        arg_required_else_help = false,
        after_help = "Example: kv --keyspace carts siblings get ann"
    )]
    Siblings(SiblingsCommand),
    /// Export keys to a JSON Lines, CSV or Redis RDB file.
    ///
    /// Exports keys of any type, with their values and expiry times, from a consistent snapshot.
    #[command(after_help = "Example: kv export users.csv --prefix user/")]
    Export(ExportArgs),
    /// Import keys from a JSON Lines, CSV or Redis RDB file.
    ///
    /// The file is validated before anything is written.
    ///
    /// Each record has the columns 'key' and 'value', as in {"key":"a","value":"1"}, and optionally
    /// 'expires', such as 2030-01-31T12:00:00Z. A CSV file names its columns in a header row.
    ///
    /// A collection has one record per element, with a 'type' column: list ('field' is the
    /// zero-based index), set, sorted-set ('field' is the member and 'value' its score) or hash
    /// ('field' is the field name, and 'field_expires' is optional). Strings and lists overwrite
    /// existing keys; the other types are merged into them.
    ///
    /// Keys from an RDB file always overwrite existing keys. Each Redis database is imported into
    /// its own keyspace.
    ///
    /// With --table, each line of a CSV or JSON Lines file becomes a row of a SQL table instead.
    #[command(after_help = "Example: kv import users.csv --table users")]
    Import(ImportArgs),
    /// Migrate live data from a running Redis, Valkey or etcd server.
    ///
    /// Copies all keys, then replicates new writes until you stop the command. If you restart it,
    /// it resumes where it stopped, except that an interrupted initial copy starts over. To cut
    /// over, stop your writers and run it with --finish, which takes over, catches up and compares
    /// both sides.
    ///
    /// If the source does not allow replication, it is copied once, and --finish copies it again.
    ///
    /// An etcd server is copied once, at one revision and with its leases, so stop its writers first.
    #[command(after_help = "Example: kv migrate redis://10.0.0.7:6379")]
    Migrate(MigrateArgs),
    /// Back up a consistent snapshot of all keyspaces, without downtime.
    #[command(after_help = "Example: kv backup backups")]
    Backup(BackupArgs),
    /// Restore a backup into an empty cluster or keyspace.
    ///
    /// The cluster can have a different number of nodes from the one that was backed up.
    #[command(after_help = "Example: kv restore backups --only default --into yesterday")]
    Restore(RestoreArgs),
    /// Bring back keys that were deleted recently, such as by FLUSHALL.
    ///
    /// Restores the keys that existed at --at and are absent now, after a preview. It never overwrites a key, and
    /// skips expired and leased ones. --at must be within the retention period, by default ten minutes.
    #[command(after_help = "Example: kv undelete --prefix user: --at 5m")]
    Undelete(UndeleteArgs),
    /// Manage users and their passwords, tokens, roles and limits.
    #[command(arg_required_else_help = false)]
    #[command(subcommand, after_help = "Example: kv user add ann --role writer")]
    User(UserCommand),
    /// Manage roles and their permissions (RBAC).
    #[command(arg_required_else_help = false)]
    #[command(subcommand, after_help = "Example: kv role grant shop write default --prefix order/")]
    Role(RoleCommand),
    /// Log in and save the connection settings in a profile.
    ///
    /// Later commands read the endpoints, CA certificate and credentials from the profile.
    #[command(after_help = "Example: kv --endpoints kv1:7101 --tls-ca ca.crt login ann")]
    Login {
        /// User to log in as. You are prompted for the password.
        name: Option<String>,
    },
    /// Delete the profile and revoke the token created for it.
    #[command(after_help = "Example: kv logout")]
    Logout,
    /// Show which user you are authenticated as.
    #[command(after_help = "Example: kv whoami")]
    Whoami,
    /// Monitor nodes and their load.
    ///
    /// Refreshes every second until you press Ctrl-C.
    #[command(after_help = "Example: kv top")]
    Top {
        /// Exit after this many refreshes. Defaults to 1 in a pipe, with JSON output, and in the
        /// interactive shell.
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
        count: Option<u64>,
    },
    /// Break down request latency and explain slow requests.
    #[command(after_help = "Example: kv why-slow --limit 50")]
    WhySlow {
        /// Maximum number of slow requests to show.
        #[arg(long, value_name = "COUNT", default_value_t = 10)]
        limit: usize,
    },
    /// Check cluster health and suggest fixes.
    ///
    /// Checks nodes, network links, disks, clocks, locks, replication lag and quorums. Exits with 1
    /// if it reports a warning or a more serious problem.
    #[command(after_help = "Example: kv doctor --output json")]
    Doctor,
    /// Measure the throughput and latency of puts and gets, or of transactions.
    ///
    /// The benchmark writes its own keys and deletes them afterwards.
    #[command(after_help = "Example: kv bench --rate 2000 --time 30s --plot latency.svg")]
    Bench(BenchArgs),
    /// Test a running cluster or Redis server for consistency, optionally while you inject faults.
    ///
    /// Concurrent clients read and write keys under kv-verify/, which are deleted afterwards. Their
    /// history is checked for linearizability and strict serializability. Exits with 0 if both hold,
    /// with 1 on a violation, and with 4 if the test is inconclusive.
    #[command(
        after_help = "Example: kv verify --seconds 60 --fault ./restart-a-node.sh --out results"
    )]
    Verify(VerifyArgs),
    /// Generate a shell completion script.
    #[command(after_help = "Example: kv completions bash")]
    Completions {
        /// Shell to generate the script for.
        shell: clap_complete::Shell,
    },
    /// Generate a man page for each command.
    #[command(after_help = "Example: kv man-pages /usr/local/share/man/man1")]
    ManPages {
        /// Output directory. Created if it does not exist.
        directory: PathBuf,
    },
    /// Show cluster status, add or remove nodes, and finalize upgrades.
    #[command(after_help = "Example: kv cluster status")]
    Cluster {
        /// What about it.
        #[command(subcommand)]
        command: ClusterCommand,
    },
}

/// A key and where its new value comes from.
#[derive(Debug, ClapArgs)]
#[command(
    override_usage = "kv put KEY VALUE\n       kv put KEY --stdin\n       kv put KEY --file FILE"
)]
pub(crate) struct PutArgs {
    /// Key: arbitrary bytes, up to 8 KiB.
    pub(crate) key: OsString,
    /// Value: arbitrary bytes, up to 8 MiB.
    #[arg(allow_negative_numbers = true, required_unless_present_any = ["stdin", "file"])]
    pub(crate) value: Option<OsString>,
    /// Read the value from standard input.
    #[arg(long, conflicts_with_all = ["value", "file"])]
    pub(crate) stdin: bool,
    /// Read the value from this file, or - for standard input.
    #[arg(long, value_name = "FILE", conflicts_with = "value")]
    pub(crate) file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) options: PutOptions,
    /// Attach the key to a lease, so that it is deleted when the lease ends.
    #[arg(long, value_name = "ID", conflicts_with_all = ["ttl", "keep_ttl", "nx", "xx"])]
    pub(crate) lease: Option<kv_client::leases::LeaseId>,
    /// Keep the key attached through updates and TTL changes, until it is replaced or deleted. It gets no default TTL.
    /// With --sticky=false, any later write detaches it.
    #[arg(long, value_name = "BOOL", requires = "lease", default_value_t = true, action = clap::ArgAction::Set)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) sticky: bool,
}

/// A key, and how to read and print it.
#[derive(Debug, ClapArgs)]
pub(crate) struct GetArgs {
    /// Key to read.
    pub(crate) key: OsString,
    /// Print the exact bytes, with no trailing newline. By default, a terminal shows binary values
    /// escaped as $'...', which you can paste into another command.
    #[arg(long)]
    pub(crate) raw: bool,
    /// Read from a past snapshot: an age such as 5m, a time such as 2030-01-31T12:00:00Z, or the version of a write
    /// (see 'kv get --output json'). It must be within the retention period ('kv-node start --retention').
    #[arg(long, value_name = "WHEN")]
    pub(crate) at: Option<crate::at::At>,
    /// Read consistency: linearizable, sequential (never older than what this session has seen), or
    /// bounded staleness such as stale:5s. Any replica can serve sequential and stale reads.
    #[arg(long, value_name = "LEVEL", conflicts_with = "at")]
    #[arg(default_value_t = Consistency::Linearizable)]
    pub(crate) consistency: Consistency,
}

/// A transaction from a file.
#[derive(Debug, ClapArgs)]
pub(crate) struct TxnArgs {
    /// File of commands, or - for standard input. Each line is get, get-for-update, scan, put,
    /// delete, cas or a data type command, as in the interactive shell. The transaction commits at
    /// the end of the file, or rolls back if a cas condition is not met.
    #[arg(long, value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Maximum number of retries if the transaction aborts. Default: retry until the timeout.
    #[arg(long, value_name = "COUNT")]
    pub(crate) retries: Option<u32>,
}

/// A batch from a file.
#[derive(Debug, ClapArgs)]
pub(crate) struct BatchArgs {
    /// Batch file, or - for standard input.
    ///
    /// Write one item per line. Start with any conditions: if-value KEY VALUE, if-version KEY V or
    /// if-absent KEY. Then list the operations: put KEY VALUE, delete KEY, get KEY or a data type
    /// update. Optionally add a line 'else', followed by the operations to run if a condition is
    /// not met. In that case, kv exits with 1.
    #[arg(long, value_name = "FILE", default_value = "-")]
    pub(crate) file: PathBuf,
}

/// What to say if a compare-and-set has none of its forms.
pub(crate) const CAS_FORMS: &str =
    "cas takes KEY OLD NEW, or --version V KEY NEW, or --absent KEY NEW";

/// The three forms of a compare-and-set.
#[derive(Debug, ClapArgs)]
#[command(
    override_usage = "kv cas KEY OLD NEW\n       kv cas --version V KEY NEW\n       kv cas --absent KEY NEW"
)]
pub(crate) struct CasArgs {
    /// Require the key to exist at this version (see 'kv get --output json').
    #[arg(long, value_name = "V", conflicts_with = "absent")]
    version: Option<u64>,
    /// Require that the key does not exist.
    #[arg(long)]
    absent: bool,
    /// Key, expected value and new value. Omit the expected value with --version or --absent.
    #[arg(required = true, num_args = 2..=3, value_names = ["KEY", "OLD", "NEW"])]
    #[arg(allow_negative_numbers = true)]
    words: Vec<OsString>,
}

/// A compare-and-set, taken apart.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Cas {
    /// The key.
    pub(crate) key: Vec<u8>,
    /// What must hold.
    pub(crate) expect: Expect,
    /// The new value.
    pub(crate) value: Vec<u8>,
}

impl CasArgs {
    /// Which of the three forms it is; none if the words do not fit the options.
    pub(crate) fn parse(self) -> Option<Cas> {
        let mut words = self.words.into_iter().map(OsString::into_vec);
        let (key, second, third) = (words.next()?, words.next()?, words.next());
        let (expect, value) = match (self.version, self.absent, third) {
            (None, false, Some(value)) => (Expect::Value(Value::string(second)), value),
            (Some(version), false, None) => (Expect::Version(Timestamp(version)), second),
            (None, true, None) => (Expect::Absent, second),
            _ => return None,
        };
        Some(Cas { key, expect, value })
    }
}

#[cfg(test)]
mod tests {
    use kv_types::op::KeyRange;

    use super::*;

    #[track_caller]
    fn check(line: &str, expected: Option<(&str, Expect, &str)>) {
        let words = line.split_whitespace();
        let Args { command: Some(Command::Cas(cas)), .. } = Args::parse_from(words) else {
            panic!("not a cas: {line}")
        };
        let expected = expected.map(|(key, expect, value)| Cas {
            key: key.into(),
            expect,
            value: value.into(),
        });
        assert_eq!(cas.parse(), expected, "{line}");
    }

    #[test]
    fn a_cas_has_three_forms_and_no_others() {
        let old = || Expect::Value(Value::string("old"));
        check("kv cas k old new", Some(("k", old(), "new")));
        check("kv cas --version 7 k new", Some(("k", Expect::Version(Timestamp(7)), "new")));
        check("kv cas --absent k new", Some(("k", Expect::Absent, "new")));
        check("kv cas k -1 -2", Some(("k", Expect::Value(Value::string("-1")), "-2")));
        check("kv cas k new", None);
        check("kv cas --absent k old new", None);
        check("kv cas --version 7 k old new", None);
    }

    fn check_help(command: &clap::Command) {
        for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
            assert!(argument.get_help().is_some(), "{}: {}", command.get_name(), argument.get_id());
        }
        command.get_subcommands().for_each(check_help);
    }

    #[test]
    fn every_argument_has_help() {
        check_help(&Args::command());
        check_help(&Line::command());
    }

    #[test]
    fn endpoints_are_lists() {
        let endpoints = |line: &str| Args::try_parse_from(line.split(';')).map(|it| it.endpoints());
        assert_eq!(endpoints("kv;--endpoints;a:1, b:2").unwrap(), ["a:1", "b:2"]);
        assert_eq!(endpoints("kv;--endpoints;a:1;--endpoints;b:2").unwrap(), ["a:1", "b:2"]);
        for wrong in ["", ",", "a", "a:1,b"] {
            assert!(endpoints(&format!("kv;--endpoints;{wrong}")).is_err(), "{wrong}");
        }
    }

    #[track_caller]
    fn scan_args(line: &str) -> ScanArgs {
        let Args { command: Some(Command::Scan(args)), .. } =
            Args::parse_from(line.split_whitespace())
        else {
            panic!("not a scan: {line}")
        };
        args
    }

    #[test]
    fn options_name_a_range() {
        let check = |line: &str, expected: KeyRange| {
            assert_eq!(scan_args(line).range(), expected, "{line}");
        };
        check("kv scan", KeyRange::from(..));
        check("kv scan --from b", KeyRange::from("b"..));
        check("kv scan --to d", KeyRange::from(.."d"));
        check("kv scan --from b --to d --limit 3 --at 9", KeyRange::from("b".."d"));
        check("kv scan --prefix b/", KeyRange::from("b/".."b0"));
        let args = scan_args("kv scan --limit 3 --at 9");
        assert_eq!((args.limit, args.at), (Some(3), Some(crate::at::At::Version(Timestamp(9)))));
        for wrong in
            ["kv scan --prefix a --from b", "kv scan --limit 0", "kv scan a", "kv scan --at x"]
        {
            assert!(Args::try_parse_from(wrong.split_whitespace()).is_err(), "{wrong}");
        }
    }
}
