//! A gate with a connection for each user. All send their pipelines at once, so that their writes meet in its batches.

use std::collections::BTreeMap;

use kv_gate::{ClientId, Reply};
use kv_types::access::{Access, AccessChange, Right};
use kv_types::keyspace::Catalog;

use super::model::{Asked, End, Event};
use super::{AREA_COUNT, RATE, USER_COUNT, first_changes, login, prefix};
use crate::engine::{Boot, Draw as _, Outbox, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::note::Note;
use crate::kv::workloads::redis::{Port, Program, spawn, words};
use crate::scenario::Scenario;

pub(super) fn client(scenario: &Scenario, boot: &Boot, rng: Rng) -> Box<dyn Caller> {
    spawn(scenario, boot, |port, share| {
        let connections: Vec<ClientId> = connect(port);
        let pause: u64 = (2e9 * f64::from(USER_COUNT)
            / scenario.workload.rate_per_client.unwrap_or(RATE)) as u64;
        Users {
            rng,
            share,
            keys: scenario.workload.keys,
            pause,
            connections,
            waiting: BTreeMap::new(),
            due_at: 0,
        }
    })
}

/// Sets a new gate up, and opens a connection for each user.
fn connect(port: &mut Port) -> Vec<ClientId> {
    // The gate needs to know only that its users exist. The servers know their rights.
    let change = |access: Access, change: AccessChange| {
        access.changed(change, &mut Catalog::default()).expect("it is sound")
    };
    let mut access: Access = first_changes().into_iter().fold(Access::first(true), change);
    access.version = 0;
    port.gate.set_access(access.into());
    port.names_callers = true;
    (1..=USER_COUNT).map(|user| port.gate.open_as("simulated:0".into(), login(user))).collect()
}

#[derive(Debug)]
struct Users {
    rng: Rng,
    share: Share,
    keys: u64,
    pause: u64,
    connections: Vec<ClientId>,
    /// The numbers of the commands of each connection that have no reply yet.
    waiting: BTreeMap<ClientId, Vec<u64>>,
    due_at: u64,
}

impl Program for Users {
    fn on_restart(&mut self, _now: u64, port: &mut Port, _out: &mut Outbox<Note>) {
        (self.connections, self.waiting) = (connect(port), BTreeMap::new());
    }

    fn step(&mut self, now: u64, port: &mut Port, goes_on: bool, out: &mut Outbox<Note>) {
        let mut tell = |event: Event| out.note(Note::Client(Box::new(event)));
        self.waiting.retain(|id, numbers| {
            let Some(replies) = port.take(*id, numbers.len()) else { return true };
            numbers
                .iter()
                .zip(&replies)
                .for_each(|(number, reply)| tell(Event::Ended(*number, end_of(reply))));
            false
        });
        if !goes_on
            || !self.waiting.is_empty()
            || !port.begin_operation(0, &mut self.due_at, &mut self.rng, out)
        {
            return;
        }
        let mut tell = |event: Event| out.note(Note::Client(Box::new(event)));
        self.due_at = now + self.rng.below(self.pause + 1);
        for (user, id) in (1..).zip(&self.connections) {
            let (area, kind) = (self.rng.below(AREA_COUNT.into()) as u32, self.rng.below(4));
            let mut commands: Vec<Vec<String>> = Vec::new();
            for _ in 0..2 {
                let (number, key) =
                    (self.share.value(), format!("{}{}", prefix(area), self.rng.below(self.keys)));
                let (words, needs): (Vec<String>, Right) = match kind {
                    0 => (vec!["GET".into(), key], Right::Read),
                    1 => (vec!["GETSET".into(), key, number.to_string()], Right::Write),
                    _ => (vec!["SET".into(), key, number.to_string()], Right::Write),
                };
                tell(Event::Began(Asked { number, user, area: Some(area), needs }));
                self.waiting.entry(*id).or_default().push(number);
                commands.push(words);
            }
            port.send(*id, &commands);
        }
    }

    fn due_at(&self) -> Option<u64> {
        self.waiting.is_empty().then_some(self.due_at)
    }

    fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }
}

fn end_of(reply: &Reply) -> End {
    match reply {
        Reply::Error(text) if text.starts_with("NOPERM") => End::Denied,
        Reply::Error(_) => End::Other,
        _ => End::Allowed(words(reply).iter().filter_map(|word| word.parse().ok()).collect()),
    }
}
