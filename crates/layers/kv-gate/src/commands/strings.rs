//! Strings and counters.

use bytes::Bytes;
use kv_router::Call;
use kv_task::answer;
use kv_types::op::{Key, Value};
use kv_types::txn::TxnWrite;
use kv_types::values::{ErrorKind, Expiry, KeyOp, Lifetime, Number, Only, Op, Output, StringOp};

use super::keys::{Unit, count_existing, invalid_time, lock_for_write};
use crate::args::{Args, integer};
use crate::context::Cx;
use crate::error::{NOT_AN_INTEGER, Result, command_error, ensure, ensure_fits, syntax};
use crate::resp::Reply;
use crate::results::Contents as _;

const TOO_LONG: &str = "string exceeds maximum allowed size (proto-max-bulk-len)";

pub(super) async fn get(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    if !cx.is_alone() {
        return cx.reply(&key, Op::String(StringOp::Get)).await;
    }
    let found = answer::found(cx.alone(Call::Get { key }).await?);
    Ok(found.map(|found| found.value).map(|Value::String(bytes)| bytes).into())
}

/// The end that a word says, which must lie behind zero.
fn expiry_of(cx: &Cx, args: &Args, (unit, word): (Unit, Bytes)) -> Result<Expiry> {
    match integer(&word).ok_or_else(|| command_error(NOT_AN_INTEGER))? {
        number @ 1.. => unit.expiry(number, cx, args),
        _ => Err(invalid_time(args)),
    }
}

/// An `IFEQ` or `IFNE` condition.
struct Comparison {
    wants_equal: bool,
    value: Bytes,
}

impl Comparison {
    /// Locks a key. Returns whether the condition holds, and the current value.
    async fn check(&self, cx: &mut Cx, key: &Key) -> Result<(bool, Option<Bytes>)> {
        lock_for_write(cx, key).await?;
        let current: Option<Bytes> = cx.run(key, Op::String(StringOp::Get)).await?.bytes();
        Ok(((current.as_ref() == Some(&self.value)) == self.wants_equal, current))
    }

    async fn delete(&self, cx: &mut Cx, key: &Key) -> Result {
        match self.check(cx, key).await? {
            (true, Some(_)) => cx.reply(key, Op::Key(KeyOp::Delete)).await,
            _ => Ok(false.into()),
        }
    }
}

pub(super) async fn delifeq(cx: &mut Cx, mut args: Args) -> Result {
    let key: Key = cx.next_key(&mut args)?;
    Comparison { wants_equal: true, value: args.next()? }.delete(cx, &key).await
}

pub(super) async fn delex(cx: &mut Cx, mut args: Args) -> Result {
    let key: Key = cx.next_key(&mut args)?;
    let wants_equal: bool = match (args.option().as_deref(), args.left()) {
        (None, _) => return cx.reply(&key, Op::Key(KeyOp::Delete)).await,
        (Some("ifeq"), 1) => true,
        (Some("ifne"), 1) => false,
        (_, 1) => return Err(command_error("Invalid condition. Use IFEQ or IFNE")),
        _ => return Err(args.wrong_count()),
    };
    let deleted: Result = Comparison { wants_equal, value: args.next()? }.delete(cx, &key).await;
    let wrong_type = "Key should be of string type if conditions are specified";
    deleted.map_err(|error| error.naming(ErrorKind::WrongType, wrong_type))
}

pub(super) async fn set(cx: &mut Cx, mut args: Args) -> Result {
    let (key, value) = (cx.next_key(&mut args)?, args.next()?);
    if args.left() == 0 {
        let write = TxnWrite { key, value: Some(Value::String(value)) };
        return cx.write_all(vec![write]).await.map(|()| Reply::OK);
    }
    let (mut only, mut lifetime, mut gets) = (Only::Always, Lifetime::Default, false);
    let mut end: Option<(Unit, Bytes)> = None;
    let mut comparison: Option<Comparison> = None;
    while let Some(option) = args.option() {
        match (&*option, Unit::named(&option)) {
            ("nx", _) if only != Only::Present => only = Only::Absent,
            ("xx", _) if only != Only::Absent => only = Only::Present,
            ("ifeq" | "ifne", _) => {
                let wants_equal: bool = option == "ifeq";
                ensure(
                    comparison.is_none_or(|earlier| earlier.wants_equal == wants_equal),
                    "syntax error",
                )?;
                comparison = Some(Comparison { wants_equal, value: args.next()? });
            }
            ("get", _) => gets = true,
            ("keepttl", _) if end.is_none() => lifetime = Lifetime::Keep,
            (_, Some(unit))
                if lifetime != Lifetime::Keep && end.as_ref().is_none_or(|it| it.0 == unit) =>
            {
                end = Some((unit, args.next()?));
            }
            _ => return Err(syntax()),
        }
    }
    if let Some(end) = end {
        lifetime = Lifetime::Until(expiry_of(cx, &args, end)?);
    }
    if let Some(comparison) = comparison {
        ensure(only == Only::Always, "syntax error")?;
        if let (false, current) = comparison.check(cx, &key).await? {
            return Ok(current.filter(|_| gets).into());
        }
    }
    if gets {
        return cx.reply(&key, Op::String(StringOp::Swap(value, only, lifetime))).await;
    }
    let is_set = cx.int(&key, Op::String(StringOp::Set(value, only, lifetime))).await? > 0;
    Ok(is_set.then_some(Reply::OK).into())
}

pub(super) async fn setnx(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    cx.reply(&key, Op::String(StringOp::Set(args.next()?, Only::Absent, Lifetime::Default))).await
}

pub(super) async fn setex(cx: &mut Cx, mut args: Args, unit: Unit) -> Result {
    let (key, time, value) = (cx.next_key(&mut args)?, args.next()?, args.next()?);
    let lifetime = Lifetime::Until(expiry_of(cx, &args, (unit, time))?);
    cx.run(&key, Op::String(StringOp::Set(value, Only::Always, lifetime))).await.map(|_| Reply::OK)
}

pub(super) async fn getset(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    cx.reply(&key, Op::String(StringOp::Swap(args.next()?, Only::Always, Lifetime::Default))).await
}

pub(super) async fn getdel(cx: &mut Cx, mut args: Args) -> Result {
    cx.reply(&cx.next_key(&mut args)?, Op::String(StringOp::Take)).await
}

pub(super) async fn getex(cx: &mut Cx, mut args: Args) -> Result {
    let (key, get) = (cx.next_key(&mut args)?, Op::String(StringOp::Get));
    let option = args.option().unwrap_or_default();
    match (&*option, Unit::named(&option), args.left()) {
        ("", _, 0) => cx.reply(&key, get).await,
        ("persist", _, 0) => {
            cx.atomic().await?;
            Ok(cx.run_all(&key, vec![Op::Key(KeyOp::Persist), get]).await?.into())
        }
        (_, Some(unit), 1) => {
            let time = args.next()?;
            cx.reply(&key, Op::String(StringOp::Renew(expiry_of(cx, &args, (unit, time))?))).await
        }
        _ => Err(syntax()),
    }
}

pub(super) async fn mget(cx: &mut Cx, mut args: Args) -> Result {
    let keys: Vec<Key> = cx.keys(&args.rest());
    let mut found = if keys.len() > 1 { cx.consistent_with(&keys).await? } else { Vec::new() };
    found.resize(keys.len(), None);
    let unread = keys.into_iter().zip(&found).filter(|(_, value)| value.is_none());
    let reads: Vec<(Key, Op)> = unread.map(|(key, _)| (key, Op::String(StringOp::Get))).collect();
    let mut others = cx.read_each(reads).await?.into_iter();
    let values = found.into_iter().map(|value| match value {
        Some(value) => Ok(value.into()),
        None => match others.next().expect("each key that was skipped has been read") {
            Err(error) if error.is(ErrorKind::WrongType) => Ok(Reply::Null),
            value => value.map(Reply::from),
        },
    });
    values.collect::<Result<_>>().map(Reply::Array)
}

fn writes_of(cx: &Cx, args: &mut Args) -> Result<Vec<TxnWrite>> {
    let write = |(key, value): (Bytes, Bytes)| {
        ensure_fits(value.len() <= kv_types::op::VALUE_BYTES_MAX, TOO_LONG)
            .map(|()| cx.put(&key, value))
    };
    args.pairs()?.into_iter().map(write).collect()
}

pub(super) async fn mset(cx: &mut Cx, mut args: Args) -> Result {
    cx.write_all(writes_of(cx, &mut args)?).await.map(|()| Reply::OK)
}

pub(super) async fn msetnx(cx: &mut Cx, mut args: Args) -> Result {
    let writes = writes_of(cx, &mut args)?;
    cx.atomic().await?;
    if count_existing(cx, writes.iter().map(|write| write.key.clone()).collect()).await? > 0 {
        return Ok(false.into());
    }
    cx.write_all(writes).await.map(|()| true.into())
}

pub(super) async fn append(cx: &mut Cx, mut args: Args) -> Result {
    let (key, op) = (cx.next_key(&mut args)?, StringOp::Append(args.next()?));
    let length = cx.reply(&key, Op::String(op)).await;
    length.map_err(|error| error.naming(ErrorKind::TooLarge, TOO_LONG))
}

pub(super) async fn strlen(cx: &mut Cx, mut args: Args) -> Result {
    cx.reply(&cx.next_key(&mut args)?, Op::String(StringOp::Len)).await
}

pub(super) async fn setrange(cx: &mut Cx, mut args: Args) -> Result {
    let (key, offset) = (cx.next_key(&mut args)?, args.int()?);
    ensure(offset >= 0, "offset is out of range")?;
    let op = StringOp::SetRange(offset.cast_unsigned(), args.next()?);
    let length = cx.reply(&key, Op::String(op)).await;
    length.map_err(|error| error.naming(ErrorKind::TooLarge, TOO_LONG))
}

pub(super) async fn getrange(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    let (first, last) = (args.int()?, args.int()?);
    let last = if first < 0 && first > last { last } else { end_of(cx, &key, last).await? };
    cx.reply(&key, Op::String(StringOp::Range(first, last))).await
}

/// The end of a range of bytes. Redis takes one before the beginning of the string for its first byte.
pub(super) async fn end_of(cx: &mut Cx, key: &Key, last: i64) -> Result<i64> {
    if last >= -1 {
        return Ok(last);
    }
    cx.consistent().await?;
    let Output::Int(len) = cx.run(key, Op::String(StringOp::Len)).await? else {
        return Ok(0);
    };
    Ok((len + last).max(0))
}

pub(super) async fn add(cx: &mut Cx, mut args: Args, sign: i64) -> Result {
    let key = cx.next_key(&mut args)?;
    let amount = if args.left() > 0 { args.int()? } else { 1 };
    let step = amount.checked_mul(sign).ok_or_else(|| command_error("decrement would overflow"))?;
    cx.reply(&key, Op::String(StringOp::Add(step))).await
}

/// The reply to the addition of a fraction, which is the text that is stored.
pub(super) fn sum_of(result: Result<Output>) -> Result {
    match result.map_err(|error| {
        error.naming(ErrorKind::Overflow, "increment would produce NaN or Infinity")
    })? {
        Output::Float(Number(sum)) => Ok(Reply::text(sum)),
        other => Ok(other.into()),
    }
}

pub(super) async fn incrbyfloat(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    sum_of(cx.run(&key, Op::String(StringOp::AddFloat(Number(args.float()?)))).await)
}
