//! Imports in which each batch is one transaction, for table rows and for keys under a unique index.
//!
//! No reader sees half a row, and a batch shares one uniqueness check. If that check fails, the batch is bisected, so
//! the import stops exactly before the conflicting row and can name its key.

use std::ops::Range;

use kv_task::{Handle, StoreError as _};
use kv_types::id::KeyspaceId;
use kv_types::values::ErrorKind;

use crate::Error;
use crate::cluster::Cluster;
use crate::record::Record;
use crate::store::{ImportOptions, Round};

/// What happens to a collection that already exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    /// The records are added to it.
    Merge,
    /// It is deleted first. A key must not have more than one row.
    Replace,
}

/// Like [`import`](crate::import), but for a strict keyspace, and counted in rows: records that must stay together.
pub async fn import_atomically<S: Handle, E: From<Error<S::Error>>>(
    target: (&Cluster<S>, KeyspaceId),
    rows: impl Iterator<Item = Result<Vec<Record>, E>>,
    (numbers, existing): (Range<u64>, Existing),
    note: impl FnMut(u64),
) -> Result<u64, E> {
    let options = ImportOptions::now(&target.0.store, target.1).await.map_err(Error::Store)?;
    import_atomically_with(target, rows, (numbers, existing, options), note).await
}

/// [`import_atomically`] with options.
pub async fn import_atomically_with<S: Handle, E: From<Error<S::Error>>>(
    target: (&Cluster<S>, KeyspaceId),
    rows: impl Iterator<Item = Result<Vec<Record>, E>>,
    (numbers, existing, options): (Range<u64>, Existing, ImportOptions),
    mut note: impl FnMut(u64),
) -> Result<u64, E> {
    note(numbers.start);
    let (mut batch, mut count): (Vec<Vec<Record>>, u64) = Default::default();
    let (mut record_count, mut bytes): (usize, usize) = (0, 0);
    let sizes = target.0.sizes;
    for row in rows {
        let (row, is_wanted) = (row?, numbers.contains(&count));
        count += 1;
        if !is_wanted {
            continue;
        }
        record_count += row.len();
        bytes += row.iter().map(Record::size).sum::<usize>();
        batch.push(row);
        if record_count >= sizes.round_records || bytes >= sizes.round_bytes || count == numbers.end
        {
            store(target, &batch, (existing, options), |left_count| {
                note(count - left_count as u64)
            })
            .await?;
            (batch, record_count, bytes) = Default::default();
        }
    }
    Ok(count)
}

/// Stores rows up to the first conflict. After each commit, `note` gets the number of rows that are left.
async fn store<S: Handle>(
    target: (&Cluster<S>, KeyspaceId),
    mut rows: &[Vec<Record>],
    (existing, options): (Existing, ImportOptions),
    mut note: impl FnMut(usize),
) -> Result<(), Error<S::Error>> {
    let mut size: usize = rows.len();
    while let Some(first) = rows.iter().flatten().next() {
        let (part, rest) = rows.split_at(size.min(rows.len()));
        let mut round = Round::new(options);
        part.iter().flatten().for_each(|record| round.push(record.clone()));
        match round.commit(target, existing).await {
            Ok(()) => {
                rows = rest;
                note(rows.len());
            }
            Err(error) if error.kind() != Some(ErrorKind::Duplicate) => return Err(error.into()),
            Err(error) if part.len() == 1 => return Err(Error::Key(first.key.clone(), error)),
            Err(_) => size = part.len().div_ceil(2),
        }
    }
    Ok(())
}
