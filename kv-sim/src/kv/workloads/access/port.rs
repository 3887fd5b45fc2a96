//! A port whose one router makes the calls of all users, who also pass their cursors to each other.

use kv_router::{Answer, Call, CallError, TxnOp};
use kv_task::{CallResult, Store as _};
use kv_types::access::{Caller, Right};
use kv_types::id::Timestamp;
use kv_types::op::{Found, Key, KeyRange, PageLimit, Value, WriteOp};
use kv_types::txn::Age;
use kv_types::values::{Lifetime, Only, Op, StringOp};

use super::model::{Asked, End, Event};
use super::{AREA_COUNT, RATE, USER_COUNT, login, prefix};
use crate::engine::{Draw as _, Rng};
use crate::kv::clients::client::Share;
use crate::kv::clients::keys::text_of;
use crate::kv::workloads::tasks::{self, Store};
use crate::scenario::Scenario;

/// The place at which a scan has stopped, with its user and its area.
type Cursor = (u32, u32, KeyRange, Timestamp);

pub(super) async fn serve(store: &Store, rng: &mut Rng, share: &mut Share, scenario: &Scenario) {
    let mut cursor: Option<Cursor> = None;
    let pause_ms: u64 = (2_000.0 / scenario.workload.rate_per_client.unwrap_or(RATE)) as u64;
    while store.next_operation(rng.below(pause_ms + 1) * 1_000_000, rng).await {
        let (user, area) =
            (1 + rng.below(USER_COUNT.into()) as u32, rng.below(AREA_COUNT.into()) as u32);
        let (number, key) = (
            share.value(),
            Key::new(format!("{}{}", prefix(area), rng.below(scenario.workload.keys))),
        );
        store.with(|process| process.caller = Some(Caller::Port(login(user), 0)));
        let begin = |area: Option<u32>, needs: Right| {
            tasks::tell(store, Event::Began(Asked { number, user, area, needs }))
        };
        let limit = PageLimit { rows: 1, ..PageLimit::MAX };
        let result: CallResult = match (cursor.take().filter(|it| it.0 != user), rng.below(6)) {
            (Some((_, area, range, at)), _) => {
                begin(Some(area), Right::Read);
                store.call(Call::ScanAt { range, at, limit }).await
            }
            (None, 0) => {
                begin(Some(area), Right::Read);
                let own = store.call(Call::Get { key: key.clone() });
                // Another user's read waits for the same node, and must not join the batch of the first.
                let (number, user): (u64, u32) = (share.value(), 1 + user % USER_COUNT);
                store.with(|process| process.caller = Some(Caller::Port(login(user), 0)));
                let asked = Asked { number, user, area: Some(area), needs: Right::Read };
                tasks::tell(store, Event::Began(asked));
                let other: CallResult = store.call(Call::Get { key }).await;
                tasks::tell(store, Event::Ended(number, end_of(other)));
                own.await
            }
            (None, 1 | 2) => {
                begin(Some(area), Right::Write);
                store
                    .call(Call::Write(WriteOp::Put {
                        key,
                        value: Value::string(number.to_string()),
                    }))
                    .await
            }
            (None, 3) => {
                begin(Some(area), Right::Write);
                update_in_transaction(store, key, number).await
            }
            (None, kind) => {
                let is_wide: bool = kind == 5;
                let range = if is_wide {
                    KeyRange::from(prefix(area)..)
                } else {
                    KeyRange::prefix(prefix(area))
                };
                let Ok(at) = tasks::timestamp(store).await else { continue };
                begin((!is_wide).then_some(area), Right::Read);
                let result: CallResult =
                    store.call(Call::ScanAt { range: range.clone(), at, limit }).await;
                if let (Ok(Answer::Page(page)), false) = (&result, is_wide) {
                    cursor = page
                        .next
                        .clone()
                        .map(|start| (user, area, KeyRange { start, ..range }, at));
                }
                result
            }
        };
        tasks::tell(store, Event::Ended(number, end_of(result)));
    }
}

/// A typed update, which travels to the commit as a script under a marked keyspace.
async fn update_in_transaction(store: &Store, key: Key, number: u64) -> CallResult {
    let txn = store.begin(Age(number)).await?;
    let set = Op::String(StringOp::Set(number.to_string().into(), Only::Always, Lifetime::Default));
    store.call(Call::Txn { txn, op: TxnOp::Run { key, ops: vec![set] } }).await?;
    store.call(Call::Txn { txn, op: TxnOp::Commit }).await
}

pub(super) fn end_of(result: CallResult) -> End {
    let number = |found: &Found| text_of(found)?.parse().ok();
    match result {
        Ok(Answer::Got(found)) => End::Allowed(found.iter().filter_map(number).collect()),
        Ok(Answer::Page(page)) => {
            End::Allowed(page.rows.iter().filter_map(|row| number(&row.found)).collect())
        }
        Ok(_) => End::Allowed(Vec::new()),
        Err(CallError::Refused(refusal)) if refusal.is_denial() => End::Denied,
        Err(_) => End::Other,
    }
}
