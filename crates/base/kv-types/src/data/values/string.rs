//! Strings as bytes, as bits and as counters.

use alloc::format;
use alloc::string::ToString as _;
use core::ops::Range;

use bytes::Bytes;

use super::op::{StringOp, check_bytes, ranks};
use super::output::{ErrorKind, Number, Output, ValueError};
use super::rows::Rows;
use super::text::Text;
use crate::op::VALUE_BYTES_MAX;

/// The longest text that is taken for a number.
const NUMBER_BYTES_MAX: usize = 1_024;
/// The bytes that the search for a bit reads at a time.
const SEARCH_BYTES: usize = 32 * 1024;

/// The change that an operation makes to a string.
pub(super) enum Edit {
    None,
    /// These bytes overwrite it from an offset on.
    Write(u64, Bytes),
    Replace(Bytes),
}

/// The result of an operation on a string, and its change. A missing key is an empty string that does not exist.
pub(super) fn run(
    op: &StringOp,
    (text, exists): (&mut Text, bool),
    rows: &mut Rows<'_>,
) -> Result<(Output, Edit), ValueError> {
    let len: u64 = text.len();
    let mut read = |range: Range<u64>| text.read(rows, range);
    let write = |start: u64, part: Bytes| {
        let end: u64 = start.saturating_add(part.len() as u64);
        check_size(usize::try_from(end).unwrap_or(usize::MAX))?;
        Ok::<_, ValueError>((Output::from(end.max(len)), Edit::Write(start, part)))
    };
    // One byte more than the longest number shows that the text is none.
    let digits: Range<u64> = 0..NUMBER_BYTES_MAX as u64 + 1;
    let stored = |(sum, text): (Output, Bytes)| (sum, Edit::Replace(text));
    let output: Output = match op {
        StringOp::Get
        | StringOp::Take
        | StringOp::Renew(_)
        | StringOp::Set(..)
        | StringOp::Swap(..) => exists.then_some(read(0..len)?).into(),
        StringOp::Len => len.into(),
        StringOp::Append(more) => return write(len, more.clone()),
        StringOp::Range(first, last) => Output::Bytes(read(ranks(*first, *last, len))?),
        StringOp::SetRange(_, part) if part.is_empty() => len.into(),
        StringOp::SetRange(offset, part) => return write(*offset, part.clone()),
        StringOp::Add(step) => {
            return add(exists.then_some(&read(digits)?[..]), *step).map(stored);
        }
        StringOp::AddFloat(step) => {
            return add_float(exists.then_some(&read(digits)?[..]), *step).map(stored);
        }
        StringOp::Bit(offset) | StringOp::SetBit(offset, _) => {
            let (at, mask): (u64, u8) = (offset / 8, 0x80 >> (offset % 8));
            let byte: u8 = read(at..at + 1)?.first().copied().unwrap_or(0);
            let was_set = Output::from(byte & mask != 0);
            let StringOp::SetBit(_, bit) = op else { return Ok((was_set, Edit::None)) };
            let new: u8 = if *bit { byte | mask } else { byte & !mask };
            return Ok((was_set, write(at, Bytes::copy_from_slice(&[new]))?.1));
        }
        StringOp::CountBits(first, last) => {
            let bytes: Bytes = read(ranks(*first, *last, len))?;
            bytes.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>().into()
        }
        StringOp::FindBit(false, ..) if !exists => Output::Int(0),
        StringOp::FindBit(bit, first, last) => {
            let part: Range<u64> = ranks(*first, last.unwrap_or(-1), len);
            let behind = (!bit && last.is_none() && !part.is_empty()).then_some(8 * part.end);
            find_bit(read, *bit, part)?.or(behind).map_or(Output::None, Output::from)
        }
    };
    Ok((output, Edit::None))
}

/// Reads step by step, so that an early match costs little.
fn find_bit(
    mut read: impl FnMut(Range<u64>) -> Result<Bytes, ValueError>,
    bit: bool,
    part: Range<u64>,
) -> Result<Option<u64>, ValueError> {
    for start in part.clone().step_by(SEARCH_BYTES) {
        let bytes: Bytes = read(start..part.end.min(start + SEARCH_BYTES as u64))?;
        let mut wanted = (start..).zip(bytes.iter().map(|byte| if bit { *byte } else { !byte }));
        if let Some((at, byte)) = wanted.find(|(_, byte)| *byte != 0) {
            return Ok(Some(8 * at + u64::from(byte.leading_zeros())));
        }
    }
    Ok(None)
}

pub(super) fn check_size(bytes: usize) -> Result<(), ValueError> {
    check_bytes("the value", bytes, VALUE_BYTES_MAX)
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
