//! The Redis clients of the contention workloads. Each has a frontend of its own, so none can share a commit.

use kv_gate::{ClientId, Reply};

use super::{Api, Bank, CHECK, PAUSE, Transfer, wrong_sum};
use crate::engine::{Boot, Completion, Outbox, Violation};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::tasks::{Event, Proof};
use crate::kv::note::Note;
use crate::kv::workloads::redis::{self, Port, Program, words};
use crate::scenario::Scenario;

const SCRIPT: &str = "for i = 1, 2 do redis.call('HINCRBY', KEYS[i], 'balance', ARGV[i]) end";
const UNDECLARED_SCRIPT: &str =
    "for i = 1, 2 do redis.call('HINCRBY', ARGV[i], 'balance', ARGV[i + 2]) end";

pub(super) fn spawn(scenario: &Scenario, boot: &Boot, bank: Bank, api: Api) -> Box<dyn Caller> {
    redis::spawn(scenario, boot, |port, _| Teller {
        bank,
        api,
        connection: port.open(),
        due_at: 0,
        open: None,
    })
}

#[derive(Debug)]
struct Teller {
    bank: Bank,
    api: Api,
    connection: ClientId,
    due_at: u64,
    /// The number of replies that it waits for, and what the last one shows.
    open: Option<(usize, Proof)>,
}

impl Teller {
    fn send(&mut self, port: &mut Port) {
        let (commands, proof) = match self.bank.draw() {
            Some(transfer) if self.api != Api::Multi => {
                (vec![eval(transfer, self.api)], Proof::Transfer)
            }
            Some(transfer) => {
                let adds =
                    transfer.map(|(account, amount)| format!("HINCRBY {account} balance {amount}"));
                (multi(adds), Proof::Transfer)
            }
            None => (
                multi(self.bank.accounts().map(|account| format!("HGET {account} balance"))),
                Proof::Sum,
            ),
        };
        port.send(self.connection, &commands);
        self.open = Some((commands.len(), proof));
    }

    fn on_reply(&mut self, now: u64, reply: &Reply, proof: Proof, out: &mut Outbox<Note>) {
        if let Reply::Error(text) = reply {
            let completion =
                if text.starts_with("UNKNOWN") { Completion::Unknown } else { Completion::Failed };
            self.due_at = now + PAUSE.as_nanos() as u64;
            return out.note(Note::Client(Box::new(Event::Ended(completion))));
        }
        if proof == Proof::Sum {
            let balances: Vec<i64> = words(reply)
                .iter()
                .map(|word| word.parse().expect("a balance is a number"))
                .collect();
            if let Some(detail) = wrong_sum(&balances) {
                return out.note(Note::Client(Box::new(Violation { check: CHECK, detail })));
            }
        }
        self.due_at = now;
        out.note(Note::Client(Box::new(Event::Ended(Completion::Ok))));
        out.note(Note::Client(Box::new(Event::Held(proof))));
    }
}

fn eval([(from, debit), (to, credit)]: Transfer, api: Api) -> Vec<String> {
    let (script, key_count) =
        if api == Api::Script { (SCRIPT, "2") } else { (UNDECLARED_SCRIPT, "0") };
    vec![
        "EVAL".into(),
        script.into(),
        key_count.into(),
        from,
        to,
        debit.to_string(),
        credit.to_string(),
    ]
}

fn multi(commands: impl IntoIterator<Item = String>) -> Vec<Vec<String>> {
    let all = ["MULTI".to_owned()].into_iter().chain(commands).chain(["EXEC".to_owned()]);
    all.map(|command| command.split(' ').map(str::to_owned).collect()).collect()
}

impl Program for Teller {
    fn step(&mut self, now: u64, port: &mut Port, goes_on: bool, out: &mut Outbox<Note>) {
        if let Some((count, proof)) = self.open {
            let Some(replies) = port.take(self.connection, count) else { return };
            self.open = None;
            self.on_reply(now, &replies[count - 1], proof, out);
        }
        if goes_on && port.begin_operation(0, &mut self.due_at, &mut self.bank.rng, out) {
            self.send(port);
        }
    }

    fn due_at(&self) -> Option<u64> {
        self.is_idle().then_some(self.due_at)
    }

    fn is_idle(&self) -> bool {
        self.open.is_none()
    }
}
