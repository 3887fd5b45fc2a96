//! Hash commands with a `FIELDS` list: the `HEXPIRE` family, `HGETEX`, `HSETEX` and `HGETDEL`.
//!
//! Each write first reads what its reply depends on, and then makes all updates in one step. So a command that fails
//! leaves nothing behind in a shared transaction.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_router::{Answer, Call, TxnOp};
use kv_task::{Store as _, answer};
use kv_types::op::Key;
use kv_types::values::{Expiry, HashOp, KeyOp, Moment, Only, Op, Output, When};

use super::keys::{Unit, invalid_time, lock_for_write};
use crate::args::{Args, shown};
use crate::context::Cx;
use crate::error::{Error, Result, command_error, ensure};
use crate::resp::Reply;
use crate::results::Contents as _;

/// The replies for a field, other than its time.
pub(super) const NO_FIELD: i64 = -2;
const NO_EXPIRY: i64 = -1;
const UNCHANGED: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

/// The latest expiry time that Redis accepts for a field, in Unix milliseconds.
const TIME_MAX: i64 = (1 << 46) - 1;
/// The estimated time of a read in a transaction, in microseconds.
const READ_COST: u32 = 4;

/// Parses `FIELDS count field...` for a command without options.
fn parse_fields(args: &mut Args) -> Result<Vec<Bytes>> {
    ensure(
        args.eat("fields"),
        "Mandatory argument FIELDS is missing or not at the right position",
    )?;
    let count: i64 = args.int_from(1, "Number of fields must be a positive integer")?;
    ensure(
        count == args.left() as i64,
        "The `numfields` parameter must match the number of arguments",
    )?;
    Ok(args.rest())
}

/// Parses a `FIELDS` list with `width` arguments per field, and options on either side of it. `parse_option` returns
/// whether it knows an option.
fn parse_with_options(
    args: &mut Args,
    width: usize,
    bad_count: &str,
    mut parse_option: impl FnMut(&str, &mut Args) -> Result<bool>,
) -> Result<Vec<Bytes>> {
    let mut fields: Option<Vec<Bytes>> = None;
    while let Ok(word) = args.next() {
        let option: String = shown(&word).to_ascii_lowercase();
        if option == "fields" {
            ensure(fields.is_none(), "FIELDS keyword specified multiple times")?;
            let count: usize = (args.int_from(1, bad_count)? as usize).saturating_mul(width);
            ensure(count <= args.left(), "wrong number of arguments")?;
            fields = Some(args.take(count)?);
        } else if !parse_option(&option, args)? {
            return Err(command_error(format_args!("unknown argument: {}", shown(&word))));
        }
    }
    fields.ok_or_else(|| command_error("missing FIELDS argument"))
}

fn parse_time(cx: &Cx, args: &mut Args, unit: Unit) -> Result<Expiry> {
    ensure(args.left() > 0, "missing expire time")?;
    let number: i64 = args.int()?;
    ensure(number >= 0, "invalid expire time, must be >= 0")?;
    let base: i64 = if unit.is_absolute { 0 } else { cx.unix_ms().cast_signed() };
    if number > (TIME_MAX - base) / unit.millis {
        return Err(invalid_time(args));
    }
    unit.expiry(number, cx, args)
}

/// The expiry option of `HGETEX` or `HSETEX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TtlOption {
    Absent,
    /// `PERSIST` or `KEEPTTL`, whichever the command has.
    Keyword,
    Time(Expiry),
}

impl TtlOption {
    /// Parses an option, and returns whether it is an expiry option.
    fn parse(&mut self, cx: &Cx, args: &mut Args, option: &str, keyword: &str) -> Result<bool> {
        let unit: Option<Unit> = Unit::named(option);
        if unit.is_none() && !option.eq_ignore_ascii_case(keyword) {
            return Ok(false);
        }
        let conflict =
            format!("Only one of EX, PX, EXAT, PXAT or {keyword} arguments can be specified");
        ensure(*self == Self::Absent, &conflict)?;
        *self = match unit {
            Some(unit) => Self::Time(parse_time(cx, args, unit)?),
            None => Self::Keyword,
        };
        Ok(true)
    }
}

/// An expiry in Unix milliseconds. As in the store, a TTL is stretched while the cluster's clock catches up.
fn resolve(expiry: Expiry, now: Moment) -> i64 {
    match expiry {
        Expiry::At(time) => time.cast_signed(),
        Expiry::After(ttl) => (now.at.millis() + ttl + now.lag_ms.min(ttl / 2)).cast_signed(),
    }
}

fn is_past(expiry: Expiry, now: Moment) -> bool {
    resolve(expiry, now) <= now.at.millis().cast_signed()
}

/// The expiry time of a field in Unix milliseconds, or [`NO_FIELD`] or [`NO_EXPIRY`], and the time of the read.
///
/// The store reports only the TTL. Adding this node's clock to that would give a different time at every call.
pub(super) async fn expiry_time(cx: &mut Cx, key: &Key, field: &Bytes) -> Result<(i64, Moment)> {
    let (key, op) = (key.clone(), Op::Hash(HashOp::Ttl(field.clone())));
    let answer: Answer = match cx.transaction() {
        Some(txn) => {
            cx.pace(READ_COST).await;
            // As in `Cx::run_all`, the first read of a key takes an exclusive lock.
            let claim: Option<Op> = cx.claimed.insert(key.clone()).then_some(Op::Key(KeyOp::Claim));
            let ops: Vec<Op> = claim.into_iter().chain([op]).collect();
            cx.shared.call(Call::Txn { txn, op: TxnOp::Run { key, ops } }).await?
        }
        None => cx.alone(Call::Run { key, op: op.into(), at: Some(cx.timestamp().await?) }).await?,
    };
    let done = answer::done(answer);
    let now: Moment = done.moment.unwrap_or_default();
    let time: i64 = match done.result? {
        Output::Int(ttl @ 0..) => resolve(Expiry::After(ttl.cast_unsigned()), now),
        Output::Int(NO_EXPIRY) => NO_EXPIRY,
        _ => NO_FIELD,
    };
    Ok((time, now))
}

/// The updates that make fields expire. A time in the past deletes them, so that the event is `hdel`.
fn expire_all(fields: Vec<Bytes>, expiry: Expiry, now: Moment) -> Vec<HashOp> {
    if is_past(expiry, now) && !fields.is_empty() {
        return vec![HashOp::Remove(fields)];
    }
    fields.into_iter().map(|field| HashOp::Expire(field, expiry, When::Always)).collect()
}

/// Makes all updates or none.
async fn update(cx: &mut Cx, key: &Key, updates: Vec<HashOp>) -> Result<()> {
    if !updates.is_empty() {
        cx.run_all(key, updates.into_iter().map(Op::Hash).collect()).await?;
    }
    Ok(())
}

pub(super) async fn hexpire(cx: &mut Cx, mut args: Args, unit: Unit) -> Result {
    let (key, expiry) = (cx.next_key(&mut args)?, parse_time(cx, &mut args, unit)?);
    let mut when = When::Always;
    let bad_count = "Parameter `numFields` should be greater than 0";
    let fields: Vec<Bytes> = parse_with_options(&mut args, 1, bad_count, |option, _| {
        let condition: When = match option {
            "nx" => When::Absent,
            "xx" => When::Present,
            "gt" => When::Greater,
            "lt" => When::Less,
            _ => return Ok(false),
        };
        ensure(when == When::Always || when == condition, "Multiple condition flags specified")?;
        when = condition;
        Ok(true)
    })?;
    lock_for_write(cx, &key).await?;
    let (mut replies, mut changed, mut now): (Vec<i64>, BTreeMap<Bytes, i64>, Moment) =
        Default::default();
    for field in fields {
        let stored: i64;
        (stored, now) = expiry_time(cx, &key, &field).await?;
        // A field that is named twice sees its first change.
        let (old, new) = (changed.get(&field).copied().unwrap_or(stored), resolve(expiry, now));
        let is_allowed: bool = match when {
            When::Absent => old == NO_EXPIRY,
            When::Present => old != NO_EXPIRY,
            When::Greater => old != NO_EXPIRY && new > old,
            When::Less => old == NO_EXPIRY || new < old,
            _ => true,
        };
        replies.push(if old == NO_FIELD {
            NO_FIELD
        } else if !is_allowed {
            UNCHANGED
        } else if is_past(expiry, now) {
            changed.insert(field, NO_FIELD);
            DELETED
        } else {
            changed.insert(field, new);
            CHANGED
        });
    }
    update(cx, &key, expire_all(changed.into_keys().collect(), expiry, now)).await?;
    Ok(Reply::array(replies))
}

/// The TTL of each field in milliseconds, or [`NO_FIELD`] or [`NO_EXPIRY`].
async fn ttls(cx: &mut Cx, key: &Key, fields: &[Bytes]) -> Result<Vec<i64>> {
    let reads = fields.iter().map(|field| (key.clone(), Op::Hash(HashOp::Ttl(field.clone()))));
    let number = |output: Result<Output>| {
        Ok::<i64, Error>(if let Output::Int(ttl) = output? { ttl } else { NO_FIELD })
    };
    cx.read_each(reads.collect()).await?.into_iter().map(number).collect()
}

pub(super) async fn httl(cx: &mut Cx, mut args: Args, unit: Unit) -> Result {
    let (key, fields) = (cx.next_key(&mut args)?, parse_fields(&mut args)?);
    let mut times: Vec<i64> = Vec::new();
    if unit.is_absolute {
        cx.consistent().await?;
        for field in &fields {
            times.push(expiry_time(cx, &key, field).await?.0);
        }
    } else {
        times = ttls(cx, &key, &fields).await?;
    }
    // Unlike `TTL`, these commands round up.
    let rounded = |time: i64| if time < 0 { time } else { (time + unit.millis - 1) / unit.millis };
    Ok(Reply::array(times.into_iter().map(rounded)))
}

pub(super) async fn hpersist(cx: &mut Cx, mut args: Args) -> Result {
    let (key, fields) = (cx.next_key(&mut args)?, parse_fields(&mut args)?);
    lock_for_write(cx, &key).await?;
    let (mut replies, mut changed) = (ttls(cx, &key, &fields).await?, BTreeSet::<Bytes>::new());
    for (reply, field) in replies.iter_mut().zip(fields).filter(|(ttl, _)| **ttl >= 0) {
        *reply = if changed.insert(field) { CHANGED } else { NO_EXPIRY };
    }
    update(cx, &key, changed.into_iter().map(HashOp::Persist).collect()).await?;
    Ok(Reply::array(replies))
}

/// Replies with the values of fields, and makes the updates that `change` returns for those that exist.
async fn get_and_update(
    cx: &mut Cx,
    key: &Key,
    fields: Vec<Bytes>,
    change: impl FnOnce(Vec<Bytes>) -> Vec<HashOp>,
) -> Result {
    lock_for_write(cx, key).await?;
    let values: Vec<Option<Bytes>> =
        cx.run(key, Op::Hash(HashOp::Get(fields.clone()))).await?.values();
    let found = fields.iter().zip(&values).filter(|(_, value)| value.is_some());
    let mut existing: BTreeSet<Bytes> = found.map(|(field, _)| field.clone()).collect();
    if existing.is_empty() {
        return Ok(Reply::array(values));
    }
    let updates: Vec<HashOp> = change(existing.iter().cloned().collect());
    let deletes: bool = matches!(updates[..], [HashOp::Remove(_)]);
    update(cx, key, updates).await?;
    // A deleted field that is named twice is returned once.
    let pairs = fields.iter().zip(values);
    Ok(Reply::array(
        pairs.map(|(field, value)| value.filter(|_| !deletes || existing.remove(field))),
    ))
}

pub(super) async fn hgetdel(cx: &mut Cx, mut args: Args) -> Result {
    let (key, fields) = (cx.next_key(&mut args)?, parse_fields(&mut args)?);
    get_and_update(cx, &key, fields, |existing| vec![HashOp::Remove(existing)]).await
}

pub(super) async fn hgetex(cx: &mut Cx, mut args: Args) -> Result {
    let (key, mut ttl) = (cx.next_key(&mut args)?, TtlOption::Absent);
    let fields: Vec<Bytes> =
        parse_with_options(&mut args, 1, "invalid number of fields", |option, args| {
            ttl.parse(cx, args, option, "PERSIST")
        })?;
    match ttl {
        TtlOption::Absent => cx.reply(&key, Op::Hash(HashOp::Get(fields))).await,
        TtlOption::Keyword => {
            let persist =
                |existing: Vec<Bytes>| existing.into_iter().map(HashOp::Persist).collect();
            get_and_update(cx, &key, fields, persist).await
        }
        TtlOption::Time(expiry) => {
            lock_for_write(cx, &key).await?;
            let (_, now) = expiry_time(cx, &key, &fields[0]).await?;
            get_and_update(cx, &key, fields, |existing| expire_all(existing, expiry, now)).await
        }
    }
}

pub(super) async fn hsetex(cx: &mut Cx, mut args: Args) -> Result {
    let (key, mut ttl) = (cx.next_key(&mut args)?, TtlOption::Absent);
    let mut must_exist: Option<bool> = None;
    let words: Vec<Bytes> =
        parse_with_options(&mut args, 2, "invalid number of fields", |option, args| {
            if !matches!(option, "fnx" | "fxx") {
                return ttl.parse(cx, args, option, "KEEPTTL");
            }
            let is_first: bool = must_exist.replace(option == "fxx").is_none();
            ensure(is_first, "Only one of FXX or FNX arguments can be specified").map(|()| true)
        })?;
    let fields: Vec<Bytes> = words.iter().step_by(2).cloned().collect();
    lock_for_write(cx, &key).await?;
    if let Some(must_exist) = must_exist
        && ttls(cx, &key, &fields).await?.iter().any(|ttl| (*ttl != NO_FIELD) != must_exist)
    {
        return Ok(false.into());
    }
    let pairs = words.as_chunks::<2>().0.iter().cloned().map(Into::into);
    let mut updates: Vec<HashOp> = vec![HashOp::Set(pairs.collect(), Only::Always)];
    match ttl {
        TtlOption::Absent => {}
        // Setting a field clears its expiry, so that is set again.
        TtlOption::Keyword => {
            for field in fields {
                if let Ok(time) = u64::try_from(expiry_time(cx, &key, &field).await?.0) {
                    updates.push(HashOp::Expire(field, Expiry::At(time), When::Always));
                }
            }
        }
        TtlOption::Time(expiry) => {
            let (_, now) = expiry_time(cx, &key, &fields[0]).await?;
            updates.extend(expire_all(fields, expiry, now));
        }
    }
    update(cx, &key, updates).await.map(|()| true.into())
}
