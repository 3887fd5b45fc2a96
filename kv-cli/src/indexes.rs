//! The commands about indexes.

use std::ffi::OsString;
use std::io::{BufWriter, Write};
use std::ops::Bound;
use std::os::unix::ffi::OsStringExt as _;

use bytesize::ByteSize;
use kv_client::indexes::{Build, Comparison, Definition, Hits, Index, Lookup, Scalar, State};
use kv_client::{Bytes, ClientError};
use serde_json::{Value as Json, json};

use crate::args::{CreateArgs, FindArgs, IndexCommand};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::output::{self, counted};
use crate::session::Session;
use crate::values::shown_ms;
use crate::{notation, progress};

/// The keys that one request of a lookup asks for.
const PAGE_KEYS: u64 = 10_000;

/// Carries out a command.
pub(crate) fn run(
    session: &Session,
    command: IndexCommand,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (name, done): (String, &str) = match command {
        IndexCommand::Find(args) => return find(session, args, out),
        IndexCommand::List => return list(session, out),
        IndexCommand::Check { name } => return check(session, &name, out),
        IndexCommand::Create(args) => {
            let definition: Definition = definition(args);
            build(session, |on_progress| session.client.create_index(&definition, on_progress))?;
            warnings(session, &definition)
                .iter()
                .for_each(|warning| output::warn(session, warning));
            (definition.name, "created")
        }
        IndexCommand::Rebuild { name } => {
            build(session, |on_progress| session.client.rebuild_index(&name, on_progress))?;
            (name, "rebuilt")
        }
        IndexCommand::Drop { name } => {
            session.client.drop_index(&name)?;
            (name, "dropped")
        }
    };
    session.style.print(done, &json!({ "index": name, done: true }), out)
}

/// The values that a new unique index cannot check, and the tables that cannot use an index. The index exists, so a
/// failure to find out is ignored.
fn warnings(session: &Session, definition: &Definition) -> Vec<String> {
    let Ok(index) = session.client.index(&definition.name) else { return Vec::new() };
    let tables = session.client.sql().tables().unwrap_or_default();
    let mut warnings: Vec<String> = tables
        .iter()
        .filter_map(|table| table.index_warning(&definition.name, index.shape()))
        .collect();
    if definition.is_unique
        && let Ok(survey) =
            session.client.begin_read_only().and_then(|snapshot| snapshot.survey_index(&index))
    {
        warnings.extend(survey.uniqueness_warnings());
    }
    warnings
}

fn definition(CreateArgs { name, prefix, field, path, unique }: CreateArgs) -> Definition {
    let begin = if path.is_empty() { Definition::hashes } else { Definition::json };
    let mut definition: Definition = begin(&name, prefix.into_vec());
    (definition.columns, definition.is_unique) = ([field, path].concat(), unique);
    definition
}

/// Runs a build with a bar. A cluster that stops answering meanwhile has the index, and goes on building it.
pub(crate) fn build<T>(
    session: &Session,
    run: impl FnOnce(&mut dyn FnMut(&Build)) -> Result<T, ClientError>,
) -> Result<T, Failure> {
    let (bar, mut has_begun) = (progress::bar(session.style.format, "keys", Some(0)), false);
    let result = run(&mut |build: &Build| {
        has_begun = true;
        bar.set_length(build.key_count);
        bar.set_position(build.keys_done);
    });
    result.map_err(|error| match has_begun && error.kind().is_none() {
        true => Failure::Partly {
            cause: Box::new(error.into()),
            done: counted(bar.position(), "key"),
            next: "The index is still being built; run the command again to finish it.",
        },
        false => error.into(),
    })
}

fn find(session: &Session, args: FindArgs, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let bytes = |word: OsString| Bytes::from(word.into_vec());
    let mut lookup: Lookup = if args.reverse { Lookup::all().reverse() } else { Lookup::all() };
    lookup.equal = args.values.into_iter().map(bytes).map(Scalar::Text).collect();
    lookup.prefix = args.prefix.map(bytes);
    let [from, to] = [args.from, args.to].map(|word| word.map(bytes).map(Scalar::Text));
    lookup.bounds = (
        from.map_or(Bound::Unbounded, Bound::Included),
        to.map_or(Bound::Unbounded, Bound::Excluded),
    );
    let (index, snapshot) = (session.client.index(&args.name)?, session.snapshot(args.at)?);
    if args.count {
        let count: u64 = snapshot.count_hits(&index, &lookup)?;
        return session.style.print(&count.to_string(), &json!({ "count": count }), out);
    }
    let (mut out, mut count, limit) = (BufWriter::new(out), 0_u64, args.limit.unwrap_or(u64::MAX));
    loop {
        lookup.limit = PAGE_KEYS.min(limit - count) as u32;
        let Hits { keys, cursor, .. } = snapshot.find(&index, &lookup)?;
        for key in &keys {
            match session.style.format {
                Format::Text => out.write_all(&[&session.style.text(key), &b"\n"[..]].concat())?,
                Format::Json => {
                    session.style.print_json(&json!({ "key": output::bytes(key) }), &mut out)?
                }
            }
        }
        out.flush()?;
        (count, lookup.cursor) = (count + keys.len() as u64, cursor);
        if lookup.cursor.is_none() || count == limit {
            return Ok(ExitCode::of(count > 0));
        }
    }
}

fn check(session: &Session, name: &str, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let index: Index = session.client.index(name)?;
    // Without a hold the comparison is as good, if it ends within the retention.
    let hold = session.client.hold();
    let compared = session
        .client
        .begin_read_only()
        .and_then(|snapshot| Ok((snapshot.check_index(&index)?, snapshot.survey_index(&index)?)));
    hold.into_iter().for_each(|hold| hold.release());
    let (comparison, survey) = compared?;
    let mut answer: Json = kv_client::json::index_check(&comparison, &survey);
    answer["index"] = name.into();
    let Comparison { row_count, key_count, wrong, .. } = comparison;
    let shown: Vec<String> = wrong.iter().map(|key| notation::shown(key).into_owned()).collect();
    let text: String = match wrong.is_empty() {
        true => format!("ok: {} with their rows", counted(key_count, "key")),
        false => format!(
            "{} for {}; the index is inconsistent for {} and possibly other keys; run 'kv index \
             rebuild {name}'",
            counted(row_count, "row"),
            counted(key_count, "key"),
            shown.join(", ")
        ),
    };
    session.style.print(&text, &answer, out)?;
    // The index is still consistent with such data, so the exit code does not change.
    for found in &survey.columns {
        if let Some(warning) = found.warning(survey.key_count) {
            session.remark(&notation::escaped(&format!(
                "warning: column '{}' {warning}",
                found.column
            )));
        }
    }
    Ok(ExitCode::of(wrong.is_empty()))
}

fn list(session: &Session, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let head = ["NAME", "PREFIX", "COLUMNS", "KIND", "ROWS", "SIZE", "STATE"];
    let (mut table, mut objects): (Vec<Vec<String>>, Vec<Json>) =
        (vec![head.map(String::from).into()], Vec::new());
    for index in session.client.indexes()? {
        objects.push(kv_client::json::index(&index));
        let Index { definition, state, build, .. } = index;
        let Definition { name, prefix, columns, is_unique, .. } = definition;
        let columns: Vec<String> = columns.iter().map(ToString::to_string).collect();
        let left: String = build
            .left_ms
            .map(|ms| format!(", {} left", shown_ms(ms.next_multiple_of(1_000))))
            .unwrap_or_default();
        let stage: String = match state {
            State::Building | State::Rebuilding => {
                format!("{}: {} of {} keys{left}", state.name(), build.keys_done, build.key_count)
            }
            State::Unfinished => "unfinished: repeat 'kv index create'".into(),
            _ => state.name().into(),
        };
        table.push(vec![
            name,
            notation::shown(&prefix).into_owned(),
            notation::escaped(&columns.join(" ")).into_owned(),
            if is_unique { "unique" } else { "plain" }.into(),
            build.row_count.to_string(),
            ByteSize(build.bytes).to_string(),
            stage,
        ]);
    }
    match session.style.format {
        Format::Text => output::print_table(&table, out).map(|()| ExitCode::Done),
        Format::Json => session.style.print("", &json!({ "indexes": objects }), out),
    }
}
