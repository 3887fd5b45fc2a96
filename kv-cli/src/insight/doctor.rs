//! `kv doctor`: the findings, and the figures of the checks that found nothing.

use std::io::Write;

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

/// Examines the cluster. The answer is no if there is a warning, or worse.
pub(crate) fn doctor(session: &Session, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let all = session.client.overview()?;
    if session.style.format == Format::Json {
        let answer =
            json!({ "healthy": all.is_healthy(), "findings": all.findings, "nodes": all.nodes });
        writeln!(out, "{answer}")?;
    } else {
        all.findings.iter().try_for_each(|finding| parts::finding(finding, out))?;
        for (topics, figure) in figures(&all) {
            if let Some(figure) = figure
                && !all.findings.iter().any(|finding| topics.contains(&finding.topic))
            {
                writeln!(out, "{:9} {figure}", style("ok").green())?;
            }
        }
    }
    Ok(ExitCode::of(all.is_healthy()))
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
