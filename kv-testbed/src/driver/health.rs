//! Shows the system the [`Health`] of its servers at regular intervals, without an event that could change the run.

use super::*;
use crate::health::{Fitness, Health};

impl<S: System> Driver<'_, S> {
    #[cold]
    pub(super) fn inspect(&mut self) {
        self.inspect_at = self.now + Health::INTERVAL;
        let servers = || (0..self.config.servers).map(ProcessId::Server);
        let links = servers().flat_map(|from| servers().map(move |to| (from, to)));
        let health = Health {
            settled_at: self.settled_at,
            has_connections: self.network.has_connections,
            servers: self.servers.iter().map(|server| self.server_fitness(server)).collect(),
            clients: (0..self.config.clients).map(|it| self.client_fitness(it)).collect(),
            links: links.map(|link| self.link_fitness(link)).collect(),
        };
        let Some(mut system) = self.system.take() else { return };
        if let Err(detail) = catch(|| system.inspect(&self.world(), &health)) {
            self.violation.get_or_insert(Violation { check: "panic", detail });
        }
        self.system = Some(system);
    }

    /// Something has changed, and is felt for so much longer.
    pub(super) fn unsettle(&mut self, aftereffect: u64) {
        self.settled_at = self.settled_at.max(self.now + aftereffect);
    }

    /// An inspection would miss a fault that begins and ends before the next one, so each change is noted.
    pub(super) fn note_change(&mut self, action: &Action) {
        match action {
            Action::Hasten(_, extra) | Action::Quicken(_, extra) => self.unsettle(*extra),
            // Checks allow for drift and for lost messages throughout, and the others change nothing.
            Action::Drift(..)
            | Action::Hit(_)
            | Action::Tell(_)
            | Action::Draws(_)
            | Action::RecordDraws { .. } => {}
            _ => self.unsettle(0),
        }
    }

    fn server_fitness(&self, server: &ServerState) -> Fitness {
        let is_slow: bool = server.disk.is_slow(self.now) || server.cpu.is_queueing;
        if !server.up || server.paused || server.is_foreign {
            Fitness::Absent
        } else if is_slow || server.process.clock.is_frozen() || server.stopping.is_some() {
            Fitness::Degraded
        } else {
            Fitness::Healthy
        }
    }

    fn client_fitness(&self, index: u16) -> Fitness {
        let client = ProcessId::Client(index);
        if !self.is_up(client) || self.defers(client) {
            return Fitness::Absent;
        }
        let servers = (0..self.config.servers).map(ProcessId::Server);
        let links = servers.flat_map(|server| [(client, server), (server, client)]);
        links.map(|link| self.link_fitness(link)).min().unwrap_or(Fitness::Healthy)
    }

    fn link_fitness(&self, (from, to): (ProcessId, ProcessId)) -> Fitness {
        if from == to {
            Fitness::Healthy
        } else if !self.network.is_open(from, to) {
            Fitness::Absent
        } else if self.limits_bandwidth || self.network.is_impaired(from, to) {
            Fitness::Degraded
        } else {
            Fitness::Healthy
        }
    }
}
