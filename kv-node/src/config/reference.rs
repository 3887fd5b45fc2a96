//! Generates the configuration reference from the command-line definitions.

use std::fmt::Write as _;
use std::{env, fs};

use clap::{Arg, Command, CommandFactory as _};

use super::args::Args;
use super::variable_of;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/configuration.md");

const INTRO: &str = r#"# Configuration reference

<!-- Generated from the help texts: KV_UPDATE_DOCS=1 cargo test -p kv-node reference_page_is_current -->

You can set each option of `kv-node start` in three places, listed from highest to lowest precedence:

1. A command-line flag, such as `--data-dir`.
2. An environment variable, such as `KV_NODE_DATA_DIR`. An empty variable counts as unset.
3. The TOML file named by `--config` or `KV_NODE_CONFIG`.

In the file, use the flag names without the leading dashes:

```text
data-dir = "/var/lib/kv"
listen = "127.0.0.1:7101"
founders = ["127.0.0.1:7101", "127.0.0.1:7102", "127.0.0.1:7103"]
log-format = "json"
```

Keys may use `_` instead of `-`, and a list may be an array or a comma-separated string.
Set a flag that takes no value to `true` or `false` (also `yes`, `no`, `1` or `0`).
The file must be smaller than 1 MiB, and an unknown key is an error.

A node reads its configuration at startup, so restart it to apply a change.
Run `kv-node config check` to validate a configuration, or `kv-node config print` to see the effective values.
Both take the same options as `kv-node start`.
`RUST_LOG` sets the log level, which is `info` by default.
"#;

/// Appends a section for `command`, or one for each of its subcommands.
fn write_command(page: &mut String, path: &str, command: &Command) {
    if command.has_subcommands() {
        // The options of `config` repeat those of `start`.
        let is_listed = |child: &&Command| !matches!(child.get_name(), "help" | "config");
        for child in command.get_subcommands().filter(is_listed) {
            write_command(page, &format!("{path} {}", child.get_name()), child);
        }
        return;
    }
    let about: String = command.get_about().expect("every command has help").to_string();
    writeln!(page, "\n## {path}\n\n{}", sentence(&about)).unwrap();
    let reads_environment: bool = command.get_arguments().any(|option| option.get_id() == "config");
    let options: Vec<&Arg> =
        command.get_arguments().filter(|option| option.get_id() != "help").collect();
    for group in options.chunk_by(|left, right| left.get_help_heading() == right.get_help_heading())
    {
        if let Some(heading) = group[0].get_help_heading() {
            if command.get_name() == "health" {
                writeln!(
                    page,
                    "\nIt also takes the {} options of `kv-node start`.",
                    heading.to_lowercase()
                )
                .unwrap();
                continue;
            }
            writeln!(page, "\n### {heading} options").unwrap();
        }
        page.push_str(if reads_environment {
            "\n| Option | Environment variable | Default | Description |\n|---|---|---|---|\n"
        } else {
            "\n| Option | Default | Description |\n|---|---|---|\n"
        });
        for option in group {
            writeln!(page, "| {} |", cells(option, reads_environment).join(" | ")).unwrap();
        }
    }
}

fn cells(option: &Arg, reads_environment: bool) -> Vec<String> {
    let help: String = option.get_help().expect("every option has help").to_string();
    // A default that is computed at startup is described at the end of the help.
    let (help, computed): (&str, &str) = help.split_once(" Default: ").unwrap_or((&help, ""));
    let default: String = match option.get_default_values().first() {
        Some(value) => format!("`{}`", value.to_string_lossy()),
        None if option.is_required_set() => "required".into(),
        None => computed.trim_end_matches('.').into(),
    };
    let mut description: String = sentence(help);
    let choices: Vec<String> = option
        .get_possible_values()
        .iter()
        .map(|value| format!("`{}`", value.get_name()))
        .collect();
    if !choices.is_empty() && !option.is_hide_possible_values_set() {
        write!(description, " One of {}.", choices.join(", ")).unwrap();
    }
    let mut cells: Vec<String> = vec![format!("`{option}`")];
    if reads_environment {
        cells.push(format!("`{}`", variable_of(option.get_long().unwrap())));
    }
    cells.extend([default, description]);
    cells
}

/// Restores the final period, which clap removes.
fn sentence(help: &str) -> String {
    format!("{}.", help.trim_end_matches('.'))
}

#[test]
fn reference_page_is_current() {
    let mut command: Command = Args::command();
    command.build();
    let mut page: String = INTRO.into();
    write_command(&mut page, "kv-node", &command);
    if env::var_os("KV_UPDATE_DOCS").is_some() {
        fs::write(PAGE, &page).unwrap();
    }
    let is_current: bool = fs::read_to_string(PAGE).unwrap() == page;
    assert!(is_current, "{PAGE} is out of date; rerun this test with KV_UPDATE_DOCS=1");
}
