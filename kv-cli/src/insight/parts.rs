//! The parts of an overview as text.

use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

use console::{StyledObject, style};
use kv_types::observe::{Activity, Finding, Severity, SlowOperation, time};

use crate::failure::Failure;
use crate::output::print_table;

/// The width of a bar that stands for the whole.
const BAR_CHARS: u64 = 30;
/// The last second of the year 9999, behind which no time can be written.
const SECONDS_MAX: u64 = 253_402_300_799;

/// The word for a severity, in its colour on a terminal.
pub(super) fn severity(severity: Severity) -> StyledObject<&'static str> {
    match severity {
        Severity::Note => style("note").cyan(),
        Severity::Warning => style("warning").yellow().bold(),
        Severity::Critical => style("critical").red().bold(),
    }
}

/// Prints a finding with its advice.
pub(super) fn finding(finding: &Finding, out: &mut dyn Write) -> Result<(), Failure> {
    writeln!(out, "{:9} {}", severity(finding.severity), finding.text)?;
    Ok(writeln!(out, "{:9} {}", "", finding.advice)?)
}

/// The present work in a line.
pub(super) fn summary(now: &Activity) -> String {
    let (rate, median, p99) = (now.rate, time(now.p50_micros), time(now.p99_micros));
    match rate {
        0 => "no recent requests".to_owned(),
        _ => {
            format!(
                "{rate} requests/s, {} rejected/s, median {median}, p99 {p99}",
                now.failure_rate
            )
        }
    }
}

/// Prints the mean time of a request by stage.
pub(super) fn stages(now: &Activity, out: &mut dyn Write) -> Result<(), Failure> {
    let whole = now.stage_micros.iter().map(|it| it.1).fold(0, u64::saturating_add);
    for (name, micros) in now.stage_micros.iter().filter(|(_, micros)| *micros > 0) {
        let bar = "█".repeat((micros.saturating_mul(BAR_CHARS) / whole) as usize);
        writeln!(out, "  {name:9} {:>8} {}", time(*micros), style(bar + "▏").blue())?;
    }
    Ok(())
}

/// Prints slow requests behind an empty line, if there are any.
pub(super) fn slow(all: &[SlowOperation], out: &mut dyn Write) -> Result<(), Failure> {
    if all.is_empty() {
        return Ok(());
    }
    let row = |(slow, count): (&SlowOperation, usize)| {
        let end = UNIX_EPOCH + Duration::from_secs((slow.unix_ms / 1_000).min(SECONDS_MAX));
        vec![
            match slow.result {
                Some(_) => humantime::format_rfc3339_seconds(end).to_string(),
                None => "still waiting".to_owned(),
            },
            time(slow.micros),
            match count {
                1 => format!("{} on {}", slow.operation, slow.shard),
                _ => format!("{} on {} ({count} similar)", slow.operation, slow.shard),
            },
            slow.waited_for.clone(),
            slow.key.clone().unwrap_or_default(),
        ]
    };
    let mut table =
        vec![["ENDED", "TOOK", "SLOW REQUEST", "WAITED FOR", "KEY"].map(String::from).into()];
    table.extend(joined(all).into_iter().map(row));
    writeln!(out)?;
    print_table(&table, out)
}

/// The attempts of each request, which a client repeats while it waits: the longest, with their number.
fn joined(all: &[SlowOperation]) -> Vec<(&SlowOperation, usize)> {
    let mut rows: Vec<(&SlowOperation, usize)> = Vec::new();
    for slow in all {
        let is_alike = |it: &SlowOperation| {
            (&it.operation, it.shard, &it.key, &it.waited_for)
                == (&slow.operation, slow.shard, &slow.key, &slow.waited_for)
        };
        match rows.iter_mut().find(|(known, _)| is_alike(known)) {
            Some((known, count)) => {
                (*known, *count) =
                    (if slow.micros > known.micros { slow } else { *known }, *count + 1)
            }
            None => rows.push((slow, 1)),
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_of_one_request_are_one_row() {
        let attempt = |(key, micros): (&str, u64)| {
            let mut slow = SlowOperation::default();
            (slow.key, slow.micros) = (Some(key.to_owned()), micros);
            slow
        };
        let all: [SlowOperation; 4] = [("a", 1), ("b", 2), ("a", 9), ("a", 3)].map(attempt);
        let rows: Vec<(u64, usize)> =
            joined(&all).iter().map(|(slow, count)| (slow.micros, *count)).collect();
        assert_eq!(rows, [(9, 3), (2, 1)]);
    }
}
