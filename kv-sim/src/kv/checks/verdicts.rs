//! The results of checks that are made all the time and do not end the run, so that one hides no other.

use std::fmt::Display;

use kv_core::tables::SortedMap;

use crate::engine::Check;

/// Puts the true time before a violation. The HTML report opens there, and the shrinker ends its runs there.
pub(in crate::kv) fn dated(now: u64, mistake: impl Display) -> String {
    format!("at {:.6} s: {:.4000}", now as f64 / 1e9, mistake.to_string())
}

/// The number of cases and the first mistake of each check that was made.
#[derive(Debug, Default)]
pub(in crate::kv) struct Verdicts {
    checks: SortedMap<&'static str, (u64, Option<String>)>,
    /// The true time of the cases that are judged.
    pub(in crate::kv) now: u64,
}

impl Verdicts {
    pub(in crate::kv) fn judge(
        &mut self,
        check: &'static str,
        holds: bool,
        mistake: impl FnOnce() -> String,
    ) {
        let (count, first) = self.checks.entry(check).or_default();
        *count += 1;
        if !holds && first.is_none() {
            *first = Some(dated(self.now, mistake()));
        }
    }

    pub(in crate::kv) fn checks(&self) -> Vec<Check> {
        let check = |(name, (count, mistake)): (&&str, &(u64, Option<String>))| match mistake {
            Some(mistake) => Check::fail(name, mistake.clone()),
            None => Check::pass(name, format!("{count} cases")),
        };
        self.checks.iter().map(check).collect()
    }
}
