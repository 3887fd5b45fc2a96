//! Strings as bytes, as bits and as counters.

use alloc::format;
use alloc::string::ToString as _;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;

use super::op::{StringOp, check_bytes, ranks};
use super::output::{ErrorKind, Number, Output, ValueError};
use crate::op::VALUE_BYTES_MAX;

/// The longest text that is taken for a number.
const NUMBER_BYTES_MAX: usize = 1_024;

/// The result of an operation on a string, and the new string if it is edited.
pub(super) fn run(
    op: &StringOp,
    old: Option<Bytes>,
) -> Result<(Output, Option<Bytes>), ValueError> {
    let bytes = old.clone().unwrap_or_default();
    let len = bytes.len() as u64;
    let with_length = |new: Bytes| ((new.len() as u64).into(), Some(new));
    let byte_of = |offset: u64| {
        usize::try_from(offset / 8).ok().and_then(|at| bytes.get(at)).copied().unwrap_or(0)
    };
    let mask = |offset: u64| 0x80_u8 >> (offset % 8);
    Ok(match op {
        StringOp::Get
        | StringOp::Take
        | StringOp::Renew(_)
        | StringOp::Set(..)
        | StringOp::Swap(..) => (old.into(), None),
        StringOp::Len => (len.into(), None),
        StringOp::Append(more) => with_length(overwritten(&bytes, len, more)?),
        StringOp::Range(first, last) => {
            (Output::Bytes(bytes.slice(part(*first, *last, len))), None)
        }
        StringOp::SetRange(_, part) if part.is_empty() => (len.into(), None),
        StringOp::SetRange(offset, part) => with_length(overwritten(&bytes, *offset, part)?),
        StringOp::Add(step) => add(old.as_deref(), *step).map(|(sum, text)| (sum, Some(text)))?,
        StringOp::AddFloat(step) => {
            add_float(old.as_deref(), *step).map(|(sum, text)| (sum, Some(text)))?
        }
        StringOp::Bit(offset) => ((byte_of(*offset) & mask(*offset) != 0).into(), None),
        StringOp::SetBit(offset, bit) => {
            let (byte, mask) = (byte_of(*offset), mask(*offset));
            let new = if *bit { byte | mask } else { byte & !mask };
            ((byte & mask != 0).into(), Some(overwritten(&bytes, offset / 8, &[new])?))
        }
        StringOp::CountBits(first, last) => {
            let ones =
                bytes[part(*first, *last, len)].iter().map(|byte| u64::from(byte.count_ones()));
            (ones.sum::<u64>().into(), None)
        }
        StringOp::FindBit(false, ..) if old.is_none() => (Output::Int(0), None),
        StringOp::FindBit(bit, first, last) => {
            (find_bit(&bytes, *bit, *first, *last).map_or(Output::None, Output::from), None)
        }
    })
}

fn part(first: i64, last: i64, len: u64) -> Range<usize> {
    let Range { start, end } = ranks(first, last, len);
    start as usize..end as usize
}

fn find_bit(bytes: &[u8], bit: bool, first: i64, last: Option<i64>) -> Option<u64> {
    let part = part(first, last.unwrap_or(-1), bytes.len() as u64);
    let behind = (!bit && last.is_none() && !part.is_empty()).then_some(8 * part.end as u64);
    let mut wanted = part.map(|at| (at as u64, if bit { bytes[at] } else { !bytes[at] }));
    let found = wanted.find(|(_, byte)| *byte != 0);
    found.map(|(at, byte)| 8 * at + u64::from(byte.leading_zeros())).or(behind)
}

pub(super) fn check_size(bytes: usize) -> Result<(), ValueError> {
    check_bytes("the value", bytes, VALUE_BYTES_MAX)
}

fn overwritten(old: &[u8], offset: u64, part: &[u8]) -> Result<Bytes, ValueError> {
    let start = usize::try_from(offset).unwrap_or(usize::MAX);
    let end = start.saturating_add(part.len());
    check_size(end)?;
    let mut new: Vec<u8> = alloc::vec![0; end.max(old.len())];
    new[..old.len()].copy_from_slice(old);
    new[start..end].copy_from_slice(part);
    Ok(new.into())
}

/// The text of a counter; one that does not exist is zero.
fn text_of(counter: Option<&[u8]>) -> Option<&str> {
    Some(counter.unwrap_or(b"0"))
        .filter(|text| text.len() <= NUMBER_BYTES_MAX)
        .and_then(|text| str::from_utf8(text).ok())
}

/// The sum of an integer and a step, and its text. Only text that a sum can have is an integer.
pub(super) fn add(counter: Option<&[u8]>, step: i64) -> Result<(Output, Bytes), ValueError> {
    let parse = |text: &str| text.parse::<i64>().ok().filter(|number| number.to_string() == text);
    let Some(old) = text_of(counter).and_then(parse) else {
        return Err(ErrorKind::NotAnInteger.because("the value is not a 64-bit integer"));
    };
    let Some(sum) = old.checked_add(step) else {
        return Err(
            ErrorKind::Overflow.because(format!("{old} + {step} does not fit into 64 bits"))
        );
    };
    Ok((Output::Int(sum), sum.to_string().into()))
}

/// The sum of a number and a step, and its text: the fewest digits that mean it, without an exponent.
pub(super) fn add_float(
    counter: Option<&[u8]>,
    Number(step): Number,
) -> Result<(Output, Bytes), ValueError> {
    let old = text_of(counter).and_then(|text| text.parse::<f64>().ok()).unwrap_or(f64::NAN);
    if old.is_nan() || step.is_nan() {
        let what = if step.is_nan() { "increment" } else { "value" };
        return Err(ErrorKind::NotANumber.because(format!("the {what} is not a number")));
    }
    // Adding zero turns a negative zero into a positive one.
    let sum = old + step + 0.0;
    if !sum.is_finite() {
        return Err(ErrorKind::Overflow.because("the sum is not a finite number"));
    }
    Ok((Output::Float(Number(sum)), sum.to_string().into()))
}
