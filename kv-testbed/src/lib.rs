//! The generic engine: deterministic simulation of servers with disks and of clients, on a network
//! with faults.
//!
//! A run is a function of the code, the configuration and the seed. Everything that could differ
//! from one execution to the next is decided here, from streams of random numbers that all come
//! from the seed: the arrival of messages, the speed of disks, the time on clocks, and the faults.
//!
//! # Simulating a protocol
//!
//! Write each process as a [`Machine`]: it takes one input at a time, returns its requests, and
//! names its next deadline. It never waits, never asks for the time and never draws randomness
//! except from its seed. Then write a [`System`]: it makes the machines, keeps the disks, and
//! checks. An [`Experiment`] runs it with many seeds, [shrinks](Failure::shrink) a failure to a few events, and
//! [draws](Failure::write_page) it. `examples/paxos.rs` does all of this. For a key-value store, [`key_value`] has
//! everything but the server. Clients can also be async programs, with [`tasks`].
//!
//! Runs repeat only if machines and system depend on no environment, addresses, threads or order of a hash map, and
//! let a storage operation take effect at its [`Input::IoDone`].
//!
//! # Order of events
//!
//! There is one queue of events. A sent message becomes an event at the time of its arrival; a
//! storage operation becomes an event at the time of its end, and is carried out only then; a
//! deadline becomes an event at its time. Between two events nothing happens, so the cost of a
//! simulated minute is the cost of its events.
//!
//! A [`Host`] supplies the life cycle of the servers: each is one of its nodes. Where that is
//! madsim, it also gives virtual time to any library that asks for it, and guards against ambient
//! randomness. The network, the disks' timing and the clocks are the engine's own.
//!
//! # The two phases
//!
//! In the *safety* phase the declared faults strike, and nothing may be wrong at any time. Then all
//! faults are healed and the *liveness* phase begins: the system must converge within a budget of
//! simulated time. A run that is too short, does too little, or in which a declared fault did not
//! strike is invalid: it proves nothing. No fault corrupts the bytes of a message.

mod check;
mod clock;
mod conditions;
mod config;
mod connection;
mod determinism;
mod disk_timing;
mod driver;
mod event;
mod experiment;
mod fault;
mod health;
mod host;
pub mod key_value;
mod lifecycle;
mod machine;
mod measures;
mod network;
mod panic;
mod parallel;
mod picture;
mod process;
mod readable;
mod rng;
mod run;
mod script;
mod service;
mod shrink;
mod system;
pub mod tasks;
mod trace;

pub use check::{Check, CheckVerdict};
pub use clock::ClockProfile;
pub use conditions::{Conditions, Operation, Selector, TimelineFault, TimelineStep};
pub use config::{ACKNOWLEDGED_MIN, Probes, RunConfig, SAFETY_MIN};
pub use connection::Patience;
pub use determinism::{TraceLog, check_determinism};
pub use disk_timing::DiskProfile;
pub use experiment::Experiment;
pub use fault::{
    Aim, Direction, Effect, FaultEdge, FaultEvent, FaultKind, FaultSpec, MemberChange, Membership,
    Shape, Target, Triggered, Victim, Victims,
};
pub use health::{Fitness, Health};
pub use host::Host;
pub use machine::{Input, Io, IoToken, Machine, Outbox, Phase, Requests};
pub use measures::Measures;
pub use network::{LinkProfile, NetworkProfile, Transport};
pub use panic::catch;
pub use parallel::in_order;
pub use picture::{CallKind, Caption, Film, Part};
pub use process::ProcessId;
#[doc(hidden)]
pub use readable::readable;
pub use rng::{Draw, Latency, LinkRng, MILLION, Rng, fork_seed};
pub use run::{Finished, Observed, Options, Outcome, Recording, run, run_on, run_under, run_with};
pub use script::{Script, ScriptedFault, ScriptedOperation, Source};
pub use service::{Completion, Service, ServiceLog};
pub use shrink::{Failure, Progress, Setup, Size, Trial};
pub use system::{Boot, Operations, Step, System, Violation, World};
pub use trace::{Kind, Tracer};
