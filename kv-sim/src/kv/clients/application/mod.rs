//! Applications: async programs that use the real client library, as tasks of madsim.
//!
//! Each client but the last is a [process] of the application, which crashes and pauses. The last one is the
//! [harness], which runs the setup, the lease reaper and the final check.

mod harness;
mod host;
mod process;
pub(crate) mod tally;

use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU16};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_client::Client;
use kv_client::simulation::{self, Scheduler};

use crate::engine::{Boot, ProcessId, tasks};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::tasks::{Event, Recorder};
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

/// One call of a program. Its error is the text of what the program has returned.
pub(crate) type Job = Pin<Box<dyn Future<Output = Result<(), String>>>>;

/// A function of the application.
pub(crate) type Program = Arc<dyn Fn(Client) -> Job + Send + Sync>;

/// The functions of an application, and its faults.
#[derive(Clone)]
pub(crate) struct Application {
    pub(crate) setup: Option<Program>,
    /// Processes take these in turn.
    pub(crate) programs: Vec<Program>,
    pub(crate) finally: Option<Program>,
    /// The mean times between two crashes, and between two pauses, of one process.
    pub(crate) crash_interval: Option<Duration>,
    pub(crate) pause_interval: Option<Duration>,
    /// True if a call that outlasts the faults by too long is a failure.
    pub(crate) must_return: bool,
    /// What a workload with a model has for its [`Recorder`].
    pub(crate) events: Arc<Mutex<Vec<Event>>>,
}

impl Default for Application {
    fn default() -> Self {
        let interval: Option<Duration> = Some(Duration::from_secs(15));
        let (setup, programs, finally, events) = Default::default();
        Self {
            setup,
            programs,
            finally,
            crash_interval: interval,
            pause_interval: interval,
            must_return: false,
            events,
        }
    }
}

impl fmt::Debug for Application {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an application")
    }
}

/// An application in one run: the state through which its clients wait for each other.
#[derive(Debug)]
pub(crate) struct Deployment {
    application: Application,
    is_set_up: AtomicBool,
    /// The processes that have not ended for good.
    running_count: AtomicU16,
}

impl Deployment {
    pub(in crate::kv) fn new(application: Application) -> Arc<Self> {
        Arc::new(Self { application, is_set_up: false.into(), running_count: 0.into() })
    }

    pub(in crate::kv) fn client(
        self: &Arc<Self>,
        scenario: &Scenario,
        boot: Boot,
    ) -> Box<dyn Caller> {
        let ProcessId::Client(index) = boot.process else { unreachable!("a server is no client") };
        if index == 0 {
            simulation::simulate(
                Scheduler { spawn: tasks::spawn, sleep_until: tasks::sleep_until },
                boot.seed,
            );
        }
        match index + 1 == scenario.workload.clients {
            true => Box::new(harness::Harness::new(Arc::clone(self), scenario)),
            false => Box::new(process::Process::new(Arc::clone(self), scenario, &boot, index)),
        }
    }
}

/// The kind of a workload that is an application.
pub(in crate::kv) const fn kind(name: &'static str, keys: u64) -> WorkloadKind {
    WorkloadKind { rate_per_client: Some(10.0), ..WorkloadKind::new(name, keys) }
}

/// The workload of a [`Sim`](crate::Sim), which brings the application. Scenario files cannot choose it by themselves.
#[derive(Debug)]
pub(in crate::kv) struct Supplied;

impl Workload for Supplied {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], ..kind(Scenario::APPLICATION, 1) }
    }

    fn breaks_rules(&self) -> bool {
        true
    }

    fn application(&self, _scenario: &Scenario) -> Option<Application> {
        Some(Application::default())
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[])
    }
}
