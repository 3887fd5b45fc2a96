//! A replicated register, after Attiya, Bar-Noy and Dolev, "Sharing Memory Robustly in Message-Passing Systems" (1995).
//! The testbed supplies the disks, the clients, the check and the faults, so this file has only the server.
//!
//! `cargo run --example register` passes. With `-- --no-sync`, replicas acknowledge before their disk has the value,
//! and a power failure loses a write.

use std::collections::{BTreeMap, BTreeSet};

use kv_testbed::key_value::{Disk, KeyValueServer, KeyValueSystem, Reply, Request};
use kv_testbed::{Boot, Input, IoToken, Machine, Outbox, ProcessId};
use serde::{Deserialize, Serialize};

/// A value with its version. Values are unique, so they break ties between versions.
type Versioned = (u64, Option<String>);
/// Names an operation of a server: the number of its restarts, and a counter.
type Id = (u32, u64);

#[derive(Debug, Serialize, Deserialize)]
enum Message {
    Query(Id, String),
    Found(Id, Versioned),
    Store(Id, String, Versioned),
    Stored(Id),
}

fn send(out: &mut Outbox<()>, to: ProcessId, message: &Message) {
    out.send(to, serde_json::to_vec(message).expect("a message is JSON").into());
}

/// An operation first finds the newest value at a majority, then stores its result at a majority.
#[derive(Debug)]
struct Operation {
    client: ProcessId,
    request: Request,
    newest: Versioned,
    answered: BTreeSet<ProcessId>,
    is_storing: bool,
}

/// A server.
#[derive(Debug)]
pub struct Replica<const WAITS_FOR_SYNC: bool> {
    server_count: u16,
    disk: Disk,
    values: BTreeMap<String, Versioned>,
    last_id: Id,
    operations: BTreeMap<Id, Operation>,
    /// The acknowledgements that wait for the disk.
    unsynced: BTreeMap<IoToken, (ProcessId, Id)>,
    /// The last request of each client. A duplicate would write an old value again.
    handled: BTreeMap<String, u64>,
    /// The requests that wait until that is on the disk.
    accepted: BTreeMap<IoToken, (Id, String)>,
}

impl<const WAITS_FOR_SYNC: bool> KeyValueServer for Replica<WAITS_FOR_SYNC> {
    fn boot(boot: Boot, server_count: u16, disk: Disk) -> Result<Self, String> {
        let values = serde_json::from_slice(&disk.read("values")).unwrap_or_default();
        let handled = serde_json::from_slice(&disk.read("handled")).unwrap_or_default();
        let (operations, unsynced, accepted) = Default::default();
        let last_id: Id = (boot.restart_count, 0);
        Ok(Self { server_count, disk, values, last_id, operations, unsynced, handled, accepted })
    }
}

impl<const WAITS_FOR_SYNC: bool> Replica<WAITS_FOR_SYNC> {
    fn broadcast(&self, out: &mut Outbox<()>, message: &Message) {
        (0..self.server_count).for_each(|server| send(out, ProcessId::Server(server), message));
    }

    fn on_request(&mut self, client: ProcessId, request: Request, out: &mut Outbox<()>) {
        let last: &mut u64 = self.handled.entry(client.to_string()).or_default();
        if request.id > *last {
            *last = request.id;
            self.last_id.1 += 1;
            self.disk.replace("handled", &serde_json::to_vec(&self.handled).expect("it is JSON"));
            self.accepted.insert(self.disk.sync(out), (self.last_id, request.key.clone()));
            let (newest, answered) = Default::default();
            self.operations.insert(
                self.last_id,
                Operation { client, request, newest, answered, is_storing: false },
            );
        }
    }

    /// Counts an answer in the first phase, which has a value, or in the second.
    fn on_answer(
        &mut self,
        from: ProcessId,
        id: Id,
        found: Option<Versioned>,
        out: &mut Outbox<()>,
    ) {
        let Some(op) = self.operations.get_mut(&id).filter(|op| op.is_storing == found.is_none())
        else {
            return;
        };
        op.newest = op.newest.clone().max(found.unwrap_or_default());
        op.answered.insert(from);
        if op.answered.len() <= usize::from(self.server_count / 2) {
            return;
        }
        if op.is_storing {
            match op.request.value {
                Some(_) => Reply::Written(op.request.id).send(op.client, out),
                None => Reply::Read(op.request.id, op.newest.1.clone()).send(op.client, out),
            }
            self.operations.remove(&id);
            return;
        }
        if op.request.value.is_some() {
            op.newest = (op.newest.0 + 1, op.request.value.clone());
        }
        (op.is_storing, op.answered) = (true, BTreeSet::new());
        let store = Message::Store(id, op.request.key.clone(), op.newest.clone());
        self.broadcast(out, &store);
    }

    fn on_message(&mut self, from: ProcessId, message: Message, out: &mut Outbox<()>) {
        match message {
            Message::Query(id, key) => {
                send(
                    out,
                    from,
                    &Message::Found(id, self.values.get(&key).cloned().unwrap_or_default()),
                );
            }
            Message::Store(id, key, value) => {
                let held: &mut Versioned = self.values.entry(key).or_default();
                *held = value.max(held.clone());
                self.disk.replace("values", &serde_json::to_vec(&self.values).expect("it is JSON"));
                self.unsynced.insert(self.disk.sync(out), (from, id));
                if !WAITS_FOR_SYNC {
                    send(out, from, &Message::Stored(id));
                }
            }
            Message::Found(id, value) => self.on_answer(from, id, Some(value), out),
            Message::Stored(id) => self.on_answer(from, id, None, out),
        }
    }
}

impl<const WAITS_FOR_SYNC: bool> Machine for Replica<WAITS_FOR_SYNC> {
    type Note = ();

    fn handle(&mut self, _now: u64, input: Input, out: &mut Outbox<()>) {
        if let Some((client, request)) = Request::of(&input) {
            self.on_request(client, request, out);
        } else if let Input::Deliver { from, bytes } = input {
            self.on_message(
                from,
                serde_json::from_slice(&bytes).expect("servers send messages"),
                out,
            );
        } else if let Input::IoDone(token) = input {
            if let Some((to, id)) = self.unsynced.remove(&token) {
                send(out, to, &Message::Stored(id));
            } else if let Some((id, key)) = self.accepted.remove(&token) {
                self.broadcast(out, &Message::Query(id, key));
            }
        }
    }

    fn deadline(&self) -> Option<u64> {
        None
    }
}

fn main() -> Result<(), String> {
    let failed = match std::env::args().any(|word| word == "--no-sync") {
        true => KeyValueSystem::<Replica<false>>::experiment(3)
            .find(0..100)
            .map(|it| (it.seed, it.check)),
        false => {
            KeyValueSystem::<Replica<true>>::experiment(3).find(0..10).map(|it| (it.seed, it.check))
        }
    };
    let Some((seed, check)) = failed else { return Ok(()) };
    println!("{}", check.detail);
    Err(format!("seed {seed} fails {}", check.name))
}
