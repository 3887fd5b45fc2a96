//! The way of an index from its creation to its use.
//!
//! The shards build it by themselves. A client waits for them, has a unique index enforced and searches it for
//! duplicates, and finishes it. If that client ends, the same call of any other one goes on from there.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Call, CallError};
use kv_task::catalog::{schema, timestamp};
use kv_task::{Store, StoreError as _, answer};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::index::{self, Build, Index, Lookup, SchemaChange, SchemaView, Shape};
use kv_types::keyspace::KeyspaceChange;
use kv_types::op::PageLimit;
use kv_types::values::ErrorKind;
use kv_types::wire::Refusal;

use crate::reading::{Reader, rows};

/// The pause between two looks at a build.
const PAUSE: Duration = Duration::from_millis(50);
/// The longest wait for all shards to learn of a drop. One that takes longer is down, and serves no write either.
const FOLLOW_TIME: Duration = Duration::from_secs(2);
/// The outages that a build sits out, each as long as the time limit of a call.
const OUTAGES_MAX: u32 = 8;

async fn change<S: Store>(store: &S, change: SchemaChange) -> Result<(), S::Error> {
    change.check()?;
    let call = Call::ChangeKeyspace(KeyspaceChange::Schema(change));
    Ok(answer::done(store.call(call).await?).result.map(|_| ())?)
}

/// Makes an index, and returns when it is finished. An unfinished one with the same definition is taken up.
///
/// # Errors
/// Those of the store. After duplicates the index is gone; after an outage the call can be repeated.
pub async fn create<S: Store>(
    store: &S,
    (name, shape, is_unique): (&str, Arc<Shape>, bool),
    on_progress: impl FnMut(&Build),
) -> Result<Index, S::Error> {
    let create =
        SchemaChange::Create { name: name.to_owned(), shape: Arc::clone(&shape), is_unique };
    let taken: Option<S::Error> = match change(store, create).await {
        Err(error) if error.kind() != Some(ErrorKind::IndexExists) => {
            return Err(error);
        }
        result => result.err(),
    };
    let view: SchemaView = schema(store).await.map_err(S::Error::after_change)?;
    let index: &Index = view.schema.named(shape.prefix.keyspace, name)?;
    match taken {
        Some(error)
            if index.is_finished || index.shape != shape || index.is_unique != is_unique =>
        {
            Err(error)
        }
        _ => complete(store, index.id, on_progress).await,
    }
}

/// Builds an index anew beside itself, and then lets the new one take its place.
///
/// # Errors
/// As [`create`]; the old index stays.
pub async fn rebuild<S: Store>(
    store: &S,
    (keyspace, name): (KeyspaceId, &str),
    on_progress: impl FnMut(&Build),
) -> Result<Index, S::Error> {
    let old: u32 = schema(store).await?.schema.named(keyspace, name)?.id;
    change(store, SchemaChange::Rebuild(old)).await?;
    let view: SchemaView = schema(store).await.map_err(S::Error::after_change)?;
    let new: u32 = view.schema.all_named(keyspace, name).last().map_or(old, |index| index.id);
    complete(store, new, on_progress).await
}

/// Drops an index, and returns when the shards that are available no longer enforce it. They remove its rows in their
/// own time.
///
/// # Errors
/// Those of the store, also if there is no such index.
pub async fn drop<S: Store>(store: &S, keyspace: KeyspaceId, name: &str) -> Result<(), S::Error> {
    change(store, SchemaChange::Drop(keyspace, name.to_owned())).await?;
    let deadline = store.now() + FOLLOW_TIME;
    let is_followed = |view: SchemaView| view.followed >= view.schema.version;
    while store.now() < deadline && !schema(store).await.is_ok_and(is_followed) {
        store.sleep(PAUSE).await;
    }
    Ok(())
}

/// Takes the steps that an index still needs. Each may be repeated, so an outage only costs time.
async fn complete<S: Store>(
    store: &S,
    id: u32,
    mut on_progress: impl FnMut(&Build),
) -> Result<Index, S::Error> {
    let (mut searched, mut outage_count): (Option<Bytes>, u32) = (None, 0);
    loop {
        let before: Option<Bytes> = searched.clone();
        match step(store, id, &mut searched, &mut on_progress).await {
            Ok(Some(index)) => return Ok(index),
            Ok(None) => outage_count = 0,
            Err(error) => {
                use {CallError::*, Refusal::SnapshotTooOld};
                let may_pass = matches!(
                    error.call_error(),
                    Some(
                        Unavailable { .. } | UnknownOutcome { .. } | Refused(SnapshotTooOld { .. })
                    )
                );
                outage_count = if searched == before { outage_count + 1 } else { 0 };
                if !may_pass || outage_count > OUTAGES_MAX {
                    return Err(error.after_change());
                }
            }
        }
    }
}

/// Takes one step, or waits a moment for the shards. Returns the index once it is finished.
async fn step<S: Store>(
    store: &S,
    id: u32,
    searched: &mut Option<Bytes>,
    on_progress: &mut impl FnMut(&Build),
) -> Result<Option<Index>, S::Error> {
    let view: SchemaView = schema(store).await?;
    let index: &Index = view.schema.get(id)?;
    if index.is_finished {
        return Ok(Some(index.clone()));
    }
    on_progress(&view.build(id));
    if !view.is_built(id) || index.enforced_at > Some(view.followed) {
        store.sleep(PAUSE).await;
        return Ok(None);
    }
    kv_types::mark!(IndexBuilt);
    if !index.is_unique {
        change(store, SchemaChange::Finish(id)).await?;
    } else if index.enforced_at.is_none() {
        change(store, SchemaChange::Enforce(id)).await?;
    } else if let Some([one, other]) = duplicates(store, &index.shape, searched).await? {
        change(store, SchemaChange::Abandon(id)).await?;
        let (name, one, other) = (&index.name, one.escape_ascii(), other.escape_ascii());
        let text = format!(
            "index '{name}' cannot be unique: the keys '{one}' and '{other}' have the same value; \
                change or delete one of them and retry"
        );
        return Err(ErrorKind::Duplicate.because(text).into());
    } else {
        change(store, SchemaChange::Finish(id)).await?;
    }
    Ok(None)
}

/// Two keys with the same values in an index that all shards enforce. No new pair can arise, so a search that has
/// failed goes on at another timestamp, from the values that it had `searched` last.
async fn duplicates<S: Store>(
    store: &S,
    shape: &Arc<Shape>,
    searched: &mut Option<Bytes>,
) -> Result<Option<[Bytes; 2]>, S::Error> {
    // Transactions that have prepared before the index was enforced may commit above any timestamp that is known
    // here. A read waits for them, and the next timestamp is above theirs.
    rows(store, Reader::At(timestamp(store).await?), shape, &Lookup::all().limit(1)).await?;
    let at: Timestamp = timestamp(store).await?;
    let mut rest: Lookup = Lookup::all().limit(PageLimit::MAX.rows).after(searched.clone());
    let mut last_key: Option<Bytes> = None;
    loop {
        let found: Vec<Bytes>;
        (found, rest.cursor) = rows(store, Reader::At(at), shape, &rest).await?;
        for row in found.iter().filter(|row| !index::has_null(row)) {
            let (values, key) = (index::values_of(row), index::key_of(row));
            match last_key.replace(key.clone()) {
                Some(last) if searched.as_ref() == Some(&values) => return Ok(Some([last, key])),
                _ => *searched = Some(values),
            }
        }
        if rest.cursor.is_none() {
            return Ok(None);
        }
    }
}
