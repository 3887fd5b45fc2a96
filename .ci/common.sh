# What the steps of .ci/run and .ci/release share.
# shellcheck shell=bash

# Debian packages and servers that the ignored tests and the client suites need.
install_tools() {
    local as_root=()
    [[ $EUID == 0 ]] || as_root=(sudo --non-interactive)
    if ! type -P chromium curl faketime go ip make nft openssl prometheus promtool ps redis-server rsync sqlite3 \
        strace valgrind >/dev/null || ! python3 -c 'import ensurepip'; then
        "${as_root[@]}" apt-get -qq update
        "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get -qq install --no-install-recommends \
            chromium curl faketime golang-go iproute2 make nftables openssl procps prometheus python3-venv redis-server sqlite3 \
            rsync strace valgrind >/dev/null
    fi
    .ci/servers
}

# producing FILE COMMAND...: the steps use fixed paths, so a build that goes elsewhere must not leave an old binary there.
producing() {
    rm -f "$1"
    "${@:2}"
    [[ -e $1 ]] || { echo "Cargo did not write $1; remove build.target from your Cargo configuration" && return 1; }
}

build_programs() { producing target/debug/kv cargo build --locked --workspace --bins; }

# The optimized simulator with mutants.
build_simulator() { producing target/release/kv-sim .ci/costs --build; }

# Builds the binaries of these releases from the Git history, unless the cache has them.
build_releases() {
    # Without a terminal, a password prompt fails. A step in the background would be stopped by it.
    [[ $(git rev-parse --is-shallow-repository) == false ]] || setsid --wait git fetch --quiet --unshallow ||
        echo "cannot fetch the history; only releases that are already built can be tested"
    cargo run --locked -p kv-tests --example build-release -- "$@"
}

# Runs the tests that these arguments of the test harness select, and records the wall and CPU time of each.
timed_tests() {
    local times=$KV_CI_RESULTS/$1.tsv status=0
    shift
    install_tools
    build_programs
    : >"$times"
    KV_TEST_TIMES=$times KV_TEST_PROGRAMS=$PWD/target/debug \
        cargo test --locked --workspace --tests --no-fail-fast --config "target.'cfg(all())'.runner = ['$PWD/.ci/each-test']" \
        -- "$@" || status=$?
    [[ -s $times ]] || { echo "no test matches: $*" && return 1; }
    sort --numeric-sort --reverse --output="$times" "$times"
    echo "The slowest tests (wall s, CPU s), from $times:"
    head "$times"
    return "$status"
}

# A seed must give the same run in the dev build, which uses madsim, and in the optimized build, which does not, like
# one from `cargo install`. Only the latter contains the mutants, which must change nothing while none is enabled.
compare_hashes() {
    local build reports hashes=()
    build_programs
    build_simulator
    for build in debug release; do
        reports=$("target/$build/kv-sim" sweep --seeds "0..$#" "$@" --json) ||
            { printf 'a scenario does not pass in the %s build:\n%s\n' "$build" "$reports" && return 1; }
        hashes+=("$(grep -o '"trace_hash":"[0-9a-f]*"' <<<"$reports")")
    done
    [[ -n ${hashes[0]} && ${hashes[0]} == "${hashes[1]}" ]] || {
        printf 'debug:\n%s\nrelease:\n%s\n' "${hashes[@]}"
        return 1
    }
    echo "$# scenarios have the same trace hash in both builds"
}
