//! Commands on keys of any type, and their expiry.

use kv_types::access::Right;
use kv_types::op::Key;
use kv_types::values::{EXPIRY_MAX, Expiry, KeyOp, Kind, Op, Output, When};

use crate::args::{Args, shown};
use crate::context::Cx;
use crate::error::{Error, Result, command_error, ensure};
use crate::resp::Reply;
use crate::results::Description;

/// A way to write the end of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Unit {
    pub(super) millis: i64,
    pub(super) is_absolute: bool,
}

pub(super) const EX: Unit = Unit { millis: 1_000, is_absolute: false };
pub(super) const PX: Unit = Unit { millis: 1, is_absolute: false };
pub(super) const EXAT: Unit = Unit { millis: 1_000, is_absolute: true };
pub(super) const PXAT: Unit = Unit { millis: 1, is_absolute: true };

impl Unit {
    pub(super) fn named(option: &str) -> Option<Self> {
        let all = [("ex", EX), ("px", PX), ("exat", EXAT), ("pxat", PXAT)];
        all.into_iter().find(|(name, _)| *name == option).map(|(_, unit)| unit)
    }

    /// The end that a number means. One beyond the last that the store knows becomes that.
    pub(super) fn expiry(self, number: i64, cx: &Cx, args: &Args) -> Result<Expiry> {
        let base = if self.is_absolute { 0 } else { cx.unix_ms().cast_signed() };
        let millis = number.checked_mul(self.millis).ok_or_else(|| invalid_time(args))?;
        // A lifetime may be stretched by a half.
        Ok(match millis.checked_add(base).ok_or_else(|| invalid_time(args))?.cast_unsigned() {
            _ if millis <= 0 => Expiry::At(0),
            end if self.is_absolute || end > EXPIRY_MAX / 2 => Expiry::At(end.min(EXPIRY_MAX)),
            _ => Expiry::After(millis.cast_unsigned()),
        })
    }
}

pub(super) fn invalid_time(args: &Args) -> Error {
    command_error(format_args!("invalid expire time in '{}' command", args.name()))
}

/// Begins a conditional write. The nodes check the write permission only if something is written, and a denial
/// should not depend on the data.
pub(super) async fn lock_for_write(cx: &mut Cx, key: &Key) -> Result<()> {
    super::users::demand_on(cx, Right::Write, key)?;
    cx.atomic().await
}

pub(super) fn type_name(kind: Kind) -> &'static str {
    match kind {
        Kind::String => "string",
        Kind::List => "list",
        Kind::Set => "set",
        Kind::SortedSet => "zset",
        Kind::Hash => "hash",
        Kind::Stream => "stream",
        _ => "unknown",
    }
}

pub(super) async fn delete(cx: &mut Cx, mut args: Args) -> Result {
    let (mut keys, mut count): (Vec<Key>, i64) = (cx.keys(&args.rest()), 0);
    keys.sort();
    keys.dedup();
    if keys.len() > 1 {
        cx.begin(keys.clone()).await?;
    }
    for key in keys {
        count += i64::from(cx.delete_counted(&key).await?);
    }
    Ok(count.into())
}

/// The number of these keys that exist.
pub(super) async fn count_existing(cx: &mut Cx, keys: Vec<Key>) -> Result<usize> {
    let kinds =
        cx.read_each(keys.into_iter().map(|key| (key, Op::Key(KeyOp::Kind))).collect()).await?;
    kinds.into_iter().map(|kind| Ok(usize::from(kind? != Output::None))).sum()
}

pub(super) async fn exists(cx: &mut Cx, mut args: Args) -> Result {
    Ok(count_existing(cx, cx.keys(&args.rest())).await?.into())
}

pub(super) async fn kind(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    Ok(Reply::status(cx.kind(&key).await?.map_or("none", type_name)))
}

pub(super) async fn expire(cx: &mut Cx, mut args: Args, unit: Unit) -> Result {
    let (key, mut time) = (cx.next_key(&mut args)?, args.clone());
    let mut flags = [false; 4];
    for word in &args.rest()[1..] {
        let at =
            [b"nx", b"xx", b"gt", b"lt"].iter().position(|flag| word.eq_ignore_ascii_case(*flag));
        let unknown = || command_error(format_args!("Unsupported option {}", shown(word)));
        flags[at.ok_or_else(unknown)?] = true;
    }
    let clash =
        |names: &str| command_error(format!("{names} options at the same time are not compatible"));
    let when = match flags {
        [false, false, false, false] => When::Always,
        [true, false, false, false] => When::Absent,
        [true, ..] => return Err(clash("NX and XX, GT or LT")),
        [.., true, true] => return Err(clash("GT and LT")),
        [.., true, _] => When::Greater,
        [.., true] => When::Less,
        [_, true, ..] => When::Present,
    };
    let expiry = unit.expiry(time.int()?, cx, &args)?;
    if when == When::Less && flags[1] {
        cx.atomic().await?;
        if cx.int(&key, Op::Key(KeyOp::Ttl)).await? < 0 {
            return Ok(false.into());
        }
    }
    cx.reply(&key, Op::Key(KeyOp::Expire(expiry, when))).await
}

pub(super) async fn expiry(cx: &mut Cx, mut args: Args, unit: Unit) -> Result {
    let key = cx.next_key(&mut args)?;
    let millis =
        cx.int(&key, Op::Key(if unit.is_absolute { KeyOp::ExpiresAt } else { KeyOp::Ttl })).await?;
    Ok(Reply::Int(if millis < 0 { millis } else { (millis + unit.millis / 2) / unit.millis }))
}

pub(super) async fn persist(cx: &mut Cx, mut args: Args) -> Result {
    cx.reply(&cx.next_key(&mut args)?, Op::Key(KeyOp::Persist)).await
}

pub(super) async fn object(cx: &mut Cx, mut args: Args) -> Result {
    let answer: fn(Kind) -> Reply = match (args.option().unwrap_or_default().as_str(), args.left())
    {
        ("encoding", 1) => |kind| match kind {
            Kind::String => "raw".into(),
            Kind::List => "quicklist".into(),
            Kind::SortedSet => "skiplist".into(),
            Kind::Stream => "stream".into(),
            _ => "hashtable".into(),
        },
        ("refcount", 1) => |_| Reply::Int(1),
        ("idletime" | "freq", 1) => |_| Reply::Int(0),
        _ => return Err(args.wrong_subcommand()),
    };
    Ok(cx.kind(&cx.next_key(&mut args)?).await?.map(answer).into())
}

pub(super) async fn memory(cx: &mut Cx, mut args: Args) -> Result {
    if args.left() == 1 && args.eat("stats") {
        return super::info::memory_stats(cx).await;
    } else if !args.eat("usage") {
        return Err(args.wrong_subcommand());
    }
    let key = cx.next_key(&mut args)?;
    ensure(!args.eat("samples") || args.int()? >= 0, "syntax error")?;
    args.end()?;
    let found = Description::of(cx.run(&key, Description::OP).await?);
    Ok(found.exists.then_some(found.bytes + key.bytes.len() as i64).into())
}
