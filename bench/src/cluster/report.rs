//! The samples of a run: as JSON for `bench/page`, and as a table.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use serde::Serialize;

use crate::stats::{ratios, with_spread};

/// The words for a target that is reached, or not.
pub fn verdict(holds: bool, target: impl std::fmt::Display) -> String {
    if holds { format!("holds {target}") } else { format!("**misses {target}**") }
}

/// Figures by their names, which include the unit.
pub type Figures = BTreeMap<&'static str, f64>;

/// One measurement of one store.
#[derive(Serialize)]
struct Sample {
    case: String,
    clients: usize,
    store: String,
    figures: Figures,
}

/// All samples, in the order of measurement.
#[derive(Default, Serialize)]
pub struct Report(Vec<Sample>);

impl Report {
    pub fn add(&mut self, case: &str, clients: usize, store: &str, figures: Figures) -> Result<()> {
        ensure!(figures.values().all(|value| value.is_finite()), "{store}, {case}: {figures:?}");
        self.0.push(Sample { case: case.into(), clients, store: store.into(), figures });
        Ok(())
    }

    /// Prints the median and range of each figure, and how ours compares round by round.
    pub fn print(&self) {
        let mut rows: BTreeMap<_, BTreeMap<&str, Vec<f64>>> = BTreeMap::new();
        for sample in &self.0 {
            for (figure, value) in &sample.figures {
                let stores = rows.entry((&sample.case, sample.clients, figure)).or_default();
                stores.entry(&sample.store).or_default().push(*value);
            }
        }
        println!("| Case | Clients | Figure | Store | Median (range) | kv / store |");
        println!("|---|---:|---|---|---:|---:|");
        for ((case, clients, figure), stores) in &rows {
            for (store, values) in stores {
                let is_divisor = *store != "kv" && !values.contains(&0.0);
                let ours = stores.get("kv").filter(|_| is_divisor);
                let ratio =
                    ours.map_or(String::new(), |ours| with_spread(&ratios(ours, values), 2));
                let median = with_spread(values, 2);
                println!("| {case} | {clients} | {figure} | {store} | {median} | {ratio} |");
            }
        }
    }
}
