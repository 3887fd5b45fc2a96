//! Handles of lists, sets, sorted sets and hashes.

use bytes::Bytes;
use kv_types::op::Key;
use kv_types::values::{
    Algebra, Compound, End, HashOp, ListOp, Number, Only, Op, SetOp, SortedOp, Span, StreamOp, When,
};

use super::IntoExpiry;
use super::answers::{FieldPage, Ttl};
use super::runner::{Handle, Runner};

/// Byte strings in a row.
#[derive(Clone, Debug)]
pub struct List<R>(pub(crate) Handle<R>);

impl<R: Runner> List<R> {
    /// The number of elements.
    pub fn len(&self) -> R::Reply<u64> {
        self.0.one(Op::List(ListOp::Len))
    }

    /// Adds elements at the back, and returns the length.
    pub fn push_back(&self, values: impl IntoIterator<Item = impl Into<Bytes>>) -> R::Reply<u64> {
        self.0.one(Op::List(ListOp::Push(End::Back, all(values))))
    }

    /// Adds elements at the front, one after the other, and returns the length.
    pub fn push_front(&self, values: impl IntoIterator<Item = impl Into<Bytes>>) -> R::Reply<u64> {
        self.0.one(Op::List(ListOp::Push(End::Front, all(values))))
    }

    /// Removes and returns the first element.
    pub fn pop_front(&self) -> R::Reply<Option<Bytes>> {
        self.0.one(Op::List(ListOp::Pop(End::Front, 1)))
    }

    /// Removes and returns the last element.
    pub fn pop_back(&self) -> R::Reply<Option<Bytes>> {
        self.0.one(Op::List(ListOp::Pop(End::Back, 1)))
    }

    /// Removes and returns up to `count` elements, the outermost first.
    pub fn pop(&self, end: End, count: u64) -> R::Reply<Vec<Bytes>> {
        self.0.one(Op::List(ListOp::Pop(end, count)))
    }

    /// The elements from one index to another; `range(0, -1)` is all.
    pub fn range(&self, first: i64, last: i64) -> R::Reply<Vec<Bytes>> {
        self.0.one(Op::List(ListOp::Range(first, last)))
    }

    /// The element at an index.
    pub fn get(&self, index: i64) -> R::Reply<Option<Bytes>> {
        self.0.one(Op::List(ListOp::Get(index)))
    }

    /// Replaces the element at an index, which must exist.
    pub fn set(&self, index: i64, value: impl Into<Bytes>) -> R::Reply<()> {
        self.0.one(Op::List(ListOp::Set(index, value.into())))
    }

    /// Keeps only the elements from one index to another.
    pub fn trim(&self, first: i64, last: i64) -> R::Reply<()> {
        self.0.one(Op::List(ListOp::Trim(first, last)))
    }

    /// Inserts before the first `pivot`, and returns the length; none if there is no such element.
    pub fn insert_before(
        &self,
        pivot: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> R::Reply<Option<u64>> {
        self.0.one(Op::List(ListOp::Insert {
            side: End::Front,
            pivot: pivot.into(),
            value: value.into(),
        }))
    }

    /// Inserts after the first `pivot`, and returns the length; none if there is no such element.
    pub fn insert_after(
        &self,
        pivot: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> R::Reply<Option<u64>> {
        self.0.one(Op::List(ListOp::Insert {
            side: End::Back,
            pivot: pivot.into(),
            value: value.into(),
        }))
    }

    /// Removes `count` occurrences from the front, or from the back if negative, or all if zero.
    /// Returns their number.
    pub fn remove(&self, value: impl Into<Bytes>, count: i64) -> R::Reply<u64> {
        self.0.one(Op::List(ListOp::Remove(count, value.into())))
    }

    /// The index of the first occurrence.
    pub fn find(&self, value: impl Into<Bytes>) -> R::Reply<Option<u64>> {
        self.0.one(Op::List(ListOp::Find(value.into())))
    }

    /// Moves the element at one end to an end of the list `target`, atomically, and returns it.
    pub fn move_to(&self, from: End, target: impl Into<Bytes>, to: End) -> R::Reply<Option<Bytes>> {
        self.0.several(|key| Compound::move_element((key, from), (Key::new(target), to)))
    }
}

/// Distinct byte strings.
#[derive(Clone, Debug)]
pub struct Set<R>(pub(crate) Handle<R>);

impl<R: Runner> Set<R> {
    /// The number of members.
    pub fn len(&self) -> R::Reply<u64> {
        self.0.one(Op::Set(SetOp::Len))
    }

    /// Adds members, and returns the number of new ones.
    pub fn add(&self, members: impl IntoIterator<Item = impl Into<Bytes>>) -> R::Reply<u64> {
        self.0.one(Op::Set(SetOp::Add(all(members))))
    }

    /// Removes members, and returns the number of those that were there.
    pub fn remove(&self, members: impl IntoIterator<Item = impl Into<Bytes>>) -> R::Reply<u64> {
        self.0.one(Op::Set(SetOp::Remove(all(members))))
    }

    /// Returns true for a member.
    pub fn contains(&self, member: impl Into<Bytes>) -> R::Reply<bool> {
        self.0.one(Op::Set(SetOp::Contains(all([member]))))
    }

    /// All members, in the order of their bytes.
    pub fn members(&self) -> R::Reply<Vec<Bytes>> {
        self.page(None, u64::MAX)
    }

    /// Up to `count` members behind `after`, which is the last one of the page before.
    pub fn page(&self, after: Option<Bytes>, count: u64) -> R::Reply<Vec<Bytes>> {
        self.0.one(Op::Set(SetOp::Members(after, count)))
    }

    /// Up to `count` distinct random members; if negative, so many that may repeat.
    pub fn random(&self, count: i64) -> R::Reply<Vec<Bytes>> {
        self.0.one(Op::Set(SetOp::Random(count)))
    }

    /// Removes and returns up to `count` random members.
    pub fn pop(&self, count: u64) -> R::Reply<Vec<Bytes>> {
        self.0.one(Op::Set(SetOp::Pop(count)))
    }

    /// Moves a member to the set `target`, atomically. Returns true if it was here.
    pub fn move_to(&self, target: impl Into<Bytes>, member: impl Into<Bytes>) -> R::Reply<bool> {
        self.0.several(|key| Compound::move_member(key, member.into(), Key::new(target)))
    }

    /// The members of this set or any other one.
    pub fn union(
        &self,
        others: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> R::Reply<Vec<Bytes>> {
        self.0.several(|key| combined(Algebra::Union, key, others))
    }

    /// The members of this set that all others have.
    pub fn intersection(
        &self,
        others: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> R::Reply<Vec<Bytes>> {
        self.0.several(|key| combined(Algebra::Intersection, key, others))
    }

    /// The members of this set that no other one has.
    pub fn difference(
        &self,
        others: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> R::Reply<Vec<Bytes>> {
        self.0.several(|key| combined(Algebra::Difference, key, others))
    }

    /// Replaces this key by a combination of sets, atomically, and returns its length.
    pub fn store(
        &self,
        algebra: Algebra,
        sources: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> R::Reply<u64> {
        let sources: Vec<Key> = sources.into_iter().map(Key::new).collect();
        self.0.several(|key| Compound::sets(algebra, sources, Some(key)))
    }
}

/// Distinct byte strings in the order of their scores, the lowest at the front.
#[derive(Clone, Debug)]
pub struct SortedSet<R>(pub(crate) Handle<R>);

impl<R: Runner> SortedSet<R> {
    /// The number of members.
    pub fn len(&self) -> R::Reply<u64> {
        self.count(Span::ALL)
    }

    /// Sets the scores of members, and returns the number of new ones.
    pub fn add(&self, members: impl IntoIterator<Item = (impl Into<Bytes>, f64)>) -> R::Reply<u64> {
        self.add_when(members, When::Always)
    }

    /// Sets the scores that meet the condition, and returns the number of new members.
    pub fn add_when(
        &self,
        members: impl IntoIterator<Item = (impl Into<Bytes>, f64)>,
        when: When,
    ) -> R::Reply<u64> {
        let members = members.into_iter().map(|(member, score)| (member.into(), Number(score)));
        self.0.one(Op::Sorted(SortedOp::Add(members.collect(), when)))
    }

    /// Adds to a score, and returns the sum.
    pub fn increment(&self, member: impl Into<Bytes>, step: f64) -> R::Reply<f64> {
        self.0.one(Op::Sorted(SortedOp::Increment(member.into(), Number(step))))
    }

    /// Removes members, and returns the number of those that were there.
    pub fn remove(&self, members: impl IntoIterator<Item = impl Into<Bytes>>) -> R::Reply<u64> {
        self.0.one(Op::Sorted(SortedOp::Remove(all(members))))
    }

    /// The score of a member.
    pub fn score(&self, member: impl Into<Bytes>) -> R::Reply<Option<f64>> {
        self.0.one(Op::Sorted(SortedOp::Score(member.into())))
    }

    /// The number of members between this one and an end.
    pub fn rank(&self, member: impl Into<Bytes>, from: End) -> R::Reply<Option<u64>> {
        self.0.one(Op::Sorted(SortedOp::Rank(member.into(), from)))
    }

    /// The number of members in a span.
    pub fn count(&self, span: Span) -> R::Reply<u64> {
        self.0.one(Op::Sorted(SortedOp::Count(span)))
    }

    /// The members of a span with their scores. Ranks count from the same end as the result.
    pub fn range(&self, span: Span, from: End) -> R::Reply<Vec<(Bytes, f64)>> {
        self.page(span, from, 0, u64::MAX)
    }

    /// Up to `limit` members of a span behind the first `skip`, which cost nothing.
    pub fn page(
        &self,
        span: Span,
        from: End,
        skip: u64,
        limit: u64,
    ) -> R::Reply<Vec<(Bytes, f64)>> {
        self.0.one(Op::Sorted(SortedOp::Range { span, from, skip, limit }))
    }

    /// Removes the members of a span, and returns their number.
    pub fn remove_range(&self, span: Span) -> R::Reply<u64> {
        self.0.one(Op::Sorted(SortedOp::RemoveRange(span)))
    }

    /// Removes and returns up to `count` members, the outermost first.
    pub fn pop(&self, end: End, count: u64) -> R::Reply<Vec<(Bytes, f64)>> {
        self.0.one(Op::Sorted(SortedOp::Pop(end, count)))
    }
}

/// Fields with values, each of which may expire.
#[derive(Clone, Debug)]
pub struct Hash<R>(pub(crate) Handle<R>);

impl<R: Runner> Hash<R> {
    /// The number of fields.
    pub fn len(&self) -> R::Reply<u64> {
        self.0.one(Op::Hash(HashOp::Len))
    }

    /// Sets a field, which loses its expiry. Returns true if it is new.
    pub fn set(&self, field: impl Into<Bytes>, value: impl Into<Bytes>) -> R::Reply<bool> {
        self.0.one(Op::Hash(HashOp::Set(vec![(field.into(), value.into())], Only::Always)))
    }

    /// Sets the fields that meet the condition, and returns the number of new ones.
    pub fn set_many(
        &self,
        fields: impl IntoIterator<Item = (impl Into<Bytes>, impl Into<Bytes>)>,
        only: Only,
    ) -> R::Reply<u64> {
        let fields = fields.into_iter().map(|(field, value)| (field.into(), value.into()));
        self.0.one(Op::Hash(HashOp::Set(fields.collect(), only)))
    }

    /// The value of a field.
    pub fn get(&self, field: impl Into<Bytes>) -> R::Reply<Option<Bytes>> {
        self.0.one(Op::Hash(HashOp::Get(all([field]))))
    }

    /// The values of fields.
    pub fn get_many(
        &self,
        fields: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> R::Reply<Vec<Option<Bytes>>> {
        self.0.one(Op::Hash(HashOp::Get(all(fields))))
    }

    /// Removes fields, and returns the number of those that were there.
    pub fn remove(&self, fields: impl IntoIterator<Item = impl Into<Bytes>>) -> R::Reply<u64> {
        self.0.one(Op::Hash(HashOp::Remove(all(fields))))
    }

    /// All names with their values, in the order of the names.
    pub fn fields(&self) -> R::Reply<Vec<(Bytes, Bytes)>> {
        self.0.one(Op::Hash(HashOp::Fields(Bytes::new(), u64::MAX)))
    }

    /// Up to `count` fields from a name on; the first page begins at `""`.
    pub fn page(&self, from: impl Into<Bytes>, count: u64) -> R::Reply<FieldPage> {
        self.0.one(Op::Hash(HashOp::Fields(from.into(), count)))
    }

    /// Adds to an integer, and returns the sum.
    pub fn add(&self, field: impl Into<Bytes>, step: i64) -> R::Reply<i64> {
        self.0.one(Op::Hash(HashOp::Add(field.into(), step)))
    }

    /// Adds to any number, and returns the sum.
    pub fn add_float(&self, field: impl Into<Bytes>, step: f64) -> R::Reply<f64> {
        self.0.one(Op::Hash(HashOp::AddFloat(field.into(), Number(step))))
    }

    /// Lets a field expire. Returns true if it existed.
    pub fn expire(&self, field: impl Into<Bytes>, end: impl IntoExpiry) -> R::Reply<bool> {
        self.expire_when(field, end, When::Always)
    }

    /// Lets a field expire if its present expiry meets the condition. Returns true if so.
    pub fn expire_when(
        &self,
        field: impl Into<Bytes>,
        end: impl IntoExpiry,
        when: When,
    ) -> R::Reply<bool> {
        self.0.one(Op::Hash(HashOp::Expire(field.into(), end.into_expiry(), when)))
    }

    /// Removes the expiry of a field. Returns true if there was one.
    pub fn persist(&self, field: impl Into<Bytes>) -> R::Reply<bool> {
        self.0.one(Op::Hash(HashOp::Persist(field.into())))
    }

    /// The time that a field has left, whatever the key has.
    pub fn ttl(&self, field: impl Into<Bytes>) -> R::Reply<Ttl> {
        self.0.one(Op::Hash(HashOp::Ttl(field.into())))
    }
}

fn all(items: impl IntoIterator<Item = impl Into<Bytes>>) -> Vec<Bytes> {
    items.into_iter().map(Into::into).collect()
}

fn combined(
    algebra: Algebra,
    first: Key,
    others: impl IntoIterator<Item = impl Into<Bytes>>,
) -> Compound {
    Compound::sets(
        algebra,
        [first].into_iter().chain(others.into_iter().map(Key::new)).collect(),
        None,
    )
}

/// A stream of Redis' protocol as its [cells](kv_types::values::StreamOp), for programs that copy it.
#[derive(Clone, Debug)]
pub struct Stream<R>(pub(crate) Handle<R>);

impl<R: Runner> Stream<R> {
    /// Up to `count` cells from a name on, in the order of their names.
    pub fn cells(&self, from: impl Into<Bytes>, count: u64) -> R::Reply<FieldPage> {
        self.0.one(Op::Stream(StreamOp::Cells(from.into()..StreamOp::END, End::Front, count)))
    }

    /// Sets cells, and returns the number of those that existed.
    pub fn set_cells(&self, cells: impl IntoIterator<Item = (Bytes, Bytes)>) -> R::Reply<u64> {
        let cells = cells.into_iter().map(|(name, content)| (name, Some(content)));
        self.0.one(Op::Stream(StreamOp::Edit(cells.collect())))
    }
}
