//! A toy: clients send digits to `n1`, which forgets them in a crash, and must never get a 7 right after a restart.
//! All its words are markup.

use kv_testbed::{
    Boot, Draw as _, Experiment, FaultSpec, Input, Machine, Operations, Outbox, Part, ProcessId,
    Rng, RunConfig, Step, System, Target, Violation, World,
};

pub(crate) const MARKUP: &str = "</script><img src=x onerror=console.log(1)><!--";
pub(crate) const SECOND: u64 = 1_000_000_000;
const FIRST: ProcessId = ProcessId::Server(0);

pub(crate) struct Server {
    life: u32,
    digits: Vec<u8>,
}

impl Machine for Server {
    type Note = ();

    fn handle(&mut self, _now: u64, input: Input, out: &mut Outbox<()>) {
        if let Input::Deliver { from, bytes } = input {
            self.digits.push(bytes[0]);
            out.send(from, bytes);
        }
    }

    fn deadline(&self) -> Option<u64> {
        None
    }
}

pub(crate) struct Client {
    rng: Rng,
    next_at: u64,
    calls_again: bool,
}

impl Machine for Client {
    type Note = ();

    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<()>) {
        match input {
            Input::Deliver { .. } => {
                out.show_answer(0, || MARKUP.into());
                if std::mem::take(&mut self.calls_again) {
                    out.show_call(0, || "commits".into());
                    out.send(FIRST, vec![0].into());
                }
            }
            Input::Phase(_) => self.next_at = u64::MAX,
            _ => {}
        }
        if out.next_operation().unwrap_or(self.next_at) <= now {
            out.begin_operation(&mut self.rng);
            let digit = self.rng.below(10) as u8;
            out.show_call(0, || format!("sends d{digit}"));
            out.send(FIRST, vec![digit].into());
            out.note(());
            self.next_at = now + SECOND / 50;
        }
        self.next_at = out.next_operation().unwrap_or(self.next_at);
    }

    fn deadline(&self) -> Option<u64> {
        Some(self.next_at)
    }
}

#[derive(Default)]
pub(crate) struct Counter {
    pub(crate) operations: Operations,
    /// True if the first answer to a client leads to a second call, and the run lasts for that.
    pub(crate) calls_again: bool,
}

impl System for Counter {
    type Note = ();
    type Server = Server;
    type Client = Client;

    fn boot(&mut self, boot: Boot) -> Result<Server, String> {
        Ok(Server { life: boot.restart_count, digits: Vec::new() })
    }

    fn client(&mut self, boot: Boot) -> Client {
        Client {
            rng: Rng::fork(boot.seed, "digits", 0),
            next_at: boot.now,
            calls_again: self.calls_again,
        }
    }

    fn after_server_step(
        &mut self,
        step: Step,
        server: &Server,
        _: &mut Vec<()>,
    ) -> Result<(), Violation> {
        match server.life > 0 && server.digits == [7] {
            true => Err(Violation {
                check: "sevens",
                detail: format!("{} began with d7 {MARKUP}", step.process),
            }),
            false => Ok(()),
        }
    }

    fn after_client_step(
        &mut self,
        _: Step,
        _: &Client,
        notes: &mut Vec<()>,
    ) -> Result<(), Violation> {
        self.operations.ok += notes.len() as u64;
        Ok(())
    }

    fn leaders(&self) -> Vec<ProcessId> {
        vec![FIRST]
    }

    fn converged(&self, world: &World<'_, Self>) -> Result<(), String> {
        if self.calls_again && world.now() < 3 * SECOND { Err("too early".into()) } else { Ok(()) }
    }

    fn operations(&self) -> Operations {
        self.operations
    }

    fn describe(_: ProcessId, _: ProcessId, bytes: &[u8]) -> String {
        format!("d{} {MARKUP} {}", bytes[0], "long ".repeat(10))
    }

    fn portrait(server: &Server) -> Vec<Part> {
        let words: String = format!("{} digits {MARKUP}", server.digits.len());
        vec![Part { name: MARKUP.into(), term: server.life.into(), leads: true, words }]
    }
}

pub(crate) fn experiment() -> Experiment<Counter> {
    let faults: Vec<FaultSpec> = vec![
        FaultSpec::Crash {
            interval: 2 * SECOND,
            downtime: SECOND / 10,
            target: Target::Any,
            storm: 0,
        },
        FaultSpec::Pause { interval: SECOND, duration: SECOND / 10, target: Target::Any },
        FaultSpec::Loss { rate: 50_000 },
    ];
    Experiment {
        config: RunConfig { faults, ..RunConfig::new(5, 4) },
        system: |_| Counter::default(),
    }
}
