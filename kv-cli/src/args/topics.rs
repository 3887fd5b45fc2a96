//! Groups the commands in `kv --help` by topic. clap has headings for options, but not for commands.

use clap::Command;

/// Each heading with its commands, in display order. Some exist only in the interactive shell.
const TOPICS: [(&str, &[&str]); 11] = [
    ("Keys and values", &["put", "get", "delete", "cas", "scan", "keys", "count", "type"]),
    ("Expiration", &["expire", "persist", "ttl"]),
    ("Data types", &["list", "sets", "sorted-set", "hash", "counter", "string"]),
    ("Transactions", &["begin", "get-for-update", "commit", "rollback", "txn", "batch", "outcome"]),
    ("Keyspaces", &["keyspace", "use", "siblings"]),
    ("Indexes and SQL", &["index", "sql"]),
    ("Watches and coordination", &["feed", "watch", "lease", "lock", "locks", "elect"]),
    ("Backup and migration", &["backup", "restore", "undelete", "export", "import", "migrate"]),
    ("Users and permissions", &["login", "logout", "whoami", "user", "role"]),
    ("Cluster operations", &["cluster", "doctor", "top", "why-slow", "space", "bench", "verify"]),
    ("Shell integration", &["completions", "man-pages"]),
];

/// Each heading with the subcommands of `root` that belong under it.
pub(super) fn by_topic(root: &Command) -> impl Iterator<Item = (&'static str, Vec<&Command>)> {
    TOPICS.into_iter().map(move |(heading, names)| {
        (heading, names.iter().filter_map(|name| root.find_subcommand(name)).collect())
    })
}

/// Replaces clap's flat list of commands with one list per topic.
///
/// This marks the commands as hidden, so do not generate completions or man pages from the result.
pub(super) fn with_grouped_help(root: Command) -> Command {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let width: usize =
        root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for (heading, commands) in by_topic(&root) {
        template += &format!("{header}{heading}:{header:#}\n");
        for command in commands {
            let name: &str = command.get_name();
            template += &format!("  {literal}{name:width$}{literal:#}  {}\n", summary(command));
        }
        template.push('\n');
    }
    template += "{all-args}{after-help}";
    root.help_template(template).mut_subcommands(|command| command.hide(true))
}

fn summary(command: &Command) -> String {
    let about: String = command.get_about().map(ToString::to_string).unwrap_or_default();
    let aliases: Vec<&str> = command.get_visible_aliases().collect();
    match aliases.as_slice() {
        [] => about,
        [alias] => format!("{about} [alias: {alias}]"),
        _ => format!("{about} [aliases: {}]", aliases.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::args::{Args, Line};

    #[test]
    fn every_command_has_exactly_one_topic() {
        // The interactive shell has every command of the command line, plus its own.
        let shell: Command = Line::command();
        let mut defined: Vec<&str> = shell.get_subcommands().map(Command::get_name).collect();
        let mut listed: Vec<&str> =
            TOPICS.into_iter().flat_map(|(_, names)| names).copied().collect();
        defined.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, defined, "list each command once in TOPICS");
    }

    #[test]
    fn help_lists_each_command_once_under_its_topic() {
        let help: String = Args::parser().render_help().to_string();
        assert!(help.contains("\nTransactions:\n  txn "), "{help}");
        for command in Args::command().get_subcommands() {
            let entry: String = format!("\n  {} ", command.get_name());
            assert_eq!(help.matches(&entry).count(), 1, "{entry}\n{help}");
        }
    }
}
