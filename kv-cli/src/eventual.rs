//! The commands that only eventual keyspaces have.

use std::io::Write;
use std::os::unix::ffi::OsStringExt as _;

use kv_client::{KeyspaceStatus, Siblings};
use serde_json::{Value as Json, json};

use crate::args::SiblingsCommand;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::notation::shown;
use crate::output::{self, Style, counted};
use crate::session::Session;

pub(crate) fn siblings(
    session: &Session,
    command: SiblingsCommand,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (key, token, value) = match command {
        SiblingsCommand::Resolve { key, token, value } => {
            (key, token, Some(value.into_vec().into()))
        }
        SiblingsCommand::Remove { key, token } => (key, token, None),
        SiblingsCommand::Get { key } => {
            let Siblings { values, token, .. } = session.client.siblings(key.into_vec())?;
            let text =
                values.iter().fold(token.to_string(), |text, value| text + "\n" + &shown(value));
            let listed: Vec<Json> = values.iter().map(|value| output::bytes(value)).collect();
            session.style.print(
                &text,
                &json!({ "token": token.to_string(), "values": listed }),
                out,
            )?;
            return Ok(ExitCode::of(!values.is_empty()));
        }
    };
    session.client.resolve(key.into_vec(), token, value)?;
    session.style.print("ok", &json!({ "result": true }), out)
}

/// Prints how far the replicas are apart. The answer is yes if they have converged.
pub(crate) fn print_status(
    status: &KeyspaceStatus,
    style: Style,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    if style.format == Format::Text {
        let head: Vec<String> =
            ["NODE", "KEYS", "HELD FOR OTHERS", "HINTS FOR IT"].map(String::from).into();
        let rows = status.nodes.iter().map(|(node, it)| match it.answers {
            true => vec![
                node.to_string(),
                it.keys.to_string(),
                it.strays.to_string(),
                it.hints.to_string(),
            ],
            false => vec![node.to_string(), "no answer".into(), "-".into(), it.hints.to_string()],
        });
        output::print_table(&[head].into_iter().chain(rows).collect::<Vec<Vec<String>>>(), out)?;
    }
    let text = match status.differing_ranges {
        0 if status.is_converged() => "all replicas are equal".to_owned(),
        0 if status.nodes.values().all(|it| it.answers) => {
            "some keys are still waiting for hinted handoff".to_owned()
        }
        0 => "the reachable replicas are equal".to_owned(),
        count => format!(
            "the replicas differ in {count} of {} ranges, by at least {}",
            status.ranges,
            counted(status.differing_keys, "key")
        ),
    };
    let mut answer = json!(status);
    answer["converged"] = status.is_converged().into();
    style.print(&text, &answer, out).map(|_| ExitCode::of(status.is_converged()))
}
