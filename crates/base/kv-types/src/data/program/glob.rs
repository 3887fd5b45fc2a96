//! The case-sensitive patterns of SQL's `GLOB`: `*`, `?`, and character classes such as `[a-z]` and `[^0-9]`.

use super::Work;
use super::texts::{CHARACTER_WORK, split_first};
use crate::values::ValueError;

/// Returns whether a text matches a pattern. As in `LIKE`, only the last `*` needs to backtrack.
pub(super) fn matches(
    mut text: &[u8],
    mut pattern: &[u8],
    work: &mut Work,
) -> Result<bool, ValueError> {
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        let (wanted, found) = (split_first(pattern), split_first(text));
        let (is_match, rest): (bool, &[u8]) = match (wanted, found) {
            (None, None) | (Some((b"*", [])), _) => return Ok(true),
            (Some((b"*", rest)), _) => {
                (text, pattern) = *retry.insert((text, rest));
                continue;
            }
            (Some((b"[", class)), Some((found, _))) => in_class(class, found).unwrap_or_default(),
            (Some((wanted, rest)), Some((found, _))) => (wanted == found || wanted == b"?", rest),
            (Some(_), None) => return Ok(false),
            (None, Some(_)) => (false, pattern),
        };
        let (found, remaining): (&[u8], &[u8]) = found.unwrap_or_default();
        work.spend(CHARACTER_WORK * (found.len() + pattern.len() - rest.len()))?;
        (text, pattern) = if is_match {
            (remaining, rest)
        } else {
            match retry.and_then(|(text, pattern)| Some((split_first(text)?.1, pattern))) {
                Some(next) => *retry.insert(next),
                None => return Ok(false),
            }
        };
    }
}

/// Tests a character against the class after a `[`, and returns the rest of the pattern; none if `]` is missing.
fn in_class<'a>(class: &'a [u8], character: &[u8]) -> Option<(bool, &'a [u8])> {
    let is_negated: bool = class.starts_with(b"^");
    let (mut rest, mut is_member): (&[u8], bool) = (&class[is_negated.into()..], false);
    loop {
        let (low, high): (&[u8], &[u8]);
        (low, rest) = split_first(rest)?;
        (high, rest) = match rest {
            [b'-', end @ ..] if low != b"]" && !end.starts_with(b"]") => split_first(end)?,
            _ => (low, rest),
        };
        // UTF-8 sorts like its code points.
        is_member |= character == low || (low..=high).contains(&character);
        if let [b']', rest @ ..] = rest {
            return Some((is_member != is_negated, rest));
        }
    }
}
