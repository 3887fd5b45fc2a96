//! Scripts: the faults and operations of a run, written out one by one.
//!
//! Faults and operations that a seed draws hang together: take one away, and all later ones are others. In a script
//! each stands alone. It has its time, its victims, and the place in the random stream from which its details are
//! drawn, such as the writes that a crash tears or the key of an operation. So a script repeats the run from which it
//! was recorded, and any line can be removed without changing what the others mean.
//!
//! ```text
//! 3.2 crash n2: draws 48 6, crash n2; +1.7: restart n2, end
//! 4 partition n1 | n2 n3: cut n1-n2 n1-n3; +0.5: mend n1-n2 n1-n3, end
//! ```
//!
//! A fault has its time in seconds, its kind, any words, and its actions; those after `+` come so much later. The
//! operation `1.25 c3 96` is one of the third client, drawn at place 96 of its stream. A client with several
//! concurrent activities, such as connections, adds the number of the *lane*.

mod steps;
mod words;

use std::collections::{BTreeMap, VecDeque};

use crate::config::RunConfig;
use crate::fault::{Action, FaultKind, Hit, Strike};
use crate::process::ProcessId;
pub(crate) use words::Seconds;

/// The faults and operations of a safety phase.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Script {
    /// They take the place of all faults that the seed would draw. Their kinds must be declared.
    pub faults: Vec<ScriptedFault>,
    /// The only operations of the clients that [ask for them](crate::Outbox::next_operation); none: the clients decide.
    pub operations: Option<Vec<ScriptedOperation>>,
}

/// The source of a run's faults and operations.
#[derive(Clone, Copy, Debug, Default)]
pub enum Source<'a> {
    /// The seed draws them.
    #[default]
    Seed,
    /// The seed draws them, and they are [recorded](crate::Recording::script).
    Recorded,
    /// A script has them.
    Script(&'a Script),
}

/// One strike of a fault. It is read from a line of text, and shown as one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptedFault {
    /// True time, in nanoseconds.
    pub at: u64,
    /// Its kind.
    pub kind: FaultKind,
    pub(crate) strike: Strike,
}

/// The beginning of one operation. It is read from a line of text, and shown as one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScriptedOperation {
    /// True time, in nanoseconds. A client that is busy then begins it later.
    pub at: u64,
    /// The client, counted from 0.
    pub client: u16,
    /// The place in the client's random stream.
    pub(crate) place: u64,
    /// The activity of the client that begins it.
    pub(crate) lane: u16,
}

impl ScriptedFault {
    /// The fault of a single message.
    pub(crate) fn of_message(at: u64, hit: Hit) -> Self {
        let detail: String = format!("{}>{}", hit.link.0, hit.link.1);
        let strike = Strike { detail, begin: vec![Action::Hit(hit)], later: Vec::new() };
        Self { at, kind: hit.kind, strike }
    }

    /// Returns true if its kind is declared, and all servers that it names exist. Links of clients that do not exist
    /// do no harm.
    pub fn fits(&self, config: &RunConfig) -> bool {
        let exists = |action: &Action| action.server().is_none_or(|it| it < config.servers);
        config.faults.iter().any(|spec| spec.kind() == self.kind)
            && self.strike.groups().flatten().all(exists)
    }

    /// Why all or part of it would have no effect, if so. Shrinking leaves such parts, but a person does not mean them.
    pub fn mistake(&self, config: &RunConfig) -> Option<String> {
        let actions = || self.strike.groups().flatten();
        let is_missing = |&&(from, to): &&(ProcessId, ProcessId)| {
            let has_server: bool = from.server().is_some() || to.server().is_some();
            !(config.has(from) && config.has(to) && from != to && has_server)
        };
        if self.at >= config.safety {
            Some(format!(
                "starts at {} s, but faults end at {} s",
                Seconds(self.at),
                Seconds(config.safety)
            ))
        } else if let Some((from, to)) = actions().flat_map(Action::links).find(is_missing) {
            let RunConfig { servers, clients, .. } = config;
            Some(format!(
                "names the link {from}-{to}, which does not exist among {servers} nodes and {clients} clients"
            ))
        } else if actions().all(|action| action.server().is_none() && action.links().is_empty()) {
            Some("does nothing: add an action after the colon, such as `cut n1-n2`".into())
        } else {
            None
        }
    }
}

impl Script {
    /// The script without what cannot happen in a run of this configuration that ends at `end`.
    pub(crate) fn fitted(mut self, config: &RunConfig, end: u64) -> Self {
        let end: u64 = end.min(config.safety);
        self.faults.retain(|fault| fault.at <= end && fault.fits(config));
        if let Some(operations) = &mut self.operations {
            operations.retain(|it| it.at <= end && it.client < config.clients);
        }
        self
    }
}

/// The source of the clients' operations.
#[derive(Debug, Default)]
pub(crate) enum Agenda {
    /// The clients decide.
    #[default]
    Free,
    /// They decide, and this is what they have begun.
    Recording(Vec<ScriptedOperation>),
    /// For each client and lane, the times on the client's clock and the places of what is left.
    Scripted(BTreeMap<(ProcessId, u16), VecDeque<(u64, u64)>>),
}

impl Agenda {
    /// `local` tells what the clock of a client shows at a true time.
    pub(crate) fn of(operations: &[ScriptedOperation], local: impl Fn(u16, u64) -> u64) -> Self {
        let mut sorted: Vec<ScriptedOperation> = operations.to_vec();
        sorted.sort_by_key(|operation| operation.at);
        let mut left: BTreeMap<(ProcessId, u16), VecDeque<(u64, u64)>> = BTreeMap::new();
        for ScriptedOperation { at, client, place, lane } in sorted {
            left.entry((ProcessId::Client(client), lane))
                .or_default()
                .push_back((local(client, at), place));
        }
        Self::Scripted(left)
    }

    /// The time of the next operation of a lane, `u64::MAX` for never; none if there is no script.
    pub(crate) fn next(&self, client: ProcessId, lane: u16) -> Option<u64> {
        let Self::Scripted(left) = self else { return None };
        let Some(&(at, place)) = left.get(&(client, lane)).and_then(VecDeque::front) else {
            return Some(u64::MAX);
        };
        // Operations of one instant keep their recorded order, so a lane waits a nanosecond at most for another one.
        let lanes = left.range((client, 0)..=(client, u16::MAX));
        let must_wait: bool = lanes
            .filter_map(|(_, lane)| lane.front())
            .any(|other| other.0 == at && other.1 < place);
        Some(at + u64::from(must_wait))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_begin_the_operations_of_one_instant_in_their_recorded_order() {
        let operations = ["1 c1 8 2", "1 c1 16", "2 c1 24 1"].map(|line| line.parse().unwrap());
        let agenda = Agenda::of(&operations, |_, at| at);
        let times = [0, 1, 2, 3].map(|lane| agenda.next(ProcessId::Client(0), lane).unwrap());
        assert_eq!(times, [1_000_000_001, 2_000_000_000, 1_000_000_000, u64::MAX]);
    }
}
