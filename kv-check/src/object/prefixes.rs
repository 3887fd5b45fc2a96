//! Strings whose reads do not show one order of the writes, because pieces repeat or begin with one another.
//!
//! Each result is first split into pieces in all ways that real time allows. A result that cannot be split is a
//! violation. Otherwise the splits tell the search most of the order:
//!
//! - A write that is in no split is *hidden*: no read follows it before the next `put`.
//! - A write that is in all splits of a result is *pinned* to its place there.
//!
//! The states are the prefixes of results, and one for all other strings, which no read can tell apart.

use std::ops::Range;

use rustc_hash::FxHashMap;

use super::{Call, Object, PENDING, StringAction, search};
use crate::budget::Options;
use crate::decision::Decision;
use crate::names::Names;

/// More writes of one piece than these are not told apart, which bounds the work for each result.
const WRITERS_MAX: usize = 8;

pub(crate) fn decide(calls: &[Call<StringAction>], options: &Options) -> Decision {
    let mut results: Vec<&[u8]> = calls.iter().filter_map(result).collect();
    results.sort_unstable();
    results.dedup();
    let mut splits = Splits::new(calls);
    for read in calls {
        let Some(text) = result(read) else { continue };
        if options.stop.is_stopped() {
            return Decision::Unknown;
        } else if !splits.add(read, text) {
            return Decision::Violated(());
        }
    }
    let number = |text: &[u8]| results.partition_point(|other| *other < text);
    let mut places: Vec<usize> = Vec::new();
    let mut moves: Vec<Call<Move<'_>>> = Vec::new();
    for (place, (call, role)) in calls.iter().zip(&splits.roles).enumerate() {
        let write = |piece, replaces| match *role {
            Role::Hidden => Move::Hide,
            Role::Visible => Move::Write { piece, replaces, pin: None },
            Role::Pinned(text, end) => {
                Move::Write { piece, replaces, pin: Some((number(text), end)) }
            }
        };
        let action = match &call.action {
            StringAction::Append(piece) if piece.is_empty() => Move::Read(None),
            StringAction::Get(_) => Move::Read(result(call).map(number)),
            StringAction::Put(piece) => write(piece.as_bytes(), true),
            StringAction::Append(piece) => write(piece.as_bytes(), false),
        };
        if call.completed != PENDING || action != Move::Hide {
            places.push(place);
            moves.push(Call::new(call.invoked, call.completed, action));
        }
    }
    match search(&Prefixes(&results), &moves, options) {
        Decision::Holds(order) => {
            Decision::Holds(order.map(|order| order.iter().map(|at| places[*at]).collect()))
        }
        decision => decision,
    }
}

fn result(call: &Call<StringAction>) -> Option<&[u8]> {
    match &call.action {
        StringAction::Get(Some(text)) if call.completed != PENDING => Some(text.as_bytes()),
        _ => None,
    }
}

#[derive(Clone, Copy)]
enum Role<'a> {
    Hidden,
    Visible,
    /// A result, and the end of the piece in it.
    Pinned(&'a [u8], usize),
}

/// A piece at some bytes of a result.
struct Part {
    bytes: Range<usize>,
    /// The place of its write; none if that may be any of many.
    writer: Option<usize>,
}

struct Splits<'a> {
    calls: &'a [Call<StringAction>],
    /// The places of the writes, by whether they replace the string and by their piece.
    writers: FxHashMap<(bool, &'a [u8]), Vec<usize>>,
    /// The lengths of all pieces, in increasing order.
    lengths: Vec<usize>,
    /// The completions of puts in increasing order, each with the last invocation among the puts up to it.
    puts: Vec<(u32, u32)>,
    roles: Vec<Role<'a>>,
}

impl<'a> Splits<'a> {
    fn new(calls: &'a [Call<StringAction>]) -> Self {
        let (writers, lengths, puts) = Default::default();
        let mut splits =
            Self { calls, writers, lengths, puts, roles: vec![Role::Hidden; calls.len()] };
        for (place, call) in calls.iter().enumerate() {
            let (StringAction::Put(piece) | StringAction::Append(piece)) = &call.action else {
                continue;
            };
            let replaces = matches!(call.action, StringAction::Put(_));
            let writers = splits.writers.entry((replaces, piece.as_bytes())).or_default();
            writers.push(place);
            if writers.len() > WRITERS_MAX {
                writers[writers.len() - WRITERS_MAX - 1..]
                    .iter()
                    .for_each(|at| splits.roles[*at] = Role::Visible);
            }
            splits.lengths.push(piece.len());
            splits.puts.extend(replaces.then_some((call.completed, call.invoked)));
        }
        splits.lengths.sort_unstable();
        splits.lengths.dedup();
        splits.puts.sort_unstable();
        let mut last = 0;
        for (_, invoked) in &mut splits.puts {
            last = last.max(*invoked);
            *invoked = last;
        }
        splits
    }

    /// Notes which writes a read may have seen. Returns false if none can make its result.
    fn add(&mut self, read: &Call<StringAction>, text: &'a [u8]) -> bool {
        // A write that completed before this put began is overwritten.
        let before = self.puts.partition_point(|(completed, _)| *completed < read.invoked);
        let last_put = before.checked_sub(1).map(|last| self.puts[last].1);
        let is_possible = |place: &&usize| {
            let write = &self.calls[**place];
            write.invoked < read.completed && last_put.is_none_or(|put| put < write.completed)
        };
        let mut parts: Vec<Part> = Vec::new();
        let mut is_reached = vec![false; text.len() + 1];
        is_reached[0] = last_put.is_none();
        let starts = [(true, 0)].into_iter().chain((0..text.len()).map(|start| (false, start)));
        for (replaces, start) in starts {
            if !replaces && !is_reached[start] {
                continue;
            }
            for end in self
                .lengths
                .iter()
                .map(|length| start + length)
                .take_while(|end| *end <= text.len())
            {
                let writers = self
                    .writers
                    .get(&(replaces, &text[start..end]))
                    .filter(|_| replaces || start < end);
                let known = parts.len();
                match writers {
                    None => {}
                    Some(many) if many.len() > WRITERS_MAX => {
                        parts.push(Part { bytes: start..end, writer: None })
                    }
                    Some(few) => {
                        let possible = few.iter().filter(is_possible);
                        parts.extend(
                            possible.map(|place| Part { bytes: start..end, writer: Some(*place) }),
                        );
                    }
                }
                is_reached[end] |= parts.len() > known;
            }
        }
        self.assign_roles(parts, text);
        is_reached[text.len()]
    }

    /// `parts` are ordered by their starts, and each continues a split.
    fn assign_roles(&mut self, mut parts: Vec<Part>, text: &'a [u8]) {
        let mut reaches_end = vec![false; text.len() + 1];
        reaches_end[text.len()] = true;
        for Part { bytes, .. } in parts.iter().rev() {
            reaches_end[bytes.start] |= reaches_end[bytes.end];
        }
        parts.retain(|part| reaches_end[part.bytes.end]);
        let mut covered = 0;
        for (number, Part { bytes, writer }) in parts.iter().enumerate() {
            let is_alone = !bytes.is_empty()
                && covered <= bytes.start
                && parts.get(number + 1).is_none_or(|next| bytes.end <= next.bytes.start);
            covered = covered.max(bytes.end);
            match writer.map(|place| &mut self.roles[place]) {
                None | Some(Role::Pinned(..)) => {}
                Some(role) if is_alone => *role = Role::Pinned(text, bytes.end),
                Some(role) => *role = Role::Visible,
            }
        }
    }
}

/// An operation, with results by their numbers.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Move<'a> {
    Read(Option<usize>),
    Hide,
    /// `pin` is a result, and the length of the prefix of it that the write must leave.
    Write {
        piece: &'a [u8],
        replaces: bool,
        pin: Option<(usize, usize)>,
    },
}

/// A string that these results begin with.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Prefix {
    results: Range<usize>,
    length: usize,
}

/// A string whose reads have these results, which are sorted.
struct Prefixes<'a>(&'a [&'a [u8]]);

impl<'a> Object for Prefixes<'a> {
    /// None for a string that no result begins with.
    type State = Option<Prefix>;
    type Action = Move<'a>;

    fn initial(&self) -> Option<Prefix> {
        Some(Prefix { results: 0..self.0.len(), length: 0 })
    }

    fn step(&self, state: &Option<Prefix>, action: &Move<'a>) -> Option<Option<Prefix>> {
        let begins = |state: &Option<Prefix>, result: usize, length: usize| {
            state
                .as_ref()
                .is_some_and(|prefix| prefix.length == length && prefix.results.contains(&result))
        };
        match *action {
            Move::Read(None) => Some(state.clone()),
            Move::Read(Some(result)) => {
                begins(state, result, self.0[result].len()).then(|| state.clone())
            }
            Move::Hide => Some(None),
            Move::Write { piece, replaces, pin } => {
                let before = if replaces { self.initial() } else { state.clone() };
                let after = before.and_then(|Prefix { results, length }| {
                    let texts = &self.0[results.clone()];
                    let first = texts.partition_point(|text| text[length..] < *piece);
                    let count =
                        texts[first..].partition_point(|text| text[length..].starts_with(piece));
                    let first = results.start + first;
                    (count > 0).then(|| Prefix {
                        results: first..first + count,
                        length: length + piece.len(),
                    })
                });
                pin.is_none_or(|(result, length)| begins(&after, result, length)).then_some(after)
            }
        }
    }

    fn is_observation(&self, action: &Move<'a>) -> bool {
        matches!(action, Move::Read(_))
    }

    /// Where it would have come later, it only kept reads from happening.
    fn is_free(&self, state: &Option<Prefix>, action: &Move<'a>) -> bool {
        match action {
            Move::Hide => state.is_none(),
            Move::Read(_) => self.step(state, action).is_some(),
            Move::Write { .. } => false,
        }
    }

    fn describe(&self, action: &Move<'a>, _: &Names) -> (String, String) {
        (format!("{action:?}"), String::new())
    }
}
