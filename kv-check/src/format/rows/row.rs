//! The fields of one row. A field is used, known to be a comment, or rejected.

use super::table::Cells;
use super::value::plain;
use crate::format::events::at_line;
use crate::parse::ParseError;
use crate::report::shortened;
use crate::timeline::Time;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Field {
    Client,
    Start,
    End,
    Key,
    Op,
    Input,
    Output,
    Status,
    Error,
    Fault,
    /// A field that says nothing about the operation's effect.
    Comment,
}

impl Field {
    /// Accepts the spellings of common languages, such as `ClientId` and `start_ns`, and the names of Porcupine.
    pub(super) fn of(name: &str) -> Option<Self> {
        let mut name = name.to_ascii_lowercase();
        name.retain(|letter| !matches!(letter, '_' | '-' | ' '));
        let time = ["time", "ns", "us", "ms", "at"].iter().find_map(|unit| name.strip_suffix(unit));
        Some(match (name.as_str(), time) {
            ("client" | "clientid" | "process" | "thread" | "worker", _) => Self::Client,
            ("start" | "begin" | "call", _) | (_, Some("start" | "started" | "begin" | "call")) => {
                Self::Start
            }
            ("end" | "finish" | "return", _)
            | (_, Some("end" | "ended" | "finish" | "finished" | "return")) => Self::End,
            ("key", _) => Self::Key,
            ("op" | "operation" | "f" | "type" | "method", _) => Self::Op,
            ("input", _) => Self::Input,
            ("output", _) => Self::Output,
            ("status", _) => Self::Status,
            ("error" | "err", _) => Self::Error,
            ("fault", _) => Self::Fault,
            ("node" | "server" | "host" | "endpoint" | "comment" | "note" | "metadata", _) => {
                Self::Comment
            }
            _ => return None,
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Ok,
    /// It certainly had no effect.
    Failed,
    /// It may take effect at any time after its start.
    Unknown,
}

/// An operation or a fault. Its input and output are canonical JSON.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) line: usize,
    pub(super) client: String,
    pub(super) start: Time,
    /// In ticks; none if the outcome is unknown.
    pub(super) end: Option<i128>,
    pub(super) status: Status,
    pub(super) key: Option<String>,
    pub(super) op: String,
    pub(super) input: Option<String>,
    pub(super) output: Option<String>,
    pub(super) fault: Option<String>,
}

/// The values of a row, by field.
struct Values([Option<String>; Field::Comment as usize]);

impl Values {
    fn new(cells: Cells<'_>, ignored: &[String]) -> Result<Self, String> {
        let mut values = Self(Default::default());
        for (name, json) in cells {
            if ignored.iter().any(|ignored| ignored == name) {
                continue;
            }
            let name_text = || shortened(&format!("{name:?}"));
            match Field::of(name) {
                Some(Field::Comment) => {}
                Some(field) if values.0[field as usize].is_none() => {
                    values.0[field as usize] = Some(json)
                }
                Some(_) => {
                    return Err(format!("each field once; {} repeats another one", name_text()));
                }
                None if name.is_empty() && json == "null" => {}
                None => {
                    return Err(format!(
                        "only the fields client, start, end, key, op, input, output, status, error and fault; found \
                         {0}. If it does not matter for the verdict, pass --ignore-field {0}",
                        name_text()
                    ));
                }
            }
        }
        Ok(values)
    }

    fn json(&mut self, field: Field) -> Option<String> {
        self.0[field as usize].take()
    }

    fn text(&mut self, field: Field) -> Option<String> {
        self.json(field).filter(|json| json != "null").map(|json| plain(&json))
    }

    /// Go writes an empty string where other languages write nothing.
    fn word(&mut self, field: Field) -> Option<String> {
        self.text(field).filter(|text| !text.is_empty())
    }

    fn time(&mut self, field: Field) -> Result<Option<Time>, String> {
        let Some(text) = self.word(field) else { return Ok(None) };
        let invalid = || match text.trim().parse::<f64>() {
            Ok(number) if number.is_finite() => {
                format!("times in another unit; {} is out of range", shortened(&text))
            }
            _ => format!("a number or an RFC 3339 date as a time; found {}", shortened(&text)),
        };
        Time::parse(text.trim()).map(Some).ok_or_else(invalid)
    }

    fn status(&mut self, has_end: bool) -> Result<Status, String> {
        let error = self.word(Field::Error).filter(|error| !means_no_error(error));
        let status = self.word(Field::Status).map(|status| status.to_ascii_lowercase());
        // Go and JavaScript serialize real errors like this, and other recorders mean that there is none.
        let is_ambiguous = error.as_deref() == Some("{}");
        if is_ambiguous && status.is_none() {
            return Err("a status beside the error {}, which may or may not mean a failure".into());
        }
        let has_error = error.is_some() && !is_ambiguous;
        match status.as_deref() {
            Some("ok" | "success") if has_error => {
                Err("no error in an operation with the status ok".into())
            }
            Some("ok" | "success") if !has_end => {
                Err("an end for an operation with the status ok".into())
            }
            Some("ok" | "success") => Ok(Status::Ok),
            Some("fail" | "failed") => Ok(Status::Failed),
            Some("unknown" | "info" | "timeout") => Ok(Status::Unknown),
            Some(other) => Err(format!(
                "the status ok, fail (certainly no effect) or unknown; found {}",
                shortened(other)
            )),
            None if has_error => Ok(Status::Unknown),
            None if has_end => Ok(Status::Ok),
            None if self.0[Field::Output as usize].as_ref().is_some_and(|json| json != "null") => {
                Err("an end for an operation with an output".into())
            }
            None => Ok(Status::Unknown),
        }
    }
}

/// An operation with an error is excused from the check, so no way of writing "none" may pass for one. In C and in many
/// protocols, error code 0 means success.
fn means_no_error(text: &str) -> bool {
    const SPELLINGS: &str = "false f no ok success null (null) nil <nil> none undefined \
                             na n/a #n/a <na> nan nat \\N [] -";
    let text = text.trim();
    let is_listed = SPELLINGS.split(' ').any(|spelling| text.eq_ignore_ascii_case(spelling));
    text.is_empty() || is_listed || text.parse() == Ok(0.0)
}

impl Row {
    pub(super) fn new(
        line: usize,
        cells: Cells<'_>,
        ignored: &[String],
    ) -> Result<Self, ParseError> {
        let row = Values::new(cells, ignored).and_then(|values| Self::of(line, values));
        row.map_err(|what| at_line(line, format!("expected {what}")))
    }

    fn of(line: usize, mut values: Values) -> Result<Self, String> {
        let start = values.time(Field::Start)?.ok_or("a start time in the field start")?;
        let end = values.time(Field::End);
        let status = values.status(end != Ok(None))?;
        // After a timeout, the end may be a zero value or a placeholder.
        let end = if status == Status::Unknown { None } else { end? };
        if end.is_some_and(|end| end.ticks < start.ticks || end.notation != start.notation) {
            return Err("an end that is not before the start, in the same notation; \
                        it is a time, not a duration"
                .into());
        }
        let fault = values.word(Field::Fault);
        let op = values.word(Field::Op).unwrap_or_default();
        if fault.is_some() && !op.is_empty() {
            return Err("a fault in a row of its own, without an op".into());
        }
        let client = values.text(Field::Client).or_else(|| fault.clone());
        Ok(Self {
            line,
            client: client.ok_or("a name or number in the field client")?,
            start,
            end: end.map(|end| end.ticks),
            status,
            key: values.text(Field::Key),
            op,
            input: values.json(Field::Input),
            output: values.json(Field::Output).filter(|_| status == Status::Ok),
            fault,
        })
    }

    pub(super) fn expected(&self, what: &str) -> ParseError {
        at_line(self.line, format!("expected {what}"))
    }
}
