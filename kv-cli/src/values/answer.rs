//! The answers of typed commands: a line for each element, or one object with the key `result`.

use std::io::Write;

use kv_client::Bytes;
use kv_client::values::{Output, Request};
use kv_transfer::record::kind_name;
use serde_json::{Value as Json, json};

use super::arguments::shown_ms;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::notation::shown;
use crate::output::{Style, bytes, say};

/// A request, and the way to print its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Job {
    pub(crate) request: Request,
    pub(crate) shape: Shape,
}

/// The meaning of a result that its variant does not tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// The result speaks for itself.
    Plain,
    /// There is no result.
    Silent,
    /// The number answers a question.
    YesOrNo,
    /// The number says whether anything was changed.
    Applied,
    /// The number is a time to live.
    Ttl,
}

impl Shape {
    pub(super) fn of(self, request: Request) -> Job {
        Job { request, shape: self }
    }

    /// Prints a result. Nothing, and no, have the exit code of a missing key.
    pub(crate) fn print(
        self,
        output: &Output,
        style: Style,
        out: &mut dyn Write,
    ) -> Result<ExitCode, Failure> {
        let (rows, result) = self.rows(output);
        let code = ExitCode::of(!rows.is_empty() && result != json!(false));
        let next = if let Output::Fields(_, next) = output { next.as_ref() } else { None };
        if style.format == Format::Json {
            let mut answer = json!({ "result": result });
            next.into_iter().for_each(|next| answer["next"] = bytes(next));
            return style.print("", &answer, out).map(|_| code);
        }
        for row in &rows {
            let cells: Vec<Vec<u8>> =
                row.iter().map(|cell| style.text(cell).into_owned()).collect();
            out.write_all(&cells.join(&b'\t'))?;
            out.write_all(b"\n")?;
        }
        match next {
            Some(next) => say(&format!("more with --from {}", shown(next))),
            None if rows.is_empty() => {
                say(if self == Self::Applied { "not applied" } else { "not found" })
            }
            None => {}
        }
        Ok(code)
    }

    /// The result as lines of cells, and for programs.
    fn rows(self, output: &Output) -> (Vec<Vec<Bytes>>, Json) {
        let line = |text: &dyn ToString| vec![vec![Bytes::from(text.to_string())]];
        // JSON has no infinite numbers.
        let float = |number: f64| {
            if number.is_finite() { json!(number) } else { json!(number.to_string()) }
        };
        match (self, output) {
            (Self::Silent, _) | (Self::Applied, Output::Int(1)) => (line(&"ok"), json!(true)),
            (Self::Applied, _) => (vec![], json!(false)),
            (Self::YesOrNo, Output::Int(it)) => {
                (line(&if *it == 1 { "yes" } else { "no" }), json!(*it == 1))
            }
            (Self::Ttl, Output::Int(-2)) | (_, Output::None) => (vec![], Json::Null),
            (Self::Ttl, Output::Int(-1)) => (line(&"forever"), json!(-1)),
            (Self::Ttl, Output::Int(ms)) => (line(&shown_ms(ms.unsigned_abs())), json!(ms)),
            (_, Output::Int(number)) => (line(number), json!(number)),
            (_, Output::Float(number)) => (line(&number.0), float(number.0)),
            (_, Output::Kind(kind)) => (line(&kind_name(*kind)), json!(kind_name(*kind))),
            (_, Output::Bytes(value)) => (vec![vec![value.clone()]], bytes(value)),
            (_, Output::Ints(numbers)) => {
                self.rows(&numbers.first().copied().map_or(Output::None, Output::Int))
            }
            (_, Output::Values(values)) => self.rows(&values.first().cloned().flatten().into()),
            (_, Output::Items(items)) => listed(items, |item| (vec![item.clone()], bytes(item))),
            (_, Output::Scored(members)) => listed(members, |(member, score)| {
                let object = json!({ "member": bytes(member), "score": float(score.0) });
                (vec![member.clone(), score.0.to_string().into()], object)
            }),
            (_, Output::Fields(fields, _)) => listed(fields, |(field, value)| {
                let object = json!({ "field": bytes(field), "value": bytes(value) });
                (vec![field.clone(), value.clone()], object)
            }),
        }
    }
}

fn listed<T>(items: &[T], row: impl Fn(&T) -> (Vec<Bytes>, Json)) -> (Vec<Vec<Bytes>>, Json) {
    let (rows, objects): (Vec<Vec<Bytes>>, Vec<Json>) = items.iter().map(row).unzip();
    (rows, objects.into())
}
