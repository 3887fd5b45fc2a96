//! The command line.

mod access;
mod backup;
mod bench;
mod feeds;
mod indexes;
mod keyspaces;
mod many;
mod siblings;
mod sql;

use std::any::TypeId;
use std::cell::RefCell;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::{Args as ClapArgs, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use kv_client::Consistency;
use kv_types::id::{NodeId, ShardId, Timestamp};
use kv_types::machine::plan::Change;
use kv_types::op::{Expect, Value};
use kv_types::txn::OutcomeId;

use crate::format::Format;
use crate::values::{PutOptions, ValueCommand};
pub(crate) use access::{LoginArgs, RoleCommand, UserCommand};
pub(crate) use backup::{BackupArgs, BackupCommand, RestoreArgs};
pub(crate) use bench::BenchArgs;
pub(crate) use feeds::{ElectArgs, FeedCommand, Guard, LeaseCommand, LockArgs, WatchArgs};
pub(crate) use indexes::{CreateArgs, FindArgs, IndexCommand};
pub(crate) use keyspaces::{KeyspaceArgs, KeyspaceCommand};
use many::timestamp;
pub(crate) use many::{
    DeleteArgs, ExportArgs, FileFormat, ImportArgs, KeysArgs, MigrateArgs, RdbVersion, ScanArgs,
    Selection, SpaceArgs,
};
pub(crate) use siblings::SiblingsCommand;
pub(crate) use sql::{RowFormat, SqlArgs};

/// Talks to a key-value cluster. Without a command: a prompt.
#[derive(Debug, Parser)]
#[command(name = "kv", version, long_version = env!("KV_VERSION"), after_help = AFTER_HELP)]
#[command(mut_args = with_local_path, mut_subcommands = with_local_paths)]
pub(crate) struct Args {
    /// Where to find the cluster: one node is enough, more survive its failure. Default: those of the profile, or
    /// 127.0.0.1:7101.
    #[arg(long, env = "KV_ENDPOINTS", value_name = "HOST:PORT,...")]
    #[arg(global = true, display_order = 100, value_parser = Endpoints::parse)]
    endpoints: Vec<Endpoints>,
    /// The keyspace of all keys; at the prompt, 'use NAME' changes it.
    #[arg(long, global = true, display_order = 100, env = "KV_KEYSPACE", value_name = "NAME")]
    keyspace: Option<String>,
    /// In an eventual keyspace: the nodes that a write or a read needs, instead of its W or R.
    #[arg(long, global = true, display_order = 100, value_name = "COUNT")]
    pub(crate) quorum: Option<u32>,
    /// How to print answers and errors.
    #[arg(long, global = true, display_order = 100, value_enum, default_value_t = Format::Text)]
    pub(crate) output: Format,
    /// How long a command may take, without the time that it waits for shards to be moved; how long
    /// each page of a scan may take.
    #[arg(long, global = true, display_order = 100, value_name = "SECONDS", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(crate) timeout: u64,
    /// For commands that come from a file or a pipe: end at the first one that fails. A key that is
    /// missing, or a cas that is not applied, is an answer and no failure.
    #[arg(long)]
    pub(crate) stop_on_error: bool,
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    #[command(flatten)]
    pub(crate) login: LoginArgs,
}

impl Args {
    /// The keyspace, if the command is about keys.
    pub(crate) fn keyspace(&self) -> Option<&str> {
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
            Ok(list) if list.is_empty() => Err("name at least one HOST:PORT".to_owned()),
            Ok(list) => Ok(Self(list)),
            Err(error) => Err(error.to_string()),
        }
    }
}

const AFTER_HELP: &str = "\
Example: kv put greeting hello

Exit codes: 0 done; 1 key missing, or cas or conditions not met; 2 usage, or refused: nothing changed;
3 cluster unreachable, nothing changed; 4 the outcome of a write or of a change is unknown, or it stopped halfway;
5 aborted, or the key stayed locked: nothing changed. 'kv outcome' answers with 0, 4 or 5; 3 if nobody could tell.
With --output json, a key or value that is not UTF-8 is printed as {\"b64\": \"...\"}.
Nodes with --otlp add their spans to the trace in the variable TRACEPARENT. NO_COLOR turns colours off.
Keys and values that start with '-' go after '--'.";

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

/// Commands of the prompt. Text with spaces stands in quotes; $'...' writes any bytes, as in a shell.
#[derive(Debug, Parser)]
#[command(name = "kv", no_binary_name = true)]
#[command(override_usage = "COMMAND (help, exit)")]
#[command(mut_subcommands = with_local_paths)]
pub(crate) struct Line {
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: LineCommand,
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
        thread_local!(static PARSER: RefCell<clap::Command> = Line::command().into());
        let mut matches =
            PARSER.with_borrow_mut(|parser| parser.try_get_matches_from_mut(words))?;
        Self::from_arg_matches_mut(&mut matches)
    }
}

/// A command of the prompt.
#[derive(Debug, Subcommand)]
pub(crate) enum LineCommand {
    /// What also is a command of its own.
    #[command(flatten)]
    Other(Command),
    /// Begins a transaction: what follows takes effect together at the commit, or not at all.
    Begin,
    /// In a transaction: prints the value of a key that is going to be written, and locks it.
    GetForUpdate {
        /// The key.
        key: OsString,
    },
    /// Makes all writes of the transaction take effect.
    Commit,
    /// Drops all writes of the transaction.
    Rollback,
    /// Lets the following commands name keys of another keyspace, also within a transaction.
    Use {
        /// The keyspace, or 'default'.
        name: String,
    },
}

/// A command.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Sets a key to a value.
    #[command(visible_alias = "set", after_help = "Example: kv put lock ann --ttl 30s --nx")]
    Put(PutArgs),
    /// Prints the value of a key. Sees every write that was acknowledged before, if --consistency
    /// does not say otherwise.
    #[command(after_help = "Example: kv get greeting --consistency stale:5s")]
    Get(GetArgs),
    /// Prints the keys of a range with their strings, in order, all as they were at one moment: KEY, a
    /// tab, VALUE.
    #[command(visible_alias = "ls", after_help = "Example: kv scan --prefix user/ --limit 10")]
    Scan(ScanArgs),
    /// Prints the keys of a range, of all types, in order, as they were at one moment.
    #[command(after_help = "Example: kv keys user/ --long")]
    Keys(KeysArgs),
    /// Prints the number of keys in a range, of all types, at one moment.
    #[command(after_help = "Example: kv count user/")]
    Count(Selection),
    /// Prints the prefixes that hold the most data.
    #[command(after_help = "Example: kv space user/ --depth 2")]
    Space(SpaceArgs),
    /// Removes keys, and tells whether they existed.
    #[command(visible_aliases = ["del", "rm"], after_help = "Example: kv delete --prefix cache/")]
    Delete(DeleteArgs),
    /// Sets a key if it is as expected: KEY OLD NEW, --version V KEY NEW, or --absent KEY NEW.
    #[command(after_help = "Example: kv cas light red green")]
    Cas(CasArgs),
    /// A typed command.
    #[command(flatten)]
    Value(ValueCommand),
    /// Runs the operations of a file as one transaction: all of them take effect, or none. At the
    /// prompt, begin and commit do the same.
    #[command(after_help = "Example: kv txn --file transfer.txt")]
    Txn(TxnArgs),
    /// Writes the keys of a file at once, if what the file says of others holds: all of it, or nothing.
    #[command(after_help = "Example: kv batch --file writes.txt")]
    Batch(BatchArgs),
    /// Tells how a transaction ended whose outcome was unknown, with the exit code that it would have
    /// had: 0 committed, 5 aborted; 4 if that is forgotten. One that is undecided is aborted by this.
    #[command(after_help = "Example: kv outcome s3-17-00000000deadbeef-4-9-2dde84a8")]
    Outcome {
        /// The id that the error named, like s3-17-00000000deadbeef-4-9-2dde84a8.
        id: OutcomeId,
    },
    /// Named keyspaces, each with its own retention, default TTL and size limit.
    #[command(arg_required_else_help = false)]
    #[command(subcommand, after_help = "Example: kv keyspace create sessions --default-ttl 30m")]
    Keyspace(KeyspaceCommand),
    /// Indexes, which find keys by their content.
    #[command(arg_required_else_help = false)]
    #[command(subcommand, after_help = "Example: kv index find by-mail ann@example.org")]
    Index(IndexCommand),
    /// Turns the feed of a keyspace on and off, which watches need.
    #[command(arg_required_else_help = false)]
    #[command(subcommand, after_help = "Example: kv feed on")]
    Feed(FeedCommand),
    /// Prints the changes of a key or a prefix, in the order of their commits.
    #[command(after_help = "Example: kv watch --prefix user/ --snapshot")]
    Watch(WatchArgs),
    /// Makes, renews and ends leases, with which keys end together.
    #[command(arg_required_else_help = false)]
    #[command(subcommand, after_help = "Example: kv lease grant 30s")]
    Lease(LeaseCommand),
    /// Waits for a lock, and runs a command under it.
    #[command(after_help = "Example: kv lock nightly -- ./report.sh")]
    Lock(LockArgs),
    /// Stands in an election and runs a command as its leader, or prints the leader.
    #[command(after_help = "Example: kv elect mailer --as 10.0.0.1:8080 -- ./serve.sh")]
    Elect(ElectArgs),
    /// Runs SQL over hashes and JSON strings.
    #[command(
        after_help = "Example: kv sql 'SELECT key, size FROM keys ORDER BY size DESC LIMIT 10'

CREATE TABLE name (column TEXT|INTEGER|FLOAT, ...) ON HASH|JSON PREFIX 'text'
CREATE [UNIQUE] INDEX name ON table (column, ...);  DROP TABLE|INDEX name;  SHOW TABLES
SELECT [DISTINCT] ... [FROM table] [WHERE ...] [GROUP BY ...] [HAVING ...] [ORDER BY ...] [LIMIT n] [OFFSET n]
INSERT INTO table (key, column, ...) VALUES (...), ...;  UPDATE table SET column = ... [WHERE ...]
DELETE FROM table [WHERE ...];  BEGIN;  COMMIT;  ROLLBACK;  EXPLAIN [ANALYZE] ..."
    )]
    Sql(SqlArgs),
    /// Values that an eventual keyspace with siblings keeps side by side.
    #[command(
        subcommand,
        arg_required_else_help = false,
        after_help = "Example: kv --keyspace carts siblings get ann"
    )]
    Siblings(SiblingsCommand),
    /// Writes keys of all types with their values and expiries to a file, as they were at one moment.
    #[command(after_help = "Example: kv export users.csv --prefix user/")]
    Export(ExportArgs),
    /// Checks a file of JSON lines or CSV, or an RDB file of Redis, and then stores its records.
    ///
    /// A record has the columns 'key' and 'value', as in {"key":"a","value":"1"}, and may have 'expires',
    /// such as 2030-01-31T12:00:00Z. CSV names its columns in a header.
    ///
    /// A collection has a record for each element, with a 'type': list ('field' is the index, from 0),
    /// set, sorted-set ('field' is the member, 'value' its score) or hash ('field' is the name, and may
    /// have 'field_expires'). Strings and lists replace their keys; the others add to them.
    ///
    /// All keys of an RDB file replace those of their names, each in the keyspace of its database.
    #[command(after_help = "Example: kv import people.csv --key id --value name")]
    Import(ImportArgs),
    /// Copies a running Redis or Valkey, and follows its writes until the switch.
    ///
    /// It runs until it is ended, and goes on where it was if it is started again; only a first copy that
    /// was cut off begins anew. Once the writers have stopped, a run with --finish takes over, catches
    /// up, and compares both sides.
    ///
    /// A source that does not allow replication is copied once and not followed; --finish copies it again.
    #[command(after_help = "Example: kv migrate redis://10.0.0.7:6379")]
    Migrate(MigrateArgs),
    /// Saves all keyspaces as they are at one moment, while the cluster serves.
    #[command(after_help = "Example: kv backup backups")]
    Backup(BackupArgs),
    /// Fills an empty cluster of any size from a backup, or one empty keyspace.
    #[command(after_help = "Example: kv restore backups --only default --into yesterday")]
    Restore(RestoreArgs),
    /// Users, with their passwords, tokens, roles and limits.
    #[command(arg_required_else_help = false)]
    #[command(subcommand, after_help = "Example: kv user add ann --role writer")]
    User(UserCommand),
    /// Roles, which give rights on keyspaces and prefixes.
    #[command(arg_required_else_help = false)]
    #[command(subcommand, after_help = "Example: kv role grant shop write default --prefix order/")]
    Role(RoleCommand),
    /// Keeps the addresses, the authority and a login in a profile, so that later commands need none of them.
    #[command(after_help = "Example: kv --endpoints kv1:7101 --tls-ca ca.crt login ann")]
    Login {
        /// The user whose password is asked for.
        name: Option<String>,
    },
    /// Removes the profile, and the token that was made for it.
    #[command(after_help = "Example: kv logout")]
    Logout,
    /// Prints the user as whom the cluster knows this client.
    #[command(after_help = "Example: kv whoami")]
    Whoami,
    /// Shows the nodes and their work, every second until Ctrl-C.
    #[command(after_help = "Example: kv top")]
    Top {
        /// Stop after so many times. In a pipe, as JSON and at the prompt the default is 1.
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
        count: Option<u64>,
    },
    /// Tells where the time of requests goes, and what the slow ones waited for.
    #[command(after_help = "Example: kv why-slow --limit 50")]
    WhySlow {
        /// The most slow requests to print.
        #[arg(long, value_name = "COUNT", default_value_t = 10)]
        limit: usize,
    },
    /// Examines nodes, links, disks, clocks, locks, lag and quorums, and gives advice. Ends with 1 if
    /// there is a warning.
    #[command(after_help = "Example: kv doctor --output json")]
    Doctor,
    /// Measures puts and gets on keys of its own, which it removes at the end.
    #[command(after_help = "Example: kv bench --rate 2000 --time 30s --plot latency.svg")]
    Bench(BenchArgs),
    /// Prints a script that lets a shell complete the commands of kv.
    #[command(after_help = "Example: kv completions bash")]
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Writes a man page for each command into a directory.
    #[command(after_help = "Example: kv man-pages /usr/local/share/man/man1")]
    ManPages {
        /// The directory; it is made if it is missing.
        directory: PathBuf,
    },
    /// About the cluster as a whole.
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
    /// Any bytes, at most 8 KiB.
    pub(crate) key: OsString,
    /// Any bytes, at most 8 MiB.
    #[arg(allow_negative_numbers = true, required_unless_present_any = ["stdin", "file"])]
    pub(crate) value: Option<OsString>,
    /// Take all bytes of standard input as the value.
    #[arg(long, conflicts_with_all = ["value", "file"])]
    pub(crate) stdin: bool,
    /// Take all bytes of a file as the value; - is standard input.
    #[arg(long, value_name = "FILE", conflicts_with = "value")]
    pub(crate) file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) options: PutOptions,
    /// Let the key end with a lease.
    #[arg(long, value_name = "ID", conflicts_with_all = ["ttl", "keep_ttl", "nx", "xx"])]
    pub(crate) lease: Option<kv_client::leases::LeaseId>,
    /// Write only while this token holds this lock; exit code 1 if it does not.
    #[arg(long, value_name = "NAME:TOKEN", conflicts_with_all = ["ttl", "keep_ttl", "nx", "xx"])]
    pub(crate) guard: Option<Guard>,
}

/// A key, and how to read and print it.
#[derive(Debug, ClapArgs)]
pub(crate) struct GetArgs {
    /// The key.
    pub(crate) key: OsString,
    /// Print the bytes of the value and nothing else, no line break either. Without this, a terminal
    /// gets a value that is no plain text as $'...', which can be typed again.
    #[arg(long)]
    pub(crate) raw: bool,
    /// What it held at this version of anything (see `get --output json`), as far back as the nodes
    /// remember.
    #[arg(long, value_name = "VERSION", value_parser = timestamp)]
    pub(crate) at: Option<Timestamp>,
    /// How fresh it must be: linearizable, sequential (what this prompt has seen), or stale: with an
    /// age, as stale:5s. All but the first ask any replica.
    #[arg(long, value_name = "LEVEL", conflicts_with = "at")]
    #[arg(default_value_t = Consistency::Linearizable)]
    pub(crate) consistency: Consistency,
}

/// A command about the cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Prints a line for each node and for each shard: who votes, who leads, what is being moved, and
    /// how many failures it survives.
    #[command(after_help = "Example: kv cluster status --output json")]
    Status,
    /// Prints what a change of the members would move. Nothing is done.
    #[command(after_help = "Example: kv cluster plan add-node")]
    Plan {
        /// The change.
        #[command(subcommand)]
        change: PlanCommand,
    },
    /// Makes a node a member that was started without --peers and waits: gives it an id and a fair
    /// share of the replicas.
    #[command(after_help = "Example: kv cluster add-node 127.0.0.1:7104")]
    AddNode {
        /// Where it listens.
        #[arg(value_name = "HOST:PORT", value_parser = endpoint)]
        address: String,
        /// Do not wait until the shards are moved.
        #[arg(long)]
        no_wait: bool,
    },
    /// Lets a member leave: moves its replicas to the others, then drops it.
    #[command(after_help = "Example: kv cluster remove-node n4")]
    RemoveNode {
        /// Its id.
        #[arg(value_parser = node)]
        id: NodeId,
        /// How.
        #[command(flatten)]
        how: How,
    },
    /// Shrinks the cluster to the members at these addresses: the others leave, one after the other. Does nothing if
    /// there are no more members than addresses.
    #[command(after_help = "Example: kv cluster shrink-to kv1:7101 kv2:7101 kv3:7101")]
    ShrinkTo {
        /// The members that stay; all must answer.
        #[arg(value_name = "HOST:PORT", required = true)]
        addresses: Vec<String>,
        /// Succeed without a change if none of --endpoints accepts connections, as before the first installation.
        #[arg(long)]
        if_running: bool,
    },
    /// Lets a member leave and another one take over its replicas.
    #[command(after_help = "Example: kv cluster replace-node n2 n4")]
    ReplaceNode {
        /// The id of the one that leaves.
        #[arg(value_parser = node)]
        old: NodeId,
        /// The id of the one that takes over.
        #[arg(value_parser = node)]
        new: NodeId,
        /// How.
        #[command(flatten)]
        how: How,
    },
    /// Tells who runs which release, and raises the cluster to the stored forms of the newest one that
    /// all members know. Until then, each node can go back to its earlier release.
    #[command(after_help = "Example: kv cluster upgrade --check")]
    Upgrade {
        /// Only tell, and change nothing.
        #[arg(long)]
        check: bool,
    },
    /// Sets how many replicas each shard has, while the cluster serves: an odd number. With fewer
    /// members there are as many as there can be.
    #[command(after_help = "Example: kv cluster set-replicas 5")]
    SetReplicas {
        /// The number.
        count: u32,
        /// Do not wait until the shards are moved.
        #[arg(long)]
        no_wait: bool,
    },
    /// Hands the leadership of a shard to one of its voters, which keeps it for five minutes.
    #[command(after_help = "Example: kv cluster transfer-leader s3 n2")]
    TransferLeader {
        /// The shard.
        #[arg(value_parser = shard)]
        shard: ShardId,
        /// The id of the node that is to lead.
        #[arg(value_parser = node)]
        node: NodeId,
    },
}

/// A change of the members, to be tried out.
#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum PlanCommand {
    /// If one more node joined.
    #[command(name = "add-node")]
    #[command(after_help = "Example: kv cluster plan add-node")]
    Add,
    /// If a member left.
    #[command(name = "remove-node")]
    #[command(after_help = "Example: kv cluster plan remove-node n4")]
    Remove {
        /// Its id.
        #[arg(value_parser = node)]
        id: NodeId,
    },
    /// If a member left and another one took over its replicas.
    #[command(name = "replace-node")]
    #[command(after_help = "Example: kv cluster plan replace-node n2 n4")]
    Replace {
        /// The id of the one that leaves.
        #[arg(value_parser = node)]
        old: NodeId,
        /// The id of the one that takes over.
        #[arg(value_parser = node)]
        new: NodeId,
    },
}

impl From<PlanCommand> for Change {
    fn from(command: PlanCommand) -> Self {
        match command {
            PlanCommand::Add => Self::Add,
            PlanCommand::Remove { id } => Self::Remove { id },
            PlanCommand::Replace { old, new } => Self::Replace { old, new },
        }
    }
}

/// How a member leaves.
#[derive(Clone, Copy, Debug, ClapArgs)]
pub(crate) struct How {
    /// Also if a shard loses its quorum by it. Such a shard serves nothing until enough of its nodes
    /// return; if their disks are lost, so is what it held.
    #[arg(long)]
    pub(crate) force: bool,
    /// Do not wait until the shards are moved.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// A transaction from a file.
#[derive(Debug, ClapArgs)]
pub(crate) struct TxnArgs {
    /// A line per operation: get, get-for-update, scan, put, delete, cas or a typed one, as at the prompt; - is
    /// standard input. It is committed at its end, and rolled back at a cas that is not applied.
    #[arg(long, value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// How often to run it again if it is aborted; left out: until the time is over.
    #[arg(long, value_name = "COUNT")]
    pub(crate) retries: Option<u32>,
}

/// A batch from a file.
#[derive(Debug, ClapArgs)]
pub(crate) struct BatchArgs {
    /// A line per condition, if-value KEY VALUE, if-version KEY V or if-absent KEY; then a line per
    /// write, put KEY VALUE, delete KEY or a typed update, or get KEY; then perhaps else, and a line for each that is
    /// done if not all conditions hold, with exit code 1. - is standard input.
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
    /// The key must exist at this version (see `get --output json`).
    #[arg(long, value_name = "V", conflicts_with = "absent")]
    version: Option<u64>,
    /// The key must not exist.
    #[arg(long)]
    absent: bool,
    /// KEY OLD NEW; with an option KEY NEW.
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

/// A node's id, as it is printed or as a number alone.
fn node(text: &str) -> Result<NodeId, String> {
    let number = text.strip_prefix('n').unwrap_or(text).parse();
    number.map(NodeId).map_err(|_| "not a node's id, like n2 or 2".to_owned())
}

/// A shard, as it is printed or as a number alone.
fn shard(text: &str) -> Result<ShardId, String> {
    let number = text.strip_prefix('s').unwrap_or(text).parse();
    number.map(ShardId).map_err(|_| "not a shard, like s3 or 3".to_owned())
}

/// One address.
fn endpoint(text: &str) -> Result<String, String> {
    let list = kv_client::parse_endpoints(text).map_err(|error| error.to_string())?;
    <[String; 1]>::try_from(list).map(|[address]| address).map_err(|_| "not one HOST:PORT".into())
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

    #[test]
    fn ids_are_taken_as_they_are_printed() {
        assert_eq!((node("n12"), node("12")), (Ok(NodeId(12)), Ok(NodeId(12))));
        assert_eq!((shard("s0"), shard("3")), (Ok(ShardId(0)), Ok(ShardId(3))));
        for bad in ["", "n", "s1", "-1", "1.5"] {
            assert!(node(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn endpoints_are_lists_and_a_node_has_one_address() {
        let endpoints = |line: &str| Args::try_parse_from(line.split(';')).map(|it| it.endpoints());
        assert_eq!(endpoints("kv;--endpoints;a:1, b:2").unwrap(), ["a:1", "b:2"]);
        assert_eq!(endpoints("kv;--endpoints;a:1;--endpoints;b:2").unwrap(), ["a:1", "b:2"]);
        for wrong in ["", ",", "a", "a:1,b"] {
            assert!(endpoints(&format!("kv;--endpoints;{wrong}")).is_err(), "{wrong}");
        }
        assert_eq!(endpoint("http://a:1/"), Ok("a:1".to_owned()));
        for wrong in ["", "a", "a:1,b:2"] {
            assert!(endpoint(wrong).is_err(), "{wrong}");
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
        assert_eq!((args.limit, args.at), (Some(3), Some(Timestamp(9))));
        for wrong in
            ["kv scan --prefix a --from b", "kv scan --limit 0", "kv scan a", "kv scan --at x"]
        {
            assert!(Args::try_parse_from(wrong.split_whitespace()).is_err(), "{wrong}");
        }
    }
}
