//! Arguments of the commands on many keys.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use kv_client::blocking::{Keys, Snapshot};
use kv_types::id::Timestamp;
use kv_types::op::KeyRange;

/// A range of keys, and when.
#[derive(Debug, Args)]
pub(crate) struct ScanArgs {
    /// Start of the key range (inclusive).
    #[arg(long, value_name = "KEY", conflicts_with = "prefix")]
    from: Option<OsString>,
    /// End of the key range (exclusive).
    #[arg(long, value_name = "KEY", conflicts_with = "prefix")]
    to: Option<OsString>,
    /// Select the keys with this prefix.
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// Maximum number of keys.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) limit: Option<u64>,
    /// Use descending order.
    #[arg(long, short)]
    pub(crate) reverse: bool,
    /// Read from a past snapshot: an age such as 5m, a time such as 2030-01-31T12:00:00Z, or the version of a write
    /// (see 'kv get --output json'). It must be within the retention period ('kv-node start --retention').
    #[arg(long, value_name = "WHEN")]
    pub(crate) at: Option<crate::at::At>,
}

impl ScanArgs {
    /// The prefix; empty if the range has none.
    pub(crate) fn prefix(&self) -> &[u8] {
        self.prefix.as_deref().unwrap_or_default().as_encoded_bytes()
    }

    /// The listing that the options name, without their limit.
    pub(crate) fn keys(&self, snapshot: &Snapshot) -> Keys {
        let keys = snapshot.keys(self.range());
        if self.reverse { keys.backward() } else { keys }
    }

    /// The range that the options name.
    pub(crate) fn range(&self) -> KeyRange {
        let key = |option: &Option<OsString>| option.clone().map(OsString::into_vec);
        if let Some(prefix) = key(&self.prefix) {
            return KeyRange::prefix(prefix);
        }
        match (key(&self.from), key(&self.to)) {
            (None, None) => KeyRange::from(..),
            (Some(from), None) => KeyRange::from(from..),
            (None, Some(to)) => KeyRange::from(..to),
            (Some(from), Some(to)) => KeyRange::from(from..to),
        }
    }
}

/// A range whose prefix needs no option.
#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// Key prefix. Equivalent to --prefix.
    #[arg(value_name = "PREFIX", conflicts_with_all = ["prefix", "from", "to"])]
    beginning: Option<OsString>,
    #[command(flatten)]
    scan: ScanArgs,
}

impl From<Selection> for ScanArgs {
    fn from(Selection { beginning, scan }: Selection) -> Self {
        Self { prefix: beginning.or(scan.prefix), ..scan }
    }
}

/// The keys to list.
#[derive(Debug, Args)]
pub(crate) struct KeysArgs {
    #[command(flatten)]
    pub(crate) selection: Selection,
    /// Also print each key's type, size in bytes and expiry time, separated by tabs.
    #[arg(long, short)]
    pub(crate) long: bool,
}

/// The keys to weigh, and their groups.
#[derive(Debug, Args)]
pub(crate) struct SpaceArgs {
    #[command(flatten)]
    pub(crate) selection: Selection,
    /// Group keys by this many segments after the prefix.
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    pub(crate) depth: u8,
    /// Characters that separate the segments of a key.
    #[arg(long, value_name = "CHARACTERS", default_value = "/:", value_parser = ascii)]
    pub(crate) separators: String,
    /// Number of groups to show.
    #[arg(long, value_name = "COUNT", default_value_t = 20)]
    pub(crate) top: u16,
}

/// The keys to remove.
#[derive(Debug, Args)]
#[command(override_usage = "kv delete KEY...\n       kv delete --prefix PREFIX [--yes]")]
pub(crate) struct DeleteArgs {
    /// Keys to delete atomically.
    #[arg(value_name = "KEY", required_unless_present = "prefix")]
    pub(crate) keys: Vec<OsString>,
    /// Delete all keys with this prefix, after asking for confirmation. This is not atomic.
    #[arg(long, conflicts_with = "keys")]
    pub(crate) prefix: Option<OsString>,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

/// The form of a file of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum FileFormat {
    /// JSON Lines: one object per line.
    #[value(alias = "json")]
    Jsonl,
    /// CSV with a header row.
    Csv,
    /// Redis or Valkey RDB file, including all databases and functions.
    Rdb,
}

/// The oldest server that is to load an RDB file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RdbVersion {
    /// Does not support functions, hash field TTLs or stream counters.
    #[value(name = "redis-5")]
    Redis5,
    /// Also loads in every Valkey release. Does not support hash field TTLs.
    #[value(name = "redis-7")]
    Redis7,
    #[value(name = "redis-7.4")]
    Redis74,
    #[value(name = "valkey-9")]
    Valkey9,
}

impl FileFormat {
    /// The format that the name of a file promises.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        Self::from_str(path.extension()?.to_str()?, true).ok()
    }
}

/// The keys to export, and the file.
#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// Output file, or - for standard output. The file appears only when it is complete.
    #[arg(default_value = "-")]
    pub(crate) file: PathBuf,
    /// File format. Default: CSV for .csv, RDB for .rdb, and JSON Lines otherwise.
    #[arg(long)]
    pub(crate) format: Option<FileFormat>,
    /// Oldest server version that must be able to load the RDB file.
    #[arg(long = "for", value_name = "SERVER", default_value = "redis-7")]
    pub(crate) server: RdbVersion,
    /// Overwrite the file if it exists.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) scan: ScanArgs,
}

/// The file to import, and the way to read it.
#[derive(Debug, Default, Args)]
pub(crate) struct ImportArgs {
    /// Input file, or - for standard input.
    pub(crate) file: PathBuf,
    /// File format. Default: detected from the file's name or content.
    #[arg(long)]
    pub(crate) format: Option<FileFormat>,
    /// Load each line as a row of this SQL table. A missing table is created with inferred column types.
    #[arg(long, value_name = "NAME", group = "keyed", conflicts_with_all = ["no_header", "skip_unfit"])]
    pub(crate) table: Option<String>,
    /// Column to read keys from. Default for a new table: 'id', 'key', or else the first column.
    #[arg(long, value_name = "COLUMN", requires = "keyed")]
    pub(crate) key: Option<String>,
    /// Column to read values from. Columns other than the key and value are ignored.
    #[arg(long, value_name = "COLUMN", group = "keyed", requires = "key")]
    pub(crate) value: Option<String>,
    /// With --table, read CSV numbers that are written like 1.234,5.
    #[arg(long, requires = "table", conflicts_with = "value")]
    pub(crate) decimal_comma: bool,
    /// Read CSV that has no header row and two columns: key and value.
    #[arg(long, conflicts_with_all = ["key", "format"])]
    pub(crate) no_header: bool,
    /// How to read double quotes in CSV. Default: as in RFC 4180, but a tab- or pipe-separated file that can be read
    /// either way is rejected.
    #[arg(long, value_name = "MODE")]
    pub(crate) quotes: Option<Quotes>,
    /// Give keys without an expiry no TTL, even if the keyspace has a default TTL.
    #[arg(long)]
    pub(crate) no_default_ttl: bool,
    /// Resume an interrupted import of this file.
    #[arg(long)]
    pub(crate) resume: bool,
    /// Print the records as JSON Lines without importing them.
    #[arg(long, conflicts_with = "resume")]
    pub(crate) dry_run: bool,
    /// Skip RDB keys that exceed this store's limits or have a module type.
    #[arg(long)]
    pub(crate) skip_unfit: bool,
}

/// The meaning of a double quote at the start of a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Quotes {
    /// It starts a quoted cell, which can contain delimiters and line breaks.
    Csv,
    /// It is text like any other.
    Literal,
}

/// The server to copy, and the step of the move.
#[derive(Debug, Args)]
pub(crate) struct MigrateArgs {
    /// Source URL: redis://USER:PASSWORD@HOST:PORT, or rediss://HOST for TLS. You can also pass the
    /// password in REDISCLI_AUTH.
    /// For etcd, use etcd://USER:PASSWORD@HOST:PORT,HOST:PORT or etcds://, and ETCDCTL_PASSWORD.
    #[arg(value_name = "URL")]
    pub(crate) source: String,
    /// Catch up, compare both sides, and complete the migration if they match. Exits with 1 if they
    /// differ.
    #[arg(long)]
    pub(crate) finish: bool,
    /// Compare both sides without changing anything. Exits with 1 if they differ.
    #[arg(long, conflicts_with_all = ["finish", "again"])]
    pub(crate) compare: bool,
    /// Copy all keys again instead of resuming the previous run.
    #[arg(long)]
    pub(crate) again: bool,
    /// Skip keys that exceed this store's limits or have a module type.
    #[arg(long)]
    pub(crate) skip_unfit: bool,
    /// Migrate only this database, and no functions. The cluster's other databases may be in use.
    #[arg(long, value_name = "NUMBER")]
    pub(crate) database: Option<u64>,
    /// Copy with SCAN and DUMP, and do not follow writes. This is automatic if the source rejects PSYNC.
    #[arg(long, conflicts_with = "compare")]
    pub(crate) scan: bool,
    /// Copy again, and delete all keys and functions that the source lacks, whoever wrote them.
    #[arg(long, conflicts_with = "compare")]
    pub(crate) delete_extra: bool,
    /// Succeed even if etcd was written during the copy. Use this for a first copy that shortens the final one.
    #[arg(long, conflicts_with = "compare")]
    pub(crate) pre_copy: bool,
    /// The user who can renew the leases that are copied from etcd. Required if the cluster has users.
    #[arg(long, value_name = "USER")]
    pub(crate) lease_owner: Option<String>,
    #[command(flatten)]
    pub(crate) tls: SourceTls,
}

/// The certificates for a Redis or etcd server.
#[derive(Debug, Args)]
pub(crate) struct SourceTls {
    /// CA certificates (PEM) that verify a rediss:// or etcds:// server, instead of the system's.
    #[arg(long, value_name = "FILE")]
    pub(crate) source_ca: Option<PathBuf>,
    /// Client certificate (PEM), if that server requires one.
    #[arg(long, value_name = "FILE", requires = "source_key")]
    pub(crate) source_cert: Option<PathBuf>,
    /// Private key (PEM) of the client certificate.
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    pub(crate) source_key: Option<PathBuf>,
}

fn ascii(text: &str) -> Result<String, String> {
    text.is_ascii().then(|| text.to_owned()).ok_or_else(|| "expected ASCII characters".to_owned())
}

/// A version.
pub(super) fn timestamp(text: &str) -> Result<Timestamp, String> {
    text.parse()
        .map(Timestamp)
        .map_err(|_| "expected a version such as 467142148096000000".to_owned())
}
