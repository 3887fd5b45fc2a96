//! `INSERT`, `UPDATE` and `DELETE` within a transaction. All rows are found before the first one is written, so a
//! statement never meets its own results. After an error the caller drops the transaction.

use bytes::Bytes;
use kv_router::TxnOp;
use kv_task::Store;
use kv_types::index::{Column, ColumnType, Scalar, Source};
use kv_types::values::{
    ErrorKind, HashOp, KeyOp, Lifetime, Only, Op, Output, StringOp, ValueError,
};

use super::{Executor, Row, document};
use crate::binder::{Bound, CHANGED_ROWS_MAX, Targets};
use crate::error::quoted;
use crate::link::{Outcome, Transaction};

/// The new values of a row, each of the type of its column.
type Values<'a> = Vec<(&'a Column, Scalar)>;

impl<S: Store> Executor<'_, S> {
    /// Carries out a statement, and returns the number of its rows.
    pub(crate) async fn write(&self, bound: Bound, txn: &mut Transaction<S>) -> Outcome<u64, S> {
        let (is_insert, is_delete) =
            (matches!(bound, Bound::Insert(..)), matches!(bound, Bound::Delete(_)));
        let (table, targets, query, mut rows) = match bound {
            Bound::Insert(table, targets, rows) => (Some(table), targets, None, rows),
            Bound::Update(targets, query) => {
                (query.table.clone(), targets, Some(query), Vec::new())
            }
            Bound::Delete(query) | Bound::Select(query) => {
                (None, Targets::new(), Some(query), Vec::new())
            }
        };
        let mut pipeline = query.map(|query| self.pipeline(query, Some(txn), true));
        if let Some(pipeline) = &mut pipeline {
            pipeline.fill_all(&mut rows).await?;
        }
        if rows.len() > CHANGED_ROWS_MAX {
            let text = format!(
                "a statement can change at most {CHANGED_ROWS_MAX} rows; split it, for example by key range"
            );
            return Err(ErrorKind::TooMany.because(text).into());
        }
        let is_json: bool = table.is_some_and(|table| table.source == Some(Source::Paths));
        for row in &rows {
            let Scalar::Text(key) = &row[0] else { unreachable!("a row begins with its key") };
            let values: Values<'_> = values(key, &targets, row)?;
            txn.written.insert(key.clone());
            match (is_json, is_insert) {
                _ if is_delete => drop(txn.step(TxnOp::Delete { key: txn.link.key(key) }).await?),
                (true, true) => write_document(txn, key, None, &values).await?,
                (true, false) => write_document(txn, key, row.last(), &values).await?,
                (false, _) => write_hash(txn, key, is_insert, &values).await?,
            }
        }
        Ok(rows.len() as u64)
    }
}

fn refusal(kind: ErrorKind, key: &[u8], text: &str) -> ValueError {
    kind.because(format!("key {}: {text}", quoted(&String::from_utf8_lossy(key))))
}

fn values<'a>(key: &[u8], targets: &'a Targets, row: &Row) -> Result<Values<'a>, ValueError> {
    let fit = |((name, column), value): (&'a (String, Column), &Scalar)| match (column.kind, value)
    {
        (ColumnType::Float, Scalar::Integer(number)) => Ok((column, Scalar::Float(*number as f64))),
        (ColumnType::Integer, Scalar::Float(number)) => match Scalar::Integer(*number as i64) {
            whole if whole.order(value).is_eq() => Ok((column, whole)),
            _ => {
                let text = format!(
                    "column {} requires a 64-bit integer, found {number:?}; use round()",
                    quoted(name)
                );
                Err(refusal(ErrorKind::NotAnInteger, key, &text))
            }
        },
        _ => Ok((column, value.clone())),
    };
    targets.iter().zip(&row[1..]).map(fit).collect()
}

fn exists(key: &[u8]) -> ValueError {
    refusal(ErrorKind::Duplicate, key, "it already exists; use UPDATE, or DELETE it first")
}

/// Writes a new document, or changes the `old` one. The key keeps its expiry.
async fn write_document<S: Store>(
    txn: &Transaction<S>,
    key: &Bytes,
    old: Option<&Scalar>,
    values: &Values<'_>,
) -> Outcome<(), S> {
    let (old, only, lifetime): (Option<&[u8]>, Only, Lifetime) = match old {
        Some(Scalar::Text(old)) => (Some(old), Only::Always, Lifetime::Keep),
        _ => (None, Only::Absent, Lifetime::Default),
    };
    let new: Vec<u8> =
        document::with(old, values).map_err(|text| refusal(ErrorKind::Invalid, key, &text))?;
    let is_set: Output =
        txn.run(key, vec![Op::String(StringOp::Set(new.into(), only, lifetime))]).await?;
    if is_set == true.into() { Ok(()) } else { Err(exists(key).into()) }
}

/// Sets the fields of a hash, and removes those that become NULL.
async fn write_hash<S: Store>(
    txn: &Transaction<S>,
    key: &Bytes,
    is_insert: bool,
    values: &Values<'_>,
) -> Outcome<(), S> {
    if is_insert && txn.run(key, vec![Op::Key(KeyOp::Kind)]).await? != Output::None {
        return Err(exists(key).into());
    }
    let (mut set, mut removed): (Vec<(Bytes, Bytes)>, Vec<Bytes>) = Default::default();
    for (column, value) in values {
        let name: Bytes = column.place.clone().into();
        match value {
            Scalar::Null => removed.push(name),
            Scalar::Text(text) => set.push((name, text.clone())),
            number => set.push((name, document::digits(number).into())),
        }
    }
    let may_vanish: bool = set.is_empty();
    // The removal comes last, or a hash could vanish in between and lose its expiry.
    let ops = [
        (!may_vanish).then_some(HashOp::Set(set, Only::Always)),
        (!removed.is_empty() && !is_insert).then_some(HashOp::Remove(removed)),
        may_vanish.then_some(HashOp::Len),
    ];
    if txn.run(key, ops.into_iter().flatten().map(Op::Hash).collect()).await? == Output::Int(0)
        && may_vanish
    {
        return Err(refusal(
            ErrorKind::Invalid,
            key,
            "a hash needs at least one field that is not NULL; use DELETE to remove the row",
        )
        .into());
    }
    Ok(())
}
