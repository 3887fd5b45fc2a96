//! The processes of a simulated world, with their inputs and outputs.

use std::fmt;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;

use super::picture::CallKind;
use super::process::ProcessId;
use super::rng::Rng;
use super::script::{Agenda, ScriptedOperation};
use super::service::{Completion, Sample};
use super::tasks::Wakeups;
use super::trace::{Kind, Tracer};

/// The parts of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Faults happen; nothing may be wrong.
    Safety,
    /// All faults are healed and all servers run; the system must converge within a budget.
    Liveness,
}

/// Names a storage operation of one server. Chosen by the machine, unique within one life of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IoToken(pub u64);

/// A storage operation whose simulated time begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Io {
    /// Its name.
    pub token: IoToken,
    /// Number of bytes written.
    pub bytes: u64,
    /// True if it waits for the disk: the time of a sync is drawn, else only the bytes count.
    pub sync: bool,
}

/// Inputs of a machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// The first input of a life.
    Start,
    /// The run enters another phase. Only clients hear of it.
    Phase(Phase),
    /// A message has arrived.
    Deliver {
        /// Sender.
        from: ProcessId,
        /// All of it.
        bytes: Bytes,
    },
    /// The connection to a server broke off because its process ended, or stands again.
    Link {
        /// The server.
        peer: ProcessId,
        /// True if it stands.
        is_up: bool,
    },
    /// The time of [`Machine::deadline`] has come.
    Timer,
    /// The simulated time of a storage operation is over: the machine carries it out, for real, in
    /// this very step.
    IoDone(IoToken),
}

/// One process of the simulated world.
pub trait Machine: Send + 'static {
    /// Message of the machine to the system's checks.
    type Note: Send + 'static;

    /// Takes one input. `now` is this process's own clock, in nanoseconds.
    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<Self::Note>);

    /// Time of the next call with [`Input::Timer`], on this process's own clock. After a timer was
    /// handled the deadline must lie ahead, or time would stand still.
    fn deadline(&self) -> Option<u64>;

    /// The server in whose process a client runs. The client pauses with that server, and gets no input while it is
    /// down. At a restart the client gets [`Input::Start`] again, and must forget what the crash has taken.
    fn part_of(&self) -> Option<u16> {
        None
    }

    /// Asks a server to shut down gracefully, like `SIGTERM`. This is a step like [`Machine::handle`]. The server keeps
    /// getting inputs until it [has exited](Machine::has_exited), or is killed at the end of its grace period.
    fn stop(&mut self, _now: u64, _out: &mut Outbox<Self::Note>) {}

    /// Returns true if the shutdown is complete. Asked after [`Machine::stop`] and after each later step, never before.
    /// The messages sent so far arrive before the connections close. The disk is treated as in a crash.
    fn has_exited(&self) -> bool {
        true
    }
}

/// Requests of a machine. Filled during one step.
pub struct Outbox<N> {
    pub(crate) sends: Vec<(ProcessId, Bytes)>,
    pub(crate) ios: Vec<Io>,
    pub(crate) notes: Vec<N>,
    pub(crate) tracer: Tracer,
    pub(crate) now: u64,
    pub(crate) process: ProcessId,
    pub(crate) waited: u64,
    pub(crate) is_unread: bool,
    pub(crate) agenda: Agenda,
    pub(crate) samples: Vec<Sample>,
    pub(crate) wakeups: Arc<Wakeups>,
}

/// The content of an [`Outbox`].
#[derive(Debug)]
pub struct Requests<'a, N> {
    /// Messages, with their receivers.
    pub sends: &'a mut Vec<(ProcessId, Bytes)>,
    /// Storage operations.
    pub ios: &'a mut Vec<Io>,
    /// Notes for the checks.
    pub notes: &'a mut Vec<N>,
}

impl<N> Outbox<N> {
    pub(crate) fn new(tracer: Tracer) -> Self {
        Self {
            sends: Vec::new(),
            ios: Vec::new(),
            notes: Vec::new(),
            tracer,
            now: 0,
            process: ProcessId::Server(0),
            waited: 0,
            is_unread: false,
            agenda: Agenda::Free,
            samples: Vec::new(),
            wakeups: Arc::default(),
        }
    }

    /// An outbox for a test that steps one machine by hand.
    pub fn of(process: ProcessId) -> Self {
        Self { process, ..Self::new(Tracer::new(None)) }
    }

    /// For such a test: the messages, storage operations and notes that the machine has asked for.
    pub fn requests(&mut self) -> Requests<'_, N> {
        Requests { sends: &mut self.sends, ios: &mut self.ios, notes: &mut self.notes }
    }

    /// The process that takes the step.
    pub fn process(&self) -> ProcessId {
        self.process
    }

    /// For a client with [tasks](crate::tasks): a waker that has it stepped with an early [`Input::Timer`].
    pub fn waker(&self) -> Waker {
        let ProcessId::Client(client) = self.process else { panic!("only clients have tasks") };
        self.wakeups.waker(client)
    }

    /// True time, for checks. A machine must not decide by it.
    pub fn true_time(&self) -> u64 {
        self.now
    }

    /// In a step with [`Input::Deliver`]: the nanoseconds on the process's own clock for which the
    /// message has waited there, because the process was paused or its CPU was busy.
    pub fn waited(&self) -> u64 {
        self.waited
    }

    /// In a step with [`Input::Deliver`]: a real process would have left this message in its socket for now, so a slow
    /// processor spends no time on it.
    pub fn leave_unread(&mut self) {
        self.is_unread = true;
    }

    /// Sends a message. It may be lost, duplicated, delayed or overtaken, depending on the
    /// scenario.
    pub fn send(&mut self, to: ProcessId, bytes: Bytes) {
        self.sends.push((to, bytes));
    }

    /// Starts a storage operation: [`Input::IoDone`] follows when its time is over. Only servers
    /// have a disk.
    pub fn start_io(&mut self, io: Io) {
        self.ios.push(io);
    }

    /// Tells the system's checks something. They see it right after this step.
    pub fn note(&mut self, note: N) {
        self.notes.push(note);
    }

    /// Adds something to the trace: a storage request or its result, a client's call or its reply.
    /// `bytes` is all that the hash sees; `describe` is called only when a text trace is written.
    pub fn record(&mut self, kind: Kind, bytes: &[u8], describe: impl FnOnce() -> String) {
        self.tracer.event(self.now, self.process.into(), kind, bytes, describe);
    }

    /// Adds an operation that ends now to the [service metrics](crate::ServiceLog). `start` is the
    /// [true time](Outbox::true_time) at which it began. A success that took no time never left the client, so it says
    /// nothing about the servers and is ignored.
    pub fn measure_operation(&mut self, start: u64, completion: Completion) {
        self.measure(start, completion, false);
    }

    /// The same for an operation that may be a write. Writes have a stall of their own, since reads can hide it.
    pub fn measure(&mut self, start: u64, completion: Completion, is_write: bool) {
        if start < self.now || completion != Completion::Ok {
            self.samples.push(Sample {
                client: self.process,
                start: start.min(self.now),
                end: self.now,
                completion,
                is_write,
            });
        }
    }

    /// Under a [script](crate::Script): the time of this client's next operation on its own clock, `u64::MAX` for
    /// never. None: the client decides. A client that asks this can have single operations shrunk away.
    #[inline]
    pub fn next_operation(&self) -> Option<u64> {
        self.next_operation_on(0)
    }

    /// Such a client begins an operation, which it is about to draw from `rng`.
    #[inline]
    pub fn begin_operation(&mut self, rng: &mut Rng) {
        self.begin_operation_on(0, rng);
    }

    /// Like [`Outbox::next_operation`], for one of several concurrent activities of a client, such as a connection.
    #[inline]
    pub fn next_operation_on(&self, lane: u16) -> Option<u64> {
        self.agenda.next(self.process, lane)
    }

    /// Like [`Outbox::begin_operation`], for such an activity.
    #[inline]
    pub fn begin_operation_on(&mut self, lane: u16, rng: &mut Rng) {
        match (&mut self.agenda, self.process) {
            (Agenda::Recording(begun), ProcessId::Client(client)) => {
                begun.push(ScriptedOperation { at: self.now, client, place: rng.place(), lane });
            }
            (Agenda::Scripted(left), client) => {
                if let Some((_, place)) =
                    left.get_mut(&(client, lane)).and_then(|it| it.pop_front())
                {
                    rng.set_place(place);
                }
            }
            (Agenda::Free | Agenda::Recording(_), _) => {}
        }
    }

    /// Returns true if a picture of the run is made. Only then are the words of the next four methods asked for.
    pub fn is_filmed(&self) -> bool {
        self.tracer.film.is_some()
    }

    /// Begins the bar of a call in the picture. No other open call of the process has this `id`.
    #[inline]
    pub fn show_call(&mut self, id: u64, words: impl FnOnce() -> String) {
        if let Some(film) = &mut self.tracer.film {
            film.on_call(self.now, self.process, id, &words());
        }
    }

    /// Tells the picture what that call does to which keys. If a failed check mentions one of these keys, the story
    /// shows their writes and the administrative calls, and leaves out the calls on other keys.
    pub fn show_keys(&mut self, id: u64, kind: CallKind, keys: Vec<String>) {
        if let Some(film) = &mut self.tracer.film {
            film.on_keys(self.process, id, kind, keys);
        }
    }

    /// Ends that bar.
    #[inline]
    pub fn show_answer(&mut self, id: u64, words: impl FnOnce() -> String) {
        if let Some(film) = &mut self.tracer.film {
            film.on_answer(self.now, self.process, id, &words());
        }
    }

    /// Adds a deed of this process to the story in the picture, such as "promises ballot 4".
    #[inline]
    pub fn show_deed(&mut self, words: impl FnOnce() -> String) {
        if let Some(film) = &mut self.tracer.film {
            film.on_remark(self.now, self.process, &words());
        }
    }
}

impl<N> fmt::Debug for Outbox<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbox")
            .field("sends", &self.sends.len())
            .field("ios", &self.ios)
            .finish_non_exhaustive()
    }
}
