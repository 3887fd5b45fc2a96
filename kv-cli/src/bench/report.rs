//! The results of a measurement, as text and as JSON.

use std::io::Write;

use hdrhistogram::Histogram;
use serde_json::json;

use super::bank::Audit;
use super::load::Tally;
use crate::args::BenchArgs;
use crate::failure::Failure;
use crate::format::Format;
use crate::output::{Style, counted, print_table};

const QUANTILES: [(&str, f64); 5] =
    [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999), ("max", 1.0)];
/// The length of the bar for all operations of a kind.
const BAR_CHARS: u64 = 50;

/// The conditions of a measurement.
pub(super) fn title(args: &BenchArgs) -> String {
    let pace = args
        .rate
        .map_or_else(|| "in a closed loop".to_owned(), |rate| format!("at {rate} per second"));
    let (clients, keys) = (counted(args.clients, "client"), counted(args.keys, "key"));
    if let Some(accounts) = args.accounts {
        return format!(
            "{clients} {pace} for {:?}, transfers between {accounts} accounts",
            args.time
        );
    }
    let ycsb: String = args.ycsb.map(|it| format!("YCSB {it:?}, ")).unwrap_or_default();
    format!(
        "{ycsb}{clients} {pace} for {:?}, {keys}, values of {} bytes",
        args.time, args.value_bytes
    )
}

pub(super) fn millis(micros: u64) -> f64 {
    micros as f64 / 1e3
}

/// Microseconds in steps of 1, 2 and 5.
pub(super) fn steps() -> impl Iterator<Item = u64> {
    (0..19).flat_map(|power: u32| [1, 2, 5].map(|digit: u64| digit * 10_u64.pow(power)))
}

pub(super) fn print(
    args: &BenchArgs,
    tally: &Tally,
    audit: Option<&Audit>,
    style: Style,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let seconds = tally.time.as_secs_f64();
    let error = &tally.first_error;
    let (failed, missed) = (tally.failed_count, tally.missed_count);
    let mut object =
        json!({ "seconds": seconds, "failed": failed, "first_error": error, "missed": missed });
    let head = ["", "count", "per second"].into_iter().chain(QUANTILES.map(|(label, _)| label));
    let mut table: Vec<Vec<String>> = vec![head.map(str::to_uppercase).collect()];
    for (name, latencies) in tally.series() {
        let rate = latencies.len() as f64 / seconds;
        object[name] = json!({ "count": latencies.len(), "per_second": rate });
        let mut row = vec![name.to_owned(), latencies.len().to_string(), format!("{rate:.0}")];
        for (label, quantile) in QUANTILES {
            let ms = millis(latencies.value_at_quantile(quantile));
            object[name]["latency_ms"][label] = ms.into();
            row.push(format!("{ms:.2} ms"));
        }
        table.push(row);
    }
    if let Some(audit) = audit {
        object["aborts"] = audit.abort_count.into();
        object["fewest_commits"] = tally.fewest_successes().into();
        object["total"] = audit.total.into();
        object["expected_total"] = audit.expected_total.into();
    }
    if style.format == Format::Json {
        return style.print("", &object, out).map(drop);
    }
    writeln!(out, "{}\n", title(args))?;
    print_table(&table, out)?;
    tally.series().try_for_each(|(name, latencies)| print_histogram(name, latencies, out))?;
    if let Some(audit) = audit {
        print_audit(audit, tally, out)?;
    }
    if let Some(error) = error {
        writeln!(out, "\n{} failed; first error: {error}", counted(failed, "operation"))?;
    }
    if missed > 0 {
        writeln!(
            out,
            "\n{} never started: lower --rate or increase --clients",
            counted(missed, "operation")
        )?;
    }
    Ok(())
}

fn print_audit(audit: &Audit, tally: &Tally, out: &mut dyn Write) -> Result<(), Failure> {
    let Audit { abort_count, total, expected_total } = audit;
    writeln!(out, "\naborted attempts: {abort_count} (latencies include retries)")?;
    writeln!(out, "fewest commits of one client: {}", tally.fewest_successes())?;
    if audit.is_balanced() {
        writeln!(out, "total balance: {total}, as expected")?;
    } else {
        writeln!(out, "total balance: {total}, but it should be {expected_total}")?;
        writeln!(
            out,
            "Unless the accounts expired, were evicted or were changed by another client, \
             this is a bug: please report it."
        )?;
    }
    Ok(())
}

fn print_histogram(
    name: &str,
    latencies: &Histogram<u64>,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    writeln!(out, "\n{name}, up to")?;
    let mut below: u64 = 0;
    for bound in steps().skip_while(|bound| *bound < latencies.min()) {
        let count = latencies.count_between(0, bound) - below;
        let bar = "#".repeat((count * BAR_CHARS).div_ceil(latencies.len()) as usize);
        writeln!(out, "{:>7} ms {count:>9} {bar}", millis(bound))?;
        below += count;
        if below == latencies.len() {
            break;
        }
    }
    Ok(())
}
