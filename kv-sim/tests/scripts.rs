//! Scripts of the store's runs.
//!
//! What would go wrong: shrinking loses a failure as soon as it writes the run down, or the removal of one line changes
//! what the others mean.

use std::sync::atomic::AtomicU64;
use std::thread;

use kv_sim::engine::{self, FaultKind, Options, Outcome, Script, Source, Tracer};
use kv_sim::kv::KvProtocol;
use kv_sim::protocol::Protocol as _;
use kv_sim::scenario::Scenario;

const SEED: u64 = 3;

/// A short run with its script and its trace.
fn run(text: &str, options: Options<'_>) -> (Outcome, Script, String) {
    let text: String =
        format!("run.safety_seconds = 8\ncluster = {{ nodes = 3, shards = 2 }}\n{text}");
    let scenario = Scenario::parse(&text, "short", &KvProtocol.workloads()).unwrap();
    let trace = tempfile::NamedTempFile::new().unwrap();
    let body = || {
        let system = KvProtocol.system(&scenario, SEED, None).unwrap();
        let tracer = Tracer::new(Some(Box::new(std::io::BufWriter::new(trace.reopen().unwrap()))));
        let (finished, recording) = engine::run_with(
            options,
            &scenario.run_config(SEED),
            system,
            tracer,
            &AtomicU64::new(0),
        );
        (finished.outcome, recording.script)
    };
    let (outcome, script) = thread::scope(|scope| scope.spawn(body).join().unwrap());
    (outcome, script, std::fs::read_to_string(trace.path()).unwrap())
}

fn from(source: Source<'_>) -> Options<'_> {
    Options { source, ..Options::default() }
}

#[test]
fn a_script_repeats_its_run_and_neither_recording_nor_filming_changes_one() {
    let faults: [&[&str]; 3] = [
        &["crash", "power-loss", "partition", "clock-drift", "bit-rot"],
        &["pause", "flapping", "disk-full", "failed-sync", "clock-freeze"],
        &["delay-spike", "slow-disk", "swizzle", "clock-jump", "one-way-partition"],
    ];
    for (kind, faults) in ["register", "bank", "sets"].into_iter().zip(faults) {
        let mut text: String =
            format!("workload = {{ kind = '{kind}', clients = 3, rate_per_client = 10 }}\n");
        text.extend(faults.iter().map(|fault| format!("faults.{fault}.interval_seconds = 3\n")));
        text += "faults.loss = {}\nfaults.duplicate = {}\nfaults.reorder = {}";
        let (drawn, _, trace) = run(&text, from(Source::Seed));
        let (recorded, mut script, _) =
            run(&text, Options { is_filmed: true, ..from(Source::Recorded) });
        assert_eq!(drawn, recorded, "{kind}");
        assert!(
            script.faults.len() > 20 && script.operations.as_ref().unwrap().len() > 3,
            "{script:?}"
        );
        script.faults =
            script.faults.iter().map(|fault| fault.to_string().parse().unwrap()).collect();
        let (repeated, _, again) = run(&text, from(Source::Script(&script)));
        assert_eq!(trace.lines().zip(again.lines()).find(|(one, other)| one != other), None);
        assert_eq!(
            (drawn.trace_hash, &drawn.faults),
            (repeated.trace_hash, &repeated.faults),
            "{kind}"
        );
    }
}

#[test]
fn the_removal_of_a_line_leaves_the_others_as_they_are() {
    let text: &str =
        "workload = { clients = 1, rate_per_client = 1, keys = 1000, mix = { get = 1 } }
        faults.pause = { interval_seconds = 1, duration_seconds = 0.01 }
        faults.clock-jump = { interval_seconds = 2, ahead_seconds = 0.01 }";
    let lines = |trace: &str, kind: &str| -> Vec<String> {
        trace.lines().filter(|line| line.contains(kind)).take(4).map(Into::into).collect()
    };
    let (_, mut script, whole) = run(text, from(Source::Recorded));
    let first: usize =
        script.faults.iter().position(|fault| fault.kind == FaultKind::Pause).unwrap();
    script.faults.remove(first);
    script.operations.as_mut().unwrap().remove(0);
    let (_, _, less) = run(text, from(Source::Script(&script)));
    assert_eq!(lines(&whole, " pause begins")[1..], lines(&less, " pause begins")[..3]);
    assert_eq!(lines(&whole, " clock-jump "), lines(&less, " clock-jump "));
    assert_eq!(lines(&whole, " c1 call ")[1..], lines(&less, " c1 call ")[..3]);
}
