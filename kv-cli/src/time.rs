//! `kv cluster time`: cluster time beside the nodes' clocks, and the step that makes them agree.

use std::io::Write;

use kv_client::AdminRequest;
use kv_task::catalog;
use kv_transfer::moment;
use kv_types::cluster_time::{ClusterTime, LAG_MS_MIN, TimeProblem, period};
use serde_json::json;

use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::many::confirm_to;
use crate::session::Session;

pub(crate) fn fetch(session: &Session) -> Result<ClusterTime, Failure> {
    Ok(session.client.wait(catalog::time(session.client.store()))?)
}

/// Expiry times from a file are stored as they are. Converted to a lagging cluster time, they would be right for now,
/// but the step that ends the lag would expire all those keys at once.
pub(crate) fn warn_of_lag(session: &Session) -> Result<(), Failure> {
    // An eventual keyspace must stay writable without the meta group.
    if session.client.keyspace_id().is_eventual() {
        return Ok(());
    }
    let time = fetch(session)?;
    warn_of_lead(session, &time);
    if let lag_ms @ 1.. = time.known_lag_ms() {
        let text: String = format!(
            "cluster time is {} behind the clocks, so keys with an expiry time expire late until you run \
             'kv cluster time --step'",
            period(lag_ms)
        );
        crate::output::warn(session, &text);
    }
    Ok(())
}

/// Expiry times that leave the cluster are those at which it would reach them, and nothing tells which were absolute.
pub(crate) fn warn_of_saved_expiries(session: &Session, time: &ClusterTime) {
    warn_of_lead(session, time);
    if let lag_ms @ 1.. = time.known_lag_ms() {
        let text = format!(
            "cluster time is {} behind the clocks, so an expiry that was given as a time, or before the lag, is saved \
             up to that much later; see 'kv cluster time'",
            period(lag_ms)
        );
        crate::output::warn(session, &text);
    }
}

/// A lead cannot be corrected for: expiry times from before it are right, and nothing tells them from later ones.
fn warn_of_lead(session: &Session, time: &ClusterTime) {
    if let Some(TimeProblem::Ahead { lead_ms }) = time.health().problem() {
        let text = format!(
            "cluster time is {} ahead of the clocks, so expiry times from elsewhere pass that much early here, and \
             recent TTLs last that much longer elsewhere; see 'kv cluster time'",
            period(lead_ms)
        );
        crate::output::warn(session, &text);
    }
}

/// Prints the times. Exits with 1 if an operator has to act.
pub(crate) fn show(session: &Session, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let time = fetch(session)?;
    let problem = time.health().problem();
    let shown = |ms: u64| moment::shown(moment::of_millis(ms));
    if session.style.format == Format::Json {
        let clocks = time.clocks.iter().map(|(node, ms)| json!({ "node": node.0, "unix_ms": ms }));
        let answer = json!({
            "cluster_ms": time.cluster_ms,
            "agreed_ms": time.is_agreed.then_some(time.wall_ms),
            "lag_ms": time.lag_ms(),
            "step_max_ms": time.step_max_ms,
            "clocks": Vec::from_iter(clocks),
            "problem": problem.map(|problem| problem.to_string()),
        });
        writeln!(out, "{answer}")?;
    } else {
        writeln!(out, "cluster time  {}", shown(time.cluster_ms))?;
        let agreed = if time.is_agreed { shown(time.wall_ms) } else { "none".to_owned() };
        writeln!(out, "agreed time   {agreed}")?;
        for (node, unix_ms) in &time.clocks {
            writeln!(out, "{:<13} {}", format!("clock of {node}"), shown(*unix_ms))?;
        }
        match (problem, time.step_max_ms) {
            (Some(problem), _) => writeln!(out, "{problem}. {}", problem.advice())?,
            (None, Some(0)) => writeln!(out, "outages are not skipped automatically")?,
            (None, Some(ms)) => {
                writeln!(out, "an outage of up to {} is skipped automatically", period(ms))?
            }
            (None, None) => {
                writeln!(out, "outages are not skipped until you run 'kv cluster upgrade'")?
            }
        }
    }
    Ok(if problem.is_some() { ExitCode::No } else { ExitCode::Done })
}

/// Steps cluster time to the agreed time.
pub(crate) fn step(session: &Session, yes: bool, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let time = fetch(session)?;
    let lag_ms = time.known_lag_ms();
    if time.is_agreed && lag_ms < LAG_MS_MIN {
        let text = "cluster time is not behind the clocks; nothing was changed";
        return session.style.print(text, &json!({ "stepped_ms": 0 }), out);
    }
    // Without agreement or the format version, the leader explains why it refuses.
    if time.is_agreed && time.step_max_ms.is_some() {
        let to = moment::shown(moment::of_millis(time.wall_ms));
        session.remark(&format!(
            "warning: every key that expires before {to} will be gone, including those that were given a TTL while \
             cluster time was behind. A step cannot be undone."
        ));
        if !yes {
            confirm_to("Step", "step", &format!("cluster time forward by {}", period(lag_ms)))?;
        }
    }
    let before = session.client.wait(catalog::timestamp(session.client.store()))?;
    session.client.admin(AdminRequest::StepTime)?;
    let text = format!(
        "stepped cluster time forward by {}; within the retention period, keys that have expired can still be read \
         with --at {before}",
        period(lag_ms)
    );
    let answer = json!({ "stepped_ms": lag_ms, "version_before": before.to_string() });
    session.style.print(&text, &answer, out)
}
