//! The picture of a run: one page for a browser, which needs no network.
//!
//! A run that is filmed keeps its last events with the changes of each server's state ([`film`]). The page draws
//! them, and begins with the [story]: the few events that a person needs to understand the failed check.

mod film;
mod story;

use std::io::{self, Write};

use serde_json::json;

use crate::check::{Check, CheckVerdict};
pub use film::{Caption, Film, Part};
pub use story::CallKind;

const PAGE: &str = include_str!("page.html");
const SCRIPT: &str = concat!(include_str!("page.js"), include_str!("charts.js"));

impl Film {
    /// Writes the page. It opens on the first of the checks that has failed, and shows `title` and `rerun` as text.
    pub fn write_page(
        &self,
        out: &mut dyn Write,
        (title, rerun): (&str, &str),
        checks: &[Check],
    ) -> io::Result<()> {
        let failed: Vec<&Check> =
            checks.iter().filter(|check| check.verdict == CheckVerdict::Fail).collect();
        let head = json!({
            "title": title,
            "rerun": rerun,
            "failed": failed,
            "invalid": checks.iter().find(|check| check.verdict == CheckVerdict::Invalid),
            "story": story::tell(self, &failed),
            "servers": self.servers,
            "end": self.end,
            "first": self.first,
            "before": self.before,
            "faults": self.faults,
            "service": self.service.during(&self.service.whole_run()).to_string(),
            "series": self.service.series(),
        });
        let (top, bottom) = PAGE.split_once("DATA").expect("the page has a place for its data");
        write!(out, "{top}[{}", as_data(&head))?;
        self.shots.iter().try_for_each(|shot| write!(out, ",\n{}", as_data(shot)))?;
        write!(out, "]{}", bottom.replace("SCRIPT", SCRIPT))
    }
}

/// JSON in which no text can end the element that holds it.
fn as_data(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).expect("all keys are text").replace('<', "\\u003c")
}
