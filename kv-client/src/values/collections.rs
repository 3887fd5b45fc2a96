//! Handles of lists, sets, sorted sets and hashes.

use bytes::Bytes;
use kv_types::op::Key;
use kv_types::values::{
    Algebra, Compound, End, HashOp, ListOp, Number, Only, Op, SetOp, SortedOp, Span, StreamOp, When,
};

use super::IntoExpiry;
use super::answers::{FieldPage, Ttl};
use super::runner::{Handle, Runner};

/// A handle to a list of byte strings, which can also serve as a queue or stack. See the [examples](crate::values).
#[derive(Clone, Debug)]
pub struct List<R>(pub(crate) Handle<R>);

impl<R: Runner> List<R> {
    /// Returns the number of elements.
    #[doc(alias = "LLEN")]
    pub fn len(&self) -> R::Reply<u64> {
        self.0.one(Op::List(ListOp::Len))
    }

    /// Appends elements to the list and returns its new length.
    #[doc(alias = "RPUSH")]
    pub fn push_back(&self, values: impl IntoIterator<Item = impl Into<Bytes>>) -> R::Reply<u64> {
        self.0.one(Op::List(ListOp::Push(End::Back, all(values))))
    }

    /// Prepends elements one by one, so the last becomes the first, and returns the new length.
    #[doc(alias = "LPUSH")]
    pub fn push_front(&self, values: impl IntoIterator<Item = impl Into<Bytes>>) -> R::Reply<u64> {
        self.0.one(Op::List(ListOp::Push(End::Front, all(values))))
    }

    /// Removes and returns the first element, or `None` if the list is empty.
    #[doc(alias = "LPOP")]
    pub fn pop_front(&self) -> R::Reply<Option<Bytes>> {
        self.0.one(Op::List(ListOp::Pop(End::Front, 1)))
    }

    /// Removes and returns the last element, or `None` if the list is empty.
    #[doc(alias = "RPOP")]
    pub fn pop_back(&self) -> R::Reply<Option<Bytes>> {
        self.0.one(Op::List(ListOp::Pop(End::Back, 1)))
    }

    /// Removes and returns up to `count` elements from one end, outermost first.
    pub fn pop(&self, end: End, count: u64) -> R::Reply<Vec<Bytes>> {
        self.0.one(Op::List(ListOp::Pop(end, count)))
    }

    /// Returns the elements from index `first` to `last`, inclusive. `range(0, -1)` returns the whole list.
    #[doc(alias = "LRANGE")]
    pub fn range(&self, first: i64, last: i64) -> R::Reply<Vec<Bytes>> {
        self.0.one(Op::List(ListOp::Range(first, last)))
    }

    /// Returns the element at `index`, or `None` if the index is out of range.
    #[doc(alias = "LINDEX")]
    pub fn get(&self, index: i64) -> R::Reply<Option<Bytes>> {
        self.0.one(Op::List(ListOp::Get(index)))
    }

    /// Replaces the element at `index`. Fails if there is no such element.
    #[doc(alias = "LSET")]
    pub fn set(&self, index: i64, value: impl Into<Bytes>) -> R::Reply<()> {
        self.0.one(Op::List(ListOp::Set(index, value.into())))
    }

    /// Removes all elements except those from index `first` to `last`, inclusive.
    #[doc(alias = "LTRIM")]
    pub fn trim(&self, first: i64, last: i64) -> R::Reply<()> {
        self.0.one(Op::List(ListOp::Trim(first, last)))
    }

    /// Inserts `value` before the first `pivot`. Returns the new length, or `None` if `pivot` is not found.
    #[doc(alias = "LINSERT")]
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

    /// Inserts `value` after the first `pivot`. Returns the new length, or `None` if `pivot` is not found.
    #[doc(alias = "LINSERT")]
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

    /// Removes up to `count` occurrences of `value` and returns how many were removed. A positive `count` searches from
    /// the front, a negative one from the back, and zero removes all occurrences.
    #[doc(alias = "LREM")]
    pub fn remove(&self, value: impl Into<Bytes>, count: i64) -> R::Reply<u64> {
        self.0.one(Op::List(ListOp::Remove(count, value.into())))
    }

    /// Returns the index of the first occurrence of `value`, or `None` if it is not found.
    #[doc(alias = "LPOS")]
    pub fn find(&self, value: impl Into<Bytes>) -> R::Reply<Option<u64>> {
        self.0.one(Op::List(ListOp::Find(value.into())))
    }

    /// Atomically pops an element from this list, pushes it onto the list `target` and returns it.
    #[doc(alias("LMOVE", "RPOPLPUSH"))]
    pub fn move_to(&self, from: End, target: impl Into<Bytes>, to: End) -> R::Reply<Option<Bytes>> {
        self.0.several(|key| Compound::move_element((key, from), (Key::new(target), to)))
    }
}

/// A handle to a set of unique byte strings. See the [examples](crate::values).
#[derive(Clone, Debug)]
pub struct Set<R>(pub(crate) Handle<R>);

impl<R: Runner> Set<R> {
    /// Returns the number of members.
    #[doc(alias = "SCARD")]
    pub fn len(&self) -> R::Reply<u64> {
        self.0.one(Op::Set(SetOp::Len))
    }

    /// Adds members and returns how many of them were new.
    #[doc(alias = "SADD")]
    pub fn add(&self, members: impl IntoIterator<Item = impl Into<Bytes>>) -> R::Reply<u64> {
        self.0.one(Op::Set(SetOp::Add(all(members))))
    }

    /// Removes members and returns how many of them existed.
    #[doc(alias = "SREM")]
    pub fn remove(&self, members: impl IntoIterator<Item = impl Into<Bytes>>) -> R::Reply<u64> {
        self.0.one(Op::Set(SetOp::Remove(all(members))))
    }

    /// Returns whether `member` is in the set.
    #[doc(alias = "SISMEMBER")]
    pub fn contains(&self, member: impl Into<Bytes>) -> R::Reply<bool> {
        self.0.one(Op::Set(SetOp::Contains(all([member]))))
    }

    /// Returns all members in byte order.
    #[doc(alias = "SMEMBERS")]
    pub fn members(&self) -> R::Reply<Vec<Bytes>> {
        self.page(None, u64::MAX)
    }

    /// Returns up to `count` members. Pass the last member of the previous page as `after`, or `None` to start.
    #[doc(alias = "SSCAN")]
    pub fn page(&self, after: Option<Bytes>, count: u64) -> R::Reply<Vec<Bytes>> {
        self.0.one(Op::Set(SetOp::Members(after, count)))
    }

    /// Returns up to `count` distinct random members. A negative `count` returns `-count` members, which may repeat.
    #[doc(alias = "SRANDMEMBER")]
    pub fn random(&self, count: i64) -> R::Reply<Vec<Bytes>> {
        self.0.one(Op::Set(SetOp::Random(count)))
    }

    /// Removes and returns up to `count` random members.
    #[doc(alias = "SPOP")]
    pub fn pop(&self, count: u64) -> R::Reply<Vec<Bytes>> {
        self.0.one(Op::Set(SetOp::Pop(count)))
    }

    /// Atomically moves `member` to the set `target`. Returns `false` if it was not in this set.
    #[doc(alias = "SMOVE")]
    pub fn move_to(&self, target: impl Into<Bytes>, member: impl Into<Bytes>) -> R::Reply<bool> {
        self.0.several(|key| Compound::move_member(key, member.into(), Key::new(target)))
    }

    /// Returns the members that are in this set or in any of the sets at the keys `others`.
    #[doc(alias = "SUNION")]
    pub fn union(
        &self,
        others: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> R::Reply<Vec<Bytes>> {
        self.0.several(|key| combined(Algebra::Union, key, others))
    }

    /// Returns the members that are in this set and in all of the sets at the keys `others`.
    #[doc(alias = "SINTER")]
    pub fn intersection(
        &self,
        others: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> R::Reply<Vec<Bytes>> {
        self.0.several(|key| combined(Algebra::Intersection, key, others))
    }

    /// Returns the members that are in this set but in none of the sets at the keys `others`.
    #[doc(alias = "SDIFF")]
    pub fn difference(
        &self,
        others: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> R::Reply<Vec<Bytes>> {
        self.0.several(|key| combined(Algebra::Difference, key, others))
    }

    /// Atomically overwrites this key with a combination of the sets at `sources`, and returns the number of members.
    #[doc(alias("SUNIONSTORE", "SINTERSTORE", "SDIFFSTORE"))]
    pub fn store(
        &self,
        algebra: Algebra,
        sources: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> R::Reply<u64> {
        let sources: Vec<Key> = sources.into_iter().map(Key::new).collect();
        self.0.several(|key| Compound::sets(algebra, sources, Some(key)))
    }
}

/// A handle to a set of unique byte strings ordered by score, lowest first. See the [examples](crate::values).
#[derive(Clone, Debug)]
pub struct SortedSet<R>(pub(crate) Handle<R>);

impl<R: Runner> SortedSet<R> {
    /// Returns the number of members.
    #[doc(alias = "ZCARD")]
    pub fn len(&self) -> R::Reply<u64> {
        self.count(Span::ALL)
    }

    /// Adds members or updates their scores, and returns how many members were new.
    #[doc(alias = "ZADD")]
    pub fn add(&self, members: impl IntoIterator<Item = (impl Into<Bytes>, f64)>) -> R::Reply<u64> {
        self.add_when(members, When::Always)
    }

    /// Sets the score of each member for which `when` holds, and returns how many members were new.
    pub fn add_when(
        &self,
        members: impl IntoIterator<Item = (impl Into<Bytes>, f64)>,
        when: When,
    ) -> R::Reply<u64> {
        let members = members.into_iter().map(|(member, score)| (member.into(), Number(score)));
        self.0.one(Op::Sorted(SortedOp::Add(members.collect(), when)))
    }

    /// Adds `step` to the score of `member` and returns the new score.
    #[doc(alias = "ZINCRBY")]
    pub fn increment(&self, member: impl Into<Bytes>, step: f64) -> R::Reply<f64> {
        self.0.one(Op::Sorted(SortedOp::Increment(member.into(), Number(step))))
    }

    /// Removes members and returns how many of them existed.
    #[doc(alias = "ZREM")]
    pub fn remove(&self, members: impl IntoIterator<Item = impl Into<Bytes>>) -> R::Reply<u64> {
        self.0.one(Op::Sorted(SortedOp::Remove(all(members))))
    }

    /// Returns the score of `member`, or `None` if it is not in the set.
    #[doc(alias = "ZSCORE")]
    pub fn score(&self, member: impl Into<Bytes>) -> R::Reply<Option<f64>> {
        self.0.one(Op::Sorted(SortedOp::Score(member.into())))
    }

    /// Returns the zero-based rank of `member`, counted from the given end, or `None` if it is not in the set.
    #[doc(alias("ZRANK", "ZREVRANK"))]
    pub fn rank(&self, member: impl Into<Bytes>, from: End) -> R::Reply<Option<u64>> {
        self.0.one(Op::Sorted(SortedOp::Rank(member.into(), from)))
    }

    /// Returns the number of members in `span`.
    #[doc(alias("ZCOUNT", "ZLEXCOUNT"))]
    pub fn count(&self, span: Span) -> R::Reply<u64> {
        self.0.one(Op::Sorted(SortedOp::Count(span)))
    }

    /// Returns the members in `span` with their scores, starting at the end `from`. Ranks also count from that end.
    #[doc(alias("ZRANGE", "ZREVRANGE", "ZRANGEBYSCORE"))]
    pub fn range(&self, span: Span, from: End) -> R::Reply<Vec<(Bytes, f64)>> {
        self.page(span, from, 0, u64::MAX)
    }

    /// Returns up to `limit` members of `span` after skipping the first `skip`. Skipped members are not read.
    pub fn page(
        &self,
        span: Span,
        from: End,
        skip: u64,
        limit: u64,
    ) -> R::Reply<Vec<(Bytes, f64)>> {
        self.0.one(Op::Sorted(SortedOp::Range { span, from, skip, limit }))
    }

    /// Removes the members in `span` and returns how many were removed.
    #[doc(alias("ZREMRANGEBYRANK", "ZREMRANGEBYSCORE", "ZREMRANGEBYLEX"))]
    pub fn remove_range(&self, span: Span) -> R::Reply<u64> {
        self.0.one(Op::Sorted(SortedOp::RemoveRange(span)))
    }

    /// Removes and returns up to `count` members with the lowest (`Front`) or highest (`Back`) scores, outermost first.
    #[doc(alias("ZPOPMIN", "ZPOPMAX"))]
    pub fn pop(&self, end: End, count: u64) -> R::Reply<Vec<(Bytes, f64)>> {
        self.0.one(Op::Sorted(SortedOp::Pop(end, count)))
    }
}

/// A handle to a hash: a map of fields to values, each with an optional TTL. See the [examples](crate::values).
#[derive(Clone, Debug)]
pub struct Hash<R>(pub(crate) Handle<R>);

impl<R: Runner> Hash<R> {
    /// Returns the number of fields.
    #[doc(alias = "HLEN")]
    pub fn len(&self) -> R::Reply<u64> {
        self.0.one(Op::Hash(HashOp::Len))
    }

    /// Sets a field and clears its TTL. Returns `true` if the field is new.
    #[doc(alias = "HSET")]
    pub fn set(&self, field: impl Into<Bytes>, value: impl Into<Bytes>) -> R::Reply<bool> {
        self.0.one(Op::Hash(HashOp::Set(vec![(field.into(), value.into())], Only::Always)))
    }

    /// Sets each field for which `only` holds, and returns how many fields were new.
    #[doc(alias("HMSET", "HSETNX"))]
    pub fn set_many(
        &self,
        fields: impl IntoIterator<Item = (impl Into<Bytes>, impl Into<Bytes>)>,
        only: Only,
    ) -> R::Reply<u64> {
        let fields = fields.into_iter().map(|(field, value)| (field.into(), value.into()));
        self.0.one(Op::Hash(HashOp::Set(fields.collect(), only)))
    }

    /// Returns the value of `field`, or `None` if it does not exist.
    #[doc(alias = "HGET")]
    pub fn get(&self, field: impl Into<Bytes>) -> R::Reply<Option<Bytes>> {
        self.0.one(Op::Hash(HashOp::Get(all([field]))))
    }

    /// Returns the value of each field, with `None` for those that do not exist.
    #[doc(alias = "HMGET")]
    pub fn get_many(
        &self,
        fields: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> R::Reply<Vec<Option<Bytes>>> {
        self.0.one(Op::Hash(HashOp::Get(all(fields))))
    }

    /// Removes fields and returns how many of them existed.
    #[doc(alias = "HDEL")]
    pub fn remove(&self, fields: impl IntoIterator<Item = impl Into<Bytes>>) -> R::Reply<u64> {
        self.0.one(Op::Hash(HashOp::Remove(all(fields))))
    }

    /// Returns all fields and their values, sorted by field name.
    #[doc(alias = "HGETALL")]
    pub fn fields(&self) -> R::Reply<Vec<(Bytes, Bytes)>> {
        self.0.one(Op::Hash(HashOp::Fields(Bytes::new(), u64::MAX)))
    }

    /// Returns up to `count` fields, starting at `from`. Pass `""` for the first page, then [`FieldPage::next`].
    #[doc(alias = "HSCAN")]
    pub fn page(&self, from: impl Into<Bytes>, count: u64) -> R::Reply<FieldPage> {
        self.0.one(Op::Hash(HashOp::Fields(from.into(), count)))
    }

    /// Adds `step` to an integer field and returns the new value.
    #[doc(alias = "HINCRBY")]
    pub fn add(&self, field: impl Into<Bytes>, step: i64) -> R::Reply<i64> {
        self.0.one(Op::Hash(HashOp::Add(field.into(), step)))
    }

    /// Adds a floating-point `step` to a numeric field and returns the new value.
    #[doc(alias = "HINCRBYFLOAT")]
    pub fn add_float(&self, field: impl Into<Bytes>, step: f64) -> R::Reply<f64> {
        self.0.one(Op::Hash(HashOp::AddFloat(field.into(), Number(step))))
    }

    /// Sets the TTL or expiry time of a field. Returns `false` if the field does not exist.
    #[doc(alias("HEXPIRE", "HPEXPIRE"))]
    pub fn expire(&self, field: impl Into<Bytes>, end: impl IntoExpiry) -> R::Reply<bool> {
        self.expire_when(field, end, When::Always)
    }

    /// Sets the TTL or expiry time of a field if `when` holds. Returns whether it was set.
    pub fn expire_when(
        &self,
        field: impl Into<Bytes>,
        end: impl IntoExpiry,
        when: When,
    ) -> R::Reply<bool> {
        self.0.one(Op::Hash(HashOp::Expire(field.into(), end.into_expiry(), when)))
    }

    /// Removes the TTL of a field. Returns `true` if it had one.
    #[doc(alias = "HPERSIST")]
    pub fn persist(&self, field: impl Into<Bytes>) -> R::Reply<bool> {
        self.0.one(Op::Hash(HashOp::Persist(field.into())))
    }

    /// Returns the remaining TTL of a field, ignoring the TTL of the key.
    #[doc(alias("HTTL", "HPTTL"))]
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

/// A low-level handle to the stored [cells](kv_types::values::StreamOp) of a Redis stream, for copying it. To add or
/// consume entries, use the Redis API.
#[derive(Clone, Debug)]
pub struct Stream<R>(pub(crate) Handle<R>);

impl<R: Runner> Stream<R> {
    /// Returns up to `count` cells sorted by name, starting at the name `from`.
    pub fn cells(&self, from: impl Into<Bytes>, count: u64) -> R::Reply<FieldPage> {
        self.0.one(Op::Stream(StreamOp::Cells(from.into()..StreamOp::END, End::Front, count)))
    }

    /// Writes cells and returns how many of them already existed.
    pub fn set_cells(&self, cells: impl IntoIterator<Item = (Bytes, Bytes)>) -> R::Reply<u64> {
        let cells = cells.into_iter().map(|(name, content)| (name, Some(content)));
        self.0.one(Op::Stream(StreamOp::Edit(cells.collect())))
    }
}
