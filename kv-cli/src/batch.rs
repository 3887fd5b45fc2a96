//! Batches: the writes of a file at once, perhaps under conditions.
//!
//! Unlike a file of `kv txn`, such a file is no sequence of steps. It has conditions first, then
//! the operations to do if they hold, and behind a line `else` the operations to do otherwise. All
//! of it happens at one moment.

use std::io::Write;

use clap::Subcommand as _;
use kv_client::values::Request;
use kv_client::{Compare, Op, WriteBatch};
use kv_types::id::Timestamp;
use kv_types::txn::OPERATIONS_MAX;
use serde_json::json;

use crate::args::BatchArgs;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::output::{say, text_of, warn};
use crate::session::Session;
use crate::txn::{self, Step};
use crate::values::{Shape, ValueCommand};
use crate::{input, notation, words};

/// The action of a line.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Action {
    Get {
        key: Vec<u8>,
    },
    Put {
        key: Vec<u8>,
        value: Vec<u8>,
    },
    Delete {
        key: Vec<u8>,
    },
    Update(Request),
    /// An update that does nothing unless a condition of its own holds, such as `put --nx`, with its line.
    UpdateIf(Request, usize),
}

/// A line.
enum Line {
    If(Compare),
    Do(Action),
    Else,
}

/// A file.
#[derive(Debug, Default, PartialEq, Eq)]
struct Batch {
    /// All conditions.
    compares: Vec<Compare>,
    /// Actions if they hold.
    then: Vec<Action>,
    /// Actions if they do not; none if the file has no such part.
    otherwise: Option<Vec<Action>>,
}

/// The lines that there are, each with its words.
const FORMS: [(&str, &str); 7] = [
    ("if-value", "KEY VALUE"),
    ("if-version", "KEY V"),
    ("if-absent", "KEY"),
    ("put", "KEY VALUE"),
    ("delete", "KEY"),
    ("get", "KEY"),
    ("else", "empty command"),
];

/// `kv batch`: everything in the file, or nothing.
pub(crate) fn run(
    session: &Session,
    args: &BatchArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let text = input::text(&args.file).map_err(Failure::Usage)?;
    let batch = parse(&text).map_err(Failure::Usage)?;
    if batch == Batch::default() {
        return session.style.print_nothing(&input::without_lines(&args.file, &text), out);
    }
    match batch.writes_alone() {
        Some(writes) => session.style.print_committed(session.client.write_batch(writes)?, out),
        None => run_conditional(session, batch, out),
    }
}

fn run_conditional(
    session: &Session,
    batch: Batch,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let otherwise = batch.otherwise.unwrap_or_default();
    let ops = |actions: &[Action]| actions.iter().cloned().map(Action::into_op).collect();
    let client = &session.client;
    let (result, outputs) = client.wait(client.store().txn_with_outputs(
        batch.compares,
        ops(&batch.then),
        ops(&otherwise),
    ))?;
    let branch = if result.is_met { &batch.then } else { &otherwise };
    let keys = branch.iter().filter_map(Action::read_key);
    for (key, found) in keys.zip(&result.found) {
        session.style.print_found(key, found.as_ref(), out)?;
    }
    let lines = branch.iter().filter_map(|action| {
        if let Action::UpdateIf(_, line) = action { Some(*line) } else { None }
    });
    let skipped = lines.zip(outputs).filter(|(_, output)| *output == false.into());
    let not_applied: Vec<usize> = skipped.map(|(line, _)| line).collect();
    for line in &not_applied {
        warn(
            session,
            &format!(
                "line {line} was not applied, but the rest of the batch was; to make the whole batch depend on a key, \
             use if-absent, if-version or if-value"
            ),
        );
    }
    print_end(session, (result.is_met, &not_applied), result.version, out)
}

/// Tells which branch was done.
fn print_end(
    session: &Session,
    (is_met, not_applied): (bool, &[usize]),
    version: Option<Timestamp>,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    match (session.style.format, version) {
        (Format::Json, version) => {
            let version = version.map(text_of);
            let mut answer = json!({ "committed": true, "met": is_met, "version": version });
            if !not_applied.is_empty() {
                answer["not_applied"] = json!(not_applied);
            }
            writeln!(out, "{answer}")?;
        }
        (Format::Text, Some(version)) => writeln!(out, "committed, version {version}")?,
        (Format::Text, None) if is_met => writeln!(out, "committed")?,
        (Format::Text, None) => {}
    }
    if is_met {
        return Ok(ExitCode::Done);
    }
    if session.style.format == Format::Text {
        say("the conditions do not hold");
    }
    Ok(ExitCode::No)
}

impl Action {
    fn into_op(self) -> Op {
        match self {
            Self::Get { key } => Op::get(key),
            Self::Put { key, value } => Op::put(key, value),
            Self::Delete { key } => Op::delete(key),
            Self::Update(request) => Op::update(request),
            Self::UpdateIf(request, _) => Op::separate(request),
        }
    }

    fn read_key(&self) -> Option<&[u8]> {
        match self {
            Self::Get { key } => Some(key),
            Self::Put { .. } | Self::Delete { .. } | Self::Update(_) | Self::UpdateIf(..) => None,
        }
    }
}

impl Batch {
    /// Its writes, if it is nothing else.
    fn writes_alone(&self) -> Option<WriteBatch> {
        if !self.compares.is_empty() || self.otherwise.is_some() {
            return None;
        }
        let mut batch = WriteBatch::new();
        for action in self.then.iter().cloned() {
            match action {
                Action::Get { .. } | Action::UpdateIf(..) => return None,
                Action::Put { key, value } => batch.put(key, value),
                Action::Delete { key } => batch.delete(key),
                Action::Update(request) => batch.update(request),
            };
        }
        Some(batch)
    }

    /// Takes one more line. Each part is limited here; together with the compared keys the client
    /// checks the limit.
    fn add(&mut self, line: Line) -> Result<(), String> {
        match (line, &mut self.otherwise) {
            (Line::If(compare), None) if self.then.is_empty() => self.compares.push(compare),
            (Line::If(_), _) => return Err("conditions must come before operations".into()),
            (Line::Do(action), None) => self.then.push(action),
            (Line::Do(action), Some(otherwise)) => otherwise.push(action),
            (Line::Else, Some(_)) => return Err("a batch can have only one 'else'".into()),
            (Line::Else, None) if self.compares.is_empty() => {
                return Err("'else' requires at least one condition before it".into());
            }
            (Line::Else, None) => self.otherwise = Some(vec![]),
        }
        let otherwise_count = self.otherwise.as_ref().map_or(0, Vec::len);
        let count = self.compares.len().max(self.then.len()).max(otherwise_count);
        if count > OPERATIONS_MAX {
            return Err(format!("more than {OPERATIONS_MAX} operations"));
        }
        Ok(())
    }
}

fn parse(text: &str) -> Result<Batch, String> {
    let mut batch = Batch::default();
    for (line, text) in input::lines(text) {
        let parsed = parse_line(text, line).and_then(|parsed| batch.add(parsed));
        parsed.map_err(|error| format!("line {line}: {error}"))?;
    }
    Ok(batch)
}

fn parse_line(text: &str, number: usize) -> Result<Line, String> {
    let words = words::split_without_options(text)?;
    let bytes_at = |at: usize| words.get(at).map_or(0, Vec::len);
    kv_transfer::record::check_sizes(bytes_at(1), bytes_at(2))?;
    let line = match words.iter().map(Vec::as_slice).collect::<Vec<_>>()[..] {
        [b"put" | b"set", key, value] => {
            Line::Do(Action::Put { key: key.into(), value: value.into() })
        }
        [b"delete" | b"del" | b"rm", key] => Line::Do(Action::Delete { key: key.into() }),
        [b"get", key] => Line::Do(Action::Get { key: key.into() }),
        [b"if-value", key, value] => Line::If(Compare::value(key.to_vec(), value.to_vec())),
        [b"if-version", key, version] => {
            let version = str::from_utf8(version).ok().and_then(|version| version.parse().ok());
            let version = version.map(Timestamp).ok_or("the version must be a number")?;
            Line::If(Compare::version(key.to_vec(), version))
        }
        [b"if-absent", key] => Line::If(Compare::absent(key.to_vec())),
        [b"else"] => Line::Else,
        [b"put" | b"set", _, _, [b'-', b'-', ..], ..] => Line::Do(update(text, number)?),
        [verb, ..] if str::from_utf8(verb).is_ok_and(ValueCommand::has_subcommand) => {
            Line::Do(update(text, number)?)
        }
        _ => return Err(complaint(words.first().map_or(b"", Vec::as_slice))),
    };
    Ok(line)
}

/// A typed update, in the words of the prompt.
fn update(text: &str, number: usize) -> Result<Action, String> {
    let conditions = ["--nx", "--xx", "--gt", "--lt"];
    let has_condition =
        words::split(text)?.iter().any(|word| conditions.iter().any(|it| word == it));
    match txn::parse_line(text)? {
        Step::Typed(job) if has_condition && job.shape == Shape::Applied => {
            Ok(Action::UpdateIf(job.request, number))
        }
        Step::Typed(job) if job.request.is_update() => Ok(Action::Update(job.request)),
        Step::Guarded(..) => Err("a guard applies to the whole batch; run 'batch --guard'".into()),
        Step::Leased(..) => Err("a batch cannot attach keys to a lease; use 'txn --file'".into()),
        _ => Err("a batch can update data types but cannot print their results; use 'txn --file'"
            .to_owned()),
    }
}

/// The message for a wrong line that begins with `verb`.
fn complaint(verb: &[u8]) -> String {
    let verb = notation::shown(verb);
    if let Some((_, words)) = FORMS.iter().find(|(known, _)| *known == verb) {
        return format!("{verb} takes {words}; put text that contains spaces in quotes");
    }
    let forms = FORMS.map(|(verb, _)| verb).join(", ");
    format!("'{verb}' is not allowed in a batch; expected {forms}")
}

#[cfg(test)]
mod tests {
    use kv_types::op::KEY_BYTES_MAX;

    use super::*;

    fn put(key: &str, value: &str) -> Action {
        Action::Put { key: key.into(), value: value.into() }
    }

    #[test]
    fn a_file_has_conditions_and_two_branches() {
        let text = "# take it\nif-absent lock\nif-value state 'all idle'\nif-version n 7\n\
                     put lock -1\ndelete state\nelse\nget lock\n";
        let expected = Batch {
            compares: vec![
                Compare::absent("lock"),
                Compare::value("state", "all idle"),
                Compare::version("n", Timestamp(7)),
            ],
            then: vec![put("lock", "-1"), Action::Delete { key: "state".into() }],
            otherwise: Some(vec![Action::Get { key: "lock".into() }]),
        };
        assert_eq!(parse(text), Ok(expected));
    }

    #[test]
    fn writes_alone_are_a_plain_batch() {
        let mut batch = WriteBatch::new();
        batch.put("a", "1").delete("b");
        let written = parse("put a 1\ndelete b\n").map(|parsed| parsed.writes_alone());
        assert_eq!(written, Ok(Some(batch)));
        for other in ["put a 1\nget b\n", "if-absent a\nput a 1\n"] {
            assert_eq!(parse(other).map(|parsed| parsed.writes_alone()), Ok(None));
        }
    }

    #[track_caller]
    fn check_wrong(file: &str, expected: &str) {
        let error = parse(file).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }

    #[test]
    fn a_wrong_line_is_named() {
        check_wrong("put a\n", "line 1: put takes KEY VALUE; put text");
        check_wrong("put a b c\n", "line 1: put takes KEY VALUE; put text");
        check_wrong("put a 1\ncas a 1 2\n", "line 2: 'cas' is not allowed in a batch");
        check_wrong("if-absent a b\n", "line 1: if-absent takes KEY");
        check_wrong("if-version a x\n", "line 1: the version must be a number");
        check_wrong("put a 1\nif-absent b\n", "line 2: conditions must come before");
        check_wrong("if-absent a\nelse\nif-absent b\n", "line 3: conditions must come before");
        check_wrong("put a 1\nelse\n", "line 2: 'else' requires");
        check_wrong("if-absent a\nelse\nelse\n", "line 3: a batch can have only one 'else'");
        check_wrong("put 'a 1\n", "line 1: a quote is not closed");
        let long = format!("put a 1\ndelete {}", "k".repeat(KEY_BYTES_MAX + 1));
        check_wrong(&long, "line 2: 8193 bytes of key exceed");
        let many = "delete a\n".repeat(OPERATIONS_MAX + 1);
        check_wrong(&many, "line 100001: more than 100000 operations");
        let many_else = ["if-absent a\nelse\n", &many].concat();
        check_wrong(&many_else, "line 100003: more than 100000 operations");
        let many_conditions = "if-absent a\n".repeat(OPERATIONS_MAX + 1);
        check_wrong(&many_conditions, "line 100001: more than 100000 operations");
    }

    #[test]
    fn each_branch_may_have_as_many_operations_as_a_transaction() {
        let most = "get a\n".repeat(OPERATIONS_MAX);
        let file = ["if-absent a\n", &most, "else\n", &most].concat();
        let batch = parse(&file).unwrap();
        assert_eq!(batch.then.len(), OPERATIONS_MAX);
        assert_eq!(batch.otherwise.map(|otherwise| otherwise.len()), Some(OPERATIONS_MAX));
    }
}
