//! Options from the environment and from a file, and `kv-node config`.
//!
//! Both are turned into words of the command line, so each option is defined, checked and described in one place.

pub(crate) mod args;
#[cfg(test)]
mod reference;
pub(crate) mod settings;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use clap::{Arg, ArgMatches, CommandFactory as _, FromArgMatches as _};
use toml::Value;

use crate::bootstrap::bootstrap_options::BootstrapOptions;
use crate::config::args::{Args, Command, ConfigCommand};
use crate::error::NodeError;
use crate::security::Certificates;

const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The command line, with the options that the environment and the file add.
pub(crate) struct Layers {
    pub(crate) args: Args,
    /// The options that are set, as a file.
    pub(crate) printed: String,
}

fn variable_of(option: &str) -> String {
    format!("KV_NODE_{}", option.to_uppercase().replace('-', "_"))
}

fn mistake(text: String) -> NodeError {
    NodeError::Config { mistakes: vec![text] }
}

impl Layers {
    /// Ends the process after a mistake in the words, or after help, as clap does.
    ///
    /// # Errors
    /// [`NodeError::Config`] for a file or a variable. *Nothing was changed.*
    pub(crate) fn read() -> Result<Self, NodeError> {
        let (root, mut words): (clap::Command, Vec<OsString>) =
            (Args::command(), env::args_os().collect());
        let command = words
            .iter()
            .skip(1)
            .take(2)
            .fold(&root, |it, word| it.find_subcommand(word).unwrap_or(it));
        let mut sources: BTreeMap<&str, String> = BTreeMap::new();
        if command.get_arguments().any(|it| it.get_id() == "config") {
            let path: Option<PathBuf> =
                typed(&words, "config").or_else(|| variable("config")).map(PathBuf::from);
            let file =
                path.as_deref().map(|path| read_file(path, &root)).transpose()?.unwrap_or_default();
            for (option, name) in
                command.get_arguments().filter_map(|it| Some((it, it.get_long()?)))
            {
                let (value, source): (OsString, String) = match (variable(name), file.get(name)) {
                    _ if typed(&words, name).is_some() => continue,
                    (Some(value), _) => (value, variable_of(name)),
                    (None, Some(value)) => (value.into(), "the file".into()),
                    (None, None) => continue,
                };
                words
                    .extend(word(option, value).map_err(|()| {
                        mistake(format!("{source}: {name} must be true or false"))
                    })?);
                sources.insert(name, source);
            }
        }
        let matches: ArgMatches =
            root.clone().try_get_matches_from(words).unwrap_or_else(|error| {
                crate::secrets::print(&error);
                let named = sources.iter().filter(|(name, _)| {
                    error.use_stderr() && error.to_string().contains(&format!("--{name}"))
                });
                named.for_each(|(name, source)| eprintln!("--{name} comes from {source}."));
                std::process::exit(error.exit_code())
            });
        let own: &ArgMatches = std::iter::successors(Some(&matches), |it| Some(it.subcommand()?.1))
            .last()
            .unwrap_or(&matches);
        let printed: String = print(command, own, &sources);
        let mut args: Args = Args::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        if let Command::Start(start) = &mut args.command {
            start.bootstrap = BootstrapOptions::of(own);
        }
        Ok(Self { args, printed })
    }

    /// Carries out `kv-node config`.
    ///
    /// # Errors
    /// Those that would keep a node from starting, apart from its ports and its disk. *Nothing was changed.*
    pub(crate) fn run(command: ConfigCommand, printed: &str) -> Result<(), NodeError> {
        let text: &str = match command {
            ConfigCommand::Print(_) => printed,
            ConfigCommand::Check(args) => {
                Certificates::open(&args.check()?.security)?;
                "the configuration is valid\n"
            }
        };
        // A closed standard output changes nothing about that.
        _ = io::Write::write_all(&mut io::stdout(), text.as_bytes());
        Ok(())
    }
}

fn variable(option: &str) -> Option<OsString> {
    env::var_os(variable_of(option)).filter(|value| !value.is_empty())
}

/// The word behind an option, if that is on the command line.
fn typed(words: &[OsString], name: &str) -> Option<OsString> {
    let option: String = format!("--{name}");
    words.iter().enumerate().find_map(|(at, word)| {
        match word.to_string_lossy().strip_prefix(&option)? {
            "" => Some(words.get(at + 1).cloned().unwrap_or_default()),
            rest => rest.strip_prefix('=').map(OsString::from),
        }
    })
}

/// The word for a value; none for a switch that is off.
fn word(option: &Arg, value: OsString) -> Result<Option<OsString>, ()> {
    let mut word: OsString = format!("--{}", option.get_long().unwrap_or_default()).into();
    match value.to_string_lossy().to_lowercase().as_str() {
        _ if option.get_action().takes_values() => word.extend(["=".as_ref(), value.as_os_str()]),
        "true" | "yes" | "1" => {}
        "false" | "no" | "0" => return Ok(None),
        _ => return Err(()),
    }
    Ok(Some(word))
}

/// The values of a file by their options.
fn read_file(path: &Path, root: &clap::Command) -> Result<BTreeMap<String, String>, NodeError> {
    let wrong = |reason: String| mistake(format!("{}: {reason}", path.display()));
    // This file is read before clap checks the paths.
    kv_text::local_path(path.into()).map_err(|reason| wrong(reason.into()))?;
    let mut bytes: Vec<u8> = Vec::new();
    let read = fs::File::open(path)
        .and_then(|it| io::Read::read_to_end(&mut io::Read::take(it, FILE_BYTES_MAX), &mut bytes));
    if read.map_err(|it| wrong(it.to_string()))? as u64 == FILE_BYTES_MAX {
        return Err(wrong("the configuration file must be smaller than 1 MiB".into()));
    }
    let text: String = kv_text::decode(bytes).map_err(|it| wrong(it.to_string()))?;
    let options =
        || root.find_subcommand("start").into_iter().flat_map(clap::Command::get_arguments);
    let entry = |(key, value): (String, Value)| {
        let name: String = key.replace('_', "-");
        match text_of(&value) {
            _ if name == "config" || options().all(|it| it.get_long() != Some(&name)) => {
                Err(wrong(format!("unknown option {key:?}; see 'kv-node start --help'")))
            }
            Some(text) => Ok((name, text)),
            None => Err(wrong(format!(
                "{key} must be a string, an integer, a boolean or a list of strings"
            ))),
        }
    };
    text.parse::<toml::Table>()
        .map_err(|it| wrong(it.to_string()))?
        .into_iter()
        .map(entry)
        .collect()
}

fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(_) | Value::Boolean(_) => Some(value.to_string()),
        Value::Array(items) => {
            Some(items.iter().map(text_of).collect::<Option<Vec<String>>>()?.join(","))
        }
        Value::Float(_) | Value::Datetime(_) | Value::Table(_) => None,
    }
}

/// A file that gives the same options. Defaults are comments, because some options must not be given together.
fn print(
    command: &clap::Command,
    matches: &ArgMatches,
    sources: &BTreeMap<&str, String>,
) -> String {
    let mut file = String::new();
    for (id, name) in
        command.get_arguments().filter_map(|it| Some((it.get_id().as_str(), it.get_long()?)))
    {
        let Some(values) = matches.get_raw(id).filter(|_| name != "config") else { continue };
        let text: String = Vec::from_iter(values.map(|it| it.to_string_lossy())).join(",");
        let plain: Option<Value> =
            text.parse().ok().filter(|it| text_of(it).as_ref() == Some(&text));
        let value: Value = plain.unwrap_or(Value::String(text));
        _ = match (matches.value_source(id), sources.get(name)) {
            (Some(clap::parser::ValueSource::DefaultValue), _) => {
                writeln!(file, "# {name} = {value}")
            }
            (_, Some(source)) => writeln!(file, "{name} = {value}  # from {source}"),
            (_, None) => writeln!(file, "{name} = {value}"),
        };
    }
    file
}
