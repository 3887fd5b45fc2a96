//! etcd as a sequential program over a map. It shares only the message types with the implementation.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_etcd::messages::{
    Compare, DeleteRangeResponse, KeyValue, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseOp, TxnRequest, TxnResponse, compare_result, compare_target, sort_order, sort_target,
};

pub(super) type State = BTreeMap<Bytes, KeyValue>;

pub(super) fn select(state: &State, key: &Bytes, end: &Bytes) -> Vec<KeyValue> {
    let is_selected = |it: &Bytes| {
        if end.is_empty() { it == key } else { it >= key && (end == "\0" || it < end) }
    };
    state.values().filter(|kv| is_selected(&kv.key)).cloned().collect()
}

pub(super) fn range(state: &State, request: &RangeRequest) -> RangeResponse {
    let mut kvs: Vec<KeyValue> = select(state, &request.key, &request.range_end);
    let count: i64 = kvs.len() as i64;
    kvs.retain(|kv| !request.count_only && kv.mod_revision >= request.min_mod_revision);
    let sign: i64 = if request.sort_order == sort_order::DESCEND { -1 } else { 1 };
    match request.sort_target {
        sort_target::VERSION => kvs.sort_by_key(|kv| sign * kv.version),
        sort_target::CREATE => kvs.sort_by_key(|kv| sign * kv.create_revision),
        sort_target::MOD => kvs.sort_by_key(|kv| sign * kv.mod_revision),
        _ if sign < 0 => kvs.reverse(),
        _ => {}
    }
    let more: bool = request.limit > 0 && kvs.len() as i64 > request.limit;
    kvs.truncate(if more { request.limit as usize } else { usize::MAX });
    kvs.iter_mut().filter(|_| request.keys_only).for_each(|kv| kv.value.clear());
    RangeResponse { header: None, kvs, more, count }
}

fn holds(state: &State, compare: &Compare) -> bool {
    let mut kvs: Vec<KeyValue> = select(state, &compare.key, &compare.range_end);
    if kvs.is_empty() && compare.target == compare_target::VALUE {
        return false;
    }
    kvs.resize(kvs.len().max(1), KeyValue::default());
    kvs.iter().all(|kv| {
        let orders = [
            kv.version.cmp(&compare.version),
            kv.create_revision.cmp(&compare.create_revision),
            kv.mod_revision.cmp(&compare.mod_revision),
            kv.value.cmp(&compare.value),
            kv.lease.cmp(&compare.lease),
        ];
        let order = orders[compare.target as usize];
        let results: [bool; compare_result::NOT_EQUAL as usize + 1] =
            [order.is_eq(), order.is_gt(), order.is_lt(), order.is_ne()];
        results[compare.result as usize]
    })
}

/// Runs a transaction on `state`, which begins as a copy of `before`. The response has no headers.
pub(super) fn run(
    before: &State,
    state: &mut State,
    txn: &TxnRequest,
    revision: i64,
) -> TxnResponse {
    let succeeded: bool = txn.compare.iter().all(|compare| holds(before, compare));
    let respond = |op: &RequestOp| ResponseOp {
        response_range: op.request_range.as_ref().map(|request| range(state, request)),
        response_txn: op.request_txn.as_ref().map(|nested| run(before, state, nested, revision)),
        response_put: op.request_put.as_ref().map(|put| {
            let prev_kv: Option<KeyValue> = state.get(&put.key).filter(|_| put.prev_kv).cloned();
            let new = || KeyValue {
                key: put.key.clone(),
                create_revision: revision,
                ..KeyValue::default()
            };
            let kv: &mut KeyValue = state.entry(put.key.clone()).or_insert_with(new);
            (kv.mod_revision, kv.version) = (revision, kv.version + 1);
            kv.lease = if put.ignore_lease { kv.lease } else { put.lease };
            kv.value = if put.ignore_value { &kv.value } else { &put.value }.clone();
            PutResponse { header: None, prev_kv }
        }),
        response_delete_range: op.request_delete_range.as_ref().map(|delete| {
            let gone: Vec<KeyValue> = select(state, &delete.key, &delete.range_end);
            state.retain(|_, kv| !gone.contains(kv));
            DeleteRangeResponse {
                header: None,
                deleted: gone.len() as i64,
                prev_kvs: if delete.prev_kv { gone } else { Vec::new() },
            }
        }),
    };
    TxnResponse {
        header: None,
        succeeded,
        responses: if succeeded { &txn.success } else { &txn.failure }
            .iter()
            .map(respond)
            .collect(),
    }
}

pub(super) fn remove_headers(txn: &mut TxnResponse) {
    txn.header = None;
    for op in &mut txn.responses {
        op.response_range.iter_mut().for_each(|it| it.header = None);
        op.response_put.iter_mut().for_each(|it| it.header = None);
        op.response_delete_range.iter_mut().for_each(|it| it.header = None);
        op.response_txn.iter_mut().for_each(remove_headers);
    }
}

pub(super) fn has_written(txn: &TxnResponse) -> bool {
    txn.responses.iter().any(|op| {
        op.response_put.is_some()
            || op.response_delete_range.as_ref().is_some_and(|delete| delete.deleted > 0)
            || op.response_txn.as_ref().is_some_and(has_written)
    })
}
