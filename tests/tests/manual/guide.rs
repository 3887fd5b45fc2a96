//! The README, the tutorial, the concepts and the guides. Their Rust examples are in `typed/guide.rs`.

use std::process::Command;

use kv_tests::{build, workspace_root};

use super::{run_page, run_page_with_cluster};

/// Starts `kv-node dev`, and makes `redis-cli` connect to it and print as it does on a terminal.
const DEV_CLUSTER: &str = r#"
kv-node dev --nodes 1 --base-port "${KV_ENDPOINTS##*:}" \
    --admin 127.0.0.1:7100 --redis 127.0.0.1:6379 --http 127.0.0.1:7180 &
redis-cli() { command redis-cli --no-raw -u redis://127.0.0.1:6379 "$@"; }
until [[ $(redis-cli get ready) == '(nil)' ]] && curl -sf http://127.0.0.1:7180/v1/keys; do sleep 0.1; done
"#;

/// Starts a Redis server with one key. Like the reader, `--compare` waits until the migration has copied it.
const REDIS_SOURCE: &str = r#"
address=127.0.0.1:6380
mkdir source
redis-server --bind 127.0.0.1 --port "${address##*:}" --dir source --repl-diskless-sync-delay 0 &
until redis-cli -u "redis://$address" set greeting hello; do sleep 0.1; done
kv() {
    [[ $* != *--compare ]] || until command kv get greeting &>/dev/null; do sleep 0.1; done
    command kv "$@"
}
"#;

fn are_installed(tools: &[&str]) -> bool {
    let are_found: bool =
        tools.iter().all(|tool| Command::new(tool).arg("--version").output().is_ok());
    if !are_found {
        assert!(std::env::var_os("CI").is_none(), "this test needs {tools:?}");
        eprintln!("skipped: this test needs {tools:?}");
    }
    are_found
}

#[test]
fn the_first_command_of_the_readme_passes() {
    let mut lines = include_str!("../../../README.md").lines();
    let args: &str = lines.find_map(|line| line.strip_prefix("cargo run -p kv-sim -- ")).unwrap();
    let mut simulator = Command::new(build::directory().join("kv-sim"));
    let output = simulator.args(args.split(' ')).current_dir(workspace_root()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// A protocol change can make the tutorial's failing seed pass. To find another, run
/// `kv-sim sweep --seeds 0..10 control/lease-beyond-bound`.
#[test]
fn tutorial() {
    run_page("docs/tutorial.md", "");
}

#[test]
fn command_line_guides() {
    for page in [
        "docs/concepts/data-model.md",
        "docs/guide/basics.md",
        "docs/guide/bulk.md",
        "docs/guide/consistency.md",
        "docs/guide/eventual.md",
        "docs/guide/feeds.md",
        "docs/guide/indexes.md",
        "docs/guide/locks.md",
        "docs/guide/sql.md",
        "docs/guide/transactions.md",
        "docs/guide/values.md",
    ] {
        run_page_with_cluster(page, "");
    }
}

#[test]
fn pages_that_use_the_redis_and_http_apis() {
    if are_installed(&["redis-cli", "curl"]) {
        for page in ["README.md", "docs/guide/http.md", "docs/guide/redis.md"] {
            run_page(page, DEV_CLUSTER);
        }
    }
}

#[test]
fn migration_from_redis() {
    if are_installed(&["redis-cli", "redis-server"]) {
        run_page_with_cluster("docs/guide/from-redis.md", REDIS_SOURCE);
    }
}
