//! Typed results of calls: `store.call(Call::Map).await.map(answer::map)`.
//!
//! The router answers each kind of call with one kind of [`Answer`]. Passing any other kind to one of
//! these functions is a bug in the caller, and panics.

use kv_router::Answer;
use kv_types::access::AccessView;
use kv_types::cluster_time::ClusterTime;
use kv_types::id::{NodeId, Timestamp};
use kv_types::index::SchemaView;
use kv_types::keyspace::Keyspaces;
use kv_types::observe::Report;
use kv_types::op::{Found, Page, WriteResult};
use kv_types::read::Lookups;
use kv_types::status::Status;
use kv_types::txn::TxnOutcome;
use kv_types::values::{Done, Output, ValueError};
use kv_types::wire::{AdminReply, Levels, MapView};
use kv_types::{eventual, feed, meeting};

macro_rules! accessors {
    ($($name:ident($pattern:pat) $(-> $result:ty = $value:expr)?;)*) => {$(
        #[doc = concat!("Unwraps `", stringify!($pattern), "`.")]
        #[track_caller]
        pub fn $name(answer: Answer) $(-> $result)? {
            let $pattern = answer else { mismatch() };
            $($value)?
        }
    )*};
}

accessors! {
    found(Answer::Got(found)) -> Option<Found> = found;
    timestamp(Answer::Timestamp(at)) -> Timestamp = at;
    lookups(Answer::Lookups(lookups)) -> Lookups = lookups;
    page(Answer::Page(page)) -> Page = page;
    put(Answer::Written(WriteResult::Put { version })) -> Timestamp = version;
    deleted(Answer::Written(WriteResult::Delete { existed })) -> bool = existed;
    done(Answer::Done(done)) -> Done = *done;
    buffered(Answer::Buffered);
    expiry(Answer::Expiry(end)) -> u64 = end;
    committed(Answer::Committed { commit_ts }) -> Option<Timestamp> = commit_ts;
    rolled_back(Answer::RolledBack);
    outcome(Answer::Outcome(outcome)) -> TxnOutcome = outcome;
    status(Answer::Status(status)) -> Status = status;
    report(Answer::Report(report)) -> (Status, Box<Report>) = *report;
    map(Answer::Map(view)) -> MapView = view;
    admin(Answer::Admin(reply)) -> AdminReply = reply;
    joined(Answer::Admin(AdminReply::Joined { id, .. })) -> NodeId = id;
    levels(Answer::Levels(levels)) -> Levels = levels;
    time(Answer::Time(time)) -> ClusterTime = *time;
    keyspaces(Answer::Keyspaces(view)) -> Keyspaces = view;
    schema(Answer::Schema(view)) -> SchemaView = *view;
    access(Answer::Access(view)) -> AccessView = *view;
    changes(Answer::Changes(page)) -> Box<feed::Changes> = page;
    eventual(Answer::Eventual(reply)) -> eventual::Reply = *reply;
    meeting(Answer::Meeting(reply)) -> meeting::Reply = *reply;
}

/// The result of [`KeyOp::Describe`](kv_types::values::KeyOp::Describe) for a key that exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Description {
    /// The timestamp of its last change.
    pub version: Timestamp,
    /// The size of its value.
    pub bytes: u64,
    /// True for a hash in which a field has a TTL.
    pub has_expiring_fields: bool,
    /// For `KeyOp::DescribeAttachment`: the commit that marked it as attached to a lease, if the mark is still there.
    pub attached_at: Option<Timestamp>,
    /// True if that mark lasts through updates.
    pub is_sticky: bool,
}

impl Description {
    /// Returns whether a lease owns the key, given the version of the lease's row for it.
    pub fn is_owned_by(&self, row_version: Timestamp) -> bool {
        self.version == row_version || self.attached_at == Some(row_version)
    }
}

/// Unwraps the result of `KeyOp::Describe` or `KeyOp::DescribeAttachment`; none if the key does not exist.
#[track_caller]
pub fn description(output: &Output) -> Option<Description> {
    let Output::Ints(numbers) = output else { mismatch() };
    let [exists, version, bytes, has_expiring_fields, ..] = numbers[..] else { mismatch() };
    (exists == 1).then_some(Description {
        version: Timestamp(version.cast_unsigned()),
        bytes: bytes.cast_unsigned(),
        has_expiring_fields: has_expiring_fields == 1,
        attached_at: numbers.get(4).filter(|at| **at != 0).map(|at| Timestamp(at.cast_unsigned())),
        is_sticky: numbers.get(5) == Some(&1),
    })
}

/// Unwraps the answer to [`TxnOp::Remove`](kv_router::TxnOp::Remove): the key has existed if the commit is before this
/// millisecond.
///
/// # Errors
/// If the delete has failed. *Nothing was changed.*
#[track_caller]
pub fn removed(answer: Answer) -> Result<u64, ValueError> {
    if let Answer::Expiry(end) = answer {
        return Ok(end);
    }
    let existed: bool = done(answer).result? == Output::Int(1);
    Ok(if existed { u64::MAX } else { 0 })
}

/// Panics because a call or an operation returned the wrong kind of result.
#[track_caller]
pub fn mismatch() -> ! {
    unreachable!("the kind of the result does not match the call")
}
