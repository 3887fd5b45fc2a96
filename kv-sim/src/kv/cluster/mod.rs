//! The simulated servers: their disks, clocks, releases and node processes.

pub(super) mod calendar;
pub(super) mod copies;
pub(super) mod disks;
pub(super) mod handshakes;
pub(super) mod inbox;
pub(super) mod relay;
pub(super) mod release;
pub(super) mod replica;
pub(super) mod running;
pub(super) mod server;
pub(super) mod wall_clocks;
pub(super) mod work;
