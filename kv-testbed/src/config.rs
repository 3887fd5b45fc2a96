//! The configuration of a run.

use crate::clock::ClockProfile;
use crate::disk_timing::DiskProfile;
use crate::fault::FaultSpec;
use crate::network::NetworkProfile;
use crate::process::ProcessId;

/// Simulated time of a safety phase below which a run proves nothing, in nanoseconds.
pub const SAFETY_MIN: u64 = 60_000_000_000;
/// Acknowledged operations below which a run proves nothing.
pub const ACKNOWLEDGED_MIN: u64 = 1_000;

/// Everything that a run depends on, beside the code. Times are in nanoseconds.
#[derive(Clone, Debug)]
pub struct RunConfig {
    /// Source of all randomness in the run.
    pub seed: u64,
    /// Number of servers.
    pub servers: u16,
    /// Number of clients.
    pub clients: u16,
    /// Duration of the safety phase.
    pub safety: u64,
    /// Time in which the system must converge in the liveness phase.
    pub liveness: u64,
    /// The network without its faults.
    pub network: NetworkProfile,
    /// The disks.
    pub disk: DiskProfile,
    /// The clocks.
    pub clocks: ClockProfile,
    /// The declared faults.
    pub faults: Vec<FaultSpec>,
    /// Small changes that tests make.
    pub probes: Probes,
}

impl RunConfig {
    /// A minute in a local network without faults, and half a minute to converge.
    pub fn new(servers: u16, clients: u16) -> Self {
        Self {
            seed: 0,
            servers,
            clients,
            safety: SAFETY_MIN,
            liveness: SAFETY_MIN / 2,
            network: NetworkProfile::default(),
            disk: DiskProfile::default(),
            clocks: ClockProfile::default(),
            faults: Vec::new(),
            probes: Probes::default(),
        }
    }

    /// All servers, then all clients.
    pub fn processes(&self) -> impl Iterator<Item = ProcessId> + use<> {
        (0..self.servers).map(ProcessId::Server).chain((0..self.clients).map(ProcessId::Client))
    }

    pub(crate) fn has(&self, process: ProcessId) -> bool {
        match process {
            ProcessId::Server(index) => index < self.servers,
            ProcessId::Client(index) => index < self.clients,
        }
    }
}

/// Changes to a run that are too small to matter to anything but the trace hash, which must notice
/// them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Probes {
    /// Flips a bit of the first byte of this message, counted from 1.
    pub corrupt_message: Option<u64>,
    /// Leaves out this strike of a fault, counted from 1 over all kinds.
    pub skip_strike: Option<u64>,
}
