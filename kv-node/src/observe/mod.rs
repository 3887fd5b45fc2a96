//! The ways by which the measurements of [`kv_core::observe`] leave the process.
//!
//! - [`metrics`]: the list of all metrics. [`alerts`] and [`boards`] are made from it.
//! - [`logging`]: messages as text or JSON, on standard error or in a rotating [`log_file`].
//! - [`traces`]: spans for a collector of OpenTelemetry.
//! - [`host`]: the use of disk, memory and processor.

mod alerts;
mod boards;
pub(crate) mod copies;
pub(crate) mod counters;
pub(crate) mod host;
pub(crate) mod log_file;
pub(crate) mod logging;
pub(crate) mod metrics;
pub(crate) mod traces;

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use crate::error::NodeError;

/// Writes the rules for Prometheus and the boards for Grafana into a directory.
pub(crate) fn write_files(directory: &Path) -> Result<(), NodeError> {
    let files: [(&str, String); 3] = [
        ("alerts.yml", alerts::rules()),
        ("overview.json", format!("{:#}\n", boards::overview())),
        ("detail.json", format!("{:#}\n", boards::detail())),
    ];
    for (name, text) in files {
        let path = directory.join(name);
        let written = fs::create_dir_all(directory).and_then(|()| fs::write(&path, text));
        written.map_err(|source| NodeError::File { path: path.clone(), source })?;
        // A closed standard output changes nothing about the files.
        let _ = writeln!(io::stdout(), "{}", path.display());
    }
    Ok(())
}
