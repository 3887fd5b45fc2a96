//! Operations on a cell.
//!
//! Results and errors come from the code of strict keyspaces, which runs on a copy of the value. This
//! file only turns a cell into such a value, and an operation into parts.

use alloc::string::ToString as _;
use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::cell::{AHEAD_MS_MAX, CELL_BYTES_MAX, Cell, Content, Part};
use super::counter::Origin;
use super::siblings::Token;
use crate::codec;
use crate::id::{KeyspaceId, NodeId, Timestamp};
use crate::op::Key;
use crate::values::{
    ELEMENTS_MAX, ErrorKind, Expiry, HashOp, Head, KeyOp, Kind, Lifetime, Moment, Number, Only, Op,
    Output, SetOp, Slot, SortedOp, StringOp, ValueError, When,
};

/// The lowest bits of a version, which name its node, so that two nodes hardly make the same one.
const NODE_MASK: u64 = 0xff;

/// An operation on a key of an eventual keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Any read, or an update that can merge.
    Run(Op),
    /// Reads all siblings (`Items`), and their token.
    Siblings,
    /// Replaces the siblings of a token by a value, or by nothing.
    Resolve(Token, Option<Bytes>),
}

/// The result of an action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Effect {
    /// The result, by the cell as this node knows it.
    pub output: Output,
    /// The newest version of the cell afterwards.
    pub version: Timestamp,
    /// The token, if siblings were read.
    pub token: Option<Token>,
}

/// The circumstances of a write.
#[derive(Clone, Debug, Default)]
pub struct Author {
    /// The node.
    pub node: NodeId,
    /// The identity of its store, which has all that was ever written under it.
    pub actor: u64,
    /// A number that grows with each write of the actor.
    pub number: u64,
    /// The round.
    pub round: u64,
    /// The time, in milliseconds since 1970.
    pub now_ms: u64,
    /// The default lifetime in the keyspace.
    pub ttl_ms: Option<u64>,
    /// True if the keyspace keeps siblings.
    pub has_siblings: bool,
}

impl Author {
    /// The hybrid clock: a version above the time, the cell, and all that the client has seen.
    fn version(&self, cell: &Cell, origin: &Origin) -> Timestamp {
        let now = Timestamp::at_millis(self.now_ms);
        let seen = Some(origin.seen).filter(|seen| seen.millis() < self.now_ms + AHEAD_MS_MAX);
        let last = if planted!(WallClockAsVersion) {
            now
        } else {
            now.max(cell.newest()).max(seen.unwrap_or(now))
        };
        Timestamp((last.0 | NODE_MASK).saturating_add(1 + (self.node.0 & NODE_MASK)))
    }

    fn end(&self, lifetime: Lifetime, old: Option<u64>) -> Result<Option<u64>, ValueError> {
        let expiry = match lifetime {
            Lifetime::Default => self.ttl_ms.map(Expiry::After),
            Lifetime::Keep => old.map(Expiry::At),
            Lifetime::Until(expiry) => Some(expiry),
        };
        expiry.map(|it| Moment::from(Timestamp::at_millis(self.now_ms)).resolve(it)).transpose()
    }
}

fn too_large() -> ValueError {
    let text = format!(
        "a value of an eventual keyspace has at most {CELL_BYTES_MAX} bytes, with all elements or siblings"
    );
    ErrorKind::TooLarge.because(text)
}

impl Action {
    /// Returns whether the action may change its key.
    pub fn is_update(&self) -> bool {
        matches!(self, Self::Resolve(..)) || matches!(self, Self::Run(op) if op.is_update())
    }

    #[doc(hidden)]
    pub fn needs_no_room(&self) -> bool {
        matches!(self, Self::Resolve(_, None))
            || matches!(self, Self::Run(op) if op.needs_no_room())
    }

    /// Checks the arguments, which depend on no state.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), ValueError> {
        if let Self::Run(op) = self {
            op.check()?;
        }
        if codec::encoded_bytes(self) > CELL_BYTES_MAX { Err(too_large()) } else { Ok(()) }
    }

    /// The error for an update that no two nodes could carry out side by side.
    pub fn cannot_merge() -> ValueError {
        ErrorKind::Invalid.because(
            "this operation needs a strict keyspace; an eventual one supports put, delete, expiry, integer \
             counters, and adding to and removing from sets, hashes and sorted sets, all without conditions",
        )
    }
}

impl Cell {
    /// Carries out a read at a time.
    ///
    /// # Errors
    /// Those of the operation, or a conflict of siblings.
    pub fn read(
        mut self,
        key: &Key,
        action: &Action,
        now: Timestamp,
    ) -> Result<Effect, ValueError> {
        self.expire(now.millis(), 0);
        let (version, values) = (self.newest(), self.siblings.values());
        let Action::Run(op) = action else {
            let output = Output::Items(values.into_iter().cloned().collect());
            return Ok(Effect { output, version, token: Some(self.siblings.token(key)) });
        };
        if let (count @ 2.., Op::String(_)) = (values.len(), op) {
            let text = format!(
                "the key has {count} conflicting values; read its siblings, and resolve them"
            );
            return Err(ErrorKind::Conflict.because(text));
        }
        Ok(Effect { output: self.try_out(op, now)?, version, token: None })
    }

    /// Returns true if there is neither a value nor a delete of the whole key, so that another node may have a value.
    #[doc(hidden)]
    pub fn is_blank(&self) -> bool {
        !self.parts.contains_key(&Part::Whole) && self.kind().is_none()
    }

    /// Returns false if the key is deleted, or was never written.
    #[doc(hidden)]
    pub fn has_value(&self) -> bool {
        self.kind().is_some()
    }

    /// The description for a listing; none if the key does not exist. Several siblings have no string.
    pub(crate) fn head(mut self, now_ms: u64, string_bytes_max: u32) -> Option<Head> {
        self.expire(if planted!(PageShowsExpiredCell) { 0 } else { now_ms }, 0);
        let (kind, expires) = (self.kind()?, self.end().or_else(|| self.siblings.last_end()));
        let string =
            (kind == Kind::String && self.siblings.values().len() < 2).then(|| self.string());
        let bytes = string.as_ref().map_or_else(|| codec::encoded_bytes(&self), Bytes::len) as u64;
        let string = string.filter(|_| bytes <= string_bytes_max.into());
        Some(Head { kind, expires, has_expiring_fields: false, bytes, string })
    }

    /// Carries out an update. After an error the cell must be dropped.
    pub(crate) fn update(
        &mut self,
        key: &Key,
        action: &Action,
        (author, origin): (&Author, &Origin),
    ) -> Result<Effect, ValueError> {
        self.expire(author.now_ms, author.round);
        let output = match action {
            Action::Run(op) if !author.has_siblings => self.update_parts(op, author, origin)?,
            Action::Run(_) | Action::Siblings | Action::Resolve(..) => {
                self.update_siblings(key, action, author)?
            }
        };
        // Each removal leaves a tombstone, so it cannot be free of all limits either.
        if codec::encoded_bytes(self) > CELL_BYTES_MAX * if action.needs_no_room() { 4 } else { 1 }
        {
            return Err(too_large());
        }
        Ok(Effect { output, version: self.newest(), token: None })
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "a further operation does not merge by itself"
    )]
    fn update_parts(
        &mut self,
        op: &Op,
        author: &Author,
        origin: &Origin,
    ) -> Result<Output, ValueError> {
        let version = author.version(self, origin);
        let now = Timestamp::at_millis(author.now_ms);
        if self.counter.lists((origin.client, origin.sequence)) {
            return self.try_out(&Op::String(StringOp::Add(0)), now);
        }
        let (existed, gone) = (self.kind().is_some(), || Content::Gone(author.round));
        let remove = |part: fn(Bytes) -> Part, names: &[Bytes]| {
            names.iter().map(|it| (part(it.clone()), gone())).collect()
        };
        // A new value gets the default lifetime.
        let mut lifetime = (!existed && !op.needs_no_room()).then_some(Lifetime::Default);
        let mut parts: Vec<(Part, Content)> = match op {
            Op::String(StringOp::Set(value, Only::Always, given)) => {
                lifetime = lifetime.filter(|_| *given == Lifetime::Keep).or(Some(*given));
                vec![(Part::Whole, Content::Bytes(value.clone()))]
            }
            Op::String(StringOp::Add(_)) => Vec::new(),
            Op::Key(KeyOp::Expire(..) | KeyOp::Persist) if !existed => return Ok(false.into()),
            Op::Key(KeyOp::Expire(expiry, When::Always)) => {
                lifetime = Some(Lifetime::Until(*expiry));
                Vec::new()
            }
            Op::Key(KeyOp::Persist) => vec![(Part::Expiry, gone())],
            // A tombstone is written even for what this node has not seen.
            Op::Key(KeyOp::Delete) => vec![(Part::Whole, gone())],
            Op::Set(SetOp::Remove(names)) => remove(Part::Member, names),
            Op::Hash(HashOp::Remove(_)) if planted!(UnseenFieldStays) && !existed => Vec::new(),
            Op::Hash(HashOp::Remove(names)) => remove(Part::Field, names),
            Op::Sorted(SortedOp::Remove(names)) => remove(Part::Scored, names),
            Op::Set(SetOp::Add(names)) => {
                names.iter().map(|it| (Part::Member(it.clone()), Content::Number(0))).collect()
            }
            Op::Hash(HashOp::Set(fields, Only::Always)) => fields
                .iter()
                .map(|it| (Part::Field(it.0.clone()), Content::Bytes(it.1.clone())))
                .collect(),
            Op::Sorted(SortedOp::Add(members, When::Always)) => members
                .iter()
                .map(|it| (Part::Scored(it.0.clone()), Content::Number(it.1.0.to_bits())))
                .collect(),
            _ => return Err(Action::cannot_merge()),
        };
        let output = self.try_out(op, now)?;
        match lifetime.map(|it| author.end(it, self.end())).transpose()? {
            Some(Some(end)) => parts.push((Part::Expiry, Content::Number(end))),
            Some(None) if self.end().is_some() => parts.push((Part::Expiry, gone())),
            Some(None) | None => {}
        }
        if let Op::String(StringOp::Add(amount)) = op {
            self.counter.add((author.round, author.actor), version, origin, *amount);
        }
        self.write(version, parts);
        Ok(output)
    }

    fn update_siblings(
        &mut self,
        key: &Key,
        action: &Action,
        author: &Author,
    ) -> Result<Output, ValueError> {
        let (existed, all) = (self.kind().is_some(), self.siblings.token(key));
        let (token, value, lifetime) = match action {
            Action::Resolve(token, _) if !token.is_of(key) => {
                return Err(
                    ErrorKind::Invalid.because("the token belongs to another key, or was mistyped")
                );
            }
            Action::Resolve(token, value) => (Some(token), value.as_ref(), Lifetime::Default),
            Action::Run(Op::String(StringOp::Set(value, Only::Always, lifetime))) => {
                // A new value has no expiry to keep.
                let is_new: bool = *lifetime == Lifetime::Keep && !existed;
                (None, Some(value), if is_new { Lifetime::Default } else { *lifetime })
            }
            Action::Run(Op::Key(KeyOp::Delete)) => (Some(&all), None, Lifetime::Default),
            Action::Run(_) | Action::Siblings => {
                return Err(ErrorKind::Invalid
                    .because("a keyspace with siblings supports only put, delete and resolve"));
            }
        };
        let end = author.end(lifetime, self.siblings.last_end())?;
        if let Some(token) = token {
            self.siblings
                .replace(if planted!(TokenCoversUnseen) { &all } else { token }, author.round);
        }
        if let Some(value) = value {
            self.siblings.add((author.actor, author.number), value.clone(), end);
        }
        Ok((existed || value.is_some()).into())
    }

    /// The type. If nodes have written several types side by side, the newest write decides.
    fn kind(&self) -> Option<Kind> {
        let parts =
            self.parts.iter().filter_map(|(part, (version, content))| match (part, content) {
                (Part::Expiry, _) | (_, Content::Gone(_)) => None,
                (Part::Whole, _) => Some((*version, Kind::String)),
                (Part::Member(_), _) => Some((*version, Kind::Set)),
                (Part::Field(_), _) => Some((*version, Kind::Hash)),
                (Part::Scored(_), _) => Some((*version, Kind::SortedSet)),
            });
        let strings =
            self.counter.newest().or_else(|| self.siblings.values().first().map(|_| Timestamp(0)));
        parts.chain(strings.map(|it| (it, Kind::String))).max_by_key(|it| it.0).map(|it| it.1)
    }

    /// The string, with the increments that have come after it.
    fn string(&self) -> Bytes {
        let put: Bytes = match self.parts.get(&Part::Whole) {
            Some((_, Content::Bytes(value))) => value.clone(),
            Some(_) | None => self.siblings.values().pop_first().cloned().unwrap_or_default(),
        };
        if self.counter.newest().is_none() {
            return put;
        }
        let start: i64 = str::from_utf8(&put).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
        start.wrapping_add(self.counter.sum()).to_string().into()
    }

    /// The result that the operation has in a strict keyspace with the same value.
    fn try_out(&self, op: &Op, now: Timestamp) -> Result<Output, ValueError> {
        let (mut no_rows, kind) = (|_: &Key| None, self.kind());
        let mut slot = Slot::open((KeyspaceId::DEFAULT, None), &mut no_rows, now.into(), u64::MAX)?;
        if kind == Some(Kind::String) {
            slot.replace(self.string(), Lifetime::Default)?;
        }
        let (mut members, mut fields, mut scored) = (Vec::new(), Vec::new(), Vec::new());
        for (part, (_, content)) in &self.parts {
            match (kind, part.clone(), content.clone()) {
                (Some(Kind::Set), Part::Member(name), Content::Number(_)) => members.push(name),
                (Some(Kind::Hash), Part::Field(name), Content::Bytes(value)) => {
                    fields.push((name, value))
                }
                (Some(Kind::SortedSet), Part::Scored(name), Content::Number(bits)) => {
                    scored.push((name, Number(f64::from_bits(bits))))
                }
                _ => {}
            }
        }
        let members = members.chunks(ELEMENTS_MAX).map(|it| Op::Set(SetOp::Add(it.into())));
        let fields =
            fields.chunks(ELEMENTS_MAX).map(|it| Op::Hash(HashOp::Set(it.into(), Only::Always)));
        let scored = scored
            .chunks(ELEMENTS_MAX)
            .map(|it| Op::Sorted(SortedOp::Add(it.into(), When::Always)));
        members.chain(fields).chain(scored).try_for_each(|fill| slot.run(&fill).map(drop))?;
        if let Some(end) = self.end().or_else(|| self.siblings.last_end()) {
            slot.run(&Op::Key(KeyOp::Expire(Expiry::At(end), When::Always)))?;
        }
        slot.run(op)
    }
}
