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
    /// The first key.
    #[arg(long, value_name = "KEY", conflicts_with = "prefix")]
    from: Option<OsString>,
    /// The first key that is left out.
    #[arg(long, value_name = "KEY", conflicts_with = "prefix")]
    to: Option<OsString>,
    /// All keys that begin so.
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// How many keys, at most.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) limit: Option<u64>,
    /// From the last key down to the first.
    #[arg(long, short)]
    pub(crate) reverse: bool,
    /// As they were at this version of anything (see `get --output json`), as far back as the nodes
    /// remember (`kv-node start --retention`); left out: as they are.
    #[arg(long, value_name = "VERSION", value_parser = timestamp)]
    pub(crate) at: Option<Timestamp>,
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
    /// The same as --prefix.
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
    /// Also print type, bytes and expiry, behind tabs.
    #[arg(long, short)]
    pub(crate) long: bool,
}

/// The keys to weigh, and their groups.
#[derive(Debug, Args)]
pub(crate) struct SpaceArgs {
    #[command(flatten)]
    pub(crate) selection: Selection,
    /// The number of parts behind the prefix that make a group.
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    pub(crate) depth: u8,
    /// The characters that end a part of a key.
    #[arg(long, value_name = "CHARACTERS", default_value = "/:", value_parser = ascii)]
    pub(crate) separators: String,
    /// The number of groups to print.
    #[arg(long, value_name = "COUNT", default_value_t = 20)]
    pub(crate) top: u16,
}

/// The keys to remove.
#[derive(Debug, Args)]
#[command(override_usage = "kv delete KEY...\n       kv delete --prefix PREFIX [--yes]")]
pub(crate) struct DeleteArgs {
    /// The keys; all of them go at one moment.
    #[arg(value_name = "KEY", required_unless_present = "prefix")]
    pub(crate) keys: Vec<OsString>,
    /// All keys that begin so, in many steps, after a question.
    #[arg(long, conflicts_with = "keys")]
    pub(crate) prefix: Option<OsString>,
    /// Do not ask.
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Remove them only while this token holds this lock; exit code 1 if it does not.
    #[arg(long, value_name = "NAME:TOKEN", conflicts_with = "prefix")]
    pub(crate) guard: Option<super::Guard>,
}

/// The form of a file of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum FileFormat {
    /// An object of JSON in each line.
    #[value(alias = "json")]
    Jsonl,
    /// A table with a header.
    Csv,
    /// The file of Redis and Valkey, with all databases and functions.
    Rdb,
}

/// The oldest server that is to load an RDB file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RdbVersion {
    /// No functions, expiries of fields, or counters of streams.
    #[value(name = "redis-5")]
    Redis5,
    /// Also all releases of Valkey; no expiries of fields.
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
    /// The file, which appears when it is complete; - is standard output.
    #[arg(default_value = "-")]
    pub(crate) file: PathBuf,
    /// The format; left out: CSV or RDB if the name ends with .csv or .rdb, else JSON lines.
    #[arg(long)]
    pub(crate) format: Option<FileFormat>,
    /// The oldest server that is to load the RDB file.
    #[arg(long = "for", value_name = "SERVER", default_value = "redis-7")]
    pub(crate) server: RdbVersion,
    /// Replace the file if it exists.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) scan: ScanArgs,
}

/// The file to import, and the way to read it.
#[derive(Debug, Default, Args)]
pub(crate) struct ImportArgs {
    /// The file; - is standard input.
    pub(crate) file: PathBuf,
    /// The format; left out: as the name or the content says.
    #[arg(long)]
    pub(crate) format: Option<FileFormat>,
    /// The column of the keys, in a file of another program. Further columns are left out.
    #[arg(long, value_name = "COLUMN", requires = "value")]
    pub(crate) key: Option<String>,
    /// The column of the values.
    #[arg(long, value_name = "COLUMN", requires = "key")]
    pub(crate) value: Option<String>,
    /// The file is CSV with two columns, key and value, and without a header.
    #[arg(long, conflicts_with_all = ["key", "format"])]
    pub(crate) no_header: bool,
    /// Go on where an interrupted import of this file has stopped.
    #[arg(long)]
    pub(crate) resume: bool,
    /// Print the records as JSON lines, and store nothing.
    #[arg(long, conflicts_with = "resume")]
    pub(crate) dry_run: bool,
    /// Leave out the keys of an RDB file that are beyond the limits, or of a module.
    #[arg(long)]
    pub(crate) skip_unfit: bool,
}

/// The Redis to copy, and the step of the move.
#[derive(Debug, Args)]
pub(crate) struct MigrateArgs {
    /// Such as redis://USER:PASSWORD@HOST:PORT, or rediss://HOST for TLS; the password may be in REDISCLI_AUTH instead.
    #[arg(value_name = "URL")]
    pub(crate) source: String,
    /// Catch up, compare, and end the migration if both sides are equal; exit code 1 if not.
    #[arg(long)]
    pub(crate) finish: bool,
    /// Only compare, and change nothing; exit code 1 if the sides differ.
    #[arg(long, conflicts_with_all = ["finish", "again"])]
    pub(crate) compare: bool,
    /// Copy all keys again, instead of going on where the last run was.
    #[arg(long)]
    pub(crate) again: bool,
    /// Leave out the keys that are beyond the limits, or of a module.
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
    /// CA certificates (PEM) that verify a rediss:// source, instead of the system's.
    #[arg(long, value_name = "FILE")]
    pub(crate) source_ca: Option<PathBuf>,
    /// Client certificate (PEM), if the source requires one.
    #[arg(long, value_name = "FILE", requires = "source_key")]
    pub(crate) source_cert: Option<PathBuf>,
    /// Private key (PEM) of the client certificate.
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    pub(crate) source_key: Option<PathBuf>,
}

fn ascii(text: &str) -> Result<String, String> {
    text.is_ascii()
        .then(|| text.to_owned())
        .ok_or_else(|| "expected characters of ASCII".to_owned())
}

/// A version.
pub(super) fn timestamp(text: &str) -> Result<Timestamp, String> {
    text.parse().map(Timestamp).map_err(|_| "not a version, like 467142148096000000".to_owned())
}
