//! A client that fills the disks with its own writes, deletes its keys, and must then be able to write again.
//!
//! Each round fills them in another way, because each leaves another kind of garbage. The disks need a size
//! (`cluster.disk_bytes`).

use std::time::Duration;

use bytes::Bytes;
use kv_router::{Call, CallError};
use kv_task::Store as _;
use kv_types::feed::Feed;
use kv_types::id::KeyspaceId;
use kv_types::index::SchemaChange;
use kv_types::keyspace::KeyspaceChange;
use kv_types::op::{Key, Value, WriteOp};
use kv_types::time::Instant;
use kv_types::values::{End, ListOp, Op};
use kv_types::wire::Refusal;

use super::tasks::{self, Proof, Recorder, Store};
use crate::engine::{Boot, Draw as _, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

const CHECK: &str = "space-returns";
const VALUE_WORDS: usize = 1_000;
/// The keys that overwrites and collections use.
const HOT_KEY_COUNT: u64 = 6;
/// The refusals in a row after which the disks count as full.
const REFUSALS_MIN: u32 = 3;
/// The puts that must succeed in a row afterwards, of a size that the reserve alone does not explain.
const PUT_COUNT: u64 = 40;
/// The time that the deletes and these puts may take beyond the retention periods.
const PATIENCE: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pattern {
    Inserts,
    Overwrites,
    Collections,
    /// Overwrites under a change feed that would keep them for a day.
    Feed,
}

const PATTERNS: [Pattern; 4] =
    [Pattern::Inserts, Pattern::Overwrites, Pattern::Collections, Pattern::Feed];

#[derive(Clone, Copy, Debug)]
pub(super) struct Filling;

impl Workload for Filling {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], ..WorkloadKind::new("filling", 1) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (rng, share) = (Rng::fork(boot.seed, "operations", 0), Share::new(scenario, &boot));
        let own: Scenario = scenario.clone();
        tasks::client(scenario, &boot, |store| async move {
            let mut filler = Filler { store: &store, rng, key_count: 0 };
            let first: usize = filler.rng.index(PATTERNS.len());
            let patience: Duration = PATIENCE + 2 * Duration::from_nanos(own.cluster.retention);
            for pattern in PATTERNS.into_iter().cycle().skip(first) {
                let is_full: bool = filler.fill(pattern).await;
                let mistake: Option<String> = filler.empty(store.now() + patience).await.err().map(
                    |error| format!("the disks were filled by {pattern:?}, and deletes did not help: {error}"),
                );
                tasks::judge(&store, CHECK, is_full.then_some(Proof::SpaceReturned), mistake);
                if !is_full {
                    break;
                }
            }
            tasks::finish(&store, &own, share).await;
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(CHECK, &[Proof::SpaceReturned])])
    }
}

struct Filler<'a> {
    store: &'a Store,
    rng: Rng,
    /// The keys below this number may exist.
    key_count: u64,
}

fn key(number: u64) -> Key {
    Key::new(format!("fill/{number}"))
}

fn set_feed(feed: Option<Feed>) -> Call {
    Call::ChangeKeyspace(KeyspaceChange::Schema(SchemaChange::Feed(KeyspaceId::DEFAULT, feed)))
}

impl Filler<'_> {
    /// Bytes that no compression makes smaller.
    fn value(&mut self) -> Bytes {
        (0..VALUE_WORDS).flat_map(|_| self.rng.below(u64::MAX).to_le_bytes()).collect()
    }

    fn put(&mut self, number: u64) -> Call {
        self.key_count = self.key_count.max(number + 1);
        Call::Write(WriteOp::Put { key: key(number), value: Value::String(self.value()) })
    }

    /// Writes until the disks are full. Returns false if the liveness phase begins first.
    async fn fill(&mut self, pattern: Pattern) -> bool {
        if pattern == Pattern::Feed {
            let mut feed = Feed::default();
            (feed.retention_ms, feed.has_values) = (86_400_000, true);
            _ = self.store.call(set_feed(Some(feed))).await;
        }
        let mut refusal_count: u32 = 0;
        while self.store.next_operation(0, &mut self.rng).await {
            let hot: u64 = self.rng.below(HOT_KEY_COUNT);
            let call: Call = match pattern {
                Pattern::Inserts => self.put(self.key_count),
                Pattern::Overwrites | Pattern::Feed => self.put(hot),
                Pattern::Collections => {
                    self.key_count = self.key_count.max(hot + 1);
                    let op = Op::List(ListOp::Push(End::Back, vec![self.value()]));
                    Call::Run { key: key(hot), op: op.into(), at: None }
                }
            };
            refusal_count = match self.store.call(call).await {
                Err(CallError::Refused(Refusal::NoSpace { .. })) => refusal_count + 1,
                Err(_) => refusal_count,
                Ok(_) => 0,
            };
            if refusal_count == REFUSALS_MIN {
                return true;
            }
        }
        false
    }

    /// Does what the manual says about a full disk, and then writes.
    async fn empty(&mut self, deadline: Instant) -> Result<(), CallError> {
        self.insist(set_feed(None), deadline).await?;
        self.delete_all(deadline).await?;
        for number in 0..PUT_COUNT {
            let put: Call = self.put(number);
            self.insist(put, deadline).await?;
        }
        self.delete_all(deadline).await
    }

    async fn delete_all(&mut self, deadline: Instant) -> Result<(), CallError> {
        for number in 0..std::mem::take(&mut self.key_count) {
            self.insist(Call::Write(WriteOp::Delete { key: key(number) }), deadline).await?;
        }
        Ok(())
    }

    async fn insist(&self, call: Call, deadline: Instant) -> Result<(), CallError> {
        loop {
            match self.store.call(call.clone()).await {
                Err(_) if self.store.now() < deadline => self.store.sleep(RETRY_PAUSE).await,
                result => return result.map(drop),
            }
        }
    }
}
