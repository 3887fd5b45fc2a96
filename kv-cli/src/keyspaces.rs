//! The commands about named keyspaces.

use std::io::{self, IsTerminal as _, Write};

use bytesize::ByteSize;
use kv_client::blocking::Client;
use kv_client::{Keyspaces, Setting};
use kv_types::keyspace::check_new_name;
use serde_json::{Value as Json, json};

use crate::args::{KeyspaceArgs, KeyspaceCommand};
use crate::eventual::print_status;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::output::{self, Style};
use crate::values::shown_ms;
use crate::{many, notation};

/// Carries out a command.
pub(crate) fn run(
    client: &Client,
    style: Style,
    command: &KeyspaceCommand,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (name, done, is_followed) = match command {
        KeyspaceCommand::List => return list(client, style, out),
        KeyspaceCommand::Status { name } => {
            return print_status(&client.keyspace_status(name)?, style, out);
        }
        KeyspaceCommand::Create {
            args: KeyspaceArgs { replicas: Some(_), .. },
            eventual: false,
            ..
        } => {
            return Err(Failure::Usage(
                "--replicas needs --eventual; for strict keyspaces, use 'kv cluster set-replicas'"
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
            let is_live = is_asked && client.keyspace(name).is_ok();
            if is_asked && (*purge || is_live) {
                let how = if *purge {
                    "permanently"
                } else {
                    "(undrop can recover it within the retention period)"
                };
                many::confirm(&format!(
                    "{}keyspace '{}' with all its keys {how}",
                    match (purge, is_live) {
                        (true, true) => "the live ",
                        (true, false) => "the dropped ",
                        (false, _) => "",
                    },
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
        output::say("some shards are unreachable; they will apply the change when they recover");
        if done == "created" {
            output::say(
                "if a dropped keyspace had this name, the new one may inherit its SQL tables; check with SHOW TABLES",
            );
        }
    }
    style.print(done, &json!({ "keyspace": name, done: true, "all_shards": is_followed }), out)
}

fn list(client: &Client, style: Style, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let view: Keyspaces = client.keyspaces()?;
    let default_ms: Option<u64> = crate::retention::default_period_ms(client);
    let default_retention: String = default_ms.map_or_else(|| "-".into(), shown_ms);
    let head = [
        ["NAME", "SIZE", "LIMIT", "RETENTION", "DEFAULT TTL", "KIND"],
        ["default", "-", "-", &default_retention, "-", "strict"],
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
        Format::Json => {
            let mut answer: Json = json!({ "keyspaces": objects });
            if let Some(ms) = default_ms {
                answer["default_retention_ms"] = ms.into();
            }
            style.print("", &answer, out)
        }
    }
}
