//! Completion for shells and man pages, both made from the definition of the command line.

use std::io::Write;
use std::path::Path;

use clap::CommandFactory as _;
use clap_complete::Shell;

use crate::args::Args;
use crate::exit::ExitCode;
use crate::failure::Failure;

/// Prints the script for a shell.
pub(crate) fn completions(shell: Shell, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    // The generator panics if it cannot write.
    let mut script: Vec<u8> = Vec::new();
    clap_complete::generate(shell, &mut Args::command(), "kv", &mut script);
    out.write_all(&script)?;
    Ok(ExitCode::Done)
}

/// Writes a page for each command.
pub(crate) fn pages(directory: &Path) -> Result<ExitCode, Failure> {
    let failure = |error: std::io::Error| {
        Failure::Usage(format!("{} cannot be written: {error}", crate::notation::path(directory)))
    };
    std::fs::create_dir_all(directory)
        .and_then(|()| tempfile::tempfile_in(directory))
        .map_err(failure)?;
    clap_mangen::generate_to(Args::command(), directory).map_err(|error| {
        failure(error).after("some of the pages", "Fix the cause, then run the command again.")
    })?;
    Ok(ExitCode::Done)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn every_help_has_an_example_that_is_a_command() {
        let mut commands: Vec<clap::Command> = vec![Args::command()];
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands().cloned());
            let example =
                command.get_after_help().unwrap_or_else(|| panic!("{command}")).to_string();
            let line = example.lines().next().unwrap().strip_prefix("Example: ").unwrap();
            let (plain, quoted) = line.split_at(line.find('\'').unwrap_or(line.len()));
            let words = plain.split(' ').chain([quoted]).filter(|word| !word.is_empty());
            assert!(Args::try_parse_from(words).is_ok(), "{example}");
        }
    }
}
