//! `kv-check`: reads histories, prints whether each is linearizable.
//!
//! Standard output carries the report and nothing else; errors go to standard error.
//! The exit code is the verdict, see [`Exit`].

mod args;
mod input;
mod output;
mod verify;

use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use anyhow::Context;
use clap::Parser as _;
use kv_check::{Options, ParseError, Stop};
use kv_text::TextError;

use crate::args::{Arguments, Command, Exit};

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(Command::Verify { manifest }) = &arguments.command {
        let agrees = verify::verify(manifest, &Options::default(), &mut io::stdout().lock());
        return exit_of(agrees.map(|it| if it { Exit::Holds } else { Exit::Violated })).into();
    }
    if let Some(clash) = output::clash(&arguments) {
        output::warn(&clash);
        return Exit::Usage.into();
    }
    let exits = arguments.histories.iter().map(|path| exit_of(check(&arguments, path)));
    exits.fold(Exit::Holds, Exit::worse).into()
}

fn exit_of(result: anyhow::Result<Exit>) -> Exit {
    result.unwrap_or_else(|error| {
        output::warn(&format!("{error:#}"));
        let is_wrong = error.is::<ParseError>() || error.is::<TextError>();
        if is_wrong { Exit::Usage } else { Exit::Io }
    })
}

fn check(arguments: &Arguments, path: &Path) -> anyhow::Result<Exit> {
    let (input, reading) = (input::open(path)?, arguments.reading());
    let mut recording = input.read(&reading).with_context(|| {
        let can_skip = !reading.skips_unknown && input.read(&arguments.lenient_reading()).is_ok();
        let hint = if can_skip { " (--skip-unknown checks the rest)" } else { "" };
        format!("{}{hint}", path.display())
    })?;
    recording.require_successes(arguments.min_ok);
    if recording.success_count() == Some(0) && arguments.min_ok == 0 {
        output::warn(&format!(
            "{}: warning: no operation succeeded, so the history proves nothing; --min-ok 1 makes this an error",
            path.display()
        ));
    }
    let stop = Stop::default();
    if let Some(budget) = arguments.budget {
        stop_after(budget, stop.clone());
    }
    let level = arguments.level.unwrap_or_else(|| recording.strongest_level());
    let finding = recording.check(&arguments.options(stop, level));
    // A report that cannot be saved must not hide a violation.
    let saved: Exit = exit_of(output::files(arguments, &recording, &finding).map(|()| Exit::Holds));
    let file: Option<&Path> = (arguments.histories.len() > 1).then_some(path);
    output::print(file, &recording, &finding, arguments.json).context("cannot write the report")?;
    Ok(Exit::of(&finding).worse(saved))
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
