//! An operator who raises the cluster to the newest level as soon as every member knows it.
//!
//! The cluster itself must refuse the raise before that. The operator asks all the time, so that the
//! raise comes while clients work and servers are exchanged. It ends when all is healed, and all members say that they
//! are through.

use std::time::Duration;

use kv_core::client::{Answer, Call, CallId};
use kv_core::level::Level;
use kv_core::time::Instant;
use kv_core::wire::{AdminRequest, MemberLevel};

use crate::engine::{Boot, Input, Kind, Machine, Outbox, Phase};
use crate::kv::clients::caller::{Caller, Line};
use crate::kv::clients::client::quiet;
use crate::kv::note::Note;
use crate::scenario::Scenario;

/// Interval between two requests.
const PAUSE: Duration = Duration::from_millis(500);
/// Time limit of a request.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The operator.
#[derive(Debug)]
pub(in crate::kv) struct Upgrader {
    line: Line,
    phase: Phase,
    call: Option<CallId>,
    next_at: Instant,
    /// True if the next request is for the raise, not for the levels.
    raises: bool,
    is_raised: bool,
    /// The length of the safety phase, in which it asks no more once the level is reached.
    rest: Duration,
    quiet: Duration,
}

impl Upgrader {
    pub(in crate::kv) fn new(scenario: &Scenario, boot: Boot) -> Self {
        let count = scenario.cluster.nodes + scenario.cluster.spares;
        Self {
            line: Line::new(count, Duration::from_millis(500), boot.seed),
            phase: Phase::Safety,
            call: None,
            next_at: Instant::from_nanos(boot.now) + PAUSE,
            raises: false,
            is_raised: false,
            rest: Duration::from_nanos(scenario.safety),
            quiet: quiet(scenario),
        }
    }

    fn drain(&mut self, now: Instant, out: &mut Outbox<Note>) {
        while let Some((_, result)) = self.line.next_done(out) {
            let words = format!("{result:?}");
            out.record(Kind::Reply, words.as_bytes(), || words.clone());
            self.call = None;
            self.next_at = now + PAUSE;
            if let Ok(Answer::Levels(levels)) = result {
                // Its questions make the leader tell the level, which a member that was away must hear anyway.
                if levels.level == Level::NEWEST && self.phase == Phase::Safety {
                    self.next_at = now + self.rest;
                }
                let is_through =
                    |it: &MemberLevel| (it.lock, it.behind_count) == (Level::NEWEST, 0);
                let are_through: bool =
                    levels.members.iter().all(|(_, it)| it.as_ref().is_some_and(is_through));
                self.is_raised = self.phase == Phase::Liveness
                    && levels.level == Level::NEWEST
                    && !levels.is_rising
                    && are_through;
            }
        }
    }
}

impl Caller for Upgrader {
    fn is_done(&self) -> bool {
        self.is_raised
    }
}

impl Machine for Upgrader {
    type Note = Note;

    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<Note>) {
        let now = Instant::from_nanos(now);
        match input {
            Input::Phase(phase) => {
                (self.phase, self.next_at) = (phase, self.next_at.min(now + self.quiet))
            }
            input => self.line.handle(now, &input),
        }
        self.drain(now, out);
        if self.call.is_none() && self.next_at <= now && !self.is_raised {
            let call = match self.raises {
                true => Call::Admin(AdminRequest::Upgrade),
                false => Call::Levels,
            };
            self.raises = !self.raises;
            self.call = Some(self.line.router.call(now, call, now + TIMEOUT));
            self.drain(now, out);
        }
    }

    fn deadline(&self) -> Option<u64> {
        let next = (self.call.is_none() && !self.is_raised).then_some(self.next_at);
        self.line.router.poll_timeout().into_iter().chain(next).min().map(Instant::as_nanos)
    }
}
