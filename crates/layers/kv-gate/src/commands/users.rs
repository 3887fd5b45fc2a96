//! Logins, and the rights that only the gate can check: those on channels, on wait queues, and on its own state.
//!
//! The nodes check all keys. The name of a channel counts as a key of the default keyspace.

use bytes::Bytes;
use kv_types::access::{ANONYMOUS, Access, Credentials, Login, Right, User};
use kv_types::op::Key;

use crate::args::Args;
use crate::context::Cx;
use crate::error::{Error, Result, command_error, ensure, syntax};
use crate::resp::Reply;

/// Redis' name for the user of those who do not log in.
const DEFAULT_USER: &str = "default";

/// Logs the connection in. After a failure it keeps the login that it had.
pub(super) async fn log_in(cx: &mut Cx, user: &[u8], secret: &[u8]) -> Result<()> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (id, credentials) = (cx.client, Credentials::password(text(user), text(secret)));
    let wrong =
        || Error::Command("WRONGPASS invalid username-password pair or user is disabled.".into());
    let access = cx.shared.with(|state| state.access.clone());
    // Earlier releases took any password for this user, and their programs go on until the cluster is closed.
    let is_free: bool =
        user == DEFAULT_USER.as_bytes() && access.is_open() && access.named(DEFAULT_USER).is_none();
    if is_free && !credentials.is_token() {
        return Ok(());
    } else if access.ignores_logins() {
        return Err(wrong());
    }
    ensure(cx.is_alone(), "AUTH cannot be part of a transaction")?;
    cx.shared.with(|state| state.logins.push_back((id, credentials)));
    let verdict = cx.shared.until(|state| {
        state.clients.get_mut(&id).map_or(Some(None), |it| it.verdict.take().map(Some))
    });
    match *verdict.await.ok_or_else(wrong)? {
        Ok(login) => {
            let old: Login =
                cx.with_client(|client| std::mem::replace(&mut client.login, login))?;
            cx.shared.with(|state| state.review_client(id, &access, old));
            Ok(())
        }
        Err(refusal) if refusal.is_denial() => Err(wrong()),
        Err(refusal) if refusal.retry_after().is_some() => {
            Err(Error::Command(format!("LIMITED {refusal}")))
        }
        Err(refusal) => Err(command_error(refusal)),
    }
}

pub(super) async fn auth(cx: &mut Cx, mut args: Args) -> Result {
    let user: Bytes = match args.left() {
        1 if cx.shared.with(|state| state.access.ignores_logins()) => {
            return Err(command_error(
                "AUTH <password> called without any password configured for the default user. Are you sure your \
                 configuration is correct?",
            ));
        }
        1 => DEFAULT_USER.into(),
        2 => args.next()?,
        _ => return Err(syntax()),
    };
    log_in(cx, &user, &args.next()?).await.map(|()| Reply::OK)
}

/// The name of a user for clients of Redis.
pub(super) fn name_of(user: Option<&User>) -> &str {
    user.map(|user| user.name.as_str()).filter(|name| *name != ANONYMOUS).unwrap_or(DEFAULT_USER)
}

/// Fails unless the login of the connection passes a test.
pub(super) fn demand(
    cx: &Cx,
    holds: impl FnOnce(&Access, Login) -> bool,
    lacking: &str,
) -> Result<()> {
    cx.shared.with(|state| match holds(&state.access, state.login_of(cx.client)) {
        true => Ok(()),
        false => Err(state.refuse(cx.client, lacking)),
    })
}

/// Fails unless the connection has a right on a key, and so on all that begin with it.
pub(crate) fn demand_on(cx: &Cx, right: Right, key: &Key) -> Result<()> {
    let name = key.bytes[..key.bytes.len().min(64)].escape_ascii();
    let holds =
        |access: &Access, login: Login| access.is_admin(login) || access.allows(login, right, key);
    demand(cx, holds, &format!("{right} access to '{name}'"))
}

pub(super) async fn acl(cx: &mut Cx, mut args: Args) -> Result {
    let action: String = args.option().unwrap_or_default();
    let (access, login) = cx.shared.with(|state| (state.access.clone(), state.login_of(cx.client)));
    let line: fn(&Access, &User) -> String = match (action.as_str(), args.left()) {
        ("whoami", 0) => return Ok(Reply::text(name_of(access.user(login)))),
        ("users", 0) => |_, user| name_of(Some(user)).to_owned(),
        ("list", 0) => rules,
        _ => {
            return Err(command_error(
                "ACL has only WHOAMI, USERS and LIST; 'kv user' and 'kv role' make changes",
            ));
        }
    };
    demand(cx, Access::is_admin, "admin access to all keyspaces")?;
    Ok(Reply::array(access.users.values().map(|user| Reply::text(line(&access, user)))))
}

/// The rights of a user in the default keyspace, in the notation of Redis and without hashes.
fn rules(access: &Access, user: &User) -> String {
    let mut words: Vec<String> = vec![format!("user {} on", name_of(Some(user)))];
    words.extend((user.name == ANONYMOUS).then(|| "nopass".to_owned()));
    let grants = user.roles.iter().filter_map(|role| access.roles.get(role)).flatten();
    let mut commands: &str = "+@all -@admin";
    for grant in grants.filter(|it| it.keyspace.as_ref().is_none_or(|(id, _)| id.0 == 0)) {
        let (sign, prefix) =
            (if grant.right == Right::Read { "%R~" } else { "~" }, grant.prefix.escape_ascii());
        words.push(format!("{sign}{prefix}* &{prefix}*"));
        if grant.right == Right::Admin && grant.keyspace.is_none() && grant.prefix.is_empty() {
            commands = "+@all";
        }
    }
    format!("{} {commands}", words.join(" "))
}
