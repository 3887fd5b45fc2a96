//! The checks of a transaction that need no stored data. They cover both branches, as those of etcd do.

use bytes::Bytes;
use kv_types::access::Right;
use kv_types::etcd::{DELETED_KEYS_MAX, TAG};
use kv_types::op::KEY_BYTES_MAX;
use prost::Message as _;

use crate::messages::{
    DeleteRangeRequest, Empty, KeyValue, PutRequest, RangeRequest, RequestOp, TxnRequest,
    compare_result, compare_target, sort_order, sort_target,
};
use crate::span::Span;
use crate::status::{Code, Result, Status};

/// The largest request by default.
pub const REQUEST_BYTES_MAX: usize = 1_536 * 1024;
/// The deepest nesting. The decoders of protobuf and JSON give up not far beyond it.
const DEPTH_MAX: usize = 32;

/// The limits that an operator can change. The defaults are those of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The largest request.
    pub request_bytes: usize,
    /// The most comparisons of a transaction, and the most operations of each branch.
    pub txn_operations: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { request_bytes: REQUEST_BYTES_MAX, txn_operations: 128 }
    }
}

/// An operation of a transaction.
#[derive(Clone, Copy)]
pub(crate) enum Op<'a> {
    Range(&'a RangeRequest),
    Put(&'a PutRequest),
    Delete(&'a DeleteRangeRequest),
    Txn(&'a TxnRequest),
}

impl<'a> Op<'a> {
    pub(crate) fn of(op: &'a RequestOp) -> Result<Self> {
        match (&op.request_range, &op.request_put, &op.request_delete_range, &op.request_txn) {
            (Some(range), None, None, None) => Ok(Self::Range(range)),
            (None, Some(put), None, None) => Ok(Self::Put(put)),
            (None, None, Some(delete), None) => Ok(Self::Delete(delete)),
            (None, None, None, Some(txn)) => Ok(Self::Txn(txn)),
            (None, None, None, None) => Err(Status::KEY_NOT_FOUND),
            _ => Err(Status::new(
                Code::INVALID,
                "an operation of a transaction must contain only one request",
            )),
        }
    }
}

impl TxnRequest {
    /// Returns whether it only reads, and all its ranges accept stale data.
    pub fn is_serializable(&self) -> bool {
        let mut ops = self.success.iter().chain(&self.failure).peekable();
        // Comparisons alone have no flag by which they could accept that.
        ops.peek().is_some()
            && ops.all(|op| matches!(Op::of(op), Ok(Op::Range(it)) if it.serializable))
    }
}

/// What a transaction may do with some keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Use {
    Compare,
    Read,
    Put,
    Delete,
}

impl Use {
    pub(crate) fn right(self) -> Right {
        if matches!(self, Self::Put | Self::Delete) { Right::Write } else { Right::Read }
    }
}

/// The structure of an encoded transaction, which takes little memory however many operations it has.
#[derive(prost::Message)]
struct Outline {
    #[prost(message, repeated, tag = 1)]
    compare: Vec<Empty>,
    #[prost(message, repeated, tag = 2)]
    success: Vec<OutlineOp>,
    #[prost(message, repeated, tag = 3)]
    failure: Vec<OutlineOp>,
}

#[derive(prost::Message)]
struct OutlineOp {
    #[prost(message, optional, boxed, tag = 4)]
    txn: Option<Box<Outline>>,
}

impl Limits {
    /// The most comparisons and operations of all nested branches together.
    fn total_operations(self) -> usize {
        (3 * self.txn_operations).max(4_096)
    }

    /// Rejects an encoded transaction with too many operations. Decoding would turn each two bytes into hundreds.
    pub fn check_txn_size(self, encoded: &[u8]) -> Result {
        fn count(txn: &Outline) -> usize {
            let ops = txn.success.iter().chain(&txn.failure);
            txn.compare.len() + ops.map(|op| 1 + op.txn.as_deref().map_or(0, count)).sum::<usize>()
        }
        if encoded.len() <= 2 * self.total_operations() {
            return Ok(());
        }
        let outline = Outline::decode(encoded)
            .map_err(|error| Status::new(Code::INVALID, error.to_string()))?;
        require(count(&outline) <= self.total_operations(), Status::TOO_MANY_OPERATIONS)
    }
}

/// [`Limits::check_txn_size`] with the default limits.
pub fn check_txn_size(encoded: &[u8]) -> Result {
    Limits::default().check_txn_size(encoded)
}

/// Checks a transaction, and returns the keys of all its comparisons and operations.
pub(crate) fn validate(txn: &TxnRequest, limits: Limits) -> Result<Vec<(Use, Span)>> {
    let mut uses: Vec<(Use, Span)> = Vec::new();
    let has_duplicate: bool =
        collect(txn, (limits.txn_operations, limits.total_operations()), 0, &mut uses)?;
    require(!has_duplicate, Status::DUPLICATE_KEY)?;
    require(txn.encoded_len() <= limits.request_bytes, Status::TOO_LARGE)?;
    Ok(uses)
}

fn require(holds: bool, status: Status) -> Result {
    if holds { Ok(()) } else { Err(status) }
}

pub(crate) fn checked_span(key: &Bytes, end: &Bytes) -> Result<Span> {
    // The next page of a list begins with its last key and a zero.
    let max: usize = KEY_BYTES_MAX - TAG.len() - 1;
    if key.len().max(end.len()) > max + usize::from(!end.is_empty()) {
        return Err(Status::new(Code::INVALID, format!("a key can have at most {max} bytes")));
    }
    require(!key.is_empty(), Status::EMPTY_KEY).map(|()| Span::new(key, end))
}

/// Checks that a key of another server fits. Its lease, if it has one, has so many keys and this TTL.
pub fn check_import(kv: &KeyValue, key_count: usize, ttl: Option<i64>) -> Result {
    if ttl.is_some() && key_count > DELETED_KEYS_MAX {
        let text: String =
            format!("its lease {:016x} has more than {DELETED_KEYS_MAX} keys", kv.lease);
        return Err(Status::new(Code::INVALID, text));
    }
    checked_span(&kv.key, &Bytes::new()).map(drop)
}

/// Adds to `uses`, and returns whether a key that is put could be written twice.
fn collect(
    txn: &TxnRequest,
    (branch_max, total_max): (usize, usize),
    depth: usize,
    uses: &mut Vec<(Use, Span)>,
) -> Result<bool> {
    let longest: usize = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    require(
        longest <= branch_max && depth <= DEPTH_MAX && uses.len() <= total_max,
        Status::TOO_MANY_OPERATIONS,
    )?;
    for compare in &txn.compare {
        uses.push((Use::Compare, checked_span(&compare.key, &compare.range_end)?));
        let is_known: bool = (0..=compare_result::NOT_EQUAL).contains(&compare.result)
            && (0..=compare_target::LEASE).contains(&compare.target);
        require(
            is_known,
            Status::new(Code::INVALID, "a comparison has an unknown result or target"),
        )?;
    }
    let mut has_duplicate: bool = false;
    for branch in [&txn.success, &txn.failure] {
        let first: usize = uses.len();
        for op in branch {
            let own: usize = uses.len();
            match Op::of(op)? {
                Op::Range(range) => {
                    uses.push((Use::Read, checked_span(&range.key, &range.range_end)?));
                    require(
                        (0..=sort_order::DESCEND).contains(&range.sort_order),
                        Status::INVALID_SORT,
                    )?;
                    require(
                        (0..=sort_target::VALUE).contains(&range.sort_target),
                        Status::INVALID_SORT,
                    )?;
                }
                Op::Put(put) => {
                    uses.push((Use::Put, checked_span(&put.key, &Bytes::new())?));
                    require(!put.ignore_value || put.value.is_empty(), Status::VALUE_PROVIDED)?;
                    require(!put.ignore_lease || put.lease == 0, Status::LEASE_PROVIDED)?;
                }
                Op::Delete(delete) => {
                    uses.push((Use::Delete, checked_span(&delete.key, &delete.range_end)?))
                }
                Op::Txn(nested) => {
                    has_duplicate |=
                        collect(nested, (branch_max - longest, total_max), depth + 1, uses)?
                }
            }
            has_duplicate |=
                uses[own..].iter().any(|new| uses[first..own].iter().any(|old| collide(old, new)));
        }
    }
    Ok(has_duplicate)
}

fn collide(one: &(Use, Span), other: &(Use, Span)) -> bool {
    match (one, other) {
        ((Use::Put, put), (Use::Put | Use::Delete, span))
        | ((Use::Delete, span), (Use::Put, put)) => span.contains(&put.key),
        _ => false,
    }
}
