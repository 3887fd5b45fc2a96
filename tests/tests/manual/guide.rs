//! The README, the tutorial, the concepts and the guides. Their Rust examples are in `typed/guide.rs`.

use kv_tests::require;

use super::{run_page, run_page_with_cluster};

/// Starts `kv-node dev`.
const DEV_CLUSTER: &str = r#"
kv-node dev --nodes 1 --base-port "${KV_ENDPOINTS##*:}" \
    --admin 127.0.0.1:7100 --redis 127.0.0.1:6379 --http 127.0.0.1:7180 &
"#;

/// Makes `redis-cli` connect to that cluster and print as it does on a terminal.
const REDIS_CLI: &str = r#"
redis-cli() { command redis-cli --no-raw -u redis://127.0.0.1:6379 "$@"; }
until [[ $(redis-cli get ready) == '(nil)' ]]; do sleep 0.1; done
"#;

const AWAIT_HTTP: &str = "until curl -sf http://127.0.0.1:7180/v1/keys; do sleep 0.1; done";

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

/// A protocol change can make the tutorial's failing seed pass. To find another, run
/// `kv-sim sweep --seeds 0..10 control/lease-beyond-bound`.
#[test]
#[ignore = "slow"]
fn tutorial() {
    run_page("docs/tutorial.md", "");
}

#[test]
fn guides_to_keys_and_values() {
    for page in [
        "docs/concepts/data-model.md",
        "docs/guide/basics.md",
        "docs/guide/bulk.md",
        "docs/guide/consistency.md",
        "docs/guide/eventual.md",
        "docs/guide/values.md",
    ] {
        run_page_with_cluster(page, "");
    }
}

#[test]
fn guides_to_transactions_and_what_builds_on_them() {
    for page in [
        "docs/guide/feeds.md",
        "docs/guide/indexes.md",
        "docs/guide/locks.md",
        "docs/guide/sql.md",
        "docs/guide/transactions.md",
    ] {
        run_page_with_cluster(page, "");
    }
}

#[test]
#[ignore = "needs redis-cli"]
fn pages_that_use_the_redis_api() {
    require("redis-cli");
    for page in ["README.md", "docs/guide/redis.md"] {
        run_page(page, &format!("{DEV_CLUSTER}{REDIS_CLI}"));
    }
}

#[test]
#[ignore = "needs curl"]
fn the_guide_to_the_http_api() {
    require("curl");
    run_page("docs/guide/http.md", &format!("{DEV_CLUSTER}{AWAIT_HTTP}"));
}

#[test]
#[ignore = "needs redis-cli and redis-server"]
fn migration_from_redis() {
    require("redis-cli");
    require("redis-server");
    run_page_with_cluster("docs/guide/from-redis.md", REDIS_SOURCE);
}
