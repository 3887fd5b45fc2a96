//! The machine under an application's process: its tasks, and the way from their clients to the engine's network.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use kv_client::Client;
use kv_client::simulation::{self, Inbox, Output};
use kv_router::{CallId, RouterInput};

use super::{Deployment, Job};
use crate::engine::tasks::TaskGroup;
use crate::engine::{Completion, Input, Outbox, ProcessId, Violation, catch};
use crate::kv::clients::completion;
use crate::kv::clients::journal::CallLog;
use crate::kv::clients::line::{CORRELATIONS_PER_LIFE, Line};
use crate::kv::clients::tasks::Event;
use crate::kv::cluster::replica::address_of;
use crate::kv::note::Note;
use crate::scenario::Scenario;

/// The part of tokio's message by which a real timer or task in a simulation is recognized.
const NO_TOKIO: &str = "context of a Tokio";

enum Message {
    /// From the client with this number.
    Client(u64, Box<Output>),
    Returned(Result<(), String>),
    Panicked(String),
}

#[derive(Default)]
struct Mailbox {
    messages: VecDeque<Message>,
    client_count: u64,
    inboxes: BTreeMap<u64, Inbox>,
    /// The client that all runs of a program share until the process crashes.
    client: Option<Client>,
}

/// The tasks' end of a [`Host`].
#[derive(Clone)]
pub(super) struct Port {
    mailbox: Arc<Mutex<Mailbox>>,
    waker: Waker,
    endpoints: Vec<String>,
}

impl Port {
    fn lock(&self) -> MutexGuard<'_, Mailbox> {
        self.mailbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn post(&self, message: Message) {
        self.lock().messages.push_back(message);
        self.waker.wake_by_ref();
    }

    /// A new client. The calls of a hidden one stay out of the report.
    pub(super) fn connect(&self, is_hidden: bool) -> Client {
        self.lock().client_count += 1;
        let (number, port): (u64, Self) = (self.lock().client_count, self.clone());
        let output = move |output: Output| {
            if !is_hidden || matches!(output, Output::Send(..)) {
                port.post(Message::Client(number, output.into()));
            }
        };
        let (client, inbox) =
            simulation::connect(self.endpoints.clone(), output).expect("there are nodes");
        self.lock().inboxes.insert(number, inbox);
        client
    }

    /// The client of this life of the process.
    pub(super) fn client(&self) -> Client {
        let known: Option<Client> = self.lock().client.clone();
        let client: Client = known.unwrap_or_else(|| self.connect(false));
        self.lock().client.insert(client).clone()
    }
}

/// What [`Host::next`] has done.
pub(super) enum Progress {
    Other,
    /// A job that was [started](Host::start) has ended.
    Returned(Result<(), String>),
}

pub(super) struct Host {
    pub(super) tasks: TaskGroup,
    port: Port,
    line: Line,
    pub(super) log: CallLog,
    /// The calls in flight, with their numbers in the log and their start times.
    calls: BTreeMap<(u64, CallId), (u64, u64)>,
    /// True if its calls are the operations of the run.
    counts_calls: bool,
}

impl Host {
    pub(super) fn new(scenario: &Scenario, counts_calls: bool) -> Self {
        let servers = (0..scenario.cluster.nodes + scenario.cluster.spares).map(ProcessId::Server);
        let endpoints: Vec<String> = servers.map(|server| address_of(server).0).collect();
        Self {
            tasks: TaskGroup::new("application".into()),
            port: Port { mailbox: Arc::default(), waker: Waker::noop().clone(), endpoints },
            line: Line::new(),
            log: CallLog::default(),
            calls: BTreeMap::new(),
            counts_calls,
        }
    }

    /// Starts a job. A panic in it ends the run.
    pub(super) fn start(
        &mut self,
        out: &Outbox<Note>,
        job: impl FnOnce(Port) -> Job + Send + 'static,
    ) {
        self.log.begin_operation();
        self.port.waker = out.waker();
        let port: Port = self.port.clone();
        self.tasks.spawn(move || async move {
            // Within the future, because the function itself may panic too.
            let own: Port = port.clone();
            let mut job: Job = Box::pin(async { job(own).await });
            let end = poll_fn(|context| match catch(|| job.as_mut().poll(context)) {
                Ok(poll) => poll.map(Message::Returned),
                Err(panic) => Poll::Ready(Message::Panicked(panic)),
            });
            port.post(end.await);
        });
    }

    /// Passes a reply or a broken connection to the client that it is for.
    pub(super) fn receive(&mut self, input: &Input) {
        let inboxes = &self.port.lock().inboxes;
        // Without batches, a message has at most one reply.
        match self.line.receive(input).pop() {
            Some(RouterInput::Receive { from, mut reply }) => {
                let inbox: Option<&Inbox> =
                    inboxes.get(&(reply.correlation / CORRELATIONS_PER_LIFE));
                reply.correlation %= CORRELATIONS_PER_LIFE;
                if let Some(inbox) = inbox {
                    inbox.deliver(RouterInput::Receive { from, reply });
                }
            }
            Some(RouterInput::Unreachable { to }) => {
                inboxes
                    .values()
                    .for_each(|it| it.deliver(RouterInput::Unreachable { to: to.clone() }));
            }
            _ => {}
        }
    }

    /// Returns true if [`Host::next`] would send a request.
    pub(super) fn is_about_to_send(&self) -> bool {
        let mailbox = self.port.lock();
        matches!(mailbox.messages.front(), Some(Message::Client(_, output)) if matches!(**output, Output::Send(..)))
    }

    /// Carries out the next thing that the tasks have done, if there is one.
    pub(super) fn next(
        &mut self,
        deployment: &Deployment,
        out: &mut Outbox<Note>,
    ) -> Option<Progress> {
        let events =
            &mut deployment.application.events.lock().unwrap_or_else(PoisonError::into_inner);
        events.drain(..).for_each(|event| out.note(Note::Client(Box::new(event))));
        let message: Message = self.port.lock().messages.pop_front()?;
        match message {
            Message::Returned(result) => return Some(Progress::Returned(result)),
            Message::Panicked(panic) => fail(out, "panic", explained(&panic)),
            Message::Client(number, output) => self.on_output(number, *output, out),
        }
        Some(Progress::Other)
    }

    fn on_output(&mut self, client: u64, output: Output, out: &mut Outbox<Note>) {
        match output {
            Output::Send(to, relay, mut request, context) => {
                request.correlation += client * CORRELATIONS_PER_LIFE;
                self.line.send(out, (&to, relay.as_ref()), *request, context);
                self.line.flush(out);
            }
            Output::Call(id, call) => {
                self.calls
                    .insert((client, id), (self.log.begin(out, &call, false), out.true_time()));
            }
            Output::Done(id, result) => {
                let (id, start): (u64, u64) =
                    self.calls.remove(&(client, id)).expect("it has started");
                let completion: Completion = completion::of(&result);
                match result {
                    Ok(answer) => self.log.end(out, id, completion, &answer),
                    Err(error) => self.log.end(out, id, completion, &format_args!("{error}")),
                }
                if self.counts_calls {
                    out.measure_operation(start, completion);
                    out.note(Note::Client(Box::new(Event::Ended(completion))));
                }
            }
        }
    }

    /// Drops all tasks, and all that they have not sent yet.
    pub(super) fn kill(&mut self, out: &mut Outbox<Note>) {
        self.tasks.kill();
        let mut mailbox = self.port.lock();
        // A failed assertion counts, even if the process crashes before anybody hears of it.
        mailbox.messages.retain(|message| matches!(message, Message::Panicked(_)));
        (mailbox.inboxes, mailbox.client) = Default::default();
        for (id, _) in std::mem::take(&mut self.calls).into_values() {
            self.log.end(out, id, Completion::Unknown, &format_args!("the process ends"));
        }
    }
}

/// Ends the run.
pub(super) fn fail(out: &mut Outbox<Note>, check: &'static str, detail: String) {
    let detail: String = format!("{}: {detail}", out.process());
    out.note(Note::Client(Box::new(Violation { check, detail })));
}

fn explained(panic: &str) -> String {
    match panic.contains(NO_TOKIO) {
        true => format!(
            "{panic}. A simulated application needs madsim's timers and tasks: in Cargo.toml, depend on \
             `tokio = {{ package = \"madsim-tokio\", version = \"0.2\" }}`"
        ),
        false => panic.to_owned(),
    }
}

pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
