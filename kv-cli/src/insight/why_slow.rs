//! `kv why-slow`: the causes, the stages, and the last slow requests.

use std::io::Write;

use serde_json::json;

use super::parts;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::session::Session;

/// Prints where the time goes, with at most `limit` slow requests.
pub(crate) fn why_slow(
    session: &Session,
    limit: usize,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let mut all = session.client.overview()?;
    all.findings.retain(|finding| finding.slows);
    all.slow.truncate(limit);
    if session.style.format == Format::Json {
        let answer = json!({ "findings": all.findings, "now": all.now, "locks": all.locks, "slow": all.slow });
        writeln!(out, "{answer}")?;
        return Ok(ExitCode::Done);
    }
    all.findings.iter().try_for_each(|finding| parts::finding(finding, out))?;
    if all.findings.is_empty() {
        writeln!(out, "No disk, network link, lock or node is currently delaying requests.")?;
        writeln!(
            out,
            "Any latency beyond the figures below comes from the client or its network."
        )?;
    }
    writeln!(out, "\n{}", parts::summary(&all.now))?;
    parts::stages(&all.now, out)?;
    parts::slow(&all.slow, out)?;
    Ok(ExitCode::Done)
}
