//! The patterns of Lua's strings. The matcher of Lua 5.1 can neither be stopped nor keep within its stack, so
//! `find`, `match`, `gmatch` and `gsub` of the sandbox are built on this one.

use mlua::{Lua, MultiValue, Value};

use super::Abort;
use super::brake::Brake;

const DEPTH_MAX: usize = 200;
const TOO_COMPLEX: &str = "pattern too complex";
const STEPS_PER_LOOK: u64 = 64;
const CAPTURE_COUNT_MAX: usize = 32;

type Found<T> = Result<Option<T>, &'static str>;

#[derive(Clone, Copy)]
enum Capture {
    Position(usize),
    Open(usize),
    Closed(usize, usize),
}

struct Matcher<'a> {
    text: &'a [u8],
    captures: Vec<Capture>,
    brake: &'a Brake,
    step_count: u64,
}

/// The first match from byte `from` on: its first and last position as Lua counts them, and its captures.
pub(super) fn find(
    lua: &Lua,
    (text, pattern, from, is_plain): (&[u8], &[u8], usize, bool),
    brake: &Brake,
) -> mlua::Result<MultiValue> {
    let mut matcher = Matcher { text, captures: Vec::new(), brake, step_count: 0 };
    let error = |message: &str| match message {
        TOO_COMPLEX => Abort::limit(message),
        _ => mlua::Error::runtime(message),
    };
    let Some((start, end)) = matcher.search(pattern, from, is_plain).map_err(error)? else {
        return Ok(MultiValue::from_iter([Value::Nil]));
    };
    let position = |at: usize| Ok(Value::Number(at as f64));
    let captures = matcher.captures.iter().map(|capture| match *capture {
        Capture::Position(at) => position(at + 1),
        Capture::Open(_) => Err(mlua::Error::runtime("unfinished capture")),
        Capture::Closed(start, end) => lua.create_string(&text[start..end]).map(Value::String),
    });
    [position(start + 1), position(end)].into_iter().chain(captures).collect()
}

impl Matcher<'_> {
    fn go_on(&mut self) -> Result<(), &'static str> {
        self.step_count += 1;
        let is_stopped: bool =
            self.step_count.is_multiple_of(STEPS_PER_LOOK) && self.brake.check().is_err();
        if is_stopped { Err("stopped") } else { Ok(()) }
    }

    fn search(&mut self, pattern: &[u8], from: usize, is_plain: bool) -> Found<(usize, usize)> {
        let anchored = pattern.strip_prefix(b"^").filter(|_| !is_plain);
        for start in (from..=self.text.len()).take(if anchored.is_some() { 1 } else { usize::MAX })
        {
            self.go_on()?;
            let end = match is_plain {
                true => self.text[start..].starts_with(pattern).then_some(start + pattern.len()),
                false => self.run(start, anchored.unwrap_or(pattern), 0)?,
            };
            if let Some(end) = end {
                return Ok(Some((start, end)));
            }
        }
        Ok(None)
    }

    /// The end of a match that begins at a place. Without one, the captures are as before.
    fn run(&mut self, mut at: usize, mut pattern: &[u8], depth: usize) -> Found<usize> {
        self.go_on()?;
        if depth > DEPTH_MAX {
            return Err(TOO_COMPLEX);
        }
        loop {
            let byte = self.text.get(at).copied();
            let (next, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok(byte.is_none().then_some(at)),
                [b'(' | b')', ..] => return self.capture(at, pattern, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close), rest),
                [b'%', b'b', ..] => return Err("unbalanced pattern"),
                [b'%', b'f', rest @ ..] if rest.starts_with(b"[") => {
                    let (class, rest) = split_class(rest)?;
                    let before = at.checked_sub(1).map_or(0, |before| self.text[before]);
                    ((!has(class, before) && has(class, byte.unwrap_or(0))).then_some(at), rest)
                }
                [b'%', b'f', ..] => return Err("missing '[' after '%f' in pattern"),
                [b'%', digit @ b'0'..=b'9', rest @ ..] => {
                    let index = usize::from(digit - b'0').wrapping_sub(1);
                    let (start, end) = match self.captures.get(index) {
                        Some(&Capture::Closed(start, end)) => (start, end),
                        Some(Capture::Position(_)) => return Ok(None),
                        Some(Capture::Open(_)) | None => return Err("invalid capture index"),
                    };
                    (
                        self.text[at..]
                            .starts_with(&self.text[start..end])
                            .then_some(at + end - start),
                        rest,
                    )
                }
                _ => match split_class(pattern)? {
                    (class, [mark @ (b'?' | b'*' | b'+' | b'-'), rest @ ..]) => {
                        return self.repeat(at, (class, *mark, rest), depth);
                    }
                    (class, rest) => (byte.filter(|byte| has(class, *byte)).map(|_| at + 1), rest),
                },
            };
            let Some(next) = next else { return Ok(None) };
            self.go_on()?;
            (at, pattern) = (next, rest);
        }
    }

    fn repeat(
        &mut self,
        at: usize,
        (class, mark, rest): (&[u8], u8, &[u8]),
        depth: usize,
    ) -> Found<usize> {
        let (text, mut end) = (self.text, at);
        let goes_on = |end: usize| text.get(end).is_some_and(|byte| has(class, *byte));
        while mark != b'-' && (mark != b'?' || end == at) && goes_on(end) {
            self.go_on()?;
            end += 1;
        }
        while mark != b'+' || end > at {
            match self.run(end, rest, depth + 1)? {
                Some(found) => return Ok(Some(found)),
                None if mark == b'-' && goes_on(end) => end += 1,
                None if mark != b'-' && end > at => end -= 1,
                None => break,
            }
        }
        Ok(None)
    }

    fn capture(&mut self, at: usize, pattern: &[u8], depth: usize) -> Found<usize> {
        let before = self.captures.clone();
        let is_position = pattern.starts_with(b"()");
        if pattern[0] == b'(' {
            self.captures.push(if is_position { Capture::Position(at) } else { Capture::Open(at) });
        } else {
            let last = self.captures.iter_mut().rfind(|it| matches!(it, Capture::Open(_)));
            let Some(open @ &mut Capture::Open(start)) = last else {
                return Err("invalid pattern capture");
            };
            *open = Capture::Closed(start, at);
        }
        if self.captures.len() > CAPTURE_COUNT_MAX {
            return Err("too many captures");
        }
        let found = self.run(at, &pattern[1 + usize::from(is_position)..], depth + 1)?;
        if found.is_none() {
            self.captures = before;
        }
        Ok(found)
    }

    fn balanced(&self, at: usize, open: u8, close: u8) -> Option<usize> {
        let mut depth: isize = 1;
        let length = self.text[at..].strip_prefix(&[open])?.iter().position(|byte| {
            depth += if *byte == close { -1 } else { isize::from(*byte == open) };
            depth == 0
        });
        Some(at + length? + 2)
    }
}

/// The part of a pattern that stands for one byte, and the rest.
fn split_class(pattern: &[u8]) -> Result<(&[u8], &[u8]), &'static str> {
    let width = |at: usize| if pattern.get(at) == Some(&b'%') { 2 } else { 1 };
    if pattern[0] != b'[' {
        return pattern.split_at_checked(width(0)).ok_or("malformed pattern (ends with '%')");
    }
    let mut end = 1 + usize::from(pattern.get(1) == Some(&b'^'));
    loop {
        end += width(end);
        if *pattern.get(end).ok_or("malformed pattern (missing ']')")? == b']' {
            return Ok(pattern.split_at(end + 1));
        }
    }
}

fn has(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', name] => is_of(*name, byte),
        [b'[', b'^', set @ .., b']'] => !is_in(set, byte),
        [b'[', set @ .., b']'] => is_in(set, byte),
        _ => class == [byte],
    }
}

fn is_in(mut set: &[u8], byte: u8) -> bool {
    let mut is_found = false;
    while !is_found {
        (is_found, set) = match set {
            [] => break,
            [b'%', name, rest @ ..] => (is_of(*name, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [one, rest @ ..] => (*one == byte, rest),
        };
    }
    is_found
}

fn is_of(name: u8, byte: u8) -> bool {
    let is_member = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte == b' ' || (b'\t'..=b'\r').contains(&byte),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    is_member != name.is_ascii_uppercase()
}
