//! Scripts and films of a run.

use super::*;
use crate::fault::{FaultEdge, FaultEvent, Strike};
use crate::network::Hits;

fn is_of_messages(kind: FaultKind) -> bool {
    matches!(kind, FaultKind::Loss | FaultKind::Duplicate | FaultKind::Reorder)
}

impl<S: System> Driver<'_, S> {
    /// Prepares to record a script, or to follow one.
    pub(super) fn follow(&mut self, source: Source<'_>) {
        match source {
            Source::Seed => {}
            Source::Recorded => {
                self.recorded = Some(Script::default());
                self.network.hits = Hits::Recording(Vec::new(), Vec::new());
                self.outbox.agenda = Agenda::Recording(Vec::new());
            }
            Source::Script(script) => {
                let Script { mut faults, operations } =
                    script.clone().fitted(self.config, u64::MAX);
                // Among the events of its time, the fault of a message must come before whatever sends that.
                faults.sort_by_key(|fault| !is_of_messages(fault.kind));
                faults
                    .into_iter()
                    .for_each(|fault| self.queue.push(fault.at, Event::Scripted(fault.into())));
                self.network.hits = Hits::Scripted(Vec::new());
                let local =
                    |client: u16, at: u64| self.clients[usize::from(client)].0.clock.local(at);
                self.outbox.agenda = operations.map_or(Agenda::Free, |all| Agenda::of(&all, local));
            }
        }
    }

    pub(super) fn strike_by_script(&mut self, ScriptedFault { kind, strike, .. }: ScriptedFault) {
        if !is_of_messages(kind) {
            return self.strike(kind, strike);
        }
        // The network counts these, and the system does not hear of them.
        if let Some(film) = &mut self.outbox.tracer.film {
            film.on_fault(
                self.now,
                kind.name(),
                &FaultEvent { kind, edge: FaultEdge::Begins, detail: strike.detail },
                false,
            );
        }
        self.pending.extend(strike.begin);
    }

    /// Adds a strike to the script. The places of its draws are known only when each action is due.
    pub(super) fn record(&mut self, kind: FaultKind, strike: &mut Strike) {
        let Some(script) = &mut self.recorded else { return };
        let fault: usize = script.faults.len();
        script.faults.push(ScriptedFault { at: self.now, kind, strike: strike.clone() });
        for (group, actions) in strike.groups_mut().enumerate() {
            if actions.iter().any(Action::draws) {
                actions.insert(0, Action::RecordDraws { fault, group });
            }
        }
    }

    pub(super) fn record_draws(&mut self, fault: usize, group: usize) {
        let script: Option<&mut Script> = self.recorded.as_mut();
        if let Some(actions) = script.and_then(|it| it.faults[fault].strike.groups_mut().nth(group))
        {
            actions.insert(0, Action::Draws([self.crash_rng.place(), self.link_rng.place()]));
        }
    }

    /// From now on the clients decide on their operations.
    pub(super) fn close_agenda(&mut self) {
        if let (Agenda::Recording(begun), Some(script)) =
            (std::mem::take(&mut self.outbox.agenda), &mut self.recorded)
        {
            script.operations = Some(begun);
        }
    }

    pub(crate) fn take_script(&mut self) -> Script {
        self.close_agenda();
        let mut script: Script = self.recorded.take().unwrap_or_default();
        if let Hits::Recording(hits, _) = &self.network.hits {
            script.faults.extend(hits.iter().map(|(at, hit)| ScriptedFault::of_message(*at, *hit)));
            script.faults.sort_by_key(|fault| fault.at);
        }
        script
    }

    #[cold]
    pub(super) fn film_step(&mut self, process: ProcessId, has_failed: bool) {
        let Some(film) = &mut self.outbox.tracer.film else { return };
        let parts = match process {
            // After a panic, a machine may be in no state to be asked.
            ProcessId::Server(index) => {
                catch(|| self.lifecycle.slot(index).as_ref().map(S::portrait)).ok().flatten()
            }
            ProcessId::Client(_) => None,
        };
        film.on_step(self.now, process, &self.outbox.sends, parts.unwrap_or_default());
        self.reached.iter().for_each(|mark| film.on_mark(self.now, process, S::MARKS[*mark]));
        if has_failed {
            film.on_violation(self.now, process);
        }
    }
}
