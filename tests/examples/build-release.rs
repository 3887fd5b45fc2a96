//! Builds the binaries of pinned releases before the tests that need them start, and prints their directories.
//!
//! `cargo run -p kv-tests --example build-release -- 0.5.0 [VERSION...]`

use std::process::ExitCode;

use kv_tests::release::{LAST, Pinned, UNSUPPORTED};

const ALL: [Pinned; 2] = [UNSUPPORTED, LAST];

fn main() -> ExitCode {
    let find = |version: String| ALL.into_iter().find(|pinned| pinned.version == version);
    let releases: Option<Vec<Pinned>> = std::env::args().skip(1).map(find).collect();
    let Some(releases) = releases.filter(|releases| !releases.is_empty()) else {
        let versions = ALL.map(|pinned| pinned.version).join(", ");
        eprintln!("usage: build-release VERSION...\nThe pinned releases are {versions}.");
        return ExitCode::from(2);
    };
    for pinned in releases {
        println!("{}", pinned.binaries().display());
    }
    ExitCode::SUCCESS
}
