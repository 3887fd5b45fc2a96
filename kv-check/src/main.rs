//! `kv-check`: reads histories, prints whether each is linearizable.
//!
//! Standard output carries the report and nothing else; errors go to standard error.
//! The exit code is the verdict, see [`Exit`].

mod args;
mod input;
mod output;
mod run;
mod subprocess;
mod verify;

use std::io;
use std::process::ExitCode;

use clap::Parser as _;
use kv_check::Options;
// A dependency only for the features that it selects.
use kv_features as _;

use crate::args::{Arguments, Command, Exit};
use crate::input::Merged;
use crate::run::{check, check_file, exit_of, read};

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(Command::Verify { manifest }) = &arguments.command {
        let agrees = verify::verify(manifest, &Options::default(), &mut io::stdout().lock());
        return exit_of(agrees.map(|it| if it { Exit::Holds } else { Exit::Violated })).into();
    }
    let merged = match Merged::open(&arguments.histories, &arguments.reading()) {
        Ok(merged) => merged,
        Err(error) => return exit_of(Err(error)).into(),
    };
    if let Some(clash) = output::clash(&arguments, merged.as_ref()) {
        output::warn(&clash);
        return Exit::Usage.into();
    }
    if let Some(merged) = merged {
        let recording = read(&arguments, "the history", |reading| merged.read(reading));
        return exit_of(
            recording.and_then(|recording| check(&arguments, "the history", None, recording)),
        )
        .into();
    }
    let exits = arguments.histories.iter().map(|path| exit_of(check_file(&arguments, path)));
    exits.fold(Exit::Holds, Exit::worse).into()
}
