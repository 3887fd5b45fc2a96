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
    std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(Args::command(), directory))
        .map_err(|error| {
            Failure::Usage(format!("{} cannot be written: {error}", directory.display()))
        })?;
    Ok(ExitCode::Done)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn the_examples_in_the_help_are_commands() {
        let command = Args::command();
        let examples: Vec<String> = command
            .get_subcommands()
            .filter_map(|it| Some(it.get_after_help()?.to_string()))
            .collect();
        assert!(examples.len() > 20, "{examples:?}");
        for example in examples {
            let line = example.strip_prefix("Example: ").unwrap();
            let (plain, quoted) = line.split_at(line.find('\'').unwrap_or(line.len()));
            let words = plain.split(' ').chain([quoted]).filter(|word| !word.is_empty());
            assert!(Args::try_parse_from(words).is_ok(), "{example}");
        }
    }
}
