//! `kv doctor`: the findings, and the figures of the checks that found nothing.

use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

use bytesize::ByteSize;
use console::style;
use kv_types::observe::{NodeView, Overview, Topic, time};
use serde_json::json;

use super::parts;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::output::counted;
use crate::session::Session;

/// The age of a standby's data from which it counts as no longer following.
const STANDBY_AGE_MAX: Duration = Duration::from_secs(60);

/// Examines the cluster. The answer is no if there is a warning, or worse.
pub(crate) fn doctor(session: &Session, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let all = session.client.overview()?;
    let has_quorum: bool = all.shards.iter().all(|shard| shard.margin.is_some());
    let standby_at = has_quorum.then(|| crate::status::standby_position(session)).flatten();
    let elapsed = standby_at.map(|at| (UNIX_EPOCH + Duration::from_millis(at.millis())).elapsed());
    let is_in_future = matches!(&elapsed, Some(Err(lead)) if lead.duration() > STANDBY_AGE_MAX);
    let standby_age: Option<Duration> = elapsed.map(Result::unwrap_or_default);
    let is_behind: bool = is_in_future || standby_age > Some(STANDBY_AGE_MAX);
    let sealed: Vec<String> =
        if has_quorum { crate::status::sealed_keyspaces(session) } else { Vec::new() };
    // For a standby that is normal.
    let is_restoring: bool = !sealed.is_empty() && standby_age.is_none();
    let is_healthy: bool = all.is_healthy() && !is_behind && !is_restoring;
    if session.style.format == Format::Json {
        let mut answer =
            json!({ "healthy": is_healthy, "findings": all.findings, "nodes": all.nodes });
        if let Some(age) = standby_age {
            answer["standby_age_ms"] = (age.as_millis() as u64).into();
        }
        if !sealed.is_empty() {
            answer["read_only_keyspaces"] = json!(sealed);
        }
        writeln!(out, "{answer}")?;
    } else {
        all.findings.iter().try_for_each(|finding| parts::finding(finding, out))?;
        if is_in_future {
            let text = "the data is dated in the future, so its age is unknown; check 'kv cluster time' on the source";
            writeln!(out, "{:9} standby: {text}", style("warning").yellow())?;
        } else if let Some(age) = standby_age.map(|age| time(age.as_micros() as u64)) {
            let (word, advice) = match is_behind {
                true => (
                    style("warning").yellow(),
                    "; check 'kv restore --follow' and the source's backups",
                ),
                false => (style("ok").green(), ""),
            };
            writeln!(out, "{word:9} standby: the data is {age} old{advice}")?;
        }
        if standby_age.is_some() && sealed.is_empty() {
            let text = "this standby accepts writes, which would make it differ from its source; restart \
                        'kv restore --follow' as an administrator";
            writeln!(out, "{:9} {text}", style("warning").yellow())?;
        }
        if let Some(text) = crate::status::describe_seals(&sealed) {
            writeln!(
                out,
                "{:9} {text}",
                if is_restoring { style("warning").yellow() } else { style("ok").green() }
            )?;
        }
        for (topics, figure) in figures(&all) {
            if let Some(figure) = figure
                && !all.findings.iter().any(|finding| topics.contains(&finding.topic))
            {
                writeln!(out, "{:9} {figure}", style("ok").green())?;
            }
        }
    }
    Ok(ExitCode::of(is_healthy))
}

/// The worst figure of each check that could be made, with the topics whose findings take its place.
fn figures(all: &Overview) -> [(&'static [Topic], Option<String>); 6] {
    let each = |read: fn(&NodeView) -> Option<u64>| all.nodes.iter().filter_map(read);
    let margin = all.shards.iter().filter_map(|shard| shard.margin).min();
    let margin = margin.map(|count| counted(count as u64, "node"));
    let free = each(|node| Some(node.host.as_ref()?.free_bytes)).min().map(ByteSize);
    let sync = each(|node| Some(node.now.as_ref()?.sync_micros)).max().filter(|micros| *micros > 0);
    let clock = each(|node| Some(node.clock_offset_ms?.unsigned_abs())).max();
    let lag = each(|node| Some(node.lag)).max();
    [
        (
            &[Topic::Node, Topic::Link],
            Some(format!("nodes: {0} of {0} reachable", all.nodes.len())),
        ),
        (
            &[Topic::Quorum, Topic::Link],
            margin.map(|it| format!("quorum: every shard can tolerate the loss of {it}")),
        ),
        (&[Topic::Space], free.map(|it| format!("space: at least {it} free on every disk"))),
        (
            &[Topic::Disk, Topic::Space],
            sync.map(|it| format!("disks: fsync takes {} on the slowest node", time(it))),
        ),
        (&[Topic::Lag], lag.map(|it| format!("lag: replicas are at most {it} log entries behind"))),
        (&[Topic::Clock], clock.map(|it| format!("clocks: estimated skew of {it} ms"))),
    ]
}
