//! What was measured, as tables and as JSON.

use std::collections::BTreeSet;

use clap::ValueEnum as _;
use serde_json::{Value, json};

use super::load::{KEY_COUNT, Measured, Operation, VALUE_BYTES};
use super::nodes::Kind;
use crate::stats::{grouped, median, ratios, with_spread};

/// One measurement of throughput.
pub struct Sample {
    /// The store.
    pub kind: Kind,
    /// What clients asked for.
    pub operation: Operation,
    /// What they saw.
    pub measured: Measured,
    /// CPU time of all nodes per operation, in microseconds.
    pub server_cpu_us: f64,
    /// CPU time of the clients per operation, in microseconds.
    pub client_cpu_us: f64,
    /// The share of the first thread in the CPU time of the busiest node.
    pub executor_share: f64,
    /// How many clients asked.
    pub clients: usize,
}

/// One kill of a leader.
pub struct Failover {
    /// The store.
    pub kind: Kind,
    /// Time without a successful write, in milliseconds.
    pub gap_ms: f64,
}

/// Everything that was measured.
#[derive(Default)]
pub struct Report {
    /// How many clients asked.
    pub clients: Vec<usize>,
    /// What etcd says that it is; none if it was left out.
    pub etcd_version: Option<String>,
    /// Throughput, in the order of measurement.
    pub samples: Vec<Sample>,
    /// Failovers, in the order of measurement.
    pub failovers: Vec<Failover>,
}

/// What a row shows of a sample.
type Field = fn(&Sample) -> f64;

const RATE: Field = |sample| sample.measured.rate / 1e3;

/// Heading, digits after the point, and field of the rows of each operation.
const ROWS: [(&str, usize, Field); 6] = [
    ("thousand per second", 2, RATE),
    ("median, ms", 2, |sample| sample.measured.p50_ms),
    ("p99, ms", 2, |sample| sample.measured.p99_ms),
    ("CPU of the nodes, µs", 0, |sample| sample.server_cpu_us),
    ("CPU of the clients, µs", 0, |sample| sample.client_cpu_us),
    ("share of the first thread", 2, |sample| sample.executor_share),
];

/// For each operation a count of clients, and the least ratio to the rate of etcd there.
const TARGETS: [(Operation, usize, f64); 3] =
    [(Operation::Put, 64, 4.0), (Operation::Get, 64, 9.0), (Operation::Pair, 1, 1.0)];

/// The words for a target that is reached, or not.
pub fn verdict(holds: bool, target: impl std::fmt::Display) -> String {
    if holds { format!("holds {target}") } else { format!("**misses {target}**") }
}

impl Report {
    /// Prints the figures, and the targets.
    pub fn print_speed(&self) {
        println!("{KEY_COUNT} keys, values of {VALUE_BYTES} bytes, medians of all turns.");
        println!("etcd: {}.", self.etcd_version.as_deref().unwrap_or("left out"));
        println!(
            "Failed calls: {}.",
            self.samples.iter().map(|it| it.measured.failure_count).sum::<u64>()
        );
        let kinds: BTreeSet<Kind> = self.samples.iter().map(|sample| sample.kind).collect();
        self.print_head("measured");
        for &operation in Operation::value_variants() {
            for (heading, digits, field) in ROWS {
                for kind in &kinds {
                    self.print_row(
                        &format!("{operation:?}, {heading}: {}", kind.name()),
                        |clients| {
                            Some(grouped(
                                median(&self.of(*kind, operation, clients, field)?),
                                digits,
                            ))
                        },
                    );
                }
            }
        }
        self.print_head("ratio");
        for &operation in Operation::value_variants() {
            for other in kinds.iter().filter(|kind| **kind != Kind::Ours) {
                self.print_row(&format!("{operation:?}, times {}", other.name()), |clients| {
                    let of = |kind: Kind| self.of(kind, operation, clients, RATE);
                    let ratios: Vec<f64> = ratios(&of(Kind::Ours)?, &of(*other)?);
                    let cell: String = with_spread(&ratios, 2);
                    let target = TARGETS.iter().find(|it| (it.0, it.1) == (operation, clients));
                    Some(match target.filter(|_| *other == Kind::Etcd) {
                        Some((.., least)) => {
                            format!("{cell}, {}", verdict(median(&ratios) >= *least, least))
                        }
                        None => cell,
                    })
                });
            }
        }
    }

    fn print_head(&self, heading: &str) {
        println!();
        self.print_row(&format!("{heading}, by clients"), |clients| Some(clients.to_string()));
        self.print_row("---", |_| Some("---:".into()));
    }

    fn print_row(&self, heading: &str, cell: impl Fn(usize) -> Option<String>) {
        let cells: Vec<String> =
            self.clients.iter().map(|it| cell(*it).unwrap_or_default()).collect();
        if cells.iter().any(|cell| !cell.is_empty()) {
            println!("| {heading} | {} |", cells.join(" | "));
        }
    }

    /// A figure of each turn; none if it was not measured.
    fn of(
        &self,
        kind: Kind,
        operation: Operation,
        clients: usize,
        field: Field,
    ) -> Option<Vec<f64>> {
        let is_wanted =
            |it: &&Sample| (it.kind, it.operation, it.clients) == (kind, operation, clients);
        let figures: Vec<f64> = self.samples.iter().filter(is_wanted).map(field).collect();
        (!figures.is_empty()).then_some(figures)
    }

    /// Prints the table of the kills.
    pub fn print_failovers(&self) {
        println!("\n| time without a successful write (ms) | kills | median | least | worst |");
        println!("| --- | ---: | ---: | ---: | ---: |");
        for kind in BTreeSet::from_iter(self.failovers.iter().map(|it| it.kind)) {
            let gaps: Vec<f64> = self.gaps(kind);
            let least = gaps.iter().copied().fold(f64::INFINITY, f64::min);
            let worst = gaps.iter().copied().fold(0.0, f64::max);
            let [middle, least, worst] = [median(&gaps), least, worst].map(|ms| grouped(ms, 0));
            println!("| {} | {} | {middle} | {least} | {worst} |", kind.name(), gaps.len());
        }
    }

    fn gaps(&self, kind: Kind) -> Vec<f64> {
        let wanted = self.failovers.iter().filter(|failover| failover.kind == kind);
        wanted.map(|failover| failover.gap_ms).collect()
    }

    /// Everything, without medians.
    pub fn json(&self) -> Value {
        let sample = |sample: &Sample| {
            json!({
                "store": sample.kind.name(),
                "operation": sample.operation.to_possible_value().map(|it| it.get_name().to_owned()),
                "per_second": sample.measured.rate,
                "count": sample.measured.count,
                "failure_count": sample.measured.failure_count,
                "p50_ms": sample.measured.p50_ms,
                "p99_ms": sample.measured.p99_ms,
                "server_cpu_us": sample.server_cpu_us,
                "client_cpu_us": sample.client_cpu_us,
                "clients": sample.clients,
            })
        };
        let failover = |failover: &Failover| json!({ "store": failover.kind.name(), "gap_ms": failover.gap_ms });
        json!({
            "clients": self.clients,
            "keys": KEY_COUNT,
            "value_bytes": VALUE_BYTES,
            "etcd_version": self.etcd_version,
            "throughput": self.samples.iter().map(sample).collect::<Vec<_>>(),
            "failover": self.failovers.iter().map(failover).collect::<Vec<_>>(),
        })
    }
}
