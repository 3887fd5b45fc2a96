//! The commands about named keyspaces.

use std::io::{self, IsTerminal as _, Write};

use bytesize::ByteSize;
use clap::{Args, Subcommand};
use kv_client::blocking::Client;
use kv_client::{Keyspaces, Setting};
use kv_types::keyspace::check_new_name;
use kv_types::level::Level;
use serde_json::{Value as Json, json};

use crate::eventual::print_status;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::output::{self, Style};
use crate::values::{duration_ms, shown_ms};
use crate::{many, notation};

/// A command about keyspaces.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyspaceCommand {
    /// Makes a keyspace.
    #[command(after_help = "Example: kv keyspace create sessions --default-ttl 30m")]
    Create {
        #[command(flatten)]
        args: KeyspaceArgs,
        /// Takes writes on any node, also without a majority. Reads may be stale, and there are no transactions.
        #[arg(long)]
        eventual: bool,
        /// Keeps concurrent writes side by side, instead of the last one.
        #[arg(long, requires = "eventual")]
        siblings: bool,
    },
    /// Prints how far the replicas of an eventual keyspace are apart; exit code 1 unless all are equal.
    #[command(after_help = "Example: kv keyspace status carts")]
    Status {
        /// The name.
        name: String,
    },
    /// Prints the named keyspaces with their sizes and settings.
    #[command(after_help = "Example: kv keyspace list")]
    List,
    /// Changes settings; 'none' takes one away. Keys keep the expiries that they have.
    #[command(after_help = "Example: kv keyspace alter sessions --default-ttl 1h")]
    Alter(KeyspaceArgs),
    /// Removes a keyspace with all its keys; on a terminal, after a question. Its name is free at once, and its space
    /// after its retention.
    #[command(after_help = "Example: kv keyspace drop sessions")]
    Drop {
        /// The name.
        name: String,
        /// Free the space at once, with no way back; also that of a keyspace that was dropped before.
        #[arg(long)]
        purge: bool,
        /// Do not ask.
        #[arg(long, short)]
        yes: bool,
    },
    /// Brings back the last keyspace that was dropped under a name, within its retention.
    #[command(after_help = "Example: kv keyspace undrop sessions --as old-sessions")]
    Undrop {
        /// The name that it had.
        name: String,
        /// Its new name, if another keyspace has the old one.
        #[arg(long = "as", value_name = "NAME")]
        new_name: Option<String>,
    },
}

/// A keyspace with settings.
#[derive(Debug, Args)]
pub(crate) struct KeyspaceArgs {
    /// Up to 64 letters, digits, '-', '_' and '.'.
    name: String,
    /// The time for which old versions can be read, such as 1h; without it, that of the nodes.
    #[arg(long, value_name = "TIME")]
    #[arg(value_parser = |text: &str| optional(text, duration_ms).map(Setting::RetentionMs))]
    retention: Option<Setting>,
    /// The lifetime of new values that are given none, such as 30m.
    #[arg(long, value_name = "TIME")]
    #[arg(value_parser = |text: &str| optional(text, duration_ms).map(Setting::DefaultTtlMs))]
    default_ttl: Option<Setting>,
    /// The size of keys and values from which on nothing is added, such as 10GiB.
    #[arg(long, value_name = "SIZE")]
    #[arg(value_parser = |text: &str| optional(text, size).map(Setting::BytesMax))]
    size_limit: Option<Setting>,
    /// Eventual: the copies of each key; 3 at first.
    #[arg(long, value_name = "N")]
    replicas: Option<u64>,
    /// Eventual: the nodes that have a write on disk before it is answered; 1 at first.
    #[arg(long, value_name = "W")]
    write: Option<u64>,
    /// Eventual: the nodes that a read asks; 1 at first.
    #[arg(long, value_name = "R")]
    read: Option<u64>,
}

impl KeyspaceArgs {
    fn settings(&self) -> Vec<Setting> {
        let count =
            |kind: fn(Option<u64>) -> Setting, count: Option<u64>| count.map(|it| kind(Some(it)));
        let counts = [
            count(Setting::Replicas, self.replicas),
            count(Setting::Write, self.write),
            count(Setting::Read, self.read),
        ];
        [self.retention, self.default_ttl, self.size_limit]
            .into_iter()
            .chain(counts)
            .flatten()
            .collect()
    }
}

fn optional(text: &str, parse: fn(&str) -> Result<u64, String>) -> Result<Option<u64>, String> {
    (text != "none").then(|| parse(text)).transpose()
}

fn size(text: &str) -> Result<u64, String> {
    text.parse::<ByteSize>()
        .map(|size| size.0)
        .map_err(|_| "expected a size such as 500MB or 10GiB".to_owned())
}

/// Carries out a command.
pub(crate) fn run(
    client: &Client,
    style: Style,
    command: &KeyspaceCommand,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (name, done, is_followed) = match command {
        KeyspaceCommand::List => return list(&client.keyspaces()?, style, out),
        KeyspaceCommand::Status { name } => {
            return print_status(&client.keyspace_status(name)?, style, out);
        }
        KeyspaceCommand::Create {
            args: KeyspaceArgs { replicas: Some(_), .. },
            eventual: false,
            ..
        } => {
            return Err(Failure::Usage(
                "--replicas needs --eventual; strict keyspaces follow 'kv cluster set-replicas'"
                    .into(),
            ));
        }
        KeyspaceCommand::Create { args, eventual, siblings } => {
            check_new_name(&args.name).map_err(|error| Failure::Usage(error.to_string()))?;
            let mut settings = args.settings();
            settings.extend(
                (*eventual && args.replicas.is_none()).then_some(Setting::Replicas(Some(3))),
            );
            settings.extend(siblings.then_some(Setting::Siblings));
            (&args.name, "created", client.create_keyspace(&args.name, &settings)?)
        }
        KeyspaceCommand::Alter(args) if args.settings().is_empty() => {
            return Err(Failure::Usage(
                "alter takes --retention, --default-ttl, --size-limit, --replicas, --write or --read".into(),
            ));
        }
        KeyspaceCommand::Alter(args) => {
            (&args.name, "altered", client.alter_keyspace(&args.name, &args.settings())?)
        }
        KeyspaceCommand::Drop { name, purge, yes } => {
            let is_asked: bool = !yes
                && style.is_terminal
                && io::stdin().is_terminal()
                && io::stderr().is_terminal();
            if is_asked && (*purge || client.keyspace(name).is_ok()) {
                let is_final: bool = *purge || client.levels()?.level < Level::UNDROP;
                let how = if is_final {
                    "for good"
                } else {
                    "(undrop brings it back within its retention)"
                };
                many::confirm(&format!(
                    "keyspace '{}' with all its keys {how}",
                    notation::shown(name.as_bytes())
                ))?;
            }
            (
                name,
                "dropped",
                if *purge { client.purge_keyspace(name)? } else { client.drop_keyspace(name)? },
            )
        }
        KeyspaceCommand::Undrop { name, new_name } => {
            let new_name: &String = new_name.as_ref().unwrap_or(name);
            check_new_name(new_name).map_err(|error| Failure::Usage(error.to_string()))?;
            (new_name, "undropped", client.undrop_keyspace(name, new_name)?)
        }
    };
    if !is_followed && style.format == Format::Text {
        output::say("some shards cannot be reached, and follow as soon as they can");
    }
    style.print(done, &json!({ "keyspace": name, done: true, "all_shards": is_followed }), out)
}

fn list(view: &Keyspaces, style: Style, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let head = [
        ["NAME", "SIZE", "LIMIT", "RETENTION", "DEFAULT TTL", "KIND"],
        ["default", "-", "-", "-", "-", "strict"],
    ];
    let mut table: Vec<Vec<String>> = head.map(|row| row.map(String::from).into()).into();
    let mut objects: Vec<Json> = Vec::new();
    for keyspace in &view.catalog.keyspaces {
        let bytes = view.usage.get(&keyspace.id).copied().unwrap_or(0);
        let [limit, retention, ttl] =
            [Setting::BytesMax, Setting::RetentionMs, Setting::DefaultTtlMs]
                .map(|it| keyspace.setting(it));
        let full = if keyspace.is_full { " (full)" } else { "" };
        let [n, w, r] =
            [Setting::Replicas, Setting::Write, Setting::Read].map(|it| keyspace.count(it));
        let (is_eventual, siblings) =
            (keyspace.id.is_eventual(), if keyspace.has_siblings() { ", siblings" } else { "" });
        let eventual =
            json!({ "replicas": n, "write": w, "read": r, "siblings": keyspace.has_siblings() });
        let cells = [
            Some(keyspace.name.clone()),
            (!is_eventual).then(|| format!("{}{full}", ByteSize(bytes))),
            limit.map(|limit| ByteSize(limit).to_string()),
            retention.map(shown_ms),
            ttl.map(shown_ms),
            Some(if is_eventual {
                format!("eventual N={n} W={w} R={r}{siblings}")
            } else {
                "strict".into()
            }),
        ];
        table.push(cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())).into());
        objects.push(json!({
            "name": keyspace.name,
            "bytes": (!is_eventual).then_some(bytes),
            "eventual": is_eventual.then_some(eventual),
            "full": keyspace.is_full,
            "size_limit": limit,
            "retention_ms": retention,
            "default_ttl_ms": ttl,
        }));
    }
    match style.format {
        Format::Text => output::print_table(&table, out).map(|()| ExitCode::Done),
        Format::Json => style.print("", &json!({ "keyspaces": objects }), out),
    }
}
