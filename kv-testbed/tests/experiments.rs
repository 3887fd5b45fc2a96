//! Experiments as the author of a protocol meets them: with the ready parts, and with mistakes in the setup.
//!
//! What would go wrong: an experiment that tested nothing finds nothing, and so looks like a proof.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kv_testbed::key_value::{Disk, KeyValueServer, KeyValueSystem, Reply, Request};
use kv_testbed::{Boot, FaultKind, FaultSpec, Input, Machine, Outbox, Setup as _, Source, Victims};

#[path = "../examples/register.rs"]
#[expect(dead_code, unreachable_pub, reason = "it is a program of its own")]
mod register;

use register::Replica;

const SECOND: u64 = 1_000_000_000;

/// Rejects everything, or else answers each read with a value that differs from run to run.
struct Broken<const ANSWERS: bool>;

impl<const ANSWERS: bool> KeyValueServer for Broken<ANSWERS> {
    fn boot(_: Boot, _: u16, _: Disk) -> Result<Self, String> {
        Ok(Self)
    }
}

impl<const ANSWERS: bool> Machine for Broken<ANSWERS> {
    type Note = ();

    fn handle(&mut self, _now: u64, input: Input, out: &mut Outbox<()>) {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        match Request::of(&input) {
            Some((client, Request { id, value: None, .. })) if ANSWERS => {
                Reply::Read(id, Some(COUNT.fetch_add(1, Ordering::Relaxed).to_string()))
                    .send(client, out);
            }
            Some((client, request)) => Reply::Rejected(request.id).send(client, out),
            None => {}
        }
    }

    fn deadline(&self) -> Option<u64> {
        None
    }
}

#[test]
fn a_register_that_acknowledges_before_the_sync_loses_a_write_and_a_correct_one_does_not() {
    let found = KeyValueSystem::<Replica<false>>::experiment(3).find(0..100).unwrap();
    assert_eq!(found.check.name, "linearizability");
    let correct = KeyValueSystem::<Replica<true>>::experiment(3);
    let trial = correct.run(found.seed, Source::Seed);
    assert!(
        trial.checks.iter().all(|check| check.verdict == kv_testbed::CheckVerdict::Pass),
        "{:?}",
        trial.checks
    );
    let small = found.clone().shrink((Duration::from_secs(3), 2), |_, _| ControlFlow::Continue(()));
    assert!(
        small.check.name == "linearizability" && small.size.operations <= found.size.operations
    );
}

#[test]
fn a_failure_that_does_not_repeat_says_where_the_runs_differ() {
    let mut experiment = KeyValueSystem::<Broken<true>>::experiment(1);
    (experiment.config.safety, experiment.config.faults) = (SECOND, Vec::new());
    let check = experiment.find(0..1).unwrap().check;
    assert_eq!(check.name, "determinism");
    assert!(
        check.detail.contains("deliver from n1: {\"Read\"")
            && check.detail.contains("linearizability failed"),
        "{check:?}"
    );
}

#[test]
fn runs_without_a_success_or_without_their_fault_are_not_a_pass() {
    let mut experiment = KeyValueSystem::<Broken<false>>::experiment(1);
    let full =
        FaultSpec::DiskFull { interval: SECOND / 10, duration: SECOND / 20, victims: Victims::All };
    // Without clients the runs converge, and nothing fails.
    (experiment.config.clients, experiment.config.safety, experiment.config.faults) =
        (0, SECOND, vec![full]);
    let failure = experiment.find(0..2).unwrap();
    assert_eq!((failure.check.name.as_str(), failure.size.faults), ("validity", 0));
    for advice in
        ["raise `RunConfig::safety`", "`System::operations`", "implement `System::set_full`"]
    {
        assert!(failure.check.detail.contains(advice), "{}", failure.check.detail);
    }
    assert!(
        failure.check.detail.contains(FaultKind::DiskFull.name())
            && !failure.check.detail.contains("run.safety")
    );
}
