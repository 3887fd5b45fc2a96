//! Commands on lists, sets, sorted sets and hashes.

use clap::Subcommand;
use kv_client::values::{Algebra, End, Plan, Request};
use kv_types::values::Expiry;

use super::answer::Job;
use super::answer::Shape::{Applied, Plain, Silent, Ttl, YesOrNo};
use super::arguments::{OnlyArgs, Side, SpanArgs, WhenArgs, Word, expiry, number, pairs, scored};

/// A command on a list.
#[derive(Debug, Subcommand)]
pub(crate) enum ListCommand {
    /// Print the number of elements.
    #[command(after_help = "Example: kv list len jobs")]
    Len {
        /// Key of the list.
        key: Word,
    },
    /// Append elements and print the new length.
    #[command(after_help = "Example: kv list push-back jobs mail print")]
    PushBack {
        /// Key of the list.
        key: Word,
        /// Elements to add.
        #[arg(required = true, allow_negative_numbers = true)]
        values: Vec<Word>,
    },
    /// Prepend elements one at a time and print the new length.
    #[command(after_help = "Example: kv list push-front jobs urgent")]
    PushFront {
        /// Key of the list.
        key: Word,
        /// Elements to add.
        #[arg(required = true, allow_negative_numbers = true)]
        values: Vec<Word>,
    },
    /// Remove and print the first elements.
    #[command(after_help = "Example: kv list pop-front jobs 10")]
    PopFront {
        /// Key of the list.
        key: Word,
        /// Maximum number of elements to remove.
        #[arg(default_value_t = 1)]
        count: u64,
    },
    /// Remove and print the last elements.
    #[command(after_help = "Example: kv list pop-back jobs")]
    PopBack {
        /// Key of the list.
        key: Word,
        /// Maximum number of elements to remove.
        #[arg(default_value_t = 1)]
        count: u64,
    },
    /// Print the elements in an index range. Use -1 for the last element.
    #[command(after_help = "Example: kv list range jobs 0 9")]
    Range {
        /// Key of the list.
        key: Word,
        /// Zero-based index of the first element. Negative values count from the end.
        #[arg(allow_negative_numbers = true, default_value_t = 0)]
        first: i64,
        /// Index of the last element, inclusive. Negative values count from the end.
        #[arg(allow_negative_numbers = true, default_value_t = -1)]
        last: i64,
    },
    /// Print the element at an index.
    #[command(after_help = "Example: kv list get jobs -1")]
    Get {
        /// Key of the list.
        key: Word,
        /// Zero-based index. Negative values count from the end.
        #[arg(allow_negative_numbers = true)]
        index: i64,
    },
    /// Replace the element at an index.
    #[command(after_help = "Example: kv list set jobs 0 mail")]
    Set {
        /// Key of the list.
        key: Word,
        /// Zero-based index. Negative values count from the end.
        #[arg(allow_negative_numbers = true)]
        index: i64,
        /// New element.
        #[arg(allow_negative_numbers = true)]
        value: Word,
    },
    /// Trim the list to an index range.
    #[command(after_help = "Example: kv list trim log -100 -1")]
    Trim {
        /// Key of the list.
        key: Word,
        /// Zero-based index of the first element. Negative values count from the end.
        #[arg(allow_negative_numbers = true)]
        first: i64,
        /// Index of the last element, inclusive. Negative values count from the end.
        #[arg(allow_negative_numbers = true)]
        last: i64,
    },
    /// Insert before the first PIVOT and print the new length.
    #[command(after_help = "Example: kv list insert-before jobs print sign")]
    InsertBefore {
        /// Key of the list.
        key: Word,
        /// Existing element to search for.
        #[arg(allow_negative_numbers = true)]
        pivot: Word,
        /// Element to insert.
        #[arg(allow_negative_numbers = true)]
        value: Word,
    },
    /// Insert after the first PIVOT and print the new length.
    #[command(after_help = "Example: kv list insert-after jobs print fold")]
    InsertAfter {
        /// Key of the list.
        key: Word,
        /// Existing element to search for.
        #[arg(allow_negative_numbers = true)]
        pivot: Word,
        /// Element to insert.
        #[arg(allow_negative_numbers = true)]
        value: Word,
    },
    /// Remove COUNT occurrences of an element and print how many were removed.
    ///
    /// A negative COUNT searches from the back, and 0 removes every occurrence.
    #[command(after_help = "Example: kv list remove jobs mail")]
    Remove {
        /// Key of the list.
        key: Word,
        /// Element to remove.
        #[arg(allow_negative_numbers = true)]
        value: Word,
        /// Maximum number of occurrences to remove, or 0 for all.
        #[arg(allow_negative_numbers = true, default_value_t = 0)]
        count: i64,
    },
    /// Print the index of an element's first occurrence.
    #[command(after_help = "Example: kv list find jobs mail")]
    Find {
        /// Key of the list.
        key: Word,
        /// Element to search for.
        #[arg(allow_negative_numbers = true)]
        value: Word,
    },
    /// Move an element to another list and print it.
    #[command(after_help = "Example: kv list move-to jobs running")]
    MoveTo {
        /// Key of the source list.
        key: Word,
        /// Key of the destination list.
        target: Word,
        /// Which end of the source list to pop from.
        #[arg(long, default_value = "front")]
        from: Side,
        /// Which end of the destination list to push to.
        #[arg(long, default_value = "back")]
        to: Side,
    },
}

impl ListCommand {
    pub(super) fn job(self) -> Result<Job, String> {
        Ok(match self {
            Self::Len { key } => Plain.of(Plan.list(key).len()),
            Self::PushBack { key, values } => Plain.of(Plan.list(key).push_back(values)),
            Self::PushFront { key, values } => Plain.of(Plan.list(key).push_front(values)),
            Self::PopFront { key, count } => Plain.of(Plan.list(key).pop(End::Front, count)),
            Self::PopBack { key, count } => Plain.of(Plan.list(key).pop(End::Back, count)),
            Self::Range { key, first, last } => Plain.of(Plan.list(key).range(first, last)),
            Self::Get { key, index } => Plain.of(Plan.list(key).get(index)),
            Self::Set { key, index, value } => Silent.of(Plan.list(key).set(index, value)),
            Self::Trim { key, first, last } => Silent.of(Plan.list(key).trim(first, last)),
            Self::InsertBefore { key, pivot, value } => {
                Plain.of(Plan.list(key).insert_before(pivot, value))
            }
            Self::InsertAfter { key, pivot, value } => {
                Plain.of(Plan.list(key).insert_after(pivot, value))
            }
            Self::Remove { key, value, count } => Plain.of(Plan.list(key).remove(value, count)),
            Self::Find { key, value } => Plain.of(Plan.list(key).find(value)),
            Self::MoveTo { key, target, from, to } => {
                Plain.of(Plan.list(key).move_to(from.into(), target, to.into()))
            }
        })
    }
}

/// A command on a set.
#[derive(Debug, Subcommand)]
pub(crate) enum SetCommand {
    /// Print the number of members.
    #[command(after_help = "Example: kv sets len tags")]
    Len {
        /// Key of the set.
        key: Word,
    },
    /// Add members and print how many were new.
    #[command(after_help = "Example: kv sets add tags red blue")]
    Add {
        /// Key of the set.
        key: Word,
        /// Members to add.
        #[arg(required = true, allow_negative_numbers = true)]
        members: Vec<Word>,
    },
    /// Remove members and print how many were removed.
    #[command(after_help = "Example: kv sets remove tags red")]
    Remove {
        /// Key of the set.
        key: Word,
        /// Members to remove.
        #[arg(required = true, allow_negative_numbers = true)]
        members: Vec<Word>,
    },
    /// Check whether the set contains a member.
    #[command(after_help = "Example: kv sets contains tags red")]
    Contains {
        /// Key of the set.
        key: Word,
        /// Member to look up.
        #[arg(allow_negative_numbers = true)]
        member: Word,
    },
    /// Print the members in order.
    #[command(after_help = "Example: kv sets members tags")]
    Members {
        /// Key of the set.
        key: Word,
        /// Start after this member.
        #[arg(long)]
        after: Option<Word>,
        /// Maximum number of members.
        #[arg(long)]
        limit: Option<u64>,
    },
    /// Print random members; with a negative COUNT they may repeat.
    #[command(after_help = "Example: kv sets random tags 3")]
    Random {
        /// Key of the set.
        key: Word,
        /// Number of members to pick.
        #[arg(allow_negative_numbers = true, default_value_t = 1)]
        count: i64,
    },
    /// Remove and print random members.
    #[command(after_help = "Example: kv sets pop tickets")]
    Pop {
        /// Key of the set.
        key: Word,
        /// Maximum number of members to remove.
        #[arg(default_value_t = 1)]
        count: u64,
    },
    /// Move a member to another set.
    #[command(after_help = "Example: kv sets move-to invited coming ann")]
    MoveTo {
        /// Key of the source set.
        key: Word,
        /// Key of the destination set.
        target: Word,
        /// Member to move.
        #[arg(allow_negative_numbers = true)]
        member: Word,
    },
    /// Print the members that are in at least one of the sets.
    #[command(after_help = "Example: kv sets union admins editors")]
    Union {
        /// Key of the first set.
        key: Word,
        /// Keys of the other sets.
        #[arg(required = true, allow_negative_numbers = true)]
        others: Vec<Word>,
        /// Store the result in this key, overwriting it, and print the number of members.
        #[arg(long, value_name = "KEY")]
        store: Option<Word>,
    },
    /// Print the members that are in every set.
    #[command(after_help = "Example: kv sets intersection online friends")]
    Intersection {
        /// Key of the first set.
        key: Word,
        /// Keys of the other sets.
        #[arg(required = true, allow_negative_numbers = true)]
        others: Vec<Word>,
        /// Store the result in this key, overwriting it, and print the number of members.
        #[arg(long, value_name = "KEY")]
        store: Option<Word>,
    },
    /// Print the members that are only in the first set.
    #[command(after_help = "Example: kv sets difference invited coming")]
    Difference {
        /// Key of the first set.
        key: Word,
        /// Keys of the other sets.
        #[arg(required = true, allow_negative_numbers = true)]
        others: Vec<Word>,
        /// Store the result in this key, overwriting it, and print the number of members.
        #[arg(long, value_name = "KEY")]
        store: Option<Word>,
    },
}

impl SetCommand {
    pub(super) fn job(self) -> Result<Job, String> {
        Ok(match self {
            Self::Len { key } => Plain.of(Plan.set(key).len()),
            Self::Add { key, members } => Plain.of(Plan.set(key).add(members)),
            Self::Remove { key, members } => Plain.of(Plan.set(key).remove(members)),
            Self::Contains { key, member } => YesOrNo.of(Plan.set(key).contains(member)),
            Self::Members { key, after, limit } => {
                Plain.of(Plan.set(key).page(after.map(Word::into), limit.unwrap_or(u64::MAX)))
            }
            Self::Random { key, count } => Plain.of(Plan.set(key).random(count)),
            Self::Pop { key, count } => Plain.of(Plan.set(key).pop(count)),
            Self::MoveTo { key, target, member } => {
                Applied.of(Plan.set(key).move_to(target, member))
            }
            Self::Union { key, others, store } => {
                Plain.of(combined(Algebra::Union, key, others, store))
            }
            Self::Intersection { key, others, store } => {
                Plain.of(combined(Algebra::Intersection, key, others, store))
            }
            Self::Difference { key, others, store } => {
                Plain.of(combined(Algebra::Difference, key, others, store))
            }
        })
    }
}

/// A command on a sorted set.
#[derive(Debug, Subcommand)]
pub(crate) enum SortedCommand {
    /// Print the number of members.
    #[command(after_help = "Example: kv sorted-set len scores")]
    Len {
        /// Key of the sorted set.
        key: Word,
    },
    /// Add members or update their scores, and print how many were new.
    #[command(after_help = "Example: kv sorted-set add scores ann 7.5 bob 6")]
    Add {
        /// Key of the sorted set.
        key: Word,
        /// Members, each followed by its score.
        #[arg(required = true, allow_negative_numbers = true, value_name = "MEMBER SCORE")]
        members: Vec<Word>,
        #[command(flatten)]
        when: WhenArgs,
    },
    /// Increment a member's score and print the result.
    #[command(after_help = "Example: kv sorted-set increment scores ann 2")]
    Increment {
        /// Key of the sorted set.
        key: Word,
        /// Member whose score to change.
        #[arg(allow_negative_numbers = true)]
        member: Word,
        /// Amount to add. Use a negative number to subtract.
        #[arg(allow_negative_numbers = true, value_parser = number)]
        step: f64,
    },
    /// Remove members and print how many were removed.
    #[command(after_help = "Example: kv sorted-set remove scores bob")]
    Remove {
        /// Key of the sorted set.
        key: Word,
        /// Members to remove.
        #[arg(required = true, allow_negative_numbers = true)]
        members: Vec<Word>,
    },
    /// Print the score of a member.
    #[command(after_help = "Example: kv sorted-set score scores ann")]
    Score {
        /// Key of the sorted set.
        key: Word,
        /// Member to look up.
        #[arg(allow_negative_numbers = true)]
        member: Word,
    },
    /// Print a member's zero-based rank.
    #[command(after_help = "Example: kv sorted-set rank scores ann")]
    Rank {
        /// Key of the sorted set.
        key: Word,
        /// Member to look up.
        #[arg(allow_negative_numbers = true)]
        member: Word,
        /// Start from the highest score.
        #[arg(long)]
        reverse: bool,
    },
    /// Count the members in a range.
    #[command(after_help = "Example: kv sorted-set count scores")]
    Count {
        /// Key of the sorted set.
        key: Word,
        #[command(flatten)]
        span: SpanArgs,
    },
    /// Print members and their scores, separated by a tab, optionally within a range.
    #[command(after_help = "Example: kv sorted-set range scores")]
    Range {
        /// Key of the sorted set.
        key: Word,
        #[command(flatten)]
        span: SpanArgs,
        /// Start from the highest score.
        #[arg(long)]
        reverse: bool,
        /// Skip this many members first.
        #[arg(long, default_value_t = 0)]
        skip: u64,
        /// Maximum number of members.
        #[arg(long)]
        limit: Option<u64>,
    },
    /// Remove the members in a range and print how many were removed.
    #[command(after_help = "Example: kv sorted-set remove-range scores --ranks 0 9")]
    RemoveRange {
        /// Key of the sorted set.
        key: Word,
        #[command(flatten)]
        span: SpanArgs,
    },
    /// Remove and print the members with the lowest scores.
    #[command(after_help = "Example: kv sorted-set pop due 10")]
    Pop {
        /// Key of the sorted set.
        key: Word,
        /// Maximum number of members to remove.
        #[arg(default_value_t = 1)]
        count: u64,
        /// Start from the highest score.
        #[arg(long)]
        reverse: bool,
    },
}

impl SortedCommand {
    pub(super) fn job(self) -> Result<Job, String> {
        Ok(match self {
            Self::Len { key } => Plain.of(Plan.sorted_set(key).len()),
            Self::Add { key, members, when } => {
                Plain.of(Plan.sorted_set(key).add_when(scored(members)?, when.into()))
            }
            Self::Increment { key, member, step } => {
                Plain.of(Plan.sorted_set(key).increment(member, step))
            }
            Self::Remove { key, members } => Plain.of(Plan.sorted_set(key).remove(members)),
            Self::Score { key, member } => Plain.of(Plan.sorted_set(key).score(member)),
            Self::Rank { key, member, reverse } => {
                Plain.of(Plan.sorted_set(key).rank(member, end(reverse)))
            }
            Self::Count { key, span } => Plain.of(Plan.sorted_set(key).count(span.parse()?)),
            Self::Range { key, span, reverse, skip, limit } => Plain.of(Plan.sorted_set(key).page(
                span.parse()?,
                end(reverse),
                skip,
                limit.unwrap_or(u64::MAX),
            )),
            Self::RemoveRange { key, span } => {
                Plain.of(Plan.sorted_set(key).remove_range(span.required()?))
            }
            Self::Pop { key, count, reverse } => {
                Plain.of(Plan.sorted_set(key).pop(end(reverse), count))
            }
        })
    }
}

/// A command on a hash.
#[derive(Debug, Subcommand)]
pub(crate) enum HashCommand {
    /// Print the number of fields.
    #[command(after_help = "Example: kv hash len user:1")]
    Len {
        /// Key of the hash.
        key: Word,
    },
    /// Set fields and print how many were new.
    #[command(after_help = "Example: kv hash set user:1 name Ann city Oslo")]
    Set {
        /// Key of the hash.
        key: Word,
        /// Field names, each followed by its value.
        #[arg(required = true, allow_negative_numbers = true, value_name = "FIELD VALUE")]
        fields: Vec<Word>,
        #[command(flatten)]
        only: OnlyArgs,
    },
    /// Print the value of a field.
    #[command(after_help = "Example: kv hash get user:1 name")]
    Get {
        /// Key of the hash.
        key: Word,
        /// Field name.
        #[arg(allow_negative_numbers = true)]
        field: Word,
    },
    /// Remove fields and print how many were removed.
    #[command(after_help = "Example: kv hash remove user:1 city")]
    Remove {
        /// Key of the hash.
        key: Word,
        /// Names of the fields to remove.
        #[arg(required = true, allow_negative_numbers = true)]
        fields: Vec<Word>,
    },
    /// Print fields and their values in order, separated by a tab.
    #[command(after_help = "Example: kv hash fields user:1")]
    Fields {
        /// Key of the hash.
        key: Word,
        /// Start at this field.
        #[arg(long)]
        from: Option<Word>,
        /// Maximum number of fields.
        #[arg(long)]
        limit: Option<u64>,
    },
    /// Increment a field by an integer and print the result.
    #[command(after_help = "Example: kv hash add user:1 visits")]
    Add {
        /// Key of the hash.
        key: Word,
        /// Field name.
        #[arg(allow_negative_numbers = true)]
        field: Word,
        /// Amount to add. Use a negative number to subtract.
        #[arg(allow_negative_numbers = true, default_value_t = 1)]
        step: i64,
    },
    /// Increment a field by a floating-point number and print the result.
    #[command(after_help = "Example: kv hash add-float user:1 credit 2.5")]
    AddFloat {
        /// Key of the hash.
        key: Word,
        /// Field name.
        #[arg(allow_negative_numbers = true)]
        field: Word,
        /// Amount to add. Use a negative number to subtract.
        #[arg(allow_negative_numbers = true, value_parser = number)]
        step: f64,
    },
    /// Set a field's TTL or expiry time.
    #[command(after_help = "Example: kv hash expire user:1 code 5m")]
    Expire {
        /// Key of the hash.
        key: Word,
        /// Field name.
        #[arg(allow_negative_numbers = true)]
        field: Word,
        /// A duration such as 90s, 500ms or 2h, or a timestamp such as 2030-01-31T12:00:00Z.
        #[arg(value_parser = expiry)]
        end: Expiry,
        #[command(flatten)]
        when: WhenArgs,
    },
    /// Remove a field's TTL.
    #[command(after_help = "Example: kv hash persist user:1 code")]
    Persist {
        /// Key of the hash.
        key: Word,
        /// Field name.
        #[arg(allow_negative_numbers = true)]
        field: Word,
    },
    /// Print a field's remaining TTL.
    #[command(after_help = "Example: kv hash ttl user:1 code")]
    Ttl {
        /// Key of the hash.
        key: Word,
        /// Field name.
        #[arg(allow_negative_numbers = true)]
        field: Word,
    },
}

impl HashCommand {
    pub(super) fn job(self) -> Result<Job, String> {
        Ok(match self {
            Self::Len { key } => Plain.of(Plan.hash(key).len()),
            Self::Set { key, fields, only } => {
                Plain.of(Plan.hash(key).set_many(pairs(fields, "value")?, only.into()))
            }
            Self::Get { key, field } => Plain.of(Plan.hash(key).get(field)),
            Self::Remove { key, fields } => Plain.of(Plan.hash(key).remove(fields)),
            Self::Fields { key, from, limit } => {
                Plain.of(Plan.hash(key).page(from.unwrap_or_default(), limit.unwrap_or(u64::MAX)))
            }
            Self::Add { key, field, step } => Plain.of(Plan.hash(key).add(field, step)),
            Self::AddFloat { key, field, step } => Plain.of(Plan.hash(key).add_float(field, step)),
            Self::Expire { key, field, end, when } => {
                Applied.of(Plan.hash(key).expire_when(field, end, when.into()))
            }
            Self::Persist { key, field } => Applied.of(Plan.hash(key).persist(field)),
            Self::Ttl { key, field } => Ttl.of(Plan.hash(key).ttl(field)),
        })
    }
}

fn end(is_reversed: bool) -> End {
    if is_reversed { End::Back } else { End::Front }
}

fn combined(algebra: Algebra, first: Word, others: Vec<Word>, store: Option<Word>) -> Request {
    match (store, algebra) {
        (Some(target), _) => Plan.set(target).store(algebra, [first].into_iter().chain(others)),
        (None, Algebra::Union) => Plan.set(first).union(others),
        (None, Algebra::Intersection) => Plan.set(first).intersection(others),
        (None, Algebra::Difference) => Plan.set(first).difference(others),
    }
}
