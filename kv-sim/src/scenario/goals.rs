//! The `[goals]` table: limits on the service metrics, and the check that enforces them.

use std::ops::Range;

use super::reader::Reader;
use super::{SECOND, seconds};
use crate::engine::{Check, Service, ServiceLog};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Metric {
    Throughput,
    Ratio,
    P50,
    P99,
    Latency,
    Stall,
    WriteStall,
    Failed,
    Unknown,
}

impl Metric {
    const ALL: [Self; 9] = [
        Self::Throughput,
        Self::Ratio,
        Self::P50,
        Self::P99,
        Self::Latency,
        Self::Stall,
        Self::WriteStall,
        Self::Failed,
        Self::Unknown,
    ];

    /// The key of its limit, its name and its unit.
    fn labels(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Throughput => ("throughput_min", "throughput", "/s"),
            Self::Ratio => ("throughput_ratio_min", "throughput", " of the baseline"),
            Self::P50 => ("p50_max_ms", "p50", " ms"),
            Self::P99 => ("p99_max_ms", "p99", " ms"),
            Self::Latency => ("latency_max_ms", "highest latency", " ms"),
            Self::Stall => ("stall_max_ms", "longest stall", " ms"),
            Self::WriteStall => ("write_stall_max_ms", "longest stall of writes", " ms"),
            Self::Failed => ("failed_max", "failed operations", ""),
            Self::Unknown => ("unknown_max", "unknown outcomes", ""),
        }
    }

    fn is_minimum(self) -> bool {
        matches!(self, Self::Throughput | Self::Ratio)
    }

    fn is_stall(self) -> bool {
        matches!(self, Self::Stall | Self::WriteStall)
    }

    fn bound(self) -> &'static str {
        if self.is_minimum() { "at least" } else { "at most" }
    }

    /// The measured value, or why there is none.
    fn value(self, service: &Service, baseline: f64) -> Result<f64, &'static str> {
        match (self, service.p50_ms.zip(service.p99_ms)) {
            (Self::Throughput, _) => Ok(service.throughput),
            (Self::Ratio, _) if baseline > 0.0 => Ok(service.throughput / baseline),
            (Self::Ratio, _) => {
                Err("no operation succeeded in `goals.baseline`; choose a healthy period")
            }
            (_, None) => Err("no operation was in progress; widen the window or add load"),
            (Self::P50 | Self::P99 | Self::Latency, _) if service.ok == 0 => Ok(f64::INFINITY),
            (Self::P50, Some((p50, _))) => Ok(p50),
            (Self::P99, Some((_, p99))) => Ok(p99),
            (Self::Latency, _) => Ok(service.latency_max_ms.unwrap_or_default()),
            (Self::Stall, _) => Ok(service.stall_ms),
            (Self::WriteStall, _) => Ok(service.write_stall_ms),
            (Self::Failed, _) => Ok(service.failed as f64),
            (Self::Unknown, _) => Ok(service.unknown as f64),
        }
    }
}

/// Rounds a value, but not to its limit.
fn shown(value: f64, limit: f64) -> f64 {
    let rounded = [1e2, 1e4].map(|scale| (value * scale).round() / scale);
    rounded.into_iter().find(|it| (it - limit).abs() > 1e-9).unwrap_or(value)
}

#[derive(Clone, Debug, PartialEq)]
struct Window {
    /// `None` for the whole run.
    period: Option<Range<u64>>,
    limits: Vec<(Metric, f64)>,
}

impl Window {
    fn read(reader: &mut Reader<'_>, period: Option<Range<u64>>, has_baseline: bool) -> Self {
        let keys: [&str; 9] = Metric::ALL.map(|metric| metric.labels().0);
        if !reader.has("window") && !keys.iter().any(|key| reader.has(key)) {
            reader.fail_table(format_args!("sets no goal; add one of {}", keys.join(", ")));
        }
        let limits = Metric::ALL.into_iter().zip(keys).filter_map(|(metric, key)| {
            let limit: f64 = match metric {
                Metric::Failed | Metric::Unknown => {
                    reader.optional_integer(key, 0..=1_000_000_000)? as f64
                }
                // A larger number is meant as a percentage.
                Metric::Ratio => reader.optional_number(key, 0.001..=10.0)?,
                _ => reader.optional_number(key, 0.001..=1e9)?,
            };
            if metric == Metric::Ratio && !has_baseline {
                reader.fail(
                    key,
                    "needs `goals.baseline`, such as { from_seconds = 5, to_seconds = 20 }",
                );
            }
            Some((metric, limit))
        });
        Self { period, limits: limits.collect() }
    }

    fn name(&self) -> String {
        self.period.as_ref().map_or_else(|| "whole run".into(), period_name)
    }
}

fn period_name(period: &Range<u64>) -> String {
    format!("{} to {} s", seconds(period.start), seconds(period.end))
}

fn period(reader: &mut Reader<'_>, safety: u64) -> Range<u64> {
    let [from, to] =
        ["from_seconds", "to_seconds"].map(|key| reader.optional_time(key, SECOND, 0.0..=36_000.0));
    let period: Range<u64> = from.unwrap_or(0)..to.unwrap_or(safety);
    if period.end > safety || period.start >= safety {
        let key: &str = if period.end > safety { "to_seconds" } else { "from_seconds" };
        reader.fail(
            key,
            format_args!(
                "is outside the run, which ends at {} s (`run.safety_seconds`)",
                seconds(safety)
            ),
        );
    } else if period.is_empty() {
        reader.fail("to_seconds", "must be after `from_seconds`");
    }
    period
}

/// The goals of a scenario.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Goals {
    baseline: Option<Range<u64>>,
    windows: Vec<Window>,
}

/// A stall is measured only inside its window, so a window that is not longer than the limit would pass any outage.
fn hides_stall(log: &ServiceLog, window: &Range<u64>, metric: Metric, limit_ms: f64) -> bool {
    let limit = (limit_ms * 1e6) as u64;
    if window.end.saturating_sub(window.start) > limit {
        return false;
    }
    // A stall above the limit does not fit into either margin.
    let with_margins = window.start.saturating_sub(limit)..window.end.saturating_add(limit);
    metric.value(&log.during(&with_margins), 0.0).is_ok_and(|stall_ms| stall_ms > limit_ms)
}

impl Goals {
    /// The name of both the table and the check.
    pub(crate) const NAME: &str = "goals";

    pub(super) fn read(reader: &mut Reader<'_>, safety: u64) -> Self {
        let baseline: Option<Range<u64>> =
            reader.table("baseline", |reader| period(reader, safety));
        let mut windows: Vec<Window> = vec![Window::read(reader, None, baseline.is_some())];
        windows.extend(reader.tables("window", |reader| {
            let period: Range<u64> = period(reader, safety);
            Window::read(reader, Some(period), baseline.is_some())
        }));
        windows.retain(|window| !window.limits.is_empty());
        Self { baseline, windows }
    }

    /// One line for the baseline and for each window.
    pub(super) fn explain(&self) -> Vec<String> {
        let limit = |(metric, limit): &(Metric, f64)| {
            let (_, name, unit) = metric.labels();
            format!("{name} {} {limit}{unit}", metric.bound())
        };
        let windows = self.windows.iter().map(|window| {
            format!(
                "{}: {}",
                window.name(),
                window.limits.iter().map(limit).collect::<Vec<String>>().join(", ")
            )
        });
        self.baseline
            .iter()
            .map(|period| format!("{}: the baseline", period_name(period)))
            .chain(windows)
            .collect()
    }

    /// The check, if there are goals. `is_complete` says whether the run reached the end of its safety phase.
    pub(crate) fn judge(&self, log: &ServiceLog, is_complete: bool) -> Option<Check> {
        if self.windows.is_empty() {
            return None;
        }
        if !is_complete {
            return Some(Check::skipped(Self::NAME, "the run ended before this check"));
        }
        let baseline: f64 =
            self.baseline.as_ref().map_or(0.0, |period| log.during(period).throughput);
        let [mut met, mut missed, mut undecided]: [Vec<String>; 3] = Default::default();
        for window in &self.windows {
            let measured: Range<u64> = window.period.clone().unwrap_or_else(|| log.whole_run());
            let service: Service = log.during(&measured);
            let period: String = window.name();
            for &(metric, limit) in &window.limits {
                let (key, name, unit) = metric.labels();
                match metric.value(&service, baseline) {
                    Err(reason) => {
                        undecided.push(format!("{period}: cannot evaluate `{key}`: {reason}"))
                    }
                    Ok(f64::INFINITY) => {
                        missed.push(format!("{period}: no {name}, because no operation succeeded"))
                    }
                    Ok(_) if metric.is_stall() && hides_stall(log, &measured, metric, limit) => {
                        undecided.push(format!(
                            "{period}: cannot evaluate `{key}`: a longer stall overlaps this short window; widen it"
                        ))
                    }
                    Ok(value) => {
                        let is_met: bool =
                            if metric.is_minimum() { value >= limit } else { value <= limit };
                        let text: String =
                            format!("{period}: {name} {}{unit}", shown(value, limit));
                        if is_met {
                            met.push(text);
                        } else {
                            missed.push(format!("{text}, expected {} {limit}", metric.bound()));
                        }
                    }
                }
            }
        }
        Some(match (missed.is_empty(), undecided.is_empty()) {
            (false, _) => Check::fail(Self::NAME, missed.join("; ")),
            (true, false) => Check::invalid(Self::NAME, undecided.join("; ")),
            (true, true) => Check::pass(Self::NAME, met.join("; ")),
        })
    }
}
