//! Decides which commands may share a transaction without any client noticing.
//!
//! Three features work per commit instead of per command:
//!
//! - A change feed has one event per key and commit, in key order. Commands keep their events and their order only if
//!   their keys ascend.
//! - A unique index checks only the final state, so at most one command may write under it.
//! - `SPOP` seeds each set with the transaction's timestamp, so two sets would give up members of the same rank.
//!
//! [`plan`] predicts a command's [`Footprint`] from its arguments and a cached schema, which only avoids wasted work.
//! Correctness rests on the [`Guard`], which sees the actual updates, and on a [`SchemaCheck`] before each commit.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use kv_router::{Call, CallError, CallId};
use kv_task::{StoreError as _, answer};
use kv_types::access::Caller;
use kv_types::index::Schema;
use kv_types::op::Key;
use kv_types::planted;
use kv_types::time::Instant;
use kv_types::txn::AbortReason;
use kv_types::values::{KeyOp, Op, SetOp};

use crate::args::Args;
use crate::commands::{Command, Flag};
use crate::context::Cx;
use crate::error::Result;
use crate::mutants::Mutant;
use crate::state::{Shared, State};

/// The timeout of a schema request, and the age at which a schema that prevents sharing is read again.
const SCHEMA_TIME: Duration = Duration::from_secs(1);
/// The fewest commands for which a transaction of their own is faster than single writes.
const PRIVATE_MIN: usize = 4;
/// The CPU time, in microseconds, for which a command may hold up the earlier commands of its transaction.
const COST_MAX: u32 = 100_000;

/// The schema as last read.
#[derive(Debug, Default)]
pub(crate) struct CachedSchema {
    schema: Arc<Schema>,
    requested_at: Instant,
}

/// A request for the current schema. It must start after the commands have arrived, so that they respect every feed
/// and index that their clients can know of.
#[must_use]
pub(crate) struct SchemaCheck(CallId);

impl SchemaCheck {
    pub(crate) fn start(state: &mut State) -> Self {
        state.schema.requested_at = state.runner.now;
        let timeout: Duration = SCHEMA_TIME.min(state.config.timeout);
        Self(state.runner.start_as(Call::Schema, timeout, Caller::Upkeep))
    }

    pub(crate) fn cancel(self, state: &mut State) {
        state.runner.abandon(self.0);
    }

    pub(crate) async fn finish(
        self,
        shared: &Shared,
    ) -> std::result::Result<Arc<Schema>, CallError> {
        let schema: Arc<Schema> = match shared.until(|state| state.runner.take(self.0)).await {
            Ok(view) => answer::schema(view).schema,
            Err(error) if error.may_pass() => return Err(error),
            // A cluster that does not know the request has neither feeds nor indexes.
            Err(_) => Arc::default(),
        };
        shared.with(|state| state.schema.schema = Arc::clone(&schema));
        Ok(schema)
    }
}

/// The lowest and the highest of some keys.
type Span = Option<(Key, Key)>;

fn union(one: Span, other: Span) -> Span {
    one.into_iter().chain(other).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
}

/// The updates of one or more commands, as far as they restrict sharing.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Footprint {
    in_feed: Span,
    popped: Span,
    is_under_unique_index: bool,
}

impl Footprint {
    fn add(&mut self, schema: &Schema, key: &Key, pops: bool) {
        let span = |applies: bool| applies.then(|| (key.clone(), key.clone()));
        self.merge(Self {
            in_feed: span(schema.feed(key.keyspace).is_some()),
            popped: span(pops),
            is_under_unique_index: schema.enforced().any(|index| index.shape.covers(key)),
        });
        planted!(Mutant::SharingIgnoresFeed, self.in_feed = None);
        planted!(Mutant::SharingIgnoresUnique, self.is_under_unique_index = false);
        planted!(Mutant::PopsShareSeed, self.popped = None);
    }

    fn merge(&mut self, other: Self) {
        self.in_feed = union(self.in_feed.take(), other.in_feed);
        self.popped = union(self.popped.take(), other.popped);
        self.is_under_unique_index |= other.is_under_unique_index;
    }

    fn may_precede(&self, next: &Self) -> bool {
        let ascends: bool = (self.in_feed.as_ref().zip(next.in_feed.as_ref()))
            .is_none_or(|((_, last), (first, _))| last < first);
        let pops_one_set: bool = (self.popped.as_ref().zip(next.popped.as_ref()))
            .is_none_or(|(earlier, later)| earlier == later && earlier.0 == earlier.1);
        ascends && pops_one_set && !(self.is_under_unique_index && next.is_under_unique_index)
    }
}

/// Returns whether writes of these keys may share a transaction in any order.
pub(crate) fn is_unrestricted<'a>(schema: &Schema, keys: impl Iterator<Item = &'a Key>) -> bool {
    let mut all = Footprint::default();
    keys.for_each(|key| all.add(schema, key, false));
    all == Footprint::default()
}

/// How the first commands of a run are executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// All of them may share a transaction, also with other clients.
    Open,
    /// So many share a transaction of their own.
    Private(usize),
    /// The first one runs alone.
    Alone,
}

pub(crate) fn plan<'a>(cx: &Cx, run: impl Iterator<Item = (&'static Command, &'a Args)>) -> Plan {
    let schema: Arc<Schema> = cx.shared.with(|state| Arc::clone(&state.schema.schema));
    let has_feed: bool = schema.feed(cx.database.keyspace).is_some();
    let has_rules: bool = has_feed || schema.enforced().next().is_some();
    let (mut all, mut count, mut is_cut): (Footprint, usize, bool) = Default::default();
    for (command, args) in run {
        let pops: bool = command.name == "spop";
        if (has_rules || pops) && !command.has(Flag::Read) {
            let mut next = Footprint::default();
            cx.keys(&command.keys(args)).iter().for_each(|key| next.add(&schema, key, pops));
            // Scripts often write keys that they have not declared.
            is_cut = !all.may_precede(&next) || (has_feed && command.has(Flag::Script));
            if is_cut {
                break;
            }
            all.merge(next);
        }
        count += 1;
    }
    if !is_cut && all == Footprint::default() {
        return Plan::Open;
    }
    // Without shared transactions, nothing else would notice that the feed or index is gone.
    cx.shared.with(|state| {
        if has_rules && state.schema.requested_at + SCHEMA_TIME < state.runner.now {
            state.schema.requested_at = state.runner.now;
            let shared: Shared = cx.shared.clone();
            state.runner.spawn(async move {
                _ = shared.with(SchemaCheck::start).finish(&shared).await;
            });
        }
    });
    if count >= PRIVATE_MIN { Plan::Private(count) } else { Plan::Alone }
}

/// Watches the commands of a shared transaction, and aborts it if a client could notice the sharing.
#[derive(Debug, Default)]
pub(crate) struct Guard {
    pub(crate) schema: Arc<Schema>,
    pub(crate) command_count: usize,
    earlier: Footprint,
    current: Footprint,
    cost: u32,
}

impl Guard {
    pub(crate) fn new(state: &State) -> Self {
        Self { schema: Arc::clone(&state.schema.schema), ..Self::default() }
    }

    pub(crate) fn next_command(&mut self) {
        self.earlier.merge(mem::take(&mut self.current));
        (self.command_count, self.cost) = (self.command_count + 1, 0);
    }

    pub(crate) fn charge(&mut self, cost: u32) {
        self.cost = self.cost.saturating_add(cost);
    }

    /// Checks the next operations of the current command.
    pub(crate) fn admit(&mut self, key: &Key, ops: &[Op]) -> Result<()> {
        for op in ops.iter().filter(|op| op.is_update() && **op != Op::Key(KeyOp::Claim)) {
            self.current.add(&self.schema, key, matches!(op, Op::Set(SetOp::Pop(_))));
        }
        let holds_up_others: bool = self.command_count > 1 && self.cost > COST_MAX;
        if holds_up_others || !self.earlier.may_precede(&self.current) {
            return Err(CallError::Aborted(AbortReason::GivenUp).into());
        }
        Ok(())
    }
}
