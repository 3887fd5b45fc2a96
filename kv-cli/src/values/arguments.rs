//! Arguments that several typed commands take.

use std::ffi::OsString;
use std::ops::Bound;
use std::os::unix::ffi::OsStringExt as _;
use std::time::Duration;

use clap::{Args, ValueEnum};
use kv_client::Bytes;
use kv_client::values::{BitLogic, End, IntoExpiry as _, Only, Span, When};
use kv_types::values::{Expiry, Number};

use crate::moment;
use crate::notation::shown;

/// Any bytes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Word(Bytes);

impl From<OsString> for Word {
    fn from(word: OsString) -> Self {
        Self(word.into_vec().into())
    }
}

impl From<Word> for Bytes {
    fn from(word: Word) -> Self {
        word.0
    }
}

/// An end of a list.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Side {
    Front,
    Back,
}

impl From<Side> for End {
    fn from(side: Side) -> Self {
        match side {
            Side::Front => Self::Front,
            Side::Back => Self::Back,
        }
    }
}

/// A way to combine bits.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Logic {
    And,
    Or,
    Xor,
    Not,
}

impl From<Logic> for BitLogic {
    fn from(logic: Logic) -> Self {
        match logic {
            Logic::And => Self::And,
            Logic::Or => Self::Or,
            Logic::Xor => Self::Xor,
            Logic::Not => Self::Not,
        }
    }
}

/// The condition for setting a value.
#[derive(Clone, Copy, Debug, Args)]
#[group(multiple = false)]
pub(crate) struct OnlyArgs {
    /// Write only if it does not already exist.
    #[arg(long)]
    nx: bool,
    /// Write only if it already exists.
    #[arg(long)]
    xx: bool,
}

impl From<OnlyArgs> for Only {
    fn from(OnlyArgs { nx, xx }: OnlyArgs) -> Self {
        chosen([(nx, Self::Absent), (xx, Self::Present)])
    }
}

/// The condition for setting an expiry or a score.
#[derive(Clone, Copy, Debug, Args)]
#[group(multiple = false)]
pub(crate) struct WhenArgs {
    /// Update only if there is no TTL or score yet.
    #[arg(long)]
    nx: bool,
    /// Update only an existing TTL or score.
    #[arg(long)]
    xx: bool,
    /// Update only if the new value is greater than the current one.
    #[arg(long)]
    gt: bool,
    /// Update only if the new value is less than the current one.
    #[arg(long)]
    lt: bool,
}

impl From<WhenArgs> for When {
    fn from(WhenArgs { nx, xx, gt, lt }: WhenArgs) -> Self {
        chosen([(nx, Self::Absent), (xx, Self::Present), (gt, Self::Greater), (lt, Self::Less)])
    }
}

fn chosen<T: Default>(flags: impl IntoIterator<Item = (bool, T)>) -> T {
    flags.into_iter().find_map(|(is_given, it)| is_given.then_some(it)).unwrap_or_default()
}

/// A part of a sorted set.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub(crate) struct SpanArgs {
    /// Select a range by rank. Use -1 for the last member.
    #[arg(long, num_args = 2, value_names = ["FIRST", "LAST"], allow_negative_numbers = true)]
    ranks: Vec<i64>,
    /// Select a range by score. Accepts -inf, inf, and exclusive bounds such as '(5'.
    #[arg(long, num_args = 2, value_names = ["MIN", "MAX"], allow_hyphen_values = true)]
    scores: Vec<String>,
    /// Select a range by member name, including the start and excluding the end. Use '' for no
    /// upper bound.
    #[arg(long, num_args = 2, value_names = ["FROM", "TO"])]
    names: Vec<Word>,
}

impl SpanArgs {
    /// The span; without an option, all members.
    pub(super) fn parse(self) -> Result<Span, String> {
        let bound = |text: &str| match text.strip_prefix('(') {
            Some(text) => number(text).map(|score| Bound::Excluded(Number(score))),
            None => number(text).map(|score| Bound::Included(Number(score))),
        };
        Ok(match (&self.ranks[..], &self.scores[..], &self.names[..]) {
            ([], [], []) => Span::ALL,
            ([first, last], ..) => Span::Ranks(*first, *last),
            (_, [min, max], _) => Span::Scores(bound(min)?, bound(max)?),
            (.., [from, to]) if to.0.is_empty() => Span::names(from.clone()..),
            (.., [from, to]) => Span::names(from.clone()..to.clone()),
            _ => return Err("specify only one of --ranks, --scores and --names".to_owned()),
        })
    }

    /// The span, which must be named.
    pub(super) fn required(self) -> Result<Span, String> {
        match self.ranks.len() + self.scores.len() + self.names.len() {
            0 => Err("specify a range with --ranks, --scores or --names, or use 'delete' to \
                      remove the whole key"
                .to_owned()),
            _ => self.parse(),
        }
    }
}

pub(super) fn number(text: &str) -> Result<f64, String> {
    let number = text.parse::<f64>().ok().filter(|number| !number.is_nan());
    number.ok_or_else(|| {
        format!("'{}' is not a number such as 3, -0.5 or 1e6", shown(text.as_bytes()))
    })
}

/// Words in pairs, of which the second is a `what`.
pub(super) fn pairs(words: Vec<Word>, what: &str) -> Result<Vec<(Word, Word)>, String> {
    let pair = |pair: &[Word]| match pair {
        [name, value] => Ok((name.clone(), value.clone())),
        _ => Err(format!("'{}' has no {what} after it", shown(&pair[0].0))),
    };
    words.chunks(2).map(pair).collect()
}

/// Members, each followed by its score.
pub(super) fn scored(words: Vec<Word>) -> Result<Vec<(Word, f64)>, String> {
    let scored = |(member, score): (Word, Word)| match number(&String::from_utf8_lossy(&score.0)) {
        Ok(score) => Ok((member, score)),
        Err(mistake) => Err(format!("{mistake}; each member comes before its score")),
    };
    pairs(words, "score")?.into_iter().map(scored).collect()
}

/// The milliseconds of a time with a unit; a bare number is seconds.
pub(crate) fn duration_ms(text: &str) -> Result<u64, String> {
    let time = text.parse().map(Duration::from_secs).or_else(|_| humantime::parse_duration(text));
    let ms = time.ok().and_then(|time| u64::try_from(time.as_nanos().div_ceil(1_000_000)).ok());
    if ms.is_some() && text.split(|it: char| !it.is_alphabetic()).any(|unit| unit == "M") {
        crate::output::say(&format!("warning: M in {text} means months; use m for minutes"));
    }
    ms.filter(|ms| *ms > 0)
        .ok_or_else(|| "expected a positive duration such as 90s, 500ms or 2h".to_owned())
}

/// Milliseconds as people write them.
pub(crate) fn shown_ms(ms: u64) -> String {
    const DAY_MS: u64 = 86_400_000;
    // Months and years have no one length, so days are the largest unit. Beside them, parts of a second do not matter.
    let rest = |ms: u64| humantime::format_duration(Duration::from_millis(ms));
    match (ms / DAY_MS, ms % DAY_MS / 1_000 * 1_000) {
        (0, _) => rest(ms).to_string(),
        (days, 0) => format!("{days}day{}", if days == 1 { "" } else { "s" }),
        (days, ms) => format!("{} {}", shown_ms(days * DAY_MS), rest(ms)),
    }
}

pub(super) fn expiry(text: &str) -> Result<Expiry, String> {
    match moment::read(text) {
        Some(at) => Ok(at.into_expiry()),
        None => duration_ms(text).map(Expiry::After).map_err(|mistake| {
            format!("{mistake}, or a timestamp with a time zone, such as 2030-01-31T12:00:00Z")
        }),
    }
}
