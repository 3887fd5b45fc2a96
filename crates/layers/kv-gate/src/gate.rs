//! The gate as its driver sees it.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_router::Router;
use kv_task::{TaskId, Tasks};
use kv_types::access::{Access, Act, Caller, Credentials, Login, Meters};
use kv_types::time::Instant;
use kv_types::wire::Refusal;

use crate::api::{ClientId, Computed, Config, Observer, Output, Sentinel};
use crate::serve::serve;
use crate::state::{Client, Shared, State};

/// The Redis port of one process.
///
/// A driver sets the time, feeds any inputs, and then drains [`Gate::poll_output`], which does the work.
pub struct Gate {
    shared: Shared,
    tasks: Tasks,
    /// The caller of the last request that was put out.
    caller: Caller,
    /// The task that waits for that request.
    task: Option<TaskId>,
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gate").field("task_count", &self.tasks.count()).finish_non_exhaustive()
    }
}

impl Gate {
    /// A gate without clients. The seed must differ between all gates of a cluster, and between their lives.
    pub fn new(config: Config, seed: u64) -> Self {
        Self {
            shared: Shared::new(State::new(config, seed)),
            tasks: Tasks::default(),
            caller: Caller::Nobody,
            task: None,
        }
    }

    /// Tells `observer` of each command that ends.
    pub fn observe(&mut self, observer: Observer) {
        self.shared.with(|state| state.observer = Some(observer));
    }

    /// Enables the `SENTINEL` command.
    pub fn enable_sentinel(&mut self, sentinel: Sentinel) {
        self.shared.with(|state| state.sentinel = Some(sentinel));
    }

    /// Takes the verdict of an [`IsolationDetector`](crate::IsolationDetector). An isolated gate disconnects
    /// subscribers, monitors and caching clients. With Sentinel enabled, it disconnects all and refuses discovery.
    pub fn set_isolated(&mut self, is_isolated: bool) {
        self.shared.with(|state| {
            let next: Instant = state.draining.evict_at.unwrap_or(state.runner.now);
            state.draining.evict_at = is_isolated.then_some(next);
            state.evict_if_due();
        });
    }

    /// Begins a shutdown: each connection closes once the commands that have arrived are answered, or one of them
    /// blocks. The driver must not open further connections.
    pub fn drain(&mut self) {
        self.shared.with(State::drain);
    }

    /// Speeds up a [drain](Gate::drain): drops the commands that have not started, and fails those that wait for a
    /// leader or a lock.
    pub fn cancel_waiting(&mut self) {
        self.shared.with(|state| {
            state.cancel_waiting(&state.clients.keys().copied().collect());
            state.runner.router.stop_writing(state.runner.now);
        });
    }

    /// Sets the monotonic time, and the time since 1970. No promise depends on the second one.
    pub fn set_time(&mut self, now: Instant, unix_time: Duration) {
        self.shared.with(|state| {
            state.runner.now = state.runner.now.max(now);
            state.unix_time = unix_time;
        });
    }

    /// A client has connected from an address.
    pub fn open(&mut self, address: String) -> ClientId {
        self.open_as(address, Login::ANONYMOUS)
    }

    /// The same with a certificate that logs it in.
    pub fn open_as(&mut self, address: String, login: Login) -> ClientId {
        self.shared.with(|state| {
            let id = ClientId(state.runner.next_number());
            state.statistics.connection_count += 1;
            let mut client = Client::new(address, state.runner.now);
            (client.login, client.first_login) = (login, login);
            state.clients.insert(id, client.into());
            id
        })
    }

    /// Sets the address that a client has connected to, for `CLIENT LIST`, `CLIENT KILL` and `SENTINEL`.
    pub fn set_local_address(&mut self, id: ClientId, address: String) {
        self.shared.with(|state| {
            if let Some(client) = state.clients.get_mut(&id) {
                client.local_address = address;
            }
        });
    }

    /// Sets the users and roles. Without this the gate takes its cluster for an open one. Connections that
    /// relied on a revoked permission are closed.
    pub fn set_access(&mut self, access: Arc<Access>) {
        self.shared.with(|state| {
            let before: Arc<Access> = std::mem::replace(&mut state.access, access);
            state.review_clients(&before);
        });
    }

    /// Counts commands in meters that other frontends use too. They must all use the same monotonic time.
    pub fn share_meters(&mut self, meters: Arc<Mutex<Meters>>) {
        self.shared.with(|state| state.meters = meters);
    }

    /// The next password or token to check. The client waits for [`Gate::on_login`].
    pub fn poll_login(&mut self) -> Option<(ClientId, Credentials)> {
        self.shared.with(|state| state.logins.pop_front())
    }

    /// The check of a login has ended.
    pub fn on_login(&mut self, id: ClientId, verdict: Result<Login, Refusal>) {
        self.shared.with(|state| {
            state
                .clients
                .get_mut(&id)
                .into_iter()
                .zip([verdict])
                .for_each(|(it, verdict)| it.verdict = Some(verdict.into()));
            state.runner.wake(TaskId(id.0));
        });
    }

    /// The next command that the gate itself has refused, for the audit.
    pub fn poll_refusal(&mut self) -> Option<(ClientId, Act)> {
        let mut records =
            std::iter::from_fn(|| self.shared.with(|state| state.audit.ready.pop_front()));
        records.find(|(.., act)| act.is_refused).map(|(id, _, act)| (id, act))
    }

    /// Instead of [`Gate::poll_refusal`]: the next rejected or administrative command, with its client's address.
    pub fn poll_audit(&mut self) -> Option<(String, Act)> {
        self.shared
            .with(|state| state.audit.ready.pop_front())
            .map(|(_, address, act)| (address, act))
    }

    /// The address of the client for which the last [`Output::Send`] was made.
    pub fn client_address(&self) -> Option<String> {
        self.shared.with(|state| Some(state.clients.get(&ClientId(self.task?.0))?.address.clone()))
    }

    /// The caller to name in the context of the last [`Output::Send`].
    pub fn caller(&self) -> Caller {
        self.caller
    }

    /// Returns whether the driver should read from a client. If not, [`Output::Resume`] follows.
    pub fn wants_input(&mut self, id: ClientId) -> bool {
        self.shared
            .with(|state| state.clients.get_mut(&id).is_some_and(|client| client.wants_input()))
    }

    /// Returns whether a client has sent only a part of a request, or has yet to log in.
    pub fn is_in_request(&self, id: ClientId) -> bool {
        self.shared.with(|state| {
            state
                .clients
                .get(&id)
                .is_some_and(|it| it.parser.size() > 0 || !state.access.is_admitted(it.login))
        })
    }

    /// Bytes have come from a client. None mean that it sends no more: what it has sent is still answered.
    pub fn on_received(&mut self, id: ClientId, bytes: &[u8]) {
        self.shared.with(|state| {
            let Some(client) = state.clients.get_mut(&id) else { return };
            client.receive(bytes);
            state.statistics.bytes[0] += bytes.len() as u64;
            // An idle client has no task. One that is still there finds the new requests by itself.
            if !std::mem::replace(&mut client.is_served, true) {
                state.runner.spawn_as(TaskId(id.0), serve(self.shared.clone(), id));
            }
            if bytes.is_empty() {
                state.on_hung_up(id);
            }
            state.account(id);
        });
    }

    /// So many bytes have left for a client.
    pub fn on_written(&mut self, id: ClientId, count: usize) {
        self.shared.with(|state| state.on_written(id, count));
    }

    /// The connection of a client has failed. The commands that have come still run, unless they wait for a leader.
    pub fn on_closed(&mut self, id: ClientId) {
        self.shared.with(|state| match state.clients.get_mut(&id).filter(|it| it.is_served) {
            Some(client) => {
                client.break_off();
                state.on_hung_up(id);
                state.account(id);
            }
            None => state.remove_client(id),
        });
    }

    /// A job has ended.
    pub fn on_computed(&mut self, Computed(task): Computed) {
        self.shared.with(|state| {
            state.runner.wake(task);
            // A job that has outlasted its script has held a permit until now.
            state.wake_script();
        });
    }

    /// Lets the driver tell the router of replies and lost connections, at the present time.
    pub fn with_router(&mut self, tell: impl FnOnce(&mut Router, Instant)) {
        self.shared.with(|state| tell(&mut state.runner.router, state.runner.now));
    }

    /// The time of [`Gate::poll_timeout`] has come.
    pub fn on_timeout(&mut self) {
        self.shared.with(|state| {
            state.runner.on_timeout();
            state.evict_if_due();
        });
    }

    /// The time of the next call of [`Gate::on_timeout`].
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.shared.with(|state| {
            state.runner.poll_timeout().into_iter().chain(state.draining.evict_at).min()
        })
    }

    /// The next thing to do; none when all tasks wait.
    pub fn poll_output(&mut self) -> Option<Output> {
        let mut next = |state: &mut State| {
            let output: Output = state.outputs.pop_front()?;
            if let Output::Send { .. } = output {
                (self.caller, self.task) = state.callers.pop_front().expect("each request has one");
            }
            Some(output)
        };
        self.shared.with(&mut next).or_else(|| {
            self.tasks.run(&self.shared);
            self.shared.with(next)
        })
    }

    /// Checks the promises that span all clients. To be called when [`Gate::poll_output`] has returned none.
    ///
    /// # Panics
    /// If one of them is broken.
    pub fn check_invariants(&self) {
        self.shared.with(|state| state.check_invariants(&self.tasks));
    }
}
