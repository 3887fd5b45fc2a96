//! What the faults currently leave of the servers and the links between them.

use crate::process::ProcessId;

/// How well a server or a link works.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fitness {
    /// The server is down or paused, or the link is cut.
    Absent,
    /// It works, but no time limit applies: it is slow, lossy or shutting down, or its clock is frozen.
    Degraded,
    /// It works as the configuration says. Clock drift and the faults of single messages may still apply.
    Healthy,
}

/// The effects of the faults at one moment, for [`System::inspect`](crate::System::inspect).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Health {
    /// The last time at which a fault began or ended. It lies ahead while delayed messages are still on their way.
    pub settled_at: u64,
    /// True if messages travel over connections, which need time to recover from a fault.
    pub has_connections: bool,
    pub(crate) servers: Vec<Fitness>,
    /// For each client, the worst of its process and its links.
    pub clients: Vec<Fitness>,
    /// By sender, then by receiver.
    pub(crate) links: Vec<Fitness>,
}

impl Health {
    /// The time between two inspections, in nanoseconds.
    pub const INTERVAL: u64 = 200_000_000;

    /// The fitness of a server.
    ///
    /// # Panics
    /// If the process is no server of the run.
    pub fn of_server(&self, server: ProcessId) -> Fitness {
        self.servers[index_of(server)]
    }

    /// The fitness of the worse direction between two servers.
    ///
    /// # Panics
    /// If a process is no server of the run.
    pub fn between(&self, one: ProcessId, other: ProcessId) -> Fitness {
        let (one, other, count) = (index_of(one), index_of(other), self.servers.len());
        self.links[one * count + other].min(self.links[other * count + one])
    }

    /// Returns true if any server or link is [degraded](Fitness::Degraded).
    pub fn is_any_degraded(&self) -> bool {
        self.servers.contains(&Fitness::Degraded) || self.links.contains(&Fitness::Degraded)
    }
}

fn index_of(server: ProcessId) -> usize {
    server.server().expect("only servers have a fitness").into()
}
