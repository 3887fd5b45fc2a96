//! Subscriptions and publications.

use std::sync::Arc;

use bytes::Bytes;
use kv_router::CallError;
use kv_types::access::{Access, Login, Right};
use kv_types::meeting::{self, BYTES_MAX, Message, Request, Topics, matches};
use kv_types::op::Key;

use super::users;
use crate::args::Args;
use crate::context::Cx;
use crate::error::{Error, Result, UNKNOWN, ensure, ensure_fits};
use crate::mutants::Mutant;
use crate::resp::Reply;
use crate::state::Session;
use crate::state::channels::{is_forged, literal_prefix, may_subscribe};
use crate::topics::{self, By, shard_channel, shard_name};

/// Returns whether a command is one of those for shard channels.
fn is_for_shards(args: &Args) -> bool {
    matches!(&*args.name(), "ssubscribe" | "sunsubscribe" | "spublish")
}

/// The channels for the names that a command has.
fn channels(args: &Args, names: Vec<Bytes>) -> Vec<Bytes> {
    if is_for_shards(args) { names.iter().map(|name| shard_channel(name)).collect() } else { names }
}

fn confirmation(args: &Args, channel: Option<&Bytes>, session: &Session) -> Reply {
    let shards: usize = session.shard_count();
    let count: usize = if is_for_shards(args) { shards } else { session.topic_count() - shards };
    let name: Option<Bytes> =
        channel.map(|channel| shard_name(channel).unwrap_or_else(|| channel.clone()));
    Reply::Push(vec![Reply::text(args.name()), name.into(), count.into()])
}

pub(super) async fn subscribe(cx: &mut Cx, mut args: Args, by: By) -> Result {
    let names = args.rest();
    for name in &names {
        // A pattern needs the right on all that it may match.
        let prefix: Bytes = literal_prefix(name, by);
        let may = |access: &Access, login: Login| may_subscribe(access, login, &prefix);
        users::demand(
            cx,
            may,
            &format!("read access to '{}'", prefix[..prefix.len().min(64)].escape_ascii()),
        )?;
    }
    let checked: Arc<Access> = cx.shared.with(|state| Arc::clone(&state.access));
    let names: Vec<Bytes> = channels(&args, names);
    cx.with_client(|_| ())?;
    cx.shared.with(|state| state.join_topics(&cx.shared, cx.client, by, &names))?;
    if !kv_types::planted!(Mutant::SubscribedBeforeHeard) {
        topics::until_told(&cx.shared).await;
    }
    if cx.shared.with(|state| state.wants_notifications()) {
        // After a failure the gate goes on trying.
        _ = Box::pin(crate::changes::refresh(&cx.shared)).await;
    }
    // The session names the topics only now, so that no message comes before its confirmation.
    let confirmed = cx.with_client(|client| {
        let confirm = |name: &Bytes| {
            client.session.topics[by as usize].insert(name.clone());
            confirmation(&args, Some(name), &client.session)
        };
        Reply::Several(names.iter().map(confirm).collect())
    });
    // The client has gone meanwhile, and its removal did not know of these topics.
    if confirmed.is_err() {
        cx.shared
            .with(|state| names.iter().for_each(|name| state.leave_topic(cx.client, by, name)));
    }
    // A permission may have been revoked during the wait, when the session did not name the topics yet.
    cx.shared.with(|state| {
        if !Arc::ptr_eq(&checked, &state.access) {
            state.review_client(cx.client, &checked, state.login_of(cx.client));
        }
    });
    confirmed
}

pub(super) async fn unsubscribe(cx: &mut Cx, mut args: Args, by: By) -> Result {
    let mut names: Vec<Bytes> = channels(&args.clone(), args.rest());
    if names.is_empty() {
        let is_meant =
            |name: &&Bytes| by == By::Pattern || shard_name(name).is_some() == is_for_shards(&args);
        names = cx.with_client(|client| {
            client.session.topics[by as usize].iter().filter(is_meant).cloned().collect()
        })?;
    }
    let mut replies: Vec<Reply> = Vec::new();
    for name in names.iter().map(Some).chain(names.is_empty().then_some(None)) {
        name.into_iter()
            .for_each(|name| cx.shared.with(|state| state.leave_topic(cx.client, by, name)));
        replies.push(cx.with_client(|client| confirmation(&args, name, &client.session))?);
    }
    topics::until_told(&cx.shared).await;
    Ok(Reply::Several(replies))
}

async fn all_topics(cx: &Cx) -> Result<Topics> {
    let reply = topics::ask(&cx.shared, Request::Topics).await?;
    Ok(if let meeting::Reply::Topics(topics) = reply { topics } else { Topics::default() })
}

pub(super) async fn publish(cx: &mut Cx, mut args: Args) -> Result {
    let serial = cx.shared.with(|state| state.next_serial());
    let mut message = Message { serial, channel: args.next()?, payload: args.next()? };
    ensure_fits(message.size() <= BYTES_MAX, "a message has at most 4 MiB")?;
    users::demand_on(cx, Right::Write, &Key::new(message.channel.clone()))?;
    let is_genuine = |access: &Access, login: Login| {
        !is_forged(access, login, &message.channel, &message.payload)
    };
    users::demand(cx, is_genuine, "write access to the keys that this channel reports on")?;
    if is_for_shards(&args) {
        message.channel = shard_channel(&message.channel);
    }
    // Rights are judged by the name of a shard channel, so no other channel may pass for one.
    ensure(
        shard_name(&message.channel).is_none() || is_for_shards(&args),
        "the name of the channel is reserved",
    )?;
    if cx.transaction().is_none() || kv_types::planted!(Mutant::PublishedBeforeCommit) {
        return match topics::publish(&cx.shared, message).await {
            // The router takes a publication for a question, but an attempt without an answer may have arrived.
            Err(Error::Call(error)) if matches!(*error, CallError::Unavailable { .. }) => {
                Ok(Reply::Error(UNKNOWN.into()))
            }
            count => {
                let count: u64 = count?;
                // A read-only script may still fail.
                cx.lasting_effect = Some("a message was published");
                Ok(count.into())
            }
        };
    }
    cx.charge_memory(message.size())?;
    // The message leaves only behind the commit, so the reply counts the listeners of now.
    let count = all_topics(cx).await?.receivers(&message.channel);
    cx.deferred.push(message);
    Ok(count.into())
}

pub(super) async fn pubsub(cx: &mut Cx, mut args: Args) -> Result {
    let Topics { mut channels, mut patterns } = all_topics(cx).await?;
    for topics in [&mut channels, &mut patterns] {
        cx.shared.with(|state| topics.retain(|name, _| state.hears(cx.client, name)));
    }
    let action: String = args.option().unwrap_or_default();
    let (action, is_for_shards) =
        action.strip_prefix("shard").map_or((&*action, false), |rest| (rest, true));
    let meant =
        channels.into_iter().filter(|(name, _)| shard_name(name).is_some() == is_for_shards);
    channels = meant.map(|(name, count)| (shard_name(&name).unwrap_or(name), count)).collect();
    Ok(match (action, args.left()) {
        ("channels", 0 | 1) => {
            let pattern = args.next().unwrap_or_else(|_| "*".into());
            Reply::array(channels.into_keys().filter(|name| matches(&pattern, name)))
        }
        ("numsub", _) => Reply::array(args.rest().into_iter().flat_map(|name| {
            let count: u64 = channels.get(&name).copied().unwrap_or(0);
            [Reply::from(name), count.into()]
        })),
        ("numpat", 0) if !is_for_shards => patterns.len().into(),
        _ => return Err(args.wrong_subcommand()),
    })
}
