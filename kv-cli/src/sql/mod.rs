//! `kv sql`: statements from the command line or a file. [`prompt`] takes them from a person, and [`rows`] prints.

mod prompt;
mod rows;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _, Write};
use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;

use kv_client::blocking;
use kv_client::sql::{Error, Scalar, Statement, statements};

use crate::args::{RowFormat, SqlArgs};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::input;
use crate::output::{counted, warn};
use crate::session::Session;

pub(crate) fn run(
    session: &Session,
    args: SqlArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let usual: RowFormat =
        if session.style.format == Format::Json { RowFormat::Jsonl } else { RowFormat::Table };
    let parameters: Vec<Scalar> =
        args.parameters.into_iter().map(|it| Scalar::Text(it.into_vec().into())).collect();
    let mut runner = Runner {
        session,
        sql: session.client.sql(),
        format: args.format.unwrap_or(usual),
        parameters,
    };
    let file: &Path = args.file.as_deref().unwrap_or_else(|| Path::new("-"));
    let text: String = match args.statements {
        Some(text) => text,
        None if session.is_prompt && file == Path::new("-") => {
            return Err(Failure::Usage(
                "standard input is already used for commands; pass a statement, or run 'kv sql' \
                 separately"
                    .to_owned(),
            ));
        }
        None if args.file.is_none() && io::stdin().is_terminal() => {
            return prompt::run(runner, out);
        }
        None => input::text(file).map_err(Failure::Usage)?,
    };
    Ok(runner.script(&text, true, out))
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Store(error) => Self::Client(error),
            error => Self::Mistyped {
                what: error.to_string(),
                next: Some("See 'kv sql --help'.".into()),
            },
        }
    }
}

struct Runner<'a> {
    session: &'a Session,
    sql: blocking::Session,
    format: RowFormat,
    parameters: Vec<Scalar>,
}

impl Runner<'_> {
    /// Warns if the export of a table has printed NULL for values that its columns cannot read. Importing it again
    /// would erase them. The rows are out, so a failure to check is ignored.
    fn warn_of_lost_values(&mut self, statement: &Statement, columns: &BTreeSet<String>) {
        let is_export: bool = self.format != RowFormat::Table && !self.sql.is_in_transaction();
        let Some(table) = statement.exported_table().filter(|_| is_export && !columns.is_empty())
        else {
            return;
        };
        let name = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
        let counts: Vec<String> =
            columns.iter().map(|it| format!("count(unreadable({}))", name(it))).collect();
        let query: String = format!("SELECT {} FROM {}", counts.join(", "), name(table));
        let rows = self.sql.query(&query, &[]).and_then(blocking::Rows::all).unwrap_or_default();
        for (column, count) in columns.iter().zip(rows.concat()) {
            if let Scalar::Integer(count @ 1..) = count {
                let values: String = counted(count.unsigned_abs(), "value");
                let advice = "use 'kv export' for a complete copy";
                warn(
                    self.session,
                    &format!("column '{column}' cannot read {values}, exported as NULL; {advice}"),
                );
            }
        }
    }

    /// Runs the statements of a text up to the first error, which it reports. With `is_last` no transaction may stay
    /// open.
    fn script(&mut self, text: &str, is_last: bool, out: &mut dyn Write) -> ExitCode {
        let (mut running, mut committed_count): (Option<Statement>, u64) = (None, 0);
        let mut remaining = statements(text).flatten();
        let result = self.check(text, is_last).and_then(|()| {
            remaining.try_for_each(|statement| {
                let statement: &Statement = running.insert(statement);
                let parameters: &[Scalar] =
                    if statement.parameter_count() == 0 { &[] } else { &self.parameters };
                let answer: blocking::Rows = match self.sql.run(statement, parameters) {
                    Err(error @ Error::Interrupted) if statement.creates_index() => {
                        let next: &str = "Run the statement again to finish building the index, or drop the index.";
                        return Err(Failure::from(error).after("starting the index", next));
                    }
                    answer => answer?,
                };
                committed_count +=
                    u64::from(statement.is_change() && !self.sql.is_in_transaction());
                let with_nulls: BTreeSet<String> = rows::print(self, answer, out)?;
                self.warn_of_lost_values(statement, &with_nulls);
                Ok(())
            })
        });
        let failure: Failure = match result {
            Ok(()) if is_last && self.sql.is_in_transaction() => Failure::Usage(
                "the statements end without COMMIT, so their transaction is rolled back".to_owned(),
            ),
            Ok(()) => return ExitCode::Done,
            // An output error counts as "carried out", and a closed pipe even as success.
            Err(Failure::Output(error)) if remaining.any(|statement| statement.is_change()) => {
                Failure::Usage(format!(
                    "the output failed, so later statements did not run: {error}"
                ))
            }
            Err(failure) => failure,
        };
        // A mistake tells its own line.
        let has_lines: bool = text.trim().contains('\n') && matches!(failure, Failure::Client(_));
        let line: Option<usize> = running.filter(|_| has_lines).map(|statement| statement.line());
        let failure: Failure = match failure {
            cause if committed_count > 0 && !matches!(cause, Failure::Output(_)) => {
                Failure::Partly {
                    cause: cause.into(),
                    done: counted(committed_count, "committed change"),
                    next: "Fix the error, then run the remaining statements. Use BEGIN and COMMIT \
                           to apply statements atomically.",
                }
            }
            failure => failure,
        };
        failure.report("sql", self.session.style.format, line.or(self.session.line));
        failure.exit_code()
    }

    /// Finds the mistakes that show before anything runs.
    fn check(&self, text: &str, is_last: bool) -> Result<(), Failure> {
        let mut most: Option<usize> = None;
        for statement in statements(text) {
            most = most.max(Some(statement.map_err(Error::from)?.parameter_count()));
        }
        match most {
            None if is_last => {
                self.session.remark("kv: no statement was given: there is nothing to do")
            }
            Some(0) if is_last && !self.parameters.is_empty() => {
                return Err(Failure::Usage(
                    "--param was given, but no statement has a ? placeholder".to_owned(),
                ));
            }
            _ => {}
        }
        Ok(())
    }
}
