//! Single-decree Paxos with a bug, which the testbed finds, shrinks and draws: an acceptor stores the values that it
//! accepts, and forgets to store its promises.
//!
//! `cargo run --example paxos -- page.html` writes the picture; with `--mended` in place of the file, no seed fails.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use kv_testbed::{
    Boot, Draw as _, Experiment, FaultSpec, Input, Machine, Operations, Outbox, Part, ProcessId,
    Rng, RunConfig, Step, System, Target, Violation, World,
};
use serde::{Deserialize, Serialize};

const MILLISECOND: u64 = 1_000_000;

/// A ballot with its value. Each proposer has ballots of its own, and its number is its value.
type Proposal = (u64, u64);

#[derive(Debug, Serialize, Deserialize)]
enum Message {
    Prepare(u64),
    Promise(u64, Option<Proposal>),
    Accept(Proposal),
    Accepted(Proposal),
}

fn send(out: &mut Outbox<()>, to: ProcessId, message: &Message) {
    out.send(to, serde_json::to_vec(message).expect("a message is JSON").into());
}

fn received(input: &Input) -> Option<(ProcessId, Message)> {
    let Input::Deliver { from, bytes } = input else { return None };
    Some((*from, serde_json::from_slice(bytes).ok()?))
}

/// A server.
#[derive(Clone, Copy, Debug, Default)]
struct Acceptor {
    promised: u64,
    accepted: Option<Proposal>,
}

impl Machine for Acceptor {
    type Note = ();

    fn handle(&mut self, _now: u64, input: Input, out: &mut Outbox<()>) {
        match received(&input) {
            Some((from, Message::Prepare(ballot))) if ballot > self.promised => {
                self.promised = ballot;
                out.show_deed(|| format!("promises ballot {ballot} to {from}"));
                send(out, from, &Message::Promise(ballot, self.accepted));
            }
            Some((from, Message::Accept((ballot, value)))) if ballot >= self.promised => {
                (self.promised, self.accepted) = (ballot, Some((ballot, value)));
                out.show_deed(|| format!("accepts {value} in ballot {ballot}"));
                send(out, from, &Message::Accepted((ballot, value)));
            }
            _ => {}
        }
    }

    fn deadline(&self) -> Option<u64> {
        None
    }
}

/// A client. It tries higher and higher ballots until it knows the chosen value.
#[derive(Debug)]
struct Proposer {
    number: u64,
    servers: u16,
    rng: Rng,
    ballot: u64,
    promises: BTreeMap<ProcessId, Option<Proposal>>,
    acceptors: BTreeSet<ProcessId>,
    /// The time of the next ballot; none once a value is chosen.
    retry_at: Option<u64>,
}

impl Proposer {
    fn broadcast(&self, out: &mut Outbox<()>, message: &Message) {
        (0..self.servers).for_each(|server| send(out, ProcessId::Server(server), message));
    }
}

impl Machine for Proposer {
    type Note = ();

    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<()>) {
        let majority: usize = usize::from(self.servers / 2 + 1);
        match received(&input) {
            None if matches!(input, Input::Timer) => {
                if self.ballot < 10 {
                    out.show_call(0, || format!("proposes {}", self.number));
                }
                (self.ballot, self.promises, self.acceptors) =
                    (self.ballot + 10, BTreeMap::new(), BTreeSet::new());
                self.retry_at = Some(now + self.rng.around(300 * MILLISECOND));
                self.broadcast(out, &Message::Prepare(self.ballot));
            }
            Some((from, Message::Promise(ballot, accepted))) if ballot == self.ballot => {
                let is_new: bool = self.promises.insert(from, accepted).is_none();
                if is_new && self.promises.len() == majority {
                    let value: u64 =
                        self.promises.values().flatten().max().map_or(self.number, |it| it.1);
                    self.broadcast(out, &Message::Accept((ballot, value)));
                }
            }
            Some((from, Message::Accepted((ballot, value)))) if ballot == self.ballot => {
                let is_new: bool = self.acceptors.insert(from);
                if is_new && self.acceptors.len() == majority {
                    self.retry_at = None;
                    out.show_answer(0, || format!("{value} is chosen"));
                }
            }
            _ => {}
        }
    }

    fn deadline(&self) -> Option<u64> {
        self.retry_at
    }
}

/// The disks, and the memory of the check.
#[derive(Debug, Default)]
struct Paxos<const IS_MENDED: bool> {
    servers: u16,
    disks: BTreeMap<ProcessId, Acceptor>,
    votes: BTreeMap<Proposal, BTreeSet<ProcessId>>,
}

impl<const IS_MENDED: bool> System for Paxos<IS_MENDED> {
    type Note = ();
    type Server = Acceptor;
    type Client = Proposer;

    fn boot(&mut self, boot: Boot) -> Result<Acceptor, String> {
        Ok(self.disks.get(&boot.process).copied().unwrap_or_default())
    }

    fn client(&mut self, boot: Boot) -> Proposer {
        let (ProcessId::Client(index) | ProcessId::Server(index)) = boot.process;
        let (number, mut rng) = (u64::from(index) + 1, Rng::fork(boot.seed, "retries", 0));
        let retry_at: Option<u64> = Some(boot.now + rng.below(100 * MILLISECOND));
        let (promises, acceptors) = Default::default();
        Proposer {
            number,
            servers: self.servers,
            rng,
            ballot: number,
            promises,
            acceptors,
            retry_at,
        }
    }

    fn after_server_step(
        &mut self,
        step: Step,
        acceptor: &Acceptor,
        _: &mut Vec<()>,
    ) -> Result<(), Violation> {
        // The bug: the disk is written only when a value is accepted.
        let disk: &mut Acceptor = self.disks.entry(step.process).or_default();
        if IS_MENDED || disk.accepted != acceptor.accepted {
            *disk = *acceptor;
        }
        if let Some(proposal) = acceptor.accepted {
            self.votes.entry(proposal).or_default().insert(step.process);
        }
        let mut chosen =
            self.votes.iter().filter(|(_, voters)| voters.len() > usize::from(self.servers / 2));
        let Some(((ballot, value), _)) = chosen.next() else { return Ok(()) };
        chosen.find(|(other, _)| other.1 != *value).map_or(Ok(()), |((later, other), _)| {
            let detail =
                format!("{value} is chosen in ballot {ballot}, and {other} in ballot {later}");
            Err(Violation { check: "agreement", detail })
        })
    }

    /// The first crash strikes a leader. Acceptors are all alike.
    fn leaders(&self) -> Vec<ProcessId> {
        (0..self.servers).map(ProcessId::Server).collect()
    }

    fn converged(&self, world: &World<'_, Self>) -> Result<(), String> {
        let waiting = world.clients().find(|(_, proposer)| proposer.retry_at.is_some());
        waiting.map_or(Ok(()), |(client, _)| Err(format!("{client} knows no value")))
    }

    fn operations(&self) -> Operations {
        Operations { ok: self.votes.len() as u64, ..Operations::default() }
    }

    fn describe(_from: ProcessId, _to: ProcessId, bytes: &[u8]) -> String {
        String::from_utf8_lossy(bytes).into_owned()
    }

    fn portrait(acceptor: &Acceptor) -> Vec<Part> {
        let words: String = format!("accepted {:?}", acceptor.accepted);
        vec![Part { name: "ballot".into(), term: acceptor.promised, leads: false, words }]
    }
}

fn experiment<const IS_MENDED: bool>() -> Experiment<Paxos<IS_MENDED>> {
    let faults: Vec<FaultSpec> = vec![
        FaultSpec::Crash {
            interval: 30 * MILLISECOND,
            downtime: 5 * MILLISECOND,
            target: Target::Any,
            storm: 0,
        },
        FaultSpec::Loss { rate: 100_000 },
        FaultSpec::Reorder { rate: 500_000, delay_max: 100 * MILLISECOND },
    ];
    let config = RunConfig { safety: 2_000 * MILLISECOND, faults, ..RunConfig::new(5, 4) };
    Experiment { config, system: |config| Paxos { servers: config.servers, ..Paxos::default() } }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let page: String = std::env::args().nth(1).unwrap_or_else(|| "paxos.html".into());
    if page == "--mended" {
        return experiment::<true>()
            .find(0..1_000)
            .map_or(Ok(()), |failure| Err(failure.check.detail.into()));
    }
    let found = experiment::<false>().find(0..1_000).ok_or("no seed fails")?;
    println!("seed {} fails {} with {} faults", found.seed, found.check.name, found.size.faults);
    let small = found.shrink((Duration::from_secs(20), 2), |_, _| ControlFlow::Continue(()));
    println!("shrunk to {} faults: {}", small.size.faults, small.check.detail);
    small.script.iter().flat_map(|script| &script.faults).for_each(|fault| println!("  {fault}"));
    small.write_page(&mut std::io::BufWriter::new(std::fs::File::create(&page)?), "Paxos")?;
    println!("the picture is {page}");
    Ok(())
}
