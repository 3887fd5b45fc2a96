//! The rights that each call may have met.
//!
//! A right is *possible* from the moment at which its grant begins until a later change is stored by all members. An
//! answer must fit a right that was possible at some moment of its call.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};

use kv_types::access::Right;

use crate::engine::{Check, Operations};
use crate::kv::checks::timeline::Timeline;
use crate::kv::checks::verdicts::dated;
use crate::kv::clients::workload::History;
use crate::scenario::Scenario;

/// The least answers of each kind that a run must have judged.
const JUDGED_MIN: u64 = 20;

/// A call, by a number that no other has. A write stores that number.
#[derive(Clone, Debug)]
pub(super) struct Asked {
    pub(super) number: u64,
    pub(super) user: u32,
    /// None for a range over several areas, which no grant covers.
    pub(super) area: Option<u32>,
    pub(super) needs: Right,
}

/// The end of a call.
#[derive(Clone, Debug)]
pub(super) enum End {
    /// With the numbers that it has read.
    Allowed(Vec<u64>),
    Denied,
    /// It has failed for another reason.
    Other,
}

#[derive(Clone, Debug)]
pub(super) enum Event {
    /// All members have stored that the cluster is closed.
    Closed,
    Changing {
        user: u32,
        area: u32,
        right: Option<Right>,
    },
    /// All members have stored the last change.
    Stored,
    Began(Asked),
    Ended(u64, End),
}

/// Rights in the order of their changes; none at all stands for no right.
type Possible = Vec<Option<Right>>;

#[derive(Debug, Default)]
pub(super) struct Model {
    /// True if nodes are removed. One that has not heard of that denies by its old rights, and can serve nothing.
    removes_nodes: bool,
    is_closed: bool,
    possible: BTreeMap<(u32, u32), Possible>,
    open: BTreeMap<u64, (Asked, Possible)>,
    denied: BTreeSet<u64>,
    read: BTreeSet<u64>,
    allowed_count: u64,
    stored_count: u64,
    operations: Operations,
    mistake: Option<String>,
}

impl Model {
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self { removes_nodes: scenario.membership().is_some(), ..Self::default() }
    }

    fn possible(&mut self, user: u32, area: u32) -> &mut Possible {
        self.possible.entry((user, area)).or_insert_with(|| vec![None])
    }

    /// Returns the mistake in an answer.
    fn on_ended(&mut self, number: u64, end: &End) -> Option<String> {
        let (asked, met) = self.open.remove(&number)?;
        let fits: bool = match end {
            End::Allowed(values) => {
                self.allowed_count += 1;
                self.read.extend(values);
                met.iter().any(|right| *right >= Some(asked.needs))
            }
            End::Denied => {
                self.denied.insert(number);
                self.removes_nodes || met.iter().any(|right| *right < Some(asked.needs))
            }
            End::Other => true,
        };
        let mut numbers =
            if let End::Allowed(values) = end { values.iter() } else { [].iter() }.chain([&number]);
        match numbers.find(|it| self.denied.contains(it) && self.read.contains(it)) {
            Some(number) => Some(format!("write {number} was denied, and has taken effect")),
            None => (!fits).then(|| {
                format!("{asked:?} ended as {end:?}, but the permissions in force were {met:?}")
            }),
        }
    }
}

impl History for Model {
    fn on_event(&mut self, now: u64, event: &dyn Any, _timeline: &mut Timeline) {
        let Some(event) = event.downcast_ref::<Event>() else { return };
        match event {
            Event::Closed => self.is_closed = true,
            &Event::Changing { user, area, right } => {
                self.possible(user, area).push(right);
                let open = self
                    .open
                    .values_mut()
                    .filter(|(asked, _)| (asked.user, asked.area) == (user, Some(area)));
                open.for_each(|(_, met)| met.push(right));
            }
            Event::Stored => {
                self.stored_count += 1;
                self.possible
                    .values_mut()
                    .for_each(|rights| drop(rights.drain(..rights.len() - 1)));
            }
            Event::Began(asked) if self.is_closed => {
                let met: Possible = asked
                    .area
                    .map_or_else(|| vec![None], |area| self.possible(asked.user, area).clone());
                self.open.insert(asked.number, (asked.clone(), met));
            }
            Event::Began(_) => {}
            Event::Ended(number, end) => {
                *(if let End::Other = end {
                    &mut self.operations.failed
                } else {
                    &mut self.operations.ok
                }) += 1;
                let found: Option<String> = self.on_ended(*number, end);
                self.mistake = self.mistake.take().or_else(|| Some(dated(now, found?)));
            }
        }
    }

    fn operations(&self) -> Operations {
        self.operations
    }

    fn judge(&self, _scenario: &Scenario, _timeline: &Timeline, is_complete: bool) -> Vec<Check> {
        let (allowed, denied, stored) =
            (self.allowed_count, self.denied.len() as u64, self.stored_count);
        let counts: String =
            format!("{allowed} calls allowed, {denied} denied, {stored} changes done");
        vec![match &self.mistake {
            Some(mistake) => Check::fail("rights", mistake.clone()),
            None if !is_complete => Check::skipped("rights", "the run ended before this check"),
            None if allowed.min(denied) >= JUDGED_MIN && stored >= 3 => {
                Check::pass("rights", counts)
            }
            None => {
                Check::invalid("rights", format!("too few: raise `run.safety_seconds`: {counts}"))
            }
        }]
    }
}
