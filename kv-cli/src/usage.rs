//! Messages for lines that make no sense as typed, with the intended word.
//!
//! The parser suggests words with a similar spelling, which is wrong for words of other stores:
//! `range` is no misspelling of `batch`, it means `scan`.

use std::io::{self, Write as _};

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, Error};

use crate::args::Line;
use crate::exit::ExitCode;
use crate::failure::{Failure, place};
use crate::format::Format;
use crate::notation;

/// Words of other stores and of shells, each with the equivalent command.
const WORDS: [(&[&str], &str); 21] = [
    (&["add", "insert", "store", "update", "upsert", "write"], "put KEY VALUE"),
    (&["cat", "fetch", "read", "show"], "get KEY"),
    (&["drop", "erase", "remove", "unset"], "delete KEY"),
    (&["all", "dir", "find", "range"], "scan"),
    (&["dump"], "export FILE"),
    (&["load"], "import FILE"),
    (&["dbsize"], "count"),
    (&["du"], "space"),
    (&["mput", "mset"], "batch --file FILE"),
    (&["setnx"], "cas --absent KEY NEW"),
    (&["health", "info", "members", "nodes", "status"], "cluster status"),
    (&["setex", "psetex"], "put KEY VALUE --ttl TIME"),
    (&["incr", "incrby", "decr", "decrby"], "counter add KEY STEP"),
    (&["lpush", "rpush", "lpop", "rpop", "lrange", "llen", "push", "pop"], "list"),
    (&["sadd", "srem", "smembers", "sismember", "scard"], "sets"),
    (&["zadd", "zrem", "zrange", "zscore", "zrank", "zset"], "sorted-set"),
    (&["hset", "hget", "hgetall", "hdel", "hincrby"], "hash"),
    (&["select"], "--keyspace NAME"),
    (&["exec"], "commit"),
    (&["abort", "cancel", "discard"], "rollback"),
    (&["?", "h", "man", "usage"], "help"),
];

/// Words that only the prompt knows.
const PROMPT_WORDS: [&str; 5] = ["begin", "commit", "get-for-update", "rollback", "use"];

/// Prints the mistake in a command, or the help that it asked for. `line` is that of a script.
pub(crate) fn report(mut error: Error, format: Format, line: Option<usize>) -> ExitCode {
    if !error.use_stderr() {
        // Nothing can be done about a standard output that is closed.
        let _ = error.print();
        return ExitCode::Done;
    }
    improve(&mut error);
    let text = error.render().to_string();
    if format == Format::Json {
        Failure::Mistyped { what: message(&error), next: tips(&error) }.report("", format, line);
        return ExitCode::Usage;
    }
    // Nothing can be done about a standard error that is closed, here and below.
    let _ = write!(io::stderr(), "{}", place(line));
    if text.lines().any(|line| notation::escaped(line) != line) {
        let _ =
            text.lines().try_for_each(|line| writeln!(io::stderr(), "{}", notation::escaped(line)));
    } else {
        let _ = error.print();
    }
    ExitCode::Usage
}

/// The mistake in a line of a file, with the right words if they are known.
pub(crate) fn explain(mut error: Error) -> String {
    improve(&mut error);
    match tips(&error) {
        Some(tips) => format!("{}; {tips}", message(&error)),
        None => message(&error),
    }
}

fn tips(error: &Error) -> Option<String> {
    let text = error.render().to_string();
    let tips: Vec<_> = text.lines().filter_map(|line| line.trim().strip_prefix("tip: ")).collect();
    (!tips.is_empty()).then(|| notation::escaped(&tips.join("; ")).into_owned())
}

/// The mistake, in one line without tips and usage.
fn message(error: &Error) -> String {
    if !error.use_stderr() {
        return "help is available only in the interactive shell and on the command line"
            .to_owned();
    }
    let text = error.render().to_string();
    let first = text.split("\n\n").next().unwrap_or_default();
    let lines: Vec<_> = first.lines().map(str::trim).collect();
    let message = lines.join(" ");
    notation::escaped(message.strip_prefix("error: ").unwrap_or(&message)).into_owned()
}

/// Replaces the parser's suggestions by the right words, if they are known.
fn improve(error: &mut Error) {
    hide_passwords(error);
    let usage = error.get(ContextKind::Usage).map(ToString::to_string).unwrap_or_default();
    let tips = match error.kind() {
        ErrorKind::MissingSubcommand if usage.contains("list ") => {
            Some(vec!["use 'keys' to list keys, or 'scan' to include their values".to_owned()])
        }
        ErrorKind::InvalidSubcommand => text_of(error, ContextKind::InvalidSubcommand)
            .and_then(|word| tips_for_word(&word, &usage)),
        ErrorKind::UnknownArgument => text_of(error, ContextKind::InvalidArg)
            .and_then(|argument| tips_for_argument(&argument, &usage)),
        _ => None,
    };
    let Some(tips) = tips else { return };
    error.remove(ContextKind::SuggestedSubcommand);
    error.remove(ContextKind::SuggestedArg);
    let styled = tips.iter().map(StyledStr::from).collect();
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(styled));
}

/// Removes the credentials from a URL that the error quotes, because errors end up in the logs of jobs.
fn hide_passwords(error: &mut Error) {
    let hidden = |text: &str| {
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let (credentials, address) = rest.rsplit_once('@')?;
        let separator: &str = if scheme.is_empty() { "" } else { "://" };
        (!scheme.is_empty() || credentials.contains(':'))
            .then(|| format!("{scheme}{separator}***@{address}"))
    };
    let mut has_password: bool = false;
    for kind in [ContextKind::InvalidValue, ContextKind::InvalidArg, ContextKind::InvalidSubcommand]
    {
        if let Some(text) = text_of(error, kind).and_then(|text| hidden(&text)) {
            error.insert(kind, ContextValue::String(text));
            has_password = true;
        }
    }
    if has_password {
        // Tips and the messages of value parsers quote the value too.
        let mut plain = Error::new(error.kind());
        error.context().filter(|(kind, _)| *kind != ContextKind::Suggested).for_each(
            |(kind, value)| {
                plain.insert(kind, value.clone());
            },
        );
        let address =
            "write addresses as HOST:PORT, and pass credentials with --user and --secret-file";
        plain.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![address.into()]));
        *error = plain;
    }
}

fn text_of(error: &Error, kind: ContextKind) -> Option<String> {
    match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.clone()),
        _ => None,
    }
}

/// The commands that a user may have meant with another word.
fn tips_for_word(word: &str, usage: &str) -> Option<Vec<String>> {
    // The words above stand for whole commands, not for those of a group.
    let line: clap::Command = Line::command();
    if usage.split_whitespace().any(|name| line.find_subcommand(name).is_some()) {
        return None;
    }
    let word = word.to_lowercase();
    if PROMPT_WORDS.contains(&word.as_str()) {
        return Some(vec![
            format!("'{word}' works only in the interactive shell: start 'kv' without a command"),
            "'txn --file FILE' runs a file as one transaction".to_owned(),
        ]);
    }
    if line.find_subcommand(&word).is_some() {
        return Some(vec![format!("did you mean '{word}'?")]);
    }
    let (_, command) = WORDS.iter().find(|(words, _)| words.contains(&word.as_str()))?;
    Some(vec![format!("did you mean '{command}'?")])
}

/// The place of an option, or of one word too many.
fn tips_for_argument(argument: &str, usage: &str) -> Option<Vec<String>> {
    let takes_value = usage.contains("VALUE") || usage.contains("NEW");
    let Some(option) = argument.strip_prefix("--") else {
        let is_scan = usage.contains("scan ");
        return match (argument.starts_with('-'), is_scan, takes_value) {
            (true, ..) => None,
            (false, true, _) => Some(vec![format!(
                "use 'scan --prefix {argument}' for all keys with this prefix, or 'get \
                 {argument}' for one key"
            )]),
            (false, false, true) => {
                let sets =
                    usage.contains("put ").then_some("to work with the set data type, use 'sets'");
                Some(
                    ["put a value that contains spaces in quotes"]
                        .into_iter()
                        .chain(sets)
                        .map(String::from)
                        .collect(),
                )
            }
            (false, false, false) => None,
        };
    };
    let option = option.split('=').next().unwrap_or(option);
    let owner = owner(option)?;
    let mut tips = vec![format!("'{owner}' takes '--{option}'")];
    if takes_value {
        tips.push(format!("use '-- {argument}' to pass a key or value that begins with '-'"));
    }
    Some(tips)
}

/// The command that has an option.
fn owner(option: &str) -> Option<String> {
    let line = Line::command();
    let has_it = |command: &&clap::Command| {
        command.get_arguments().any(|argument| argument.get_long() == Some(option))
    };
    line.get_subcommands().find(has_it).map(|command| command.get_name().to_owned())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::Args;

    #[track_caller]
    fn check(line: &str, expected: &[&str]) {
        let mut error = Args::try_parse_from(line.split_whitespace()).unwrap_err();
        improve(&mut error);
        let text = error.render().to_string();
        let tips: Vec<_> =
            text.lines().filter_map(|line| line.trim().strip_prefix("tip: ")).collect();
        assert_eq!(tips.len(), expected.len(), "{line}: {text}");
        for (tip, expected) in tips.iter().zip(expected) {
            assert!(tip.contains(expected), "{line}: {text}");
        }
    }

    #[test]
    fn tips_name_the_word_that_was_meant() {
        check("kv list", &["'scan'"]);
        check("kv KEYS", &["'keys'"]);
        check("kv insert a b", &["'put KEY VALUE'"]);
        check("kv remove a", &["'delete KEY'"]);
        check("kv read a", &["'get KEY'"]);
        check("kv status", &["'cluster status'"]);
        check("kv begin", &["start 'kv' without a command", "txn --file"]);
        check("kv get --prefix a", &["'scan' takes '--prefix'"]);
        check("kv put a --prefix", &["'scan' takes '--prefix'", "'-- --prefix'"]);
        check("kv scan user/", &["'scan --prefix user/'"]);
        check("kv put greeting hello world", &["in quotes", "'sets'"]);
        // A top-level command is no hint within a group.
        for line in ["kv feed begin", "kv lease dump", "kv index put", "kv user dump"] {
            check(line, &[]);
        }
        // Misspelled words are still found by their spelling.
        check("kv putt a 1", &["'put'"]);
        check("kv cluster remove 3", &["'remove-node'"]);
        check("kv put a --odd", &["'-- --odd'"]);
    }

    #[test]
    fn messages_are_one_line() {
        let message =
            |line: &str| message(&Args::try_parse_from(line.split_whitespace()).unwrap_err());
        assert_eq!(message("kv dump"), "unrecognized subcommand 'dump'");
        let missing = "the following required arguments were not provided: <VALUE>";
        assert_eq!(message("kv put a"), missing);
    }

    /// Tries a URL with a password in every place that takes a value.
    #[test]
    fn no_argument_error_shows_a_password() {
        fn lines(command: &clap::Command, words: &[String], all: &mut Vec<Vec<String>>) {
            let url: &str = "redis://ann:hunter2@host:6379";
            let options = command.get_arguments().filter_map(|argument| argument.get_long());
            let tails = options
                .map(|name| vec![format!("--{name}={url}")])
                .chain((1..4).map(|count| vec![url.into(); count]));
            all.extend(tails.map(|tail| [words, &tail].concat()));
            for subcommand in command.get_subcommands() {
                lines(subcommand, &[words, &[subcommand.get_name().into()]].concat(), all);
            }
        }
        let (mut command, mut all) = (Args::command(), Vec::new());
        lines(&command, &["kv".into()], &mut all);
        let errors: Vec<Error> =
            all.iter().filter_map(|line| command.try_get_matches_from_mut(line).err()).collect();
        assert!(errors.len() > 100);
        for mut error in errors {
            improve(&mut error);
            assert!(!error.render().to_string().contains("hunter2"), "{}", error.render());
        }
    }
}
