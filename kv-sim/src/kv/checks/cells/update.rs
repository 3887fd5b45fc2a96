//! The check of a client's write on the node that carries it out.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_types::codec;
use kv_types::eventual::{AHEAD_MS_MAX, Action, Effect, Origin};
use kv_types::id::Timestamp;
use kv_types::keyspace::Setting;
use kv_types::op::Key;
use kv_types::values::{ErrorKind, KeyOp, Kind, Lifetime, Only, Op, Output, StringOp};
use xxhash_rust::xxh3::xxh3_64;

use super::disk::Disk;
use super::state::{Content, Part, Sibling, State, seen_by};
use crate::kv::checks::plain::{self, Plain};

/// The limit of a value in the guide, and more than a write adds to a cell beside its arguments.
const CELL_BYTES_MAX: usize = 1 << 20;
const OVERHEAD_BYTES: usize = 128;

/// A write that was applied.
#[derive(Debug)]
pub(super) struct Update<'a> {
    pub(super) key: &'a Key,
    pub(super) origin: &'a Origin,
    pub(super) now_ms: u64,
    pub(super) result: Result<Effect, ErrorKind>,
    pub(super) action: &'a Action,
    pub(super) before: State,
    pub(super) after: State,
}

type Verdict = Result<(), &'static str>;

fn demand(holds: bool, mistake: &'static str) -> Verdict {
    if holds { Ok(()) } else { Err(mistake) }
}

impl Update<'_> {
    pub(super) fn check(&self, disk: &Disk) -> Verdict {
        let (progress, bytes) = (disk.summary.progress, disk.bytes(self.key).len());
        let keyspace = disk.summary.catalog.get(self.key.keyspace).ok_or("the keyspace is gone")?;
        demand(progress.round > 0, "the store has no garbage collection round")?;
        demand(
            self.result.is_ok() || self.after == self.before,
            "a rejected write changed the key",
        )?;
        if self.result == Err(ErrorKind::TooLarge) {
            return demand(
                bytes + codec::encoded_bytes(self.action) + OVERHEAD_BYTES > CELL_BYTES_MAX,
                "a value within the size limit was rejected",
            );
        }
        demand(bytes <= CELL_BYTES_MAX, "the value is too large")?;
        demand(
            self.result.iter().all(|effect| effect.version == self.after.newest()),
            "the wrong version is returned",
        )?;
        let old: State = self.before.behind(progress.horizon).expired(self.now_ms, progress.round);
        let ttl_ms: Option<u64> = keyspace.setting(Setting::DefaultTtlMs);
        match self.action {
            Action::Run(op) if !keyspace.has_siblings() => {
                self.check_parts(&old, op, ttl_ms, progress.round)
            }
            _ => self.check_siblings(&old, ttl_ms, progress.round),
        }
    }

    /// Checks the result, and returns the value that the operation has to leave.
    fn run(&self, old: &State, op: &Op, ttl_ms: Option<u64>) -> Result<Plain, &'static str> {
        let (result, value) = old.value().run(op, Timestamp::at_millis(self.now_ms).into(), ttl_ms);
        let told: Result<Output, ErrorKind> = self.result.clone().map(|effect| effect.output);
        demand(told == result, "the result is wrong").map(|()| value)
    }

    fn check_parts(&self, old: &State, op: &Op, ttl_ms: Option<u64>, round: u64) -> Verdict {
        let Origin { client, sequence, seen, .. } = *self.origin;
        if old.listed().contains_key(&(client, sequence)) {
            self.run(old, &Op::String(StringOp::Add(0)), None)?;
            return demand(self.result.is_err() || self.after == *old, "a retry was applied again");
        }
        let (value, kind): (Plain, Option<Kind>) = (self.run(old, op, ttl_ms)?, old.value().kind);
        let written: Vec<Part> = match (op, plain::edits(op)) {
            _ if self.result.is_err() => return Ok(()),
            (Op::Key(KeyOp::Expire(..) | KeyOp::Persist), _) if kind.is_none() => {
                return demand(self.after == *old, "a missing key has changed");
            }
            (Op::Key(KeyOp::Expire(..) | KeyOp::Persist), _) => vec![Part::Expiry],
            (Op::String(StringOp::Add(_)), _) => Vec::new(),
            (_, Some((kind, edits))) => {
                edits.into_iter().map(|(name, _)| part_of(kind, name)).collect()
            }
            (_, None) => vec![Part::Whole],
        };
        // A removal may uncover the elements of another type.
        let is_mixed: bool = op.needs_no_room()
            && self.after.elements().iter().any(|element| Some(element.1) != kind);
        demand(is_mixed || self.after.value().at(self.now_ms) == value, "the value is wrong")?;
        demand(self.after.covers(old, 0), "an earlier write is forgotten")?;
        let seen: Timestamp =
            if seen.millis() < self.now_ms + AHEAD_MS_MAX { seen } else { Timestamp(0) };
        let (version, last) =
            (self.after.newest(), old.newest().max(seen).max(Timestamp::at_millis(self.now_ms)));
        demand(
            version > last && version.millis() <= last.millis() + 1,
            "the version is not just above the time, the key and the client",
        )?;
        // Even a write that changes no value here must win against those that the node has not seen.
        let is_new = |(at, content): &(Timestamp, Content)| {
            *at == version && !matches!(content, Content::Gone(of) if *of != round)
        };
        demand(
            written.iter().all(|part| self.after.parts.get(part).is_some_and(is_new)),
            "a part is not written",
        )?;
        let is_in_order = |(part, write): (&Part, &(Timestamp, Content))| {
            written.contains(part)
                || old.parts.get(part) == Some(write)
                || (*part == Part::Expiry && !op.needs_no_room())
        };
        demand(self.after.parts.iter().all(is_in_order), "another part is written")
    }

    fn check_siblings(&self, old: &State, ttl_ms: Option<u64>, round: u64) -> Verdict {
        let delete = Op::Key(KeyOp::Delete);
        let (seen, op): (BTreeMap<u64, u64>, Op) = match self.action {
            Action::Resolve(token, value)
                if codec::encode(token) == self.token(&seen_by(token)) =>
            {
                (
                    seen_by(token),
                    value.clone().map_or(delete, |value| plain::put(value, Lifetime::Default)),
                )
            }
            Action::Run(op @ Op::String(StringOp::Set(_, Only::Always, _))) => {
                (BTreeMap::new(), op.clone())
            }
            Action::Run(Op::Key(KeyOp::Delete)) => (old.token(), delete),
            _ => {
                return demand(
                    self.result == Err(ErrorKind::Invalid),
                    "the operation does not apply to these siblings",
                );
            }
        };
        let (value, mut change): (Plain, State) = (self.run(old, &op, ttl_ms)?, State::default());
        let news = seen.into_iter().filter(|(actor, number)| {
            old.replaced.get(actor).is_none_or(|(last, _)| last < number)
        });
        change.replaced = news.map(|(actor, number)| (actor, (number, round))).collect();
        if let Some(string) = value.string() {
            let name = self
                .after
                .siblings
                .keys()
                .find(|(actor, number)| old.token().get(actor) < Some(number));
            change.siblings.insert(
                *name.ok_or("the value is missing")?,
                Sibling::Live(string.clone(), value.end),
            );
        }
        demand(
            self.after == old.join(&change, 0),
            "the replaced siblings differ from those that the client read",
        )
    }

    /// The encoded token of this key for some writes.
    fn token(&self, seen: &BTreeMap<u64, u64>) -> Vec<u8> {
        codec::encode(&(seen, xxh3_64(&codec::encode(&(self.key, seen))) as u32))
    }
}

fn part_of(kind: Kind, name: Bytes) -> Part {
    match kind {
        Kind::Set => Part::Member(name),
        Kind::Hash => Part::Field(name),
        _ => Part::Scored(name),
    }
}
