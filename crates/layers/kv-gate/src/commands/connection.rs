//! Commands about connections.

use bytes::Bytes;
use kv_task::TaskId;
use kv_types::access::Access;

use super::server::REDIS_VERSION;
use super::{caches, users};
use crate::api::ClientId;
use crate::args::{Args, integer};
use crate::context::Cx;
use crate::error::{Error, Result, command_error, ensure, syntax};
use crate::resp::Reply;
use crate::state::{Client, Database, Replies, Session, State};

/// The longest name of a client.
const NAME_BYTES_MAX: usize = 1_024;

pub(super) async fn ping(cx: &mut Cx, mut args: Args) -> Result {
    if args.left() > 1 {
        return Err(args.wrong_count());
    }
    let is_listening = !cx.is_resp3 && cx.with_client(|client| client.session.topic_count() > 0)?;
    Ok(match args.next().ok() {
        word if is_listening => Reply::array(["pong".into(), word.unwrap_or_default()]),
        Some(word) => word.into(),
        None => Reply::status("PONG"),
    })
}

pub(super) async fn echo(_: &mut Cx, mut args: Args) -> Result {
    Ok(args.next()?.into())
}

fn name_of(word: Bytes) -> Result<Option<Bytes>> {
    let is_plain = word.len() <= NAME_BYTES_MAX && word.iter().all(u8::is_ascii_graphic);
    ensure(is_plain, "Client names cannot contain spaces, newlines or special characters.")?;
    Ok((!word.is_empty()).then_some(word))
}

pub(super) async fn hello(cx: &mut Cx, mut args: Args) -> Result {
    let version: i64 = match args.left() {
        0 => 2 + i64::from(cx.is_resp3),
        _ => args.int_from(i64::MIN, "Protocol version is not an integer or out of range")?,
    };
    if !(2..=3).contains(&version) {
        return Err(Error::Command("NOPROTO unsupported protocol version".into()));
    }
    let mut name = cx.with_client(|client| client.session.name.clone())?;
    while let Some(option) = args.option() {
        match (&*option, args.left()) {
            ("auth", 2..) => users::log_in(cx, &args.next()?, &args.next()?).await?,
            ("setname", 1..) => name = name_of(args.next()?)?,
            _ => {
                return Err(command_error(format_args!("Syntax error in HELLO option '{option}'")));
            }
        }
    }
    users::demand(cx, Access::is_admitted, "AUTH, or the option AUTH of HELLO")?;
    cx.with_client(|client| (client.session.is_resp3, client.session.name) = (version == 3, name))?;
    cx.is_resp3 = version == 3;
    Ok(Reply::record([
        ("server", "redis".into()),
        ("version", REDIS_VERSION.into()),
        ("proto", version.into()),
        ("id", cx.client.0.into()),
        ("mode", "standalone".into()),
        ("role", "master".into()),
        ("modules", Reply::Array(Vec::new())),
    ]))
}

pub(super) async fn reset(cx: &mut Cx, _: Args) -> Result {
    cx.shared.with(|state| {
        (
            state.leave_topics(cx.client),
            state.tracking.stop(cx.client),
            state.monitors.remove(&cx.client),
        )
    });
    cx.database = Database::default();
    cx.with_client(|client| {
        (client.session, client.login) = (Session::default(), client.first_login)
    })?;
    Ok(Reply::status("RESET"))
}

pub(super) async fn quit(cx: &mut Cx, _: Args) -> Result {
    cx.with_client(Client::quit).map(|()| Reply::OK)
}

pub(super) async fn client(cx: &mut Cx, mut args: Args) -> Result {
    let me = cx.client;
    match (args.option().unwrap_or_default().as_str(), args.left()) {
        ("id", 0) => Ok(me.0.into()),
        ("getname", 0) => cx.with_client(|client| client.session.name.clone().into()),
        ("setname", 1) => {
            let name = name_of(args.next()?)?;
            cx.with_client(|client| client.session.name = name).map(|()| Reply::OK)
        }
        ("setinfo", 2) | ("no-evict" | "no-touch", 1) => Ok(Reply::OK),
        ("reply", 1) => {
            let replies = match args.option().as_deref() {
                Some("on") => Replies::All,
                Some("off") => Replies::None,
                Some("skip") => Replies::After(2),
                _ => return Err(syntax()),
            };
            cx.with_client(|client| client.session.replies = replies).map(|()| Reply::OK)
        }
        ("tracking", 1..) => Box::pin(caches::tracking(cx, args)).await,
        ("caching", 1) => caches::caching(cx, args),
        ("getredir", 0) => Ok(caches::describe(cx, true)),
        ("trackinginfo", 0) => Ok(caches::describe(cx, false)),
        ("info", 0) => Ok(cx.shared.with(|state| list(state, &[me]))),
        ("list", _) => {
            cx.shared.with(|state| chosen(state, me, &mut args, None).map(|ids| list(state, &ids)))
        }
        ("kill", 1..) => {
            let reply: Reply = cx.shared.with(|state| kill(state, me, &mut args))?;
            cx.lasting_effect = Some("CLIENT KILL took effect");
            Ok(reply)
        }
        ("unblock", 1 | 2) => {
            let id = ClientId(args.int()?.cast_unsigned());
            let reply = match args.option().as_deref() {
                None | Some("timeout") => Reply::NullArray,
                Some("error") => {
                    Reply::Error("UNBLOCKED client unblocked via CLIENT UNBLOCK".into())
                }
                Some(_) => {
                    return Err(command_error("CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
                }
            };
            Ok(cx.shared.with(|state| {
                state.runner.wake(TaskId(id.0));
                let sees: bool =
                    state.clients.get(&id).is_some_and(|it| state.sees(me, it.login.user));
                let blocked =
                    state.clients.get_mut(&id).filter(|_| sees).and_then(|it| it.blocked.as_mut());
                blocked.map(|blocked| blocked.release = Some(reply)).is_some().into()
            }))
        }
        _ => Err(args.wrong_subcommand()),
    }
}

/// The clients that `me` may see and that pass all filters, without the one that is `skipped`.
fn chosen(
    state: &State,
    me: ClientId,
    args: &mut Args,
    mut skipped: Option<ClientId>,
) -> Result<Vec<ClientId>> {
    let mut all: Vec<(&ClientId, &Client)> =
        state.clients.iter().map(|(id, it)| (id, &**it)).collect();
    all.retain(|(_, client)| state.sees(me, client.login.user));
    while let Some(option) = args.option() {
        let word = args.next()?;
        match &*option {
            "id" => {
                let more =
                    std::iter::from_fn(|| integer(args.peek()?).and_then(|_| args.int().ok()));
                let first = integer(&word).ok_or_else(|| command_error("Invalid client ID"))?;
                let ids: Vec<i64> = more.chain([first]).collect();
                all.retain(|(id, _)| ids.contains(&id.0.cast_signed()));
            }
            "addr" => all.retain(|(_, client)| client.address == word),
            "laddr" => all.retain(|(_, client)| client.local_address == word),
            "maxage" => {
                let seconds: i64 = integer(&word)
                    .ok_or_else(|| command_error("maxage is not an integer or out of range"))?;
                ensure(seconds > 0, "maxage should be greater than 0")?;
                let age =
                    |client: &Client| state.runner.now.saturating_since(client.opened_at).as_secs();
                all.retain(|(_, client)| age(client) >= seconds.cast_unsigned());
            }
            "user" => {
                all.retain(|(_, client)| word == users::name_of(state.access.user(client.login)))
            }
            "type" => all.retain(|(_, client)| {
                let kind = if client.session.topic_count() > 0 { b"pubsub" } else { b"normal" };
                word.eq_ignore_ascii_case(kind)
            }),
            "skipme" => skipped = skipped.filter(|_| !word.eq_ignore_ascii_case(b"no")),
            _ => return Err(syntax()),
        }
    }
    Ok(all.into_iter().map(|(id, _)| *id).filter(|id| Some(*id) != skipped).collect())
}

fn kill(state: &mut State, me: ClientId, args: &mut Args) -> Result {
    let is_address = args.left() == 1;
    let ids = match is_address {
        true => chosen(
            state,
            me,
            &mut Args::new(vec![Bytes::new(), "addr".into(), args.next()?]),
            None,
        )?,
        false => chosen(state, me, args, Some(me))?,
    };
    for id in &ids {
        match state.clients.get_mut(id).filter(|_| *id == me) {
            Some(client) => client.quit(),
            None => state.reset_client(*id),
        }
    }
    if is_address {
        ensure(!ids.is_empty(), "No such client").map(|()| Reply::OK)
    } else {
        Ok(ids.len().into())
    }
}

fn list(state: &State, ids: &[ClientId]) -> Reply {
    let line = |(id, client): (&ClientId, &Client)| {
        let Client { address, local_address, session, last_command, .. } = client;
        let [age, idle] = [client.opened_at, client.active_at]
            .map(|at| state.runner.now.saturating_since(at).as_secs());
        let [names, patterns] = session.topics.each_ref().map(|topics| topics.len());
        let shards: usize = session.shard_count();
        let states = [
            (state.monitors.contains(id), 'O'),
            (client.is_blocked(), 'b'),
            (names + patterns > 0, 'P'),
            (session.multi.is_open(), 'x'),
        ];
        format!(
            "id={} addr={address} laddr={local_address} name={} age={age} idle={idle} flags={} db={} sub={} \
             psub={patterns} ssub={shards} tot-mem={} cmd={last_command} user={} resp={}\n",
            id.0,
            String::from_utf8_lossy(session.name.as_deref().unwrap_or_default()),
            states.iter().find(|it| it.0).map_or('N', |it| it.1),
            session.database.number,
            names - shards,
            client.size(),
            users::name_of(state.access.user(client.login)),
            2 + u8::from(session.is_resp3),
        )
    };
    Reply::Verbatim(
        ids.iter().filter_map(|id| Some((id, &**state.clients.get(id)?))).map(line).collect(),
    )
}
