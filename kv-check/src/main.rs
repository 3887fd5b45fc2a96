//! `kv-check`: reads a history, prints whether it is linearizable.
//!
//! Standard output carries the report and nothing else; errors go to standard error.
//! The exit code is the verdict, see [`Exit`].

mod args;
mod input;
mod output;
mod verify;

use std::io::{self, Write};
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use anyhow::Context;
use clap::Parser as _;
use kv_check::report::printable;
use kv_check::{Options, ParseError, Stop};
use kv_text::TextError;

use crate::args::{Arguments, Command, Exit};

fn main() -> ExitCode {
    let exit = run(&Arguments::parse()).unwrap_or_else(|error| {
        // If standard error is closed as well, there is no way to report the error.
        let _ = writeln!(io::stderr(), "kv-check: {}", printable(&format!("{error:#}")));
        let is_wrong = error.is::<ParseError>() || error.is::<TextError>();
        if is_wrong { Exit::Usage } else { Exit::Io }
    });
    exit.into()
}

fn run(arguments: &Arguments) -> anyhow::Result<Exit> {
    if let Some(Command::Verify { manifest }) = &arguments.command {
        let agrees = verify::verify(manifest, &Options::default(), &mut io::stdout().lock())?;
        return Ok(if agrees { Exit::Holds } else { Exit::Violated });
    }
    let path = arguments.history.as_deref().context("no history file given")?;
    if let Some(clash) = output::clash(arguments, path) {
        // If standard error is closed, there is no way to report the error.
        let _ = writeln!(io::stderr(), "kv-check: {}", printable(&clash));
        return Ok(Exit::Usage);
    }
    let (input, reading) = (input::open(path)?, arguments.reading());
    let recording = input.read(&reading).with_context(|| {
        let can_skip = !reading.skips_unknown && input.read(&arguments.lenient_reading()).is_ok();
        let hint = if can_skip { " (--skip-unknown checks the rest)" } else { "" };
        format!("{}{hint}", path.display())
    })?;
    let stop = Stop::default();
    if let Some(budget) = arguments.budget {
        stop_after(budget, stop.clone());
    }
    let level = arguments.level.unwrap_or_else(|| recording.strongest_level());
    let finding = recording.check(&arguments.options(stop, level));
    output::files(arguments, &recording, &finding)?;
    output::print(&recording, &finding, arguments.json).context("cannot write the report")?;
    Ok(Exit::of(&finding))
}

/// Stops a check when its time is over; no thread waits for one that has no time at all.
fn stop_after(budget: Duration, stop: Stop) {
    if budget.is_zero() {
        stop.stop();
        return;
    }
    // The thread is never joined: the program ends with its report, mostly long before.
    thread::spawn(move || {
        thread::sleep(budget);
        stop.stop();
    });
}
