//! The commands about users and roles.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _, Write};
use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;
use std::time::SystemTime;

use bytesize::ByteSize;
use kv_client::NodeId;
use kv_client::access::{
    Access, AccessChange, Grant, PasswordHash, User, UserLimits, hash_password, new_token,
};
use kv_transfer::moment;
use kv_types::access::Login;
use kv_types::observe::listed;
use serde_json::{Value as Json, json};

use crate::args::{RoleCommand, UserCommand};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::session::Session;
use crate::{notation, output, profile};

/// The name for a client that has the certificate of a node.
const NODE: &str = "a node";

/// The name under which the cluster knows this client.
pub(crate) fn caller(session: &Session) -> Result<String, Failure> {
    let view = session.client.access()?;
    if view.caller.is_none() {
        // A login that has ended has no name either. Any other request reports that.
        session.client.levels()?;
    }
    Ok(view.caller.unwrap_or_else(|| NODE.to_owned()))
}

pub(crate) fn whoami(session: &Session, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let user: String = caller(session)?;
    session.style.print(&user, &json!({ "user": user }), out)
}

pub(crate) fn user(
    session: &Session,
    command: UserCommand,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let password = |name: &str, is_none: bool, file: Option<std::path::PathBuf>| match file {
        Some(path) => hashed(&profile::first_line(&path)?).map(Some),
        None => (!is_none).then(|| new_password(session, name)).transpose(),
    };
    let change: AccessChange = match command {
        UserCommand::List => return list_users(session, &session.client.access()?.access, out),
        UserCommand::Add { name, role, no_password, password_file, if_missing } => {
            if if_missing && session.client.access()?.access.named(&name).is_some() {
                return session.style.print(
                    "the user exists already",
                    &json!({ "done": true, "behind": [] }),
                    out,
                );
            }
            let hash: Option<PasswordHash> = password(&name, no_password, password_file)?;
            AccessChange::AddUser(name, role, hash)
        }
        UserCommand::Remove { name } => AccessChange::RemoveUser(name),
        UserCommand::Password { name, none, password_file } => {
            return set_password(session, &name, password(&name, none, password_file)?, out);
        }
        UserCommand::Grant { name, role } => AccessChange::Assign(name, role),
        UserCommand::Revoke { name, role } => AccessChange::Unassign(name, role),
        UserCommand::AddToken { name, token: label, ttl } => {
            let (token, digest) = new_token().map_err(|error| Failure::Usage(error.to_string()))?;
            session.client.change_access(match ttl {
                Some(ttl) => {
                    let ttl_ms: u64 = ttl.as_millis().try_into().unwrap_or(u64::MAX);
                    AccessChange::AddExpiringToken {
                        user: name,
                        name: label,
                        digest,
                        ttl_ms,
                        issued_ms: 0,
                    }
                }
                None => AccessChange::AddToken(name, label, digest),
            })?;
            return session.style.print(&token, &json!({ "token": token }), out);
        }
        UserCommand::RemoveToken { name, token } => AccessChange::RemoveToken(name, token),
        UserCommand::Limit { name, requests, bytes, connections } => AccessChange::SetLimits(
            name,
            UserLimits { requests, bytes: bytes.map(|size| size.0), connections },
        ),
    };
    carry_out(session, change, out)
}

pub(crate) fn role(
    session: &Session,
    command: RoleCommand,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let change: AccessChange = match command {
        RoleCommand::List => return list_roles(session, &session.client.access()?.access, out),
        RoleCommand::Add { name } => AccessChange::AddRole(name),
        RoleCommand::Remove { name } => AccessChange::RemoveRole(name),
        RoleCommand::GrantBackup { name } => AccessChange::SetBackup(name, true),
        RoleCommand::RevokeBackup { name } => AccessChange::SetBackup(name, false),
        RoleCommand::Grant { name, right, place, prefix } => {
            if prefix.as_encoded_bytes().contains(&b'*') {
                session.remark(
                    "kv: --prefix is not a pattern: '*' matches only keys with a literal '*' there",
                );
            }
            AccessChange::SetRight(name, Some(right.into()), place, prefix.into_vec().into())
        }
        RoleCommand::Revoke { name, place, prefix } => {
            AccessChange::SetRight(name, None, place, prefix.into_vec().into())
        }
    };
    carry_out(session, change, out)
}

/// Changes a password, and lists the tokens that stay valid: after a leak they need a look too.
fn set_password(
    session: &Session,
    name: &str,
    hash: Option<PasswordHash>,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let code: ExitCode = match carry_out(session, AccessChange::SetPassword(name.into(), hash), out)
    {
        Err(Failure::Client(error))
            if error.is_denied() && caller(session).is_ok_and(|own| own == name) =>
        {
            session.remark(&format!(
                "kv: a token cannot change its user's password; add --user {name}"
            ));
            return Err(error.into());
        }
        result => result?,
    };
    let Ok(view) = session.client.access() else { return Ok(code) };
    match view.access.named(name) {
        Some((_, user)) if user.tokens.is_empty() => {}
        Some((_, user)) => {
            let tokens: Vec<&str> = user.tokens.keys().map(String::as_str).collect();
            session.remark(&format!(
                "kv: '{name}' still has the tokens {}; \
                 'kv user remove-token' revokes one",
                tokens.join(", ")
            ));
        }
        None => session.remark(
            "kv: your login ended with the old password; log in again, \
             and check your tokens with 'kv user list'",
        ),
    }
    Ok(code)
}

/// Makes a change. One that may take something away is done only when all nodes have it.
fn carry_out(
    session: &Session,
    change: AccessChange,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let only_adds = matches!(
        change,
        AccessChange::AddUser(..)
            | AccessChange::AddRole(_)
            | AccessChange::Assign(..)
            | AccessChange::SetBackup(_, true)
    );
    let behind: Vec<NodeId> = session.client.change_access(change)?;
    let text: String = match behind.is_empty() {
        true => "done".to_owned(),
        false => format!(
            "the change is committed but has not reached {}: the old permissions apply there \
             until it does",
            listed(&behind)
        ),
    };
    session.style.print(&text, &json!({ "done": behind.is_empty(), "behind": behind }), out)?;
    Ok(if behind.is_empty() || only_adds { ExitCode::Done } else { ExitCode::Unknown })
}

fn new_password(session: &Session, name: &str) -> Result<PasswordHash, Failure> {
    let password: String = if io::stdin().is_terminal() {
        let first: String = profile::ask(&format!("New password for {name}"))?;
        if profile::ask("Confirm password")? != first {
            return Err(Failure::Usage("the passwords do not match".into()));
        }
        first
    } else if session.is_prompt {
        return Err(Failure::Usage(
            "cannot read a password in a script; run this as a separate kv command".into(),
        ));
    } else {
        profile::first_line(Path::new("-"))?
    };
    hashed(&password)
}

fn hashed(password: &str) -> Result<PasswordHash, Failure> {
    hash_password(password).map_err(|error| Failure::Usage(error.to_string()))
}

fn print(
    session: &Session,
    table: Vec<Vec<String>>,
    answer: &Json,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let filled = |row: Vec<String>| {
        row.into_iter().map(|cell| if cell.is_empty() { "-".into() } else { cell }).collect()
    };
    match session.style.format {
        Format::Text => output::print_table(&Vec::from_iter(table.into_iter().map(filled)), out)
            .map(|()| ExitCode::Done),
        Format::Json => session.style.print("", answer, out),
    }
}

fn list_users(
    session: &Session,
    access: &Access,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let head = ["NAME", "ROLES", "PASSWORD", "TOKENS", "REQUESTS/S", "BYTES/S", "CONNECTIONS"];
    let (mut table, mut objects): (Vec<Vec<String>>, Vec<Json>) =
        (vec![head.map(String::from).into()], Vec::new());
    for (&user, User { name, roles, password, tokens, limits, .. }) in &access.users {
        let (mut labels, mut expiries): (Vec<String>, BTreeMap<&str, String>) = Default::default();
        for (token, &(credential, _)) in tokens {
            labels.push(
                match access.expiry_ms(Login { user, credential }).map(moment::of_millis) {
                    Some(at) => {
                        expiries.insert(token, moment::shown(at));
                        let verb: &str =
                            if at <= SystemTime::now() { "expired" } else { "expires" };
                        format!("{token} ({verb} {})", moment::shown(at))
                    }
                    None => token.clone(),
                },
            );
        }
        let [roles, tokens]: [Vec<&str>; 2] = [
            roles.iter().map(String::as_str).collect(),
            tokens.keys().map(String::as_str).collect(),
        ];
        let number = |limit: Option<u64>| limit.map(|it| it.to_string()).unwrap_or_default();
        table.push(vec![
            name.clone(),
            roles.join(","),
            if password.is_some() { "yes".into() } else { String::new() },
            labels.join(","),
            number(limits.requests),
            limits.bytes.map(|bytes| ByteSize(bytes).to_string()).unwrap_or_default(),
            number(limits.connections),
        ]);
        objects.push(json!({
            "name": name, "roles": roles, "has_password": password.is_some(), "tokens": tokens, "limits": limits,
            "token_expiry": expiries,
        }));
    }
    print(session, table, &json!({ "users": objects }), out)
}

fn list_roles(
    session: &Session,
    access: &Access,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let head = ["ROLE", "PERMISSION", "KEYSPACE", "PREFIX"];
    let (mut table, mut objects): (Vec<Vec<String>>, Vec<Json>) =
        (vec![head.map(String::from).into()], Vec::new());
    for (name, grants) in &access.roles {
        let row = |it: &Grant| {
            // Without quotes, a space would be lost in the table's padding.
            let prefix: String = if it.prefix.contains(&b' ') {
                notation::written(&it.prefix)
            } else {
                notation::shown(&it.prefix).into_owned()
            };
            vec![name.clone(), it.right.to_string(), it.keyspace_name().to_owned(), prefix]
        };
        table.extend(grants.iter().map(row));
        let backs_up: bool = access.is_backup_role(name);
        if backs_up {
            table.push(vec![name.clone(), "backup".into(), "*".into(), String::new()]);
        } else if grants.is_empty() {
            table.push(vec![name.clone(), String::new(), String::new(), String::new()]);
        }
        let object = |it: &Grant| {
            let (right, prefix) = (it.right.to_string(), output::bytes(&it.prefix));
            json!({ "right": right, "keyspace": it.keyspace_name(), "prefix": prefix })
        };
        let grants: Json = grants.iter().map(object).collect();
        objects.push(json!({ "name": name, "grants": grants, "backup": backs_up }));
    }
    print(session, table, &json!({ "roles": objects }), out)
}
