//! One key while operations run on it.

use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;

use super::hash::{Hash, Watch};
use super::list::List;
use super::op::{KeyOp, Lifetime, Op, Script, StringOp};
use super::output::{Done, Held, Kind, Output, Trial, ValueError};
use super::record::{Attachment, Datum, Record};
use super::rows::{Fetch, Rows, Subtree, WORK_MAX, node_of};
use super::set::{Draws, Set};
use super::sorted::Sorted;
use super::stream::Stream;
use super::string::{self, Edit};
use super::text::Text;
use super::time::{Expiry, Moment, earlier};
use super::tree::Tree;
use crate::feed::Operation;
use crate::id::{KeyspaceId, Timestamp};
use crate::op::{Key, Value};

/// A key with its value in memory, as far as it was needed.
///
/// - Between two operations, `string` is empty unless the kind is a string, and `trees` are empty
///   unless it is a collection, which has an element that has not expired.
/// - After an error the slot must be dropped, so operations need not undo anything.
pub(crate) struct Slot<'a> {
    rows: Rows<'a>,
    moment: Moment,
    /// None if the key does not exist.
    kind: Option<Kind>,
    string: Text,
    trees: [Tree; 3],
    expires: Option<u64>,
    /// True until the stored value is removed or replaced as a whole.
    is_stored_value: bool,
    /// True if the value is new and nothing was said about its expiry.
    is_fresh: bool,
    /// The mark of a lease. Its timestamp is [`Timestamp::MAX`] from the operation that sets it until the commit.
    attachment: Option<Attachment>,
    /// The default TTL of the keyspace; known only where a leader tries operations.
    pub(crate) default_ttl_ms: Option<u64>,
    /// The size of the stored value, even if it has expired.
    stored_size: Option<u64>,
    /// The timestamp of the stored row; known only where operations are tried, and are not stored.
    pub(crate) version: Timestamp,
    /// False only while an entry of an old level is applied.
    pub(crate) chunks_strings: bool,
    watch: Watch,
    draws: Draws,
    /// The changes so far, if a feed wants them.
    journal: Option<Journal>,
}

/// A slot between two operations, without its source of rows. It cannot be stored any more.
#[derive(Clone, Debug)]
pub(super) struct Parked {
    kind: Option<Kind>,
    string: Text,
    trees: [Tree; 3],
    expires: Option<u64>,
    is_fresh: bool,
    watch: Watch,
    draws: Draws,
    generation: u64,
    work_left: u64,
}

impl Parked {
    /// The slot at a later moment.
    pub(super) fn resume(
        self,
        keyspace: KeyspaceId,
        fetch: Fetch<'_>,
        moment: Moment,
    ) -> Result<Slot<'_>, ValueError> {
        let Self { kind, string, trees, expires, is_fresh, watch, draws, generation, work_left } =
            self;
        let empty: Slot<'_> = Slot::open((keyspace, None), fetch, moment, work_left)?;
        let mut slot = Slot { kind, string, trees, expires, is_fresh, watch, draws, ..empty };
        slot.rows.generation = generation;
        slot.advance(moment).map(|()| slot)
    }
}

/// The operations that have changed a key.
struct Journal {
    operations: Vec<Operation>,
    /// True if the key has existed behind the last of them.
    exists: bool,
}

/// The rows that a slot has made.
#[derive(Default)]
pub(crate) struct Saved {
    /// The row of the key; none removes it.
    pub(crate) head: Option<Datum>,
    /// The generation of all nodes.
    pub(crate) generation: u64,
    pub(crate) nodes: Vec<(u64, Option<Bytes>)>,
    /// Subtrees that the sweep must remove.
    pub(crate) garbage: Vec<Subtree>,
    /// Bytes of the rows that `nodes` replaces, about.
    pub(crate) freed: u64,
}

impl Saved {
    /// A node of the new head. No view shows those that were just made.
    pub(crate) fn node(&self, row: &Key, stored: Fetch<'_>) -> Option<Bytes> {
        let node: u64 = node_of(row);
        let made = self.nodes.iter().rfind(|(number, _)| *number == node);
        made.map_or_else(|| stored(row), |(_, content)| content.clone())
    }
}

impl<'a> Slot<'a> {
    /// Opens a key whose row holds `head`.
    pub(crate) fn open(
        (keyspace, head): (KeyspaceId, Option<Datum>),
        fetch: Fetch<'a>,
        moment: Moment,
        work_left: u64,
    ) -> Result<Self, ValueError> {
        let (written, garbage) = Default::default();
        let rows = Rows {
            fetch,
            keyspace,
            generation: 0,
            last_node: 0,
            work_left,
            is_changed: false,
            written,
            garbage,
            freed: 0,
        };
        let end = head.as_ref().and_then(Datum::end);
        let is_chunked: bool = head.as_ref().is_some_and(Datum::is_chunked);
        let mut slot = Self {
            rows,
            moment,
            kind: head.as_ref().map(Datum::kind),
            string: Text::default(),
            trees: Default::default(),
            expires: None,
            is_stored_value: head.is_some(),
            is_fresh: false,
            attachment: None,
            default_ttl_ms: None,
            stored_size: None,
            version: Timestamp(0),
            chunks_strings: true,
            watch: Watch::default(),
            draws: Draws::new(moment.at),
            journal: None,
        };
        match head {
            None => {}
            Some(Datum::String(string)) => slot.string = Text::Whole(string),
            Some(Datum::Record(record)) => slot.read(record, is_chunked)?,
        }
        slot.stored_size = slot.size();
        if end.is_some_and(|end| moment.has_reached(end)) && !planted!(ExpiryWaitsForSweep) {
            slot.clear();
            slot.rows.is_changed = false;
        } else {
            slot.watch.until = end;
        }
        Ok(slot)
    }

    fn read(&mut self, mut record: Record, is_chunked: bool) -> Result<(), ValueError> {
        self.expires = record.expires;
        self.attachment = record.attachment;
        (self.rows.generation, self.rows.last_node) = (record.generation, record.last_node);
        if record.kind == Kind::String {
            self.string =
                if is_chunked { Text::of_root(record.body)? } else { Text::Whole(record.body) };
            return Ok(());
        }
        for tree in &mut self.trees {
            *tree = Tree::decode(&mut record.body).ok_or_else(ValueError::broken)?;
        }
        Ok(())
    }

    /// Opens a key as the `earlier` updates of a transaction leave it at a moment.
    pub(crate) fn behind(
        earlier: &Script,
        stored: (KeyspaceId, Option<Datum>),
        fetch: Fetch<'a>,
        now: Moment,
    ) -> Result<Self, ValueError> {
        let first: Option<Moment> = earlier.steps.first().map(|(first, _)| *first);
        let mut slot: Self = Self::open(stored, fetch, first.unwrap_or(now), WORK_MAX)?;
        if first.is_none() {
            return Ok(slot);
        }
        slot.replay(earlier)?;
        slot.advance(now).map(|()| slot)
    }

    /// Runs operations whose rows are not stored.
    pub(crate) fn try_out(&mut self, ops: &[Op], moment: Option<Moment>) -> Trial {
        let before: Option<Held> = (!self.exists()).then_some(Held::Nothing);
        let result = ops.iter().try_fold(Output::None, |_, op| self.run(op));
        let result = result.and_then(|output| self.count_string().map(|()| output));
        let is_update: bool = result.is_ok() && ops.iter().any(Op::is_update);
        let after: Option<Held> = if is_update { Some(self.held()) } else { before };
        Trial { done: Done { moment, result }, after, work: WORK_MAX - self.work_left() }
    }

    /// Keeps the slot behind a trial that has succeeded. Apply counts only the last string as work.
    pub(super) fn park(self) -> Parked {
        let Self { rows, kind, string, trees, expires, is_fresh, watch, draws, .. } = self;
        let (generation, work_left) = (rows.generation, rows.work_left + string.unsaved_bytes());
        Parked { kind, string, trees, expires, is_fresh, watch, draws, generation, work_left }
    }

    /// Runs the updates of a transaction, each at its moment.
    pub(crate) fn replay(&mut self, script: &Script) -> Result<(), ValueError> {
        for (moment, op) in &script.steps {
            self.advance(*moment)?;
            self.run(op)?;
        }
        Ok(())
    }

    /// Carries out the write of a transaction: its script, or else a put or delete.
    pub(crate) fn commit(
        &mut self,
        value: Option<Value>,
        script: Option<&Script>,
    ) -> Result<(), ValueError> {
        if let Some(script) = script {
            self.replay(script)?;
            return self.count_string();
        }
        self.clear();
        value.map_or(Ok(()), |Value::String(value)| self.replace(value, Lifetime::Default))
    }

    /// Goes on at a later moment.
    pub(crate) fn advance(&mut self, moment: Moment) -> Result<(), ValueError> {
        self.moment = moment;
        let has_ended = self.expires.is_some_and(|end| moment.has_reached(end));
        if has_ended || (self.kind == Some(Kind::Hash) && self.hash().is_empty()?) {
            self.clear();
            self.note([Operation::Expired]);
        }
        Ok(())
    }

    /// Counts the string as work, as the row of a transaction does.
    pub(crate) fn count_string(&mut self) -> Result<(), ValueError> {
        self.rows.spend(self.string.unsaved_bytes() as usize)
    }

    /// Begins to note the changes of a key that was just opened. The first one is its expiry, if no sweep has told it.
    pub(crate) fn keep_journal(&mut self) {
        let has_expired: bool =
            self.stored_size.is_some() && !self.exists() && !planted!(WriteHidesExpiry);
        let operations: Vec<Operation> = Vec::from_iter(has_expired.then_some(Operation::Expired));
        self.journal = Some(Journal { operations, exists: self.exists() });
    }

    fn note(&mut self, operations: impl IntoIterator<Item = Operation>) {
        if let Some(journal) = &mut self.journal {
            journal.operations.extend(operations);
            journal.exists = self.kind.is_some();
        }
    }

    /// The changes, if there are any. A plain put or delete is no typed operation, and shows only by its effect.
    pub(crate) fn take_journal(&mut self) -> Option<Vec<Operation>> {
        let Journal { mut operations, exists } = self.journal.take()?;
        if operations.last().is_none_or(|last| *last == Operation::Expired) {
            operations.extend(if self.exists() {
                Some(Operation::Set)
            } else {
                exists.then_some(Operation::Delete)
            });
        }
        Some(operations)
    }

    /// Runs an operation.
    pub(crate) fn run(&mut self, op: &Op) -> Result<Output, ValueError> {
        if self.journal.is_none() {
            return self.carry_out(op);
        }
        let was_changed: bool = mem::take(&mut self.rows.is_changed);
        let output: Output = self.carry_out(op)?;
        if self.rows.is_changed {
            self.note(Operation::of(op, self.exists()));
        }
        self.rows.is_changed |= was_changed;
        Ok(output)
    }

    fn carry_out(&mut self, op: &Op) -> Result<Output, ValueError> {
        op.check()?;
        let kind = match op {
            Op::Key(op) => return self.on_key(op),
            Op::String(op) => return self.on_string(op),
            Op::List(_) => Kind::List,
            Op::Set(_) => Kind::Set,
            Op::Sorted(_) => Kind::SortedSet,
            Op::Hash(_) => Kind::Hash,
            Op::Stream(_) => Kind::Stream,
        };
        self.expect(kind)?;
        let Self { rows, trees, draws, .. } = self;
        let output = match (op, trees) {
            (Op::List(op), pieces) => List { rows, pieces }.run(op),
            (Op::Set(op), [members, ..]) => {
                Set { rows, members, draws, now: self.moment.at }.run(op)
            }
            (Op::Sorted(op), [by_name, by_score, _]) => Sorted { rows, by_name, by_score }.run(op),
            (Op::Stream(op), [cells, ..]) => {
                Stream { rows, cells, now_ms: self.moment.at.millis() }.run(op)
            }
            (Op::Hash(op), _) => self.hash().run(op),
            (Op::Key(_) | Op::String(_), _) => unreachable!("they have returned"),
        }?;
        let is_empty = match kind == Kind::Hash {
            true => self.hash().is_empty()?,
            false => self.trees.iter().all(|tree| tree.len() == 0),
        };
        if !is_empty {
            self.is_fresh |= self.kind.replace(kind).is_none();
        } else if self.exists() {
            self.clear();
        }
        Ok(output)
    }

    /// Random fields of a hash, as [`SetOp::Random`](super::SetOp::Random) picks members.
    pub(crate) fn random_fields(&mut self, count: i64, seed: u64) -> Result<Output, ValueError> {
        self.expect(Kind::Hash)?;
        self.hash().random_fields(count, Draws::new(Timestamp(seed)))
    }

    fn hash(&mut self) -> Hash<'_, 'a> {
        let [fields, expiries, _] = &mut self.trees;
        Hash { rows: &mut self.rows, fields, expiries, moment: self.moment, watch: &mut self.watch }
    }

    fn on_key(&mut self, op: &KeyOp) -> Result<Output, ValueError> {
        Ok(match op {
            KeyOp::Kind => self.kind.map_or(Output::None, Output::Kind),
            KeyOp::Claim => Output::None,
            KeyOp::Describe | KeyOp::DescribeAttachment => {
                let has_expiries = self.kind == Some(Kind::Hash) && self.trees[1].len() > 0;
                let mut facts = alloc::vec![
                    self.exists().into(),
                    self.version.0,
                    self.size().unwrap_or(0),
                    has_expiries.into(),
                ];
                if *op == KeyOp::DescribeAttachment {
                    facts.push(self.attachment.map_or(0, |mark| mark.at.0));
                    facts.push(self.attachment.is_some_and(|mark| mark.is_sticky).into());
                }
                Output::Ints(facts.into_iter().map(u64::cast_signed).collect())
            }
            KeyOp::Attach { is_sticky } => {
                if self.exists() {
                    self.attachment =
                        Some(Attachment { at: Timestamp::MAX, is_sticky: *is_sticky });
                    self.is_fresh &= !is_sticky;
                    self.rows.is_changed = true;
                }
                self.exists().into()
            }
            KeyOp::DefaultTtl => self.default_ttl_ms.map_or(Output::None, Output::from),
            KeyOp::ApplyDefaultTtl(ms) => {
                if self.is_fresh {
                    self.end_at(Some(self.moment.resolve(Expiry::After(*ms))?));
                }
                Output::None
            }
            KeyOp::Delete => self.delete().into(),
            KeyOp::Expire(expiry, when) => {
                let end = self.moment.resolve(*expiry)?;
                let is_set = self.exists() && when.allows_expiry(self.expires, end);
                if is_set {
                    self.end_at(Some(end));
                }
                is_set.into()
            }
            KeyOp::Persist => {
                let had_one = self.expires.is_some();
                self.end_at(None);
                planted!(PersistAlwaysWrites, self.rows.is_changed |= self.exists());
                had_one.into()
            }
            KeyOp::Ttl | KeyOp::ExpiresAt if !self.exists() => Output::Int(-2),
            KeyOp::Ttl => Output::Int(self.moment.left(self.expires)),
            KeyOp::ExpiresAt => Output::Int(self.expires.map_or(-1, u64::cast_signed)),
        })
    }

    fn on_string(&mut self, op: &StringOp) -> Result<Output, ValueError> {
        if !matches!(op, StringOp::Set(..)) {
            self.expect(Kind::String)?;
        }
        self.rows.spend(self.string.base_work())?;
        let exists: bool = self.exists();
        let (output, edit): (Output, Edit) = if let StringOp::Set(_, only, _) = op {
            (only.allows(exists).into(), Edit::None)
        } else {
            string::run(op, (&mut self.string, exists), &mut self.rows)?
        };
        match (op, edit) {
            (_, Edit::Write(start, part)) => {
                // At once, or each further update of the transaction would copy the whole string.
                if self.chunks_strings {
                    self.string.split(&mut self.rows)?;
                }
                self.string.write(&mut self.rows, start, &part)?;
                self.is_fresh |= self.kind.replace(Kind::String).is_none();
            }
            (_, Edit::Replace(new)) => self.replace(new, Lifetime::Keep)?,
            (StringOp::Set(value, only, lifetime) | StringOp::Swap(value, only, lifetime), _)
                if only.allows(exists) =>
            {
                self.replace(value.clone(), *lifetime)?;
            }
            (StringOp::Renew(expiry), _) if exists => {
                self.end_at(Some(self.moment.resolve(*expiry)?));
            }
            (StringOp::Take, _) => _ = self.delete(),
            (_, Edit::None) => {}
        }
        Ok(output)
    }

    fn expect(&self, wanted: Kind) -> Result<(), ValueError> {
        let other = self.kind.filter(|kind| *kind != wanted);
        other.map_or(Ok(()), |found| Err(ValueError::wrong_type(found, wanted)))
    }

    pub(crate) fn exists(&self) -> bool {
        self.kind.is_some()
    }

    /// The string, if the key exists.
    pub(crate) fn string(&mut self) -> Result<Option<Bytes>, ValueError> {
        self.expect(Kind::String)?;
        self.exists().then(|| self.string.read(&mut self.rows, 0..u64::MAX)).transpose()
    }

    /// Replaces a value of any type by a string.
    pub(crate) fn replace(&mut self, string: Bytes, lifetime: Lifetime) -> Result<(), ValueError> {
        string::check_size(string.len())?;
        let (end, is_fresh) = match lifetime {
            Lifetime::Default => (self.expires.filter(|_| planted!(PutKeepsExpiry)), true),
            Lifetime::Keep => (self.expires, self.is_fresh || !self.exists()),
            Lifetime::Until(expiry) => (Some(self.moment.resolve(expiry)?), false),
        };
        let mut attachment = self.attachment.filter(|_| lifetime == Lifetime::Keep);
        planted!(UpdateDropsAttachment, attachment = None);
        planted!(PutKeepsAttachment, attachment = self.attachment);
        self.clear();
        self.attachment = attachment;
        (self.kind, self.string) = (Some(Kind::String), Text::Whole(string));
        self.end_at(end);
        self.is_fresh = is_fresh;
        Ok(())
    }

    /// Removes the key, and returns whether it existed.
    pub(crate) fn delete(&mut self) -> bool {
        let existed = self.exists();
        if existed {
            self.clear();
        }
        existed
    }

    /// Removes the key, which counts as a change even if it did not exist.
    pub(crate) fn clear(&mut self) {
        if !(planted!(RemovedHashKeepsFields) && self.kind == Some(Kind::Hash)) {
            mem::take(&mut self.trees).into_iter().for_each(|tree| tree.discard(&mut self.rows));
        }
        mem::take(&mut self.string).discard(&mut self.rows);
        (self.kind, self.expires, self.is_fresh, self.is_stored_value) = (None, None, false, false);
        self.attachment = None;
        self.rows.is_changed = true;
    }

    fn end_at(&mut self, end: Option<u64>) {
        self.rows.is_changed |= mem::replace(&mut self.expires, end) != end;
        self.is_fresh = false;
        if end.is_some_and(|end| self.moment.has_reached(end)) {
            self.clear();
        }
    }

    /// Gives a new value the default lifetime of its keyspace.
    pub(crate) fn default_to(&mut self, ttl_ms: u64, from: Moment) {
        if self.is_fresh {
            self.expires = earlier(self.expires, from.resolve(Expiry::After(ttl_ms)).ok());
        }
    }

    /// Keeps a new value from getting its keyspace's default TTL.
    pub(crate) fn skip_default_ttl(&mut self) {
        self.is_fresh = false;
    }

    /// Dates a new attachment of a key that has changed, or drops one that does not outlast the change.
    pub(crate) fn settle_attachment(&mut self, commit_ts: Timestamp, is_sweep: bool) {
        let Some(Attachment { at, is_sticky }) = self.attachment else { return };
        let mut lasts = is_sticky || is_sweep;
        if at == Timestamp::MAX {
            // Only a hash changes without a write. For other types the version says the same as a plain mark.
            lasts = is_sticky || self.kind == Some(Kind::Hash);
        }
        planted!(FieldSweepDropsAttachment, lasts &= !is_sweep);
        self.attachment = lasts.then_some(Attachment { at: at.min(commit_ts), is_sticky });
    }

    /// Removes the key if it has expired, or else up to so many fields that have.
    pub(crate) fn purge(&mut self, count_max: u64) -> Result<(), ValueError> {
        self.rows.is_changed = true;
        if self.kind != Some(Kind::Hash) {
            return Ok(());
        }
        self.note([Operation::HashExpired]);
        self.hash().purge(count_max)
    }

    fn held(&self) -> Held {
        match (self.kind, &self.string) {
            (None, _) => Held::Nothing,
            (Some(Kind::String), Text::Whole(string)) => Held::String(string.clone()),
            (Some(kind), _) => Held::Collection(kind),
        }
    }

    fn size(&self) -> Option<u64> {
        self.kind.map(|_| self.string.len() + self.trees.iter().map(Tree::bytes).sum::<u64>())
    }

    /// Bytes of the stored value and of the present one; none if there is none.
    pub(crate) fn sizes(&self) -> [Option<u64>; 2] {
        [self.stored_size, self.size()]
    }

    /// The length of the string; zero for any other type.
    pub(crate) fn string_bytes(&self) -> u64 {
        self.string.len()
    }

    /// [`Slot::sizes`] as a keyspace counts them: with the key, and zero if there is no value.
    pub(crate) fn sizes_with(&self, key: &Key) -> [u64; 2] {
        self.sizes().map(|size| size.map_or(0, |size| size + key.bytes.len() as u64))
    }

    /// The first millisecond in which something that the operations have seen is gone.
    pub(crate) fn until(&self) -> Option<u64> {
        self.watch.until
    }

    /// Replaces the mark of a chunked string in a trial by its bytes, which is no work of the trial.
    pub(crate) fn fill_in(&mut self, trial: &mut Trial) -> Result<(), ValueError> {
        if trial.after == Some(Held::Collection(Kind::String)) {
            self.rows.work_left = u64::MAX;
            trial.after = self.string()?.map(Held::String);
        }
        Ok(())
    }

    pub(crate) fn work_left(&self) -> u64 {
        self.rows.work_left
    }

    pub(crate) fn is_changed(&self) -> bool {
        self.rows.is_changed
    }

    /// Makes the rows. A key that gets its first node takes the generation behind `last_generation`.
    pub(crate) fn save(mut self, last_generation: &mut u64) -> Result<Saved, ValueError> {
        self.rows.work_left = u64::MAX;
        // The string has only now outgrown one row, or only its TTL has changed.
        if self.is_stored_value && self.chunks_strings {
            self.string.split(&mut self.rows)?;
        }
        let (first_field, last_field) = match self.kind == Some(Kind::Hash) {
            true => self.hash().expiry_span()?,
            false => (None, None),
        };
        let Self { mut rows, string, trees, expires, attachment, .. } = self;
        let head = self.kind.map(|kind| {
            let chunks: Option<Tree> = match string {
                Text::Whole(string) if kind == Kind::String && attachment.is_some() => {
                    return Datum::Record(Record {
                        attachment,
                        ..Record::new(kind, expires, string)
                    });
                }
                Text::Whole(string) if kind == Kind::String => {
                    return Datum::of_string(string, expires);
                }
                Text::Whole(_) => None,
                Text::Chunks(tree, _) => Some(tree),
            };
            let mut body: Vec<u8> = Vec::with_capacity(1_024);
            match chunks {
                Some(tree) => tree.save(&mut rows, &mut body),
                None => trees.into_iter().for_each(|tree| tree.save(&mut rows, &mut body)),
            }
            if rows.generation == 0 && rows.last_node > 0 {
                rows.generation = *last_generation + 1;
                *last_generation += u64::from(!planted!(GenerationUsedAgain));
            }
            let (generation, last_node, body) = (rows.generation, rows.last_node, body.into());
            Datum::Record(Record {
                kind,
                expires,
                first_field,
                last_field,
                generation,
                last_node,
                body,
                attachment,
            })
        });
        let Rows { generation, written: nodes, garbage, freed, .. } = rows;
        Ok(Saved { head, generation, nodes, garbage, freed })
    }
}
