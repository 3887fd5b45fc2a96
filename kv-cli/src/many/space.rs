//! `kv space`: the prefixes that hold the most data.

use std::cmp::Reverse;
use std::io::Write;

use bytesize::ByteSize;
use kv_client::indexes::Index;
use serde_json::{Value as Json, json};

use super::list::survey;
use crate::args::{ScanArgs, SpaceArgs};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::retention::retained_bytes;
use crate::session::Session;
use crate::{notation, output};

/// The length of the bar for all data.
const BAR_CHARS: u64 = 20;

/// The keys with one prefix.
struct Group {
    prefix: Vec<u8>,
    key_count: u64,
    bytes: u64,
}

/// Keeps the largest groups; equal ones stay in the order of their keys.
fn keep_largest(groups: &mut Vec<Group>, count: usize) {
    groups.sort_by_key(|group| Reverse(group.bytes));
    groups.truncate(count);
}

/// Prints the largest groups of a range.
pub(crate) fn space(
    session: &Session,
    args: SpaceArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (scan, top) = (ScanArgs::from(args.selection), usize::from(args.top));
    let (mut groups, mut bytes): (Vec<Group>, u64) = Default::default();
    let key_count = survey(session, &scan, |info| {
        let key: &[u8] = &info.key;
        let is_end = |at: &usize| args.separators.as_bytes().contains(&key[*at]);
        let end = (scan.prefix().len()..key.len()).filter(is_end).nth(usize::from(args.depth) - 1);
        let prefix = end.map_or(key, |end| &key[..=end]);
        bytes += info.bytes;
        // Keys come in order, so every group but the last one is complete.
        if let Some(group) = groups.last_mut().filter(|group| group.prefix == prefix) {
            group.key_count += 1;
            group.bytes += info.bytes;
            return;
        }
        if groups.len() > 2 * top {
            keep_largest(&mut groups, top);
        }
        groups.push(Group { prefix: prefix.to_vec(), key_count: 1, bytes: info.bytes });
    })?;
    keep_largest(&mut groups, top);
    // An index counts whole if some of its keys were chosen. A size from the past is not known.
    let mut indexes: Vec<Index> = if session.client.is_eventual() || scan.at.is_some() {
        Vec::new()
    } else {
        session.client.indexes()?
    };
    indexes.retain(|Index { definition: it, .. }| {
        it.prefix.starts_with(scan.prefix()) || scan.prefix().starts_with(&it.prefix)
    });
    // Old versions are counted by keyspace, not by prefix.
    let is_whole: bool =
        !session.client.is_eventual() && scan.at.is_none() && scan.prefix().is_empty();
    let retained: Option<u64> = is_whole.then(|| retained_bytes(&session.client)).flatten();
    let retained: Option<u64> = retained.filter(|bytes| *bytes > 0);
    if session.style.format == Format::Text {
        return print_table(groups, (key_count, bytes), (&indexes, retained), out)
            .map(|()| ExitCode::Done);
    }
    let object = |group: &Group| {
        let prefix = output::bytes(&group.prefix);
        json!({ "prefix": prefix, "keys": group.key_count, "bytes": group.bytes })
    };
    let groups: Vec<Json> = groups.iter().map(object).collect();
    let mut answer: Json = json!({ "keys": key_count, "bytes": bytes, "groups": groups });
    if let Some(bytes) = retained {
        answer["old_version_bytes"] = bytes.into();
    }
    if !indexes.is_empty() {
        let object = |it: &Index| {
            json!({
                "name": it.definition.name,
                "rows": it.build.row_count,
                "bytes": it.build.bytes,
            })
        };
        answer["indexes"] = indexes.iter().map(object).collect();
    }
    session.style.print("", &answer, out)
}

fn print_table(
    mut groups: Vec<Group>,
    (key_count, bytes): (u64, u64),
    (indexes, retained): (&[Index], Option<u64>),
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let mut others = Group { prefix: "(others)".into(), key_count, bytes };
    for group in &groups {
        others.key_count -= group.key_count;
        others.bytes -= group.bytes;
    }
    groups.extend((others.key_count > 0).then_some(others));
    let mut table: Vec<Vec<String>> =
        vec![["PREFIX", "KEYS", "SIZE", "SHARE"].map(String::from).into()];
    for group in groups {
        let share = |whole: u64| (group.bytes * whole + bytes / 2) / bytes.max(1);
        table.push(vec![
            notation::shown(&group.prefix).into_owned(),
            group.key_count.to_string(),
            ByteSize(group.bytes).to_string(),
            format!("{:3} % {}", share(100), "#".repeat(share(BAR_CHARS) as usize)),
        ]);
    }
    table.push(vec!["(all)".into(), key_count.to_string(), ByteSize(bytes).to_string()]);
    for Index { definition, build, .. } in indexes {
        table.push(vec![
            format!("(index {})", definition.name),
            build.row_count.to_string(),
            ByteSize(build.bytes).to_string(),
        ]);
    }
    if let Some(bytes) = retained {
        table.push(vec!["(old versions)".into(), "-".into(), ByteSize(bytes).to_string()]);
    }
    output::print_table(&table, out)
}
