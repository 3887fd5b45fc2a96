//! The results of checks.

use std::fmt;

/// Result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum CheckVerdict {
    /// The property holds.
    Pass,
    /// The property is violated.
    Fail,
    /// The run did not show enough to tell.
    Invalid,
    /// The check was not made, because the run had ended before.
    Skipped,
}

impl fmt::Display for CheckVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Pass => "pass",
            Self::Fail => "fail",
            Self::Invalid => "invalid",
            Self::Skipped => "skipped",
        })
    }
}

/// One check of a run, with its result.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Check {
    /// Its name, stable over releases.
    pub name: String,
    /// The result.
    pub verdict: CheckVerdict,
    /// The extent of the check, or its finding.
    pub detail: String,
}

impl Check {
    /// What two failures have in common if they are taken for the same: the name, and for a panic its place.
    pub fn cause(&self) -> String {
        let place = self.detail.split_whitespace().find(|word| word.contains(".rs:"));
        match place.filter(|_| self.name == "panic") {
            Some(place) => format!("panic at {}", place.trim_end_matches(':')),
            None => self.name.clone(),
        }
    }

    /// The true time of a violation whose detail begins like "at 1.5 s", or the end of a period like "20 to 30 s".
    pub(crate) fn time(&self) -> Option<u64> {
        let (head, _) = self.detail.split_once(" s")?;
        let period = head.split_once(" to ").filter(|(from, _)| from.parse::<f64>().is_ok());
        let seconds: f64 = head.strip_prefix("at ").or_else(|| Some(period?.1))?.parse().ok()?;
        // The time was rounded, and the events of its step belong to it.
        Some((seconds * 1e9) as u64 + 1_000)
    }

    /// A check that holds.
    pub fn pass(name: &str, detail: impl Into<String>) -> Self {
        Self { name: name.into(), verdict: CheckVerdict::Pass, detail: detail.into() }
    }

    /// A check that is violated.
    pub fn fail(name: &str, detail: impl Into<String>) -> Self {
        Self { name: name.into(), verdict: CheckVerdict::Fail, detail: detail.into() }
    }

    /// A check that was not made.
    pub fn skipped(name: &str, detail: impl Into<String>) -> Self {
        Self { name: name.into(), verdict: CheckVerdict::Skipped, detail: detail.into() }
    }

    /// A check that could not tell.
    pub fn invalid(name: &str, detail: impl Into<String>) -> Self {
        Self { name: name.into(), verdict: CheckVerdict::Invalid, detail: detail.into() }
    }
}
