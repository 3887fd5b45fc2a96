//! `kv cluster accept-loss`: giving up the keys that corruption has destroyed on all replicas.

use std::collections::BTreeSet;
use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use kv_types::cluster::{ClusterMap, ShardEntry};
use kv_types::wire::AdminRequest;
use serde_json::json;

use crate::args::{Args, ClusterCommand, Command};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::many::confirm_to;
use crate::nodes::NODE_DEADLINE;
use crate::session::Session;

const POLL_PAUSE: Duration = Duration::from_millis(500);
/// The time in which corrupt blocks are given up, and small shards find their incomplete collections.
const PATIENCE: Duration = Duration::from_secs(20);

/// Rejects `--keyspace`, which would look as if it limited what is given up.
pub(crate) fn check_scope(args: &Args) -> Result<(), Failure> {
    let is_this = matches!(
        args.command,
        Some(Command::Cluster { command: ClusterCommand::AcceptLoss { .. } })
    );
    if let Some(name) = args.unused_keyspace().filter(|_| is_this) {
        let what = format!(
            "losses can only be accepted for all keyspaces together; omit --keyspace {name}"
        );
        return Err(Failure::Usage(what));
    }
    Ok(())
}

pub(crate) fn accept(
    session: &Session,
    yes: bool,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let map: ClusterMap = session.client.map()?.map;
    let lost: BTreeSet<String> = lost_ranges(session, &map);
    if lost.is_empty() {
        let text = "no node that answers knows of lost keys; nothing was changed";
        return session.style.print(text, &json!({ "remaining": [], "errors": [] }), out);
    }
    lost.iter().for_each(|range| session.remark(range));
    if !yes {
        confirm_to(
            "Abandon",
            "loss",
            "the missing keys and incomplete collections of these ranges for good",
        )?;
    }
    // One shard's failure is no reason to leave the others as they are.
    let ask = |entry: &ShardEntry| {
        let error = session.client.admin(AdminRequest::AcceptLoss { shard: entry.shard }).err()?;
        Some(format!("{}: {error}", entry.shard))
    };
    let until: Instant = Instant::now() + PATIENCE;
    // Corrupt blocks become lost ranges only after some seconds.
    let (errors, remaining): (Vec<String>, BTreeSet<String>) = loop {
        let errors: Vec<String> = map.shards.iter().filter_map(ask).collect();
        thread::sleep(POLL_PAUSE);
        let remaining: BTreeSet<String> = lost_ranges(session, &map);
        if !errors.is_empty() || remaining.is_empty() || Instant::now() >= until {
            break (errors, remaining);
        }
    };
    let text: String = match remaining.first() {
        _ if !errors.is_empty() => {
            format!("the losses of these shards were not accepted:\n{}", errors.join("\n"))
        }
        Some(range) => format!(
            "keys are still lost: {range}\nIf they are in an eventual keyspace, drop that with --purge. Otherwise the \
             nodes may still be working on them; see 'kv doctor', and run the command again."
        ),
        None => "the lost keys now read as absent".into(),
    };
    let answer = json!({ "remaining": remaining, "errors": errors });
    session.style.print(&text, &answer, out)?;
    Ok(ExitCode::of(errors.is_empty() && remaining.is_empty()))
}

/// The lost and corrupt ranges that the reachable members report, in words.
fn lost_ranges(session: &Session, map: &ClusterMap) -> BTreeSet<String> {
    let client = session.client.with_deadline(NODE_DEADLINE);
    let reports = map.members.iter().filter_map(|member| client.report(&member.address.0).ok());
    reports.flat_map(|(_, report)| [report.lost, report.corrupt].concat()).collect()
}
