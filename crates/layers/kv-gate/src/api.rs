//! The types that a gate and its driver exchange.

use std::fmt;
use std::time::Duration;

use kv_router::RouterConfig;
use kv_task::TaskId;
use kv_types::id::Address;
use kv_types::wire::RequestFrame;

/// Longer than an election, and shorter than the 5 s after which common libraries send a command again.
pub const LEADER_WAIT_DEFAULT: Duration = Duration::from_secs(4);

/// The settings of a gate.
#[derive(Clone, Debug)]
pub struct Config {
    /// The way to the cluster. Its first endpoint is the node that `INFO` tells of.
    pub router: RouterConfig,
    /// The time after which a step of a command is given up, and no aborted command is begun again.
    pub timeout: Duration,
    /// The time after which a step is given up if it waits for a leader.
    pub leader_wait: Duration,
    /// The most bytes of requests and replies of all clients. Beyond them the largest client is closed.
    pub bytes_max: usize,
    /// The most scripts that run at a time, each with up to 32 MiB.
    pub script_count_max: usize,
    /// The port, for `INFO`.
    pub port: u16,
    /// The most connections that the driver takes, for `INFO`.
    pub client_count_max: usize,
    /// The memory of the machine, for `INFO`.
    pub system_bytes: u64,
    /// The clock that tells when a script has to leave the gate's thread. The default stands still, and then only
    /// the instructions of a script count.
    pub stopwatch: Stopwatch,
}

/// A source of the time since any fixed moment.
pub type Stopwatch = fn() -> Duration;

impl Config {
    /// The default settings for a cluster with these nodes.
    pub fn new(endpoints: Vec<Address>) -> Self {
        Self {
            router: RouterConfig::new(endpoints),
            timeout: Duration::from_secs(20),
            leader_wait: LEADER_WAIT_DEFAULT,
            bytes_max: 256 << 20,
            script_count_max: 16,
            port: 0,
            client_count_max: 0,
            system_bytes: 0,
            stopwatch: || Duration::ZERO,
        }
    }
}

/// The settings of Sentinel discovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sentinel {
    pub(crate) name: String,
    pub(crate) advertised: Option<(String, u16)>,
}

impl Sentinel {
    /// Clients that ask for the master `name` get the `advertised` host and port, or else the
    /// [local address](crate::Gate::set_local_address) of their connection.
    pub fn new(name: String, advertised: Option<(String, u16)>) -> Self {
        Self { name, advertised }
    }
}

/// A receiver of the name of a command, of its time, and of true if its reply is an error.
pub type Observer = Box<dyn FnMut(&'static str, Duration, bool) + Send>;

/// A connection of a Redis client. No number is given twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId(pub u64);

/// Something that the driver is to do.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "requests are the most frequent output")]
pub enum Output {
    /// Send a request to a node. It may be lost.
    Send {
        /// The node.
        to: Address,
        /// The request.
        request: RequestFrame,
        /// The time until nobody waits for the answer.
        time_left: Option<Duration>,
    },
    /// Write bytes to a client, and report them with [`Gate::on_written`](crate::Gate::on_written).
    Write(ClientId, Vec<u8>),
    /// [`Gate::wants_input`](crate::Gate::wants_input) is true again.
    Resume(ClientId),
    /// Close the connection behind all that is to be written.
    Close(ClientId),
    /// Close the connection at once, and drop what is not written.
    Reset(ClientId),
    /// Run the job, on any thread, and pass the result to [`Gate::on_computed`](crate::Gate::on_computed).
    Compute(Job),
}

/// A part of a script. It may take seconds, which other clients should not have to wait for.
pub struct Job {
    pub(crate) task: TaskId,
    pub(crate) work: Box<dyn FnOnce() + Send>,
}

/// The proof that a [`Job`] has run.
#[derive(Debug)]
pub struct Computed(pub(crate) TaskId);

impl Job {
    /// Does the work.
    pub fn run(self) -> Computed {
        (self.work)();
        Computed(self.task)
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Job").field(&self.task).finish()
    }
}
