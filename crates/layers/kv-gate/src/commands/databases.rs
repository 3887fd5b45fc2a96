//! Databases, which are keyspaces, and all their keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_router::{Answer, Call, TxnOp};
use kv_task::{Store as _, answer, join_all};
use kv_types::access::{Access, Login, Right};
use kv_types::id::{KeyspaceId, ShardId, Timestamp};
use kv_types::keyspace::{Catalog, KeyspaceChange, SYSTEM_NAMES};
use kv_types::op::{Direction, Key, KeyRange, PageLimit};
use kv_types::read::Inspection;
use kv_types::txn::TxnWrite;
use kv_types::values::{Head, Kind, Output};

use super::users;
use crate::args::Args;
use crate::changes::{self, DATABASE_COUNT};
use crate::context::Cx;
use crate::error::{Result, ensure};
use crate::mutants::Mutant;
use crate::resp::Reply;
use crate::state::Database;
use crate::upkeep::Upkeep;

/// The keys that are read, and removed, at a time.
const PAGE_ROWS: u32 = 1_000;
/// The shards that are asked for their counts at a time.
const SHARDS_AT_ONCE: usize = 256;
/// The timestamps at which counts are asked for. A busy shard knows its count only for the last moments.
const COUNT_ATTEMPTS: usize = 3;

pub(super) async fn catalog(cx: &Cx) -> Result<Catalog> {
    Ok(answer::keyspaces(cx.alone(Call::Keyspaces).await?).catalog)
}

/// The id of a keyspace, which is made if it is missing. A keyspace may be dropped at any time, so the
/// catalog is asked unless `may_be_old`.
pub(crate) async fn keyspace(cx: &Cx, name: &str, may_be_old: bool) -> Result<KeyspaceId> {
    if let Some(id) =
        cx.shared.with(|state| state.keyspaces.get(name).copied()).filter(|_| may_be_old)
    {
        return Ok(id);
    }
    let mut all = catalog(cx).await?;
    if all.named(name).is_err() {
        let mut may_inherit =
            all.named(kv_types::lease::KEYSPACE).is_ok() && !SYSTEM_NAMES.contains(&name);
        kv_types::planted!(Mutant::SelectSkipsVacate, may_inherit = false);
        if may_inherit {
            // A failure fails the command, because a Redis client has no way to be warned.
            let timeout = cx.shared.with(|state| state.config.timeout);
            Box::pin(kv_sql::keyspaces::vacate(&Upkeep(cx.shared.clone()), name, timeout)).await?;
        }
        // Another node may be making it, too: only the catalog afterwards counts.
        let made =
            cx.alone(Call::ChangeKeyspace(KeyspaceChange::Create(name.into(), Vec::new()))).await?;
        all = catalog(cx).await?;
        if let (Answer::Done(done), Err(_)) = (made, all.named(name)) {
            done.result?;
        }
    }
    let id = all.named(name)?.id;
    let eventual = format!("keyspace '{name}' is eventual, and Redis' commands need a strict one");
    ensure(!id.is_eventual(), &eventual)?;
    cx.shared.with(|state| state.keyspaces.insert(name.into(), id));
    Ok(id)
}

/// The database with the number in the next word.
pub(super) async fn database(cx: &Cx, args: &mut Args) -> Result<Database> {
    let number = args.int()?;
    ensure((0..DATABASE_COUNT).contains(&number), "DB index is out of range")?;
    if number == 0 {
        return Ok(Database::default());
    }
    let (name, all): (String, Catalog) = (format!("db{number}"), catalog(cx).await?);
    let found: Option<KeyspaceId> = all.named(&name).ok().map(|keyspace| keyspace.id);
    if let Some(keyspace) = found.filter(|id| cx.shared.with(|state| state.selected.contains(id))) {
        return Ok(Database { number, keyspace });
    }
    let database = Database { number, keyspace: keyspace(cx, &name, false).await? };
    if changes::lacks_feed(&cx.shared, &all, database, found.is_none()).await? {
        let system: KeyspaceId = keyspace(cx, changes::SYSTEM, false).await?;
        Box::pin(changes::enable_feed(&cx.shared, system, database)).await?;
    }
    if cx.shared.with(|state| state.tracking.is_used()) {
        _ = Box::pin(changes::refresh(&cx.shared)).await;
    }
    cx.shared.with(|state| state.selected.insert(database.keyspace));
    Ok(database)
}

/// The databases that have a keyspace.
pub(super) async fn existing(cx: &Cx) -> Result<Vec<Database>> {
    Ok(changes::databases(&catalog(cx).await?))
}

pub(super) async fn select(cx: &mut Cx, mut args: Args) -> Result {
    cx.database = database(cx, &mut args).await?;
    Ok(Reply::OK)
}

/// The keys of a range in their order, page by page, as of one moment.
pub(super) struct Listing {
    /// The part that is not read yet.
    pub(super) rest: Option<KeyRange>,
    at: Option<Timestamp>,
    /// True if a transaction may commit although listed keys have expired.
    ignores_expiry: bool,
}

impl Listing {
    pub(super) fn new(range: KeyRange) -> Self {
        Self { rest: Some(range), at: None, ignores_expiry: false }
    }

    pub(super) fn all(keyspace: KeyspaceId) -> Self {
        Self::new(KeyRange::prefix(Bytes::new()).within(keyspace))
    }

    /// The next keys, which may be none; none after the last page.
    pub(super) async fn page(
        &mut self,
        cx: &mut Cx,
        rows: u32,
    ) -> Result<Option<Vec<(Key, Kind)>>> {
        let Some(mut range) = self.rest.take() else { return Ok(None) };
        let limit = PageLimit { rows, ..PageLimit::MAX };
        let end = range.end.clone();
        let mut next: Option<Key> = None;
        // A transaction can list only strings, but that locks the range for the listing of a snapshot.
        if let Some(txn) = cx.transaction() {
            let scan = TxnOp::Scan { range: range.clone(), limit: PageLimit::MAX };
            if self.ignores_expiry {
                cx.ignore_expiry(true).await?;
            }
            let page = answer::page(cx.shared.call(Call::Txn { txn, op: scan }).await?);
            if self.ignores_expiry {
                cx.ignore_expiry(false).await?;
            }
            // The snapshot must be younger than the lock, so each page takes a new one.
            (next, self.at) = (page.next, None);
            range.end = next.clone().or(range.end);
        }
        let at = if let Some(at) = self.at { at } else { *self.at.insert(cx.timestamp().await?) };
        let (string_bytes_max, direction) = (0, Direction::Forward);
        let list = Call::ListAt { range: range.clone(), at, limit, string_bytes_max, direction };
        let page = answer::page(cx.alone(list).await?);
        let mut keys: BTreeMap<Key, Kind> = BTreeMap::new();
        for row in page.rows {
            keys.insert(row.key, Head::from_value(&row.found.value)?.kind);
        }
        range.end = page.next.clone().or(range.end);
        self.rest = page.next.or(next).map(|start| KeyRange { start, end });
        // A snapshot does not show the transaction's own writes, so the keys that it has locked are asked.
        let is_listed = |key: &&Key| key.keyspace == range.start.keyspace && range.contains(key);
        for key in cx.claimed.iter().filter(is_listed).cloned().collect::<Vec<Key>>() {
            match cx.kind(&key).await? {
                Some(kind) => _ = keys.insert(key, kind),
                None => _ = keys.remove(&key),
            }
        }
        Ok(Some(keys.into_iter().collect()))
    }
}

/// The number of the database's keys in each shard, all at the moment that `cx` has afterwards; none if they must be
/// listed.
pub(super) async fn key_counts(cx: &mut Cx) -> Result<Option<Vec<(ShardId, u64)>>> {
    let attempts: usize = match cx.transaction() {
        Some(_) => 0,
        // The other reads of a pipeline rely on its snapshot.
        None if !cx.is_alone() => 1,
        None => COUNT_ATTEMPTS,
    };
    for attempt in 0..attempts {
        if attempt > 0 {
            cx.enter(None);
        }
        cx.consistent().await?;
        let shards: Vec<ShardId> = (1..=cx.shard_count().await?).map(ShardId).collect();
        let mut counts: Vec<(ShardId, u64)> = Vec::new();
        for part in shards.chunks(SHARDS_AT_ONCE) {
            let ask =
                |shard: &ShardId| cx.inspect(*shard, Inspection::KeyCount(cx.database.keyspace));
            for (shard, output) in part.iter().zip(join_all(part.iter().map(ask).collect()).await) {
                if let Output::Int(count) = output? {
                    counts.push((*shard, count.cast_unsigned()));
                }
            }
        }
        if counts.len() == shards.len() {
            return Ok(Some(counts));
        }
    }
    Ok(None)
}

pub(super) async fn dbsize(cx: &mut Cx, _: Args) -> Result {
    if let Some(counts) = key_counts(cx).await? {
        return Ok(counts.iter().map(|(_, count)| count).sum::<u64>().into());
    }
    let (mut listing, mut count) = (Listing::all(cx.database.keyspace), 0_usize);
    while let Some(page) = listing.page(cx, PageLimit::MAX.rows).await? {
        count += page.len();
    }
    Ok(count.into())
}

/// Checks that the client may replace all keys of these databases, and then has the caches of their readers emptied.
pub(super) fn prepare_flush(cx: &Cx, databases: &[Database]) -> Result<()> {
    for &Database { number, keyspace } in databases {
        let may = |access: &Access, login: Login| {
            access.allows(login, Right::Write, &Key { keyspace, bytes: Bytes::new() })
        };
        users::demand(cx, may, &format!("write access to all of database {number}"))?;
    }
    cx.shared.with(|state| {
        state.note_flush(cx.client, databases.iter().map(|database| database.keyspace))
    });
    Ok(())
}

async fn flush(cx: &mut Cx, mut args: Args, databases: Vec<Database>) -> Result {
    let _ = args.eat("async") || args.eat("sync");
    args.end()?;
    // The batches commit one by one, so every permission is checked before the first.
    prepare_flush(cx, &databases)?;
    for database in databases {
        // Neither the effect nor the reply depends on which keys still exist at the commit.
        let mut listing = Listing { ignores_expiry: true, ..Listing::all(database.keyspace) };
        while let Some(page) = listing.page(cx, PAGE_ROWS).await? {
            if !page.is_empty() {
                let removals = page.into_iter().map(|(key, ..)| TxnWrite { key, value: None });
                cx.write_all(removals.collect()).await?;
                if cx.is_alone() {
                    cx.lasting_effect = Some("some keys were deleted; retry to delete the rest");
                }
            }
        }
    }
    Ok(Reply::OK)
}

pub(super) async fn flushdb(cx: &mut Cx, args: Args) -> Result {
    flush(cx, args, vec![cx.database]).await
}

pub(super) async fn flushall(cx: &mut Cx, args: Args) -> Result {
    let all = existing(cx).await?;
    flush(cx, args, all).await
}
