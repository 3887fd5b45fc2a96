//! Runs do not depend on what the servers live on.
//!
//! What would go wrong: a simulator that was installed without the switch `--cfg madsim` does
//! another run for the same seed than one that was built in this repository, or the order in which
//! madsim picks tasks gets into a trace. `.ci/run` compares builds with and without the switch,
//! too.
#![cfg(madsim)]

use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::thread;

use kv_sim::engine::{self, Host, Outcome, Tracer};
use kv_sim::kv::KvProtocol;
use kv_sim::protocol::Protocol as _;
use kv_sim::scenario::load;

const SEED: u64 = 1;

/// A run on a fresh thread.
fn run(host: Host, path: &Path) -> Outcome {
    let scenario = load(path, &KvProtocol.workloads()).unwrap();
    let body = move || {
        let system = KvProtocol.system(&scenario, SEED, None).unwrap();
        let config = scenario.run_config(SEED);
        engine::run_on(host, &config, system, Tracer::new(None), &AtomicU64::new(0)).outcome
    };
    thread::spawn(body).join().unwrap()
}

#[test]
#[ignore = "slow"]
fn a_run_is_the_same_on_every_host() {
    let scenarios = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../sim-scenarios"));
    for name in ["smoke/crash-restart", "smoke/partition", "raft/clock-chaos"] {
        let path = scenarios.join(name).with_extension("toml");
        let [madsim, own] = [Host::Madsim, Host::Own].map(|host| run(host, &path));
        assert_eq!(madsim, own, "{name}");
    }
}
