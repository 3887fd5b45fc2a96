//! Reads one history, checks it and reports the result.

use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::Context;
use kv_check::{Finding, ParseError, Reading, Recording, Stop, Verdict};
use kv_text::TextError;

use crate::args::{Arguments, Exit};
use crate::input::{self, Input};
use crate::output;
use crate::subprocess::Subprocess;

pub(crate) fn exit_of(result: anyhow::Result<Exit>) -> Exit {
    result.unwrap_or_else(|error| {
        output::warn(&format!("{error:#}"));
        let is_wrong = error.is::<ParseError>() || error.is::<TextError>();
        if is_wrong { Exit::Usage } else { Exit::Io }
    })
}

pub(crate) fn check_file(arguments: &Arguments, path: &Path) -> anyhow::Result<Exit> {
    let input: Input = input::open(path)?;
    let name = path.display().to_string();
    // A part of a history could pass or fail by itself.
    if arguments.histories.len() > 1
        && matches!(&input, Input::Text(text) if arguments.reading().is_operations(text))
    {
        output::warn(&format!(
            "{name}: to merge operations from several pipes, pass --format operations"
        ));
        return Ok(Exit::Usage);
    }
    let recording = read(arguments, &name, |reading| input.read(reading))?;
    drop(input);
    check(arguments, &name, (arguments.histories.len() > 1).then_some(path), recording)
}

pub(crate) fn read(
    arguments: &Arguments,
    name: &str,
    read: impl Fn(&Reading) -> Result<Recording, ParseError>,
) -> anyhow::Result<Recording> {
    read(&arguments.reading()).with_context(|| {
        let can_skip = !arguments.skip_unknown && read(&arguments.lenient_reading()).is_ok();
        let hint = if can_skip { " (--skip-unknown checks the rest)" } else { "" };
        format!("{name}{hint}")
    })
}

/// `file` tells the reports of several histories apart.
pub(crate) fn check(
    arguments: &Arguments,
    name: &str,
    file: Option<&Path>,
    mut recording: Recording,
) -> anyhow::Result<Exit> {
    recording.require_successes(arguments.min_ok);
    if recording.success_count() == Some(0) && arguments.min_ok == 0 {
        output::warn(&format!(
            "{name}: warning: no operation succeeded, so the history proves nothing; --min-ok 1 makes this an error"
        ));
    }
    let stop = Stop::with_memory_limit(arguments.memory.as_u64());
    if let Some(budget) = arguments.budget {
        stop_after(budget, stop.clone());
    }
    let level = arguments.level.unwrap_or_else(|| recording.strongest_level());
    let options = arguments.options(stop, level);
    let checked = match &arguments.model_command {
        Some(command) => Subprocess::start(command, arguments.model_timeout)
            .and_then(|model| recording.check_model(&model, &options)),
        None => Ok(recording.check(&options)),
    };
    let Ok(finding) = checked
        .map_err(|error| output::warn(&format!("--model-command: {error}; there is no verdict")))
    else {
        return Ok(Exit::Model);
    };
    if arguments.level.is_some() && matches!(finding, Finding::Keys(_) | Finding::Objects(_)) {
        output::warn(&format!(
            "{name}: warning: --level applies only to transactions, so this history is checked for linearizability"
        ));
    }
    if finding.verdict() == Verdict::Unknown && options.stop.has_reached_memory_limit() {
        recording.add_doubt(format!(
            "a search reached the memory limit of {}; raise --memory",
            arguments.memory
        ));
    }
    // A report that cannot be saved must not hide a violation.
    let saved: Exit = exit_of(output::files(arguments, &recording, &finding).map(|()| Exit::Holds));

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
