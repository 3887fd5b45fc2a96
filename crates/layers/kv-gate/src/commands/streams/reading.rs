//! Reading new entries, alone or as a consumer of a group.

use std::time::Duration;

use bytes::Bytes;
use kv_task::Store as _;
use kv_types::op::Key;
use kv_types::time::Instant;
use kv_types::values::{End, EntryId, ErrorKind, Facts, KeyOp, Op, StreamOp};

use super::{
    Delivery, Edit, Extent, Group, behind, cells, contents, deliveries, edit, entries_reply,
    entry_reply, facts, id_of, open_group, seen,
};
use crate::args::Args;
use crate::blocking::next_timeout_ms;
use crate::context::{Attempt, Cx};
use crate::error::{Result, Wait, command_error, ensure, syntax};
use crate::resp::Reply;
use crate::results::Contents as _;

/// The most entries of one stream that a consumer gets at a time.
const DELIVERIES_MAX: u64 = 10_000;
/// The longest time between two checks of a stream that has a TTL. The cluster's clock may jump ahead of this node's.
const RECHECK_MAX: Duration = Duration::from_secs(60);

/// The words of a read.
struct Read {
    count: u64,
    /// None if the read must not wait.
    timeout: Option<Option<Duration>>,
    /// The group and the consumer.
    member: Option<(Bytes, Bytes)>,
    needs_ack: bool,
    /// Each key with the word for its position.
    streams: Vec<(Key, Bytes)>,
}

impl Read {
    fn new(cx: &Cx, args: &mut Args, has_group: bool) -> Result<Self> {
        let (timeout, member, streams) = Default::default();
        let mut read = Self { count: u64::MAX, timeout, member, needs_ack: true, streams };
        while !(args.left() > 1 && args.eat("streams")) {
            match &*args.option().ok_or_else(syntax)? {
                "count" => {
                    read.count =
                        args.int()?.try_into().ok().filter(|it| *it > 0).unwrap_or(u64::MAX)
                }
                "block" => read.timeout = Some(next_timeout_ms(args)?),
                "group" if has_group => read.member = Some((args.next()?, args.next()?)),
                "noack" if has_group => read.needs_ack = false,
                _ => return Err(syntax()),
            }
        }
        let unbalanced =
            "Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.";
        ensure(args.left().is_multiple_of(2), unbalanced)?;
        read.streams = cx.keys(&args.take(args.left() / 2)?).into_iter().zip(args.rest()).collect();
        Ok(read)
    }

    /// The reply with what was found, or else the wait.
    fn end(&self, cx: &Cx, found: Vec<(Reply, Reply)>, wait: impl FnOnce(Wait) -> Wait) -> Result {
        match self.timeout {
            _ if !found.is_empty() && cx.is_resp3 => Ok(Reply::Map(found)),
            _ if !found.is_empty() => {
                Ok(Reply::array(found.into_iter().map(|it| Reply::Array(vec![it.0, it.1]))))
            }
            None => Ok(Reply::NullArray),
            Some(timeout) => {
                let keys = self.streams.iter().map(|(key, _)| key.clone());
                Err(wait(Wait::new(keys.collect(), "", timeout)).into())
            }
        }
    }
}

pub(in crate::commands) async fn xread(cx: &mut Cx, mut args: Args) -> Result {
    let read = Read::new(cx, &mut args, false)?;
    // A wake-up comes when a write is proposed, which a snapshot from then on shows. That of a prepared
    // transaction has no timestamp yet, so only a lock waits for it.
    let is_woken: bool = matches!(cx.attempt, Attempt::Woken(_));
    if is_woken {
        cx.atomic().await?;
    } else if read.streams.len() > 1 || read.streams[0].1 == "+" {
        cx.consistent().await?;
    }
    let (mut found, mut words): (Vec<(Reply, Reply)>, Vec<Bytes>) =
        (Vec::new(), args.words.to_vec());
    words.truncate(words.len() - read.streams.len());
    for (key, word) in &read.streams {
        let only_groups = "The > ID can be specified only when calling XREADGROUP using the \
                           GROUP <group> <consumer> option.";
        ensure(word != ">", only_groups)?;
        if word == "+" {
            let last = Op::Stream(StreamOp::Cells(StreamOp::ENTRIES, End::Back, 1));
            let entries: Vec<(Bytes, Bytes)> = cx.run(key, last).await?.fields();
            if !entries.is_empty() {
                found.push((key.bytes.clone().into(), entries_reply(entries)));
                continue;
            }
        }
        // On an empty stream, `+` waits for the next entry like `$`.
        let after = if word == "$" || word == "+" {
            facts(cx, key).await?.unwrap_or_default().last
        } else {
            id_of(word, 0)?
        };
        // A wake-up runs the request with these ids. With `$` it would skip the entry that has woken it.
        words.push(after.to_string().into());
        let entries = match cells(cx, key, behind(StreamOp::ENTRY, after), read.count).await {
            // A key that has got another type during the wait counts as empty.
            Err(error) if is_woken && error.is(ErrorKind::WrongType) => continue,
            entries => entries?,
        };
        found.extend(
            (!entries.is_empty()).then(|| (key.bytes.clone().into(), entries_reply(entries))),
        );
    }
    // Readers take nothing from each other, so each has a lane of its own.
    let lane = format!("reader {} {}", cx.shared.with(|state| state.id), cx.client.0).into();
    read.end(cx, found, |wait| Wait { lane, request: Some(Args::new(words)), ..wait })
}

pub(in crate::commands) async fn xreadgroup(cx: &mut Cx, mut args: Args) -> Result {
    let read = Read::new(cx, &mut args, true)?;
    let (name, consumer) =
        read.member.as_ref().ok_or_else(|| command_error("Missing GROUP option for XREADGROUP"))?;
    super::check_name(consumer)?;
    cx.atomic().await?;
    let mut sources: Vec<(&Key, (Facts, Group), Option<EntryId>)> = Vec::new();
    for (key, word) in &read.streams {
        let group = open_group(cx, key, name, " in XREADGROUP with GROUP option").await?;
        if word == "$" || word == "+" {
            return Err(command_error(format_args!(
                "The {} ID is meaningless in the context of XREADGROUP: use > for new entries",
                char::from(word[0])
            )));
        }
        let after = (word != ">").then(|| id_of(word, 0)).transpose()?;
        // A key that is named twice is read once: both reads would see the same group, and deliver the same
        // entries.
        if sources.iter().all(|(other, ..)| *other != key) {
            sources.push((key, group, after));
        }
    }
    // All is read before anything is changed, because a read may be too large.
    let mut found: Vec<(Reply, Reply)> = Vec::new();
    let mut changes: Vec<(&Key, Vec<Edit>)> = Vec::new();
    for (key, (facts, group), after) in sources {
        let seen = seen(cx, &group, consumer)?;
        let consumer_cell: Bytes = [&group.consumers()[..], consumer].concat().into();
        let (entries, mut edits) = match after {
            None => deliver(cx, key, (facts, group), consumer, &read).await?,
            Some(after) => deliver_again(cx, key, &group, consumer, (after, read.count)).await?,
        };
        // A read of pending entries names its stream even if it is empty, and so never waits.
        if !entries.is_empty() || after.is_some() {
            found.push((key.bytes.clone().into(), Reply::Array(entries)));
        }
        // A read that finds nothing writes only if it creates its consumer, so idle consumers cost no commits.
        if !edits.is_empty()
            || after.is_some()
            || super::get(cx, key, vec![consumer_cell]).await?[0].is_none()
        {
            edits.push(seen);
            changes.push((key, edits));
        }
    }
    for (key, edits) in changes {
        edit(cx, key, edits).await?;
    }
    // Expiry is not a write, so the leader wakes nobody for it.
    let mut expiries: Vec<(Instant, Key)> = Vec::new();
    if found.is_empty() && read.timeout.is_some() {
        for (key, _) in &read.streams {
            if let Ok(ttl) = u64::try_from(cx.int(key, Op::Key(KeyOp::Ttl)).await?) {
                expiries.push((
                    cx.shared.now() + Duration::from_millis(ttl).min(RECHECK_MAX),
                    key.clone(),
                ));
            }
        }
    }
    let recheck: Option<(Instant, Key)> = expiries.into_iter().min();
    // The consumers of a group compete for entries, so they share a lane.
    read.end(cx, found, |wait| Wait { lane: Group::cell_of(name), recheck, ..wait })
}

/// The entries that the group has not got yet, and the edits that give them to a consumer.
async fn deliver(
    cx: &mut Cx,
    key: &Key,
    (facts, mut group): (Facts, Group),
    consumer: &Bytes,
    read: &Read,
) -> Result<(Vec<Reply>, Vec<Edit>)> {
    let entries =
        cells(cx, key, behind(StreamOp::ENTRY, group.last), read.count.min(DELIVERIES_MAX)).await?;
    if entries.is_empty() {
        return Ok(Default::default());
    }
    let ids: Vec<EntryId> = entries.iter().map(|(name, _)| EntryId::ending(name)).collect();
    // The extent costs two more reads, and is needed only if the count is unknown or has gaps ahead.
    let is_countable = group.read.is_some() && facts.deleted <= group.last;
    let extent = if is_countable { None } else { Some(Extent::of(cx, key, facts).await?) };
    for id in &ids {
        group.last = *id;
        group.read = match &extent {
            Some(extent) if group.read.is_none() || extent.has_gap_from(*id) => {
                extent.added_until(*id)
            }
            Some(_) | None => group.read.map(|read| read.saturating_add(1)),
        };
    }
    let mut edits: Vec<Edit> = vec![group.saved()];
    if read.needs_ack {
        let new = Delivery { at_ms: cx.unix_ms(), count: 1, consumer: consumer.clone() };
        // A group that was set back may have delivered them before.
        for (id, old) in ids.iter().zip(deliveries(cx, key, &group, &ids).await?) {
            edits.extend(group.delivery(*id, old.as_ref(), Some(&new)));
        }
    }
    let entries = ids.into_iter().zip(entries);
    Ok((entries.map(|(id, (_, content))| entry_reply(id, Some(content))).collect(), edits))
}

/// The pending entries of a consumer behind an id, and the edits that count their delivery.
async fn deliver_again(
    cx: &mut Cx,
    key: &Key,
    group: &Group,
    consumer: &Bytes,
    (after, count): (EntryId, u64),
) -> Result<(Vec<Reply>, Vec<Edit>)> {
    let own =
        cells(cx, key, behind(&group.pending(Some(consumer)), after), count.min(DELIVERIES_MAX))
            .await?;
    let ids: Vec<EntryId> = own.iter().map(|(name, _)| EntryId::ending(name)).collect();
    let (deliveries, contents) =
        (deliveries(cx, key, group, &ids).await?, contents(cx, key, &ids).await?);
    let (mut entries, mut edits): (Vec<Reply>, Vec<Edit>) = Default::default();
    for ((id, old), content) in ids.into_iter().zip(deliveries).zip(contents) {
        // A deleted entry is still listed, but that does not count as a delivery.
        if let Some(old) = old.filter(|_| content.is_some()) {
            let new = Delivery { at_ms: cx.unix_ms(), count: old.count.saturating_add(1), ..old };
            edits.extend(group.delivery(id, None, Some(&new)));
        }
        entries.push(entry_reply(id, content));
    }
    Ok((entries, edits))
}
