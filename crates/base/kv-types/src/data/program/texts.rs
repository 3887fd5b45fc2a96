//! Functions of text. A text is any bytes; a character is a byte with the continuation bytes of UTF-8 behind it.

use alloc::string::ToString as _;
use alloc::vec::Vec;

use bytes::Bytes;
use smallvec::SmallVec;

use super::{Function, Work, glob, numbers};
use crate::index::Scalar;
use crate::values::ValueError;

/// The work of looking at one character, which takes longer than copying a byte.
pub(super) const CHARACTER_WORK: usize = 4;

/// The result of a function of text for operands that are not NULL; none for any other function.
pub(super) fn apply(
    function: Function,
    operands: &[Scalar],
    work: &mut Work,
) -> Result<Option<Scalar>, ValueError> {
    use Function as F;
    let text_count: usize = if function == F::Substr { 1 } else { 3 };
    let texts: SmallVec<Bytes, 3> = operands.iter().take(text_count).map(text_of).collect();
    let count = |text: &[u8]| characters(text).count() as i64;
    let result: Bytes = match (function, &texts[..]) {
        (F::Like, [text, pattern, escape @ ..]) => {
            let is_like: bool = is_like(text, pattern, escape.first().map(|it| &it[..]), work)?;
            return Ok(Some(Scalar::Integer(is_like.into())));
        }
        (F::Glob, [text, pattern]) => return Ok(Some(glob::matches(text, pattern, work)?.into())),
        (F::Length, [text]) => return Ok(Some(count(text).into())),
        (F::Instr, [text, part]) => {
            return Ok(Some(find(text, part, work)?.map_or(0, |at| count(&text[..at]) + 1).into()));
        }
        (F::ToText, [text]) => text.clone(),
        (F::Concat, [one, other]) => [&one[..], other].concat().into(),
        (F::Lower, [text]) => text.to_ascii_lowercase().into(),
        (F::Upper, [text]) => text.to_ascii_uppercase().into(),
        (F::Substr, [text]) if operands.len() > 1 => {
            let (start, length) = (numbers::integer(&operands[1]), operands.get(2));
            let start: i64 = if start < 0 { start.saturating_add(count(text) + 1) } else { start };
            let end: i64 = length.map_or(i64::MAX, |it| start.saturating_add(numbers::integer(it)));
            let offset = |place: i64| -> usize {
                let before: usize = usize::try_from(place.max(1) - 1).unwrap_or(usize::MAX);
                characters(text).take(before).map(<[u8]>::len).sum()
            };
            text.slice(offset(start.min(end))..offset(start.max(end)))
        }
        (F::Trim | F::TrimStart | F::TrimEnd, [text, set @ ..]) => {
            let set: &[u8] = set.first().map_or(b" ", |set| &set[..]);
            work.spend(text.len().saturating_mul(set.len()))?;
            let is_cut = |character: &&[u8]| characters(set).any(|it| it == *character);
            let (mut start, mut end): (usize, usize) = (0, text.len());
            if function != F::TrimEnd {
                start = characters(text).take_while(is_cut).map(<[u8]>::len).sum();
            }
            if function != F::TrimStart {
                let cut = characters(&text[start..]).rev().take_while(is_cut);
                end -= cut.map(<[u8]>::len).sum::<usize>();
            }
            text.slice(start..end)
        }
        (F::Replace, [text, old, new]) => {
            let (mut result, mut rest): (Vec<u8>, &[u8]) = (Vec::new(), text);
            while !old.is_empty()
                && let Some(at) = find(rest, old, work)?
            {
                work.spend(new.len())?;
                result.extend(rest[..at].iter().chain(new.iter()));
                rest = &rest[at + old.len()..];
            }
            result.extend(rest);
            result.into()
        }
        _ => return Ok(None),
    };
    Ok(Some(Scalar::Text(result)))
}

fn text_of(value: &Scalar) -> Bytes {
    match value {
        Scalar::Null => Bytes::new(),
        Scalar::Integer(number) => number.to_string().into(),
        Scalar::Float(number) => numbers::written(*number).into(),
        Scalar::Text(text) => text.clone(),
    }
}

fn characters(text: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    text.chunk_by(|_, next| next & 0xc0 == 0x80)
}

/// The first character, and all behind it.
pub(super) fn split_first(text: &[u8]) -> Option<(&[u8], &[u8])> {
    characters(text).next().map(|first| text.split_at(first.len()))
}

/// The first place of `part` in `text`.
fn find(text: &[u8], part: &[u8], work: &mut Work) -> Result<Option<usize>, ValueError> {
    for at in (0..=text.len()).filter(|at| part.is_empty() || text.get(*at) == part.first()) {
        work.spend(part.len())?;
        if text[at..].starts_with(part) {
            return Ok(Some(at));
        }
    }
    Ok(None)
}

/// Matches a pattern of `LIKE`. After a mismatch only the last `%` takes one more character: whatever an earlier one
/// could take, it can take too.
fn is_like(
    mut text: &[u8],
    mut pattern: &[u8],
    escape: Option<&[u8]>,
    work: &mut Work,
) -> Result<bool, ValueError> {
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        let (is_escaped, wanted) = match split_first(pattern) {
            Some((first, rest)) if Some(first) == escape => (true, split_first(rest)),
            wanted => (false, wanted),
        };
        let found: Option<(&[u8], &[u8])> = split_first(text);
        // Bytes that are no UTF-8 can make a character of any length.
        let looked_at: usize = [wanted, found].iter().flatten().map(|it| it.0.len()).sum();
        work.spend(CHARACTER_WORK * (1 + looked_at))?;
        (text, pattern) = match (wanted, found) {
            (None, None) => return Ok(!is_escaped),
            (Some((b"%", [])), _) if !is_escaped => return Ok(true),
            (Some((b"%", rest)), _) if !is_escaped => *retry.insert((text, rest)),
            (Some((wanted, pattern)), Some((found, text)))
                if wanted.eq_ignore_ascii_case(found) || (wanted == b"_" && !is_escaped) =>
            {
                (text, pattern)
            }
            _ => match retry.and_then(|(text, pattern)| Some((split_first(text)?.1, pattern))) {
                Some(next) => *retry.insert(next),
                None => return Ok(false),
            },
        };
    }
}
