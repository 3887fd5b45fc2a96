//! Strings as rows of bits; bit 0 is the highest one of the first byte.

use std::ops::Range;

use kv_types::op::{Key, VALUE_BYTES_MAX};
use kv_types::values::{BitLogic, Compound, Op, Output, StringOp};

use super::strings::end_of;
use crate::args::{Args, integer};
use crate::context::Cx;
use crate::error::{Result, command_error, ensure, ensure_fits, syntax};
use crate::resp::Reply;
use crate::results::Contents as _;

const WRONG_OFFSET: &str = "bit offset is not an integer or out of range";
const BITS_MAX: i64 = 8 * VALUE_BYTES_MAX as i64;

fn offset_of(args: &mut Args) -> Result<u64> {
    let offset = args.int_from(0, WRONG_OFFSET)?;
    ensure(offset < 1 << 32, WRONG_OFFSET).map(|()| offset.cast_unsigned())
}

pub(super) async fn setbit(cx: &mut Cx, mut args: Args) -> Result {
    let (key, offset, bit) = (cx.next_key(&mut args)?, offset_of(&mut args)?, args.next()?);
    ensure(bit == "0" || bit == "1", "bit is not an integer or out of range")?;
    cx.reply(&key, Op::String(StringOp::SetBit(offset, bit == "1"))).await
}

pub(super) async fn getbit(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    cx.reply(&key, Op::String(StringOp::Bit(offset_of(&mut args)?))).await
}

fn bit_at(bytes: &[u8], at: u64) -> bool {
    bytes.get(at as usize / 8).is_some_and(|byte| byte & (0x80 >> (at % 8)) != 0)
}

/// Returns whether the last word says that a range counts bits.
fn counts_bits(args: &mut Args) -> Result<bool> {
    let is_bits = !args.eat("byte") && args.eat("bit");
    args.end().map(|()| is_bits)
}

/// The bytes of a string that hold its bits from one index to another, the offset of their first bit, and the offsets
/// of the wanted ones among them. None if the key does not exist.
async fn bits_between(
    cx: &mut Cx,
    key: &Key,
    [first, last]: [i64; 2],
) -> Result<Option<(bytes::Bytes, u64, Range<u64>)>> {
    cx.consistent().await?;
    let len: i64 = 8 * cx.int(key, Op::String(StringOp::Len)).await?;
    if len == 0 && cx.kind(key).await?.is_none() {
        return Ok(None);
    }
    let place = |index: i64| if index < 0 { (index + len).max(0) } else { index };
    let [start, end] = [place(first), place(last).saturating_add(1)].map(|it| it.clamp(0, len));
    let (end, base): (i64, i64) = (end.max(start), start / 8 * 8);
    let bytes = cx.run(key, Op::String(StringOp::Range(start / 8, end / 8))).await?.bytes();
    Ok(Some((bytes.unwrap_or_default(), base as u64, (start - base) as u64..(end - base) as u64)))
}

pub(super) async fn bitcount(cx: &mut Cx, mut args: Args) -> Result {
    let key = cx.next_key(&mut args)?;
    ensure(args.left() != 1, "syntax error")?;
    let [first, last] = if args.left() == 0 { [0, -1] } else { [args.int()?, args.int()?] };
    let (is_bits, is_turned) = (counts_bits(&mut args)?, first < 0 && first > last);
    if !is_bits || is_turned {
        let last = if is_turned { last } else { end_of(cx, &key, last).await? };
        return cx.reply(&key, Op::String(StringOp::CountBits(first, last))).await;
    }
    let (bytes, _, offsets) = bits_between(cx, &key, [first, last]).await?.unwrap_or_default();
    Ok(offsets.filter(|at| bit_at(&bytes, *at)).count().into())
}

pub(super) async fn bitpos(cx: &mut Cx, mut args: Args) -> Result {
    let (key, bit) = (cx.next_key(&mut args)?, args.int()?);
    ensure(bit == 0 || bit == 1, "The bit argument must be 1 or 0.")?;
    let (first, last) = (args.optional_int()?.unwrap_or(0), args.optional_int()?);
    let found = match counts_bits(&mut args)? {
        false => {
            let end = end_of(cx, &key, last.unwrap_or(-1)).await?;
            cx.run(&key, Op::String(StringOp::FindBit(bit == 1, first, last.map(|_| end)))).await?
        }
        true => match bits_between(cx, &key, [first, last.unwrap_or(-1)]).await? {
            Some((bytes, base, mut offsets)) => offsets
                .find(|at| bit_at(&bytes, *at) == (bit == 1))
                .map_or(Output::None, |at| (base + at).into()),
            None => Output::Int(-bit),
        },
    };
    Ok(if found == Output::None { Reply::Int(-1) } else { found.into() })
}

pub(super) async fn bitop(cx: &mut Cx, mut args: Args) -> Result {
    let logic = match args.option().as_deref() {
        Some("and") => BitLogic::And,
        Some("or") => BitLogic::Or,
        Some("xor") => BitLogic::Xor,
        Some("not") => BitLogic::Not,
        _ => return Err(syntax()),
    };
    let (target, sources) = (cx.next_key(&mut args)?, cx.keys(&args.rest()));
    let is_fit = logic != BitLogic::Not || sources.len() == 1;
    ensure(is_fit, "BITOP NOT must be called with a single source key.")?;
    Ok(cx.compound(Compound::bits(logic, sources, target)).await?.into())
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Get,
    Set(i64),
    Add(i64),
}

/// An integer within a string, and what is done to it.
struct Field {
    is_signed: bool,
    bits: Range<u64>,
    action: Action,
    overflow: Overflow,
}

impl Field {
    fn read(args: &mut Args, action: &str, overflow: Overflow) -> Result<Self> {
        ensure(args.left() >= if action == "get" { 2 } else { 3 }, "syntax error")?;
        let (kind, place) = (args.next()?.to_ascii_lowercase(), args.next()?);
        let wrong_type = "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";
        let (is_signed, width) = match (kind.first(), kind.get(1..).and_then(integer)) {
            (Some(b'i'), Some(width @ 1..=64)) => (true, width),
            (Some(b'u'), Some(width @ 1..=63)) => (false, width),
            _ => return Err(command_error(wrong_type)),
        };
        let scaled = |index: &[u8]| integer(index)?.checked_mul(width);
        let offset = place.strip_prefix(b"#").map_or_else(|| integer(&place), scaled);
        let offset = offset.filter(|offset| (0..1 << 32).contains(offset));
        let offset = offset.ok_or_else(|| command_error(WRONG_OFFSET))?;
        ensure_fits(offset + width <= BITS_MAX, WRONG_OFFSET)?;
        let action = match action {
            "get" => Action::Get,
            "set" => Action::Set(args.int()?),
            _ => Action::Add(args.int()?),
        };
        Ok(Self { is_signed, bits: offset as u64..(offset + width) as u64, action, overflow })
    }

    /// Carries the action out on the bytes from `base` on, and returns its result.
    fn apply(&self, bytes: &mut [u8], base: u64) -> Option<i64> {
        let bits = self.bits.start - 8 * base..self.bits.end - 8 * base;
        let span: i128 = 1 << (bits.end - bits.start);
        let least = if self.is_signed { -span / 2 } else { 0 };
        let wrap = |number: i128| (number - least).rem_euclid(span) + least;
        let old = wrap(bits.clone().fold(0, |sum, at| 2 * sum + i128::from(bit_at(bytes, at))));
        let wanted: i128 = match self.action {
            Action::Get => return Some(old as i64),
            Action::Set(new) if !self.is_signed => new.cast_unsigned().into(),
            Action::Set(new) => new.into(),
            Action::Add(step) => old + i128::from(step),
        };
        let new = match self.overflow {
            Overflow::Wrap => wrap(wanted),
            Overflow::Saturate => wanted.clamp(least, least + span - 1),
            Overflow::Fail => Some(wanted).filter(|it| wrap(*it) == *it)?,
        };
        for (shift, at) in bits.rev().enumerate() {
            let (byte, mask) = (&mut bytes[at as usize / 8], 0x80_u8 >> (at % 8));
            *byte = if new >> shift & 1 == 1 { *byte | mask } else { *byte & !mask };
        }
        Some(if matches!(self.action, Action::Set(_)) { old } else { new } as i64)
    }
}

pub(super) async fn bitfield(cx: &mut Cx, mut args: Args, may_write: bool) -> Result {
    let (key, mut fields, mut overflow) =
        (cx.next_key(&mut args)?, Vec::<Field>::new(), Overflow::Wrap);
    while let Some(option) = args.option() {
        match &*option {
            "get" | "set" | "incrby" => fields.push(Field::read(&mut args, &option, overflow)?),
            "overflow" => {
                overflow = match &*args.option().ok_or_else(syntax)? {
                    "wrap" => Overflow::Wrap,
                    "sat" => Overflow::Saturate,
                    "fail" => Overflow::Fail,
                    _ => return Err(command_error("Invalid OVERFLOW type specified")),
                }
            }
            _ => return Err(syntax()),
        }
    }
    let written_end =
        fields.iter().filter(|it| it.action != Action::Get).map(|it| it.bits.end.div_ceil(8)).max();
    if written_end.is_some() {
        ensure(may_write, "BITFIELD_RO only supports the GET subcommand")?;
        cx.atomic().await?;
    }
    let base = fields.iter().map(|it| it.bits.start / 8).min().unwrap_or(0);
    let end = fields.iter().map(|it| it.bits.end.div_ceil(8)).max().unwrap_or(1);
    let part = cx.run(&key, Op::String(StringOp::Range(base as i64, end as i64 - 1))).await?;
    let mut bytes: Vec<u8> = part.bytes().unwrap_or_default().into();
    bytes.resize((end - base) as usize, 0);
    let results: Vec<Option<i64>> =
        fields.iter().map(|field| field.apply(&mut bytes, base)).collect();
    if let Some(end) = written_end {
        bytes.truncate((end - base) as usize);
        cx.run(&key, Op::String(StringOp::SetRange(base, bytes.into()))).await?;
    }
    Ok(Reply::array(results))
}
