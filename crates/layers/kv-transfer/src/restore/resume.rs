//! The proof that writing a backup over existing keys loses nothing: all that is there is part of the backup.
//!
//! A record of the interrupted run would not be enough. Earlier releases left none, and scripts always pass `--resume`.

use std::collections::BTreeSet;

use kv_task::{Handle, catalog};
use kv_types::codec;
use kv_types::id::Timestamp;
use kv_types::op::{Key, KeyRange};
use kv_types::values::Head;
use xxhash_rust::xxh3::xxh3_128;

use super::target::can_stay;
use super::{Plan, id_of, refuse};
use crate::Error;
use crate::chain::Chain;
use crate::cluster::Cluster;
use crate::record::{Record, quoted};
use crate::value::{AHEAD_KEYS, Value};

/// Expiry times are left out, because they depend on `--source-lag`, and are written after the elements.
fn fingerprint(record: Record) -> u128 {
    let [_, value, kind, field, ..] = record.cells();
    xxh3_128(&codec::encode(&[value, kind, field]))
}

/// Fails if a target keyspace has a key or an element that the backup lacks. *Nothing is changed.*
pub(super) async fn check_resumable<S: Handle>(
    cluster: &Cluster<S>,
    mut chain: Chain,
    plan: &Plan,
    on_record: impl Fn(),
) -> Result<(), Error<S::Error>> {
    let catalog = catalog::keyspaces(&cluster.store).await?.catalog;
    let mut next =
        || chain.next_record().map(|next| next.map(|(key, record)| (key.clone(), record)));
    let mut ahead: Option<(Key, Record)> = next()?;
    for (source, space) in &plan.spaces {
        let Ok(target) = id_of::<S>(&catalog, &space.name) else { continue };
        let mut rest: Option<KeyRange> = Some(KeyRange::from(..).within(target));
        while rest.is_some() {
            let at: Timestamp = catalog::timestamp(&cluster.store).await?;
            let rows = cluster.list(&mut rest, at, AHEAD_KEYS as u32).await?.unwrap_or_default();
            let mut values: Vec<Value<'_, S>> = Vec::new();
            for row in rows.into_iter().filter(|row| !can_stay(&space.name, row)) {
                let head: Head = Head::from_value(&row.found.value).map_err(S::Error::from)?;
                values.push(Value { cluster, at, key: row.key, head });
            }
            for (value, items) in values.iter().zip(Value::read_ahead(&values).await?) {
                let key = Key { keyspace: *source, bytes: value.key.bytes.clone() };
                let mut foreign: BTreeSet<u128> = BTreeSet::new();
                value
                    .visit_with(items, |record| {
                        foreign.insert(fingerprint(record));
                        Ok(())
                    })
                    .await?;
                while let Some((saved, record)) = ahead.take_if(|(saved, _)| *saved <= key) {
                    if saved == key {
                        foreign.remove(&fingerprint(record));
                    }
                    ahead = next()?;
                    on_record();
                }
                if !foreign.is_empty() {
                    let what = format!(
                        "key {} in keyspace '{}' has data that is not in this backup, so this is not an interrupted \
                         restore of it",
                        quoted(&key.bytes),
                        space.name
                    );
                    return refuse(
                        what,
                        "Name the backup file that was being restored, or use --into for a new keyspace. To write the \
                         backup over the existing keys anyway, add --overwrite.",
                    );
                }
            }
        }
    }
    Ok(())
}
