//! The command line and the exit codes.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use bytesize::ByteSize;
use clap::{Parser, Subcommand};
use kv_check::transactions::Level;
use kv_check::{
    BUDGET_STEPS_DEFAULT, Finding, HistoryFormat, HistoryModel, Options, Reading, Stop, Verdict,
};

/// Check a recorded history for linearizability (key-value stores, registers, strings, queues, stacks, sets, locks)
/// or for a transaction isolation level.
///
/// Exit codes: 0 the history is valid; 1 violation found; 2 bad arguments or malformed history, nothing was checked;
/// 3 I/O error; 4 unknown: the search budget ran out, part of the history could not be checked, or
/// it has fewer successes than --min-ok;
/// 5 internal error: an order that the checker found failed verification; 6 the custom model failed.
#[derive(Debug, Parser)]
#[command(name = "kv-check", version)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct Arguments {
    /// Something else than to check a history.
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    /// Print one JSON object instead of text.
    #[arg(long)]
    pub(crate) json: bool,
    /// The history's format: operations, json-lines, porcupine-kv, jepsen-log, jepsen-edn, violin, unit-json,
    /// plume or awdit. Default: detected from the first lines.
    #[arg(long, value_name = "FORMAT")]
    pub(crate) format: Option<HistoryFormat>,
    /// The built-in data model, such as cas-register, set-full or list-append; an unknown name
    /// lists all models. Default: detected from the events.
    #[arg(long, value_name = "NAME")]
    pub(crate) model: Option<HistoryModel>,
    /// Check against your own model: a shell command that reads and writes lines of JSON.
    #[arg(long, value_name = "COMMAND", conflicts_with_all = ["model", "initial", "total", "level"])]
    pub(crate) model_command: Option<String>,
    /// Time limit for each answer of that command. Its start may take six times as long.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "10s", requires = "model_command")]
    pub(crate) model_timeout: Duration,
    /// A field that does not matter for the verdict. Can be repeated.
    #[arg(long, value_name = "NAME")]
    ignore_field: Vec<String>,
    /// In a Jepsen history, a read of nil means that the register was empty, never that the result is unknown.
    #[arg(long)]
    nil_is_absent: bool,
    /// Skip and count unrecognized events instead of exiting with an error. Parts that cannot be checked
    /// no longer make the verdict unknown.
    #[arg(long)]
    pub(crate) skip_unknown: bool,
    /// Initial value of all keys in JSON lines, and of Jepsen registers. Default: absent.
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    initial: Option<String>,
    /// Expected total balance in a bank history. Default: the total of the first read.
    #[arg(long, value_name = "SUM", allow_hyphen_values = true)]
    total: Option<i64>,
    /// The isolation level to check, from read-uncommitted to
    /// strict-serializable. Default: strict-serializable, or strong-session-serializable if the history
    /// does not say when transactions ran.
    #[arg(long, value_name = "LEVEL")]
    pub(crate) level: Option<Level>,
    /// Maximum search steps per key, in addition to one per operation. Default: 5,000,000, or no
    /// limit if --budget is given.
    #[arg(long, value_name = "STEPS")]
    budget_steps: Option<u64>,
    /// Time limit for the check, excluding parsing, such as 500ms, 10s, 2m.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) budget: Option<Duration>,
    /// Approximate memory limit of a search, in addition to the history itself, such as 2GiB.
    #[arg(long, value_name = "SIZE", default_value = "256MiB")]
    pub(crate) memory: ByteSize,
    /// Write an HTML timeline of the operations that explains any violation.
    #[arg(long, value_name = "FILE.html")]
    pub(crate) report: Option<PathBuf>,
    /// Write the operation orders that prove the history valid, as JSON lines.
    #[arg(long, value_name = "FILE")]
    pub(crate) witness: Option<PathBuf>,
    /// Exit with 4 if a history has fewer successful operations than this, because it proves too little.
    #[arg(long, value_name = "N", default_value_t = 0, overrides_with = "min_ok")]
    pub(crate) min_ok: usize,
    /// History files, test directories that contain one, or - for standard input. Files with one
    /// record per operation form one history. Others are checked separately, and the worst result is the exit code.
    #[arg(required = true, value_name = "HISTORY")]
    pub(crate) histories: Vec<PathBuf>,
}

impl Arguments {
    /// How the history is to be read.
    pub(crate) fn reading(&self) -> Reading {
        let mut reading = Reading::default();
        (reading.format, reading.model) = (self.format, self.model);
        (reading.initial, reading.total) = (self.initial.clone(), self.total);
        reading.skips_unknown = self.skip_unknown;
        reading.ignored_fields.clone_from(&self.ignore_field);
        reading.nil_is_absent = self.nil_is_absent;
        reading.has_custom_model = self.model_command.is_some();
        reading
    }

    /// The same without what is not understood.
    pub(crate) fn lenient_reading(&self) -> Reading {
        let mut reading = self.reading();
        reading.skips_unknown = true;
        reading
    }

    /// The limits of the check; `stop` ends it.
    pub(crate) fn options(&self, stop: Stop, level: Level) -> Options {
        let without_time = || self.budget.is_none().then_some(BUDGET_STEPS_DEFAULT);
        Options { budget_steps: self.budget_steps.or_else(without_time), stop, level }
    }
}

fn duration(text: &str) -> Result<Duration, String> {
    let digits = text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let unit = match unit {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        _ => return Err("expected a number and ms, s or m, such as 10s".to_owned()),
    };
    let milliseconds = number.parse().ok().and_then(|number: u64| number.checked_mul(unit));
    let milliseconds = milliseconds.ok_or("expected a number within range")?;
    Ok(Duration::from_millis(milliseconds))
}

/// What else there is to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Check a list of histories and compare the results with their expected verdicts.
    ///
    /// Exit codes: 0 no mismatch; 1 at least one mismatch; 3 a file cannot be read.
    Verify {
        /// CSV file with the columns path, format and expected_verdict.
        manifest: PathBuf,
    },
}

/// All exit codes of the program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The history is linearizable.
    Holds = 0,
    /// The history is not linearizable.
    Violated = 1,
    /// The arguments or the history make no sense; also what the argument parser exits with.
    Usage = 2,
    /// A file or a stream failed.
    Io = 3,
    /// The budget of steps or of time is spent, or something could not be checked.
    Unknown = 4,
    /// The checker contradicted itself.
    Internal = 5,
    /// The custom model crashed, hung or contradicted itself.
    Model = 6,
}

impl Exit {
    /// What a finding ends the program with. A checker that has a defect says so, whatever else it
    /// found.
    pub(crate) fn of(finding: &Finding) -> Self {
        match finding.verdict() {
            _ if !finding.flaws().is_empty() => Self::Internal,
            Verdict::Holds => Self::Holds,
            Verdict::Violated => Self::Violated,
            Verdict::Unknown => Self::Unknown,
        }
    }
}

impl Exit {
    /// The result of two histories. A violation is certain, so only a defect of the checker outweighs it.
    pub(crate) fn worse(self, other: Self) -> Self {
        let worst_first =
            [Self::Internal, Self::Violated, Self::Model, Self::Usage, Self::Io, Self::Unknown];
        worst_first.into_iter().find(|exit| [self, other].contains(exit)).unwrap_or(Self::Holds)
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

#[cfg(test)]
mod tests {
    //! What would go wrong: a checker that is wrong ends like one that is right.

    use super::*;
    use kv_check::transactions::{TxnHistory, check_transactions};
    use kv_check::{Format, History, Model};

    const EXITS: [(Verdict, Exit); 3] = [
        (Verdict::Holds, Exit::Holds),
        (Verdict::Violated, Exit::Violated),
        (Verdict::Unknown, Exit::Unknown),
    ];

    /// Each kind of finding that has flaws, with this verdict and these flaws.
    fn findings(verdict: Verdict, flaws: &[String]) -> [Finding; 3] {
        let mut keys = kv_check::check(&History::new(Model::Kv));
        (keys.verdict, keys.flaws) = (verdict, flaws.to_vec());
        let queue = Format::Violin.read("[1] call dequeue\n[1] return empty\n");
        let queue = queue.expect("a history").check(&Options::default());
        let Finding::Objects(mut objects) = queue else { panic!("a queue is an object") };
        (objects.verdict, objects.flaws) = (verdict, flaws.to_vec());
        let mut transactions = check_transactions(&TxnHistory::new(), &Options::default());
        (transactions.verdict, transactions.flaws) = (verdict, flaws.to_vec());
        let transactions = Finding::Transactions(Box::new(transactions));
        [Finding::Keys(Box::new(keys)), Finding::Objects(objects), transactions]
    }

    #[test]
    fn a_defect_of_the_checker_has_an_exit_code_of_its_own() {
        for (verdict, exit) in EXITS {
            for finding in findings(verdict, &[]) {
                assert_eq!(Exit::of(&finding), exit, "{finding}");
                assert!(!finding.to_string().contains("ERROR"), "{finding}");
            }
            for finding in findings(verdict, &["the order of x".to_owned()]) {
                assert_eq!(Exit::of(&finding) as u8, 5, "{finding}");
                let told = "INTERNAL ERROR of the checker, please report it: the order of x\n";
                assert!(finding.to_string().contains(told), "{finding}");
            }
        }
        assert_eq!(ExitCode::from(Exit::Internal), ExitCode::from(5));
    }
}
