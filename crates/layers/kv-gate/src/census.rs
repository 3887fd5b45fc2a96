//! The figures for monitors that the gate has to ask for: the numbers of keys, and those of its own node.
//!
//! No shard counts its expiring keys, so a census lists all keys. It runs only when a client has asked, and rests after
//! a large one, so that a monitor takes a small share of the cluster's time.

use std::time::Duration;

use kv_router::{Answer, Call};
use kv_task::{Store as _, TaskId, answer, catalog};
use kv_types::observe::Report;
use kv_types::op::{Direction, KeyRange, PageLimit};
use kv_types::time::Instant;
use kv_types::values::Head;

use crate::changes::databases;
use crate::error::Result;
use crate::state::{Shared, State};

/// The most keys that are counted anew for each question.
const FEW_KEYS: u64 = 10_000;
/// The rest after a larger census, as a multiple of its time.
const REST_FACTOR: u32 = 20;
/// The longest time for which a question waits for a census.
const PATIENCE: Duration = Duration::from_secs(1);

/// The keys of a database.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Count {
    pub(crate) keys: u64,
    pub(crate) expiring: u64,
    /// The sum of the milliseconds that these have left.
    pub(crate) left_ms: u128,
    pub(crate) bytes: u64,
}

/// The last figures.
#[derive(Debug, Default)]
pub(crate) struct Census {
    /// The counts by the numbers of their databases; none before the first census has ended.
    pub(crate) counts: Option<Vec<(i64, Count)>>,
    pub(crate) report: Box<Report>,
    pub(crate) memory_peak: u64,
    pub(crate) task: Option<TaskId>,
    /// The numbers of the censuses that have begun, that are wanted, and that have ended.
    begun: u64,
    wanted: u64,
    ended: u64,
    waiting: Vec<TaskId>,
    /// The end of the rest; none if the keys are few.
    rests_until: Option<Instant>,
}

/// Renews the report of the node, and the counts if that is cheap or due.
pub(crate) async fn renew(shared: &Shared, wants_counts: bool) {
    let (wanted, deadline) = shared.with(|state| {
        let (census, now) = (&mut state.census, state.runner.now);
        // A census that is under way may have missed the client's last write.
        if wants_counts
            && census.rests_until.is_none_or(|until| until <= now && census.task.is_none())
        {
            census.wanted = census.begun + 1;
            census.task.get_or_insert_with(|| state.runner.spawn(take_all(shared.clone())));
        }
        (census.rests_until.map_or(census.wanted, |_| 0), now + PATIENCE)
    });
    let call = shared.with(|state| {
        let call = Call::Report { address: state.config.router.endpoints[0].clone() };
        state.runner.start_as(call, PATIENCE, kv_types::access::Caller::Node)
    });
    if let Ok(Answer::Report(answer)) = shared.until(|state| state.runner.take(call)).await {
        shared.with(|State { census, .. }| {
            (census.memory_peak, census.report) =
                (census.memory_peak.max(answer.1.host.memory_bytes), answer.1);
        });
    }
    let look = |state: &mut State| {
        let has_ended: bool = !wants_counts || state.census.ended >= wanted;
        state.census.waiting.extend((!has_ended).then_some(state.runner.current()));
        has_ended.then_some(())
    };
    shared.until_at(Some(deadline), look).await;
}

async fn take_all(shared: Shared) {
    loop {
        let began: Instant = shared.with(|state| (state.census.begun += 1, state.runner.now).1);
        let counts: Option<Vec<(i64, Count)>> = take(&shared).await.ok();
        let is_over: bool = shared.with(|State { census, runner, .. }| {
            census.counts = counts.or_else(|| census.counts.take());
            let is_large: bool =
                census.counts.iter().flatten().map(|(_, it)| it.keys).sum::<u64>() > FEW_KEYS;
            census.rests_until =
                is_large.then(|| runner.now + runner.now.saturating_since(began) * REST_FACTOR);
            census.ended = if is_large { census.wanted } else { census.begun };
            census.begun = census.ended;
            census.waiting.drain(..).for_each(|task| runner.wake(task));
            census.task.take_if(|_| census.ended >= census.wanted).is_some()
        });
        if is_over {
            return;
        }
    }
}

async fn take(shared: &Shared) -> Result<Vec<(i64, Count)>> {
    let mut counts: Vec<(i64, Count)> = Vec::new();
    for database in databases(&catalog::keyspaces(shared).await?.catalog) {
        let (mut count, mut rest) =
            (Count::default(), Some(KeyRange::from(..).within(database.keyspace)));
        let mut at = catalog::timestamp(shared).await?;
        while let Some(range) = rest.take() {
            let (limit, direction) = (PageLimit::MAX, Direction::Forward);
            let list =
                Call::ListAt { range: range.clone(), at, limit, string_bytes_max: 0, direction };
            let page = answer::page(shared.call(list).await?);
            for row in page.rows {
                let Head { expires, bytes, .. } = Head::from_value(&row.found.value)?;
                (count.keys, count.bytes) =
                    (count.keys + 1, count.bytes + bytes + row.key.bytes.len() as u64);
                count.expiring += u64::from(expires.is_some());
                count.left_ms += u128::from(expires.unwrap_or(0).saturating_sub(at.millis()));
            }
            rest = page.next.map(|cut| direction.rest(&range, cut));
            // The router keeps the rows that it has read ahead only for one timestamp, and that is not kept for ever.
            let now = catalog::timestamp(shared).await?;
            at = if now.millis() > at.millis() + 5_000 { now } else { at };
        }
        counts.push((database.number, count));
    }
    Ok(counts)
}
