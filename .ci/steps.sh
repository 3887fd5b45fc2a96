# The step runner of .ci/run and .ci/release. They declare their steps with `step`, and end with `main "$@"`.
# shellcheck shell=bash

script=$(basename "$0")
names=()
declare -A lanes descriptions commands

# step LANE NAME DESCRIPTION COMMAND...
#
# The lanes `front` and `back` run side by side, and `last` after both. An `extra` step runs only if it is named.
step() {
    names+=("$2")
    lanes[$2]=$1
    descriptions[$2]=$3
    commands[$2]=$(printf '%q ' "${@:4}")
}

usage() {
    cat <<END
usage: .ci/$script [--resume] [STEP...]
       .ci/$script --list

Runs the named steps, or all of them. A failed step does not stop the others.
--resume leaves out the steps that passed in this clone's last run, even if the code has changed since.
Logs and times are in target/ci/$script. See CONTRIBUTING.md.
END
}

has_passed() { [[ $(cut -f1 "$results/$1.result" 2>/dev/null) == passed ]]; }

# Each step is a process of its own, because Bash ignores `set -e` in a function whose status is tested.
run_step() {
    local name=$1 verdict=passed times TIMEFORMAT='%0R %0U %0S' wall user system
    echo "=== $name: ${descriptions[$name]}"
    # Descriptor 9 is the cache's lock, which a leaked server must not keep.
    { time ".ci/$script" --step "$name" </dev/null 2>&1 9>&- | tee "$results/$name.log"; } 2>"$results/$name.time" ||
        verdict=FAILED
    times=$(tail -n 1 "$results/$name.time")
    rm "$results/$name.time"
    read -r wall user system <<<"$times"
    printf '%s\t%s\t%s\t%s\n' "$verdict" "$wall" $((user + system)) "$commit" >"$results/$name.result"
    echo "=== $name $verdict after $wall s"
}

run_lane() {
    local name
    for name in "${pending[@]}"; do
        [[ ${lanes[$name]} != "$1" ]] || run_step "$name"
    done
}

# The back lane has a low priority: it gets the CPU time that the front lane leaves while its tests wait.
run_lanes() {
    local log=$results/back-lane.log back
    : >"$log"
    set -m # For a process group that can be killed as a whole.
    { renice --priority 19 --pid "$BASHPID" >/dev/null && run_lane back; } >"$log" 2>&1 &
    back=$!
    set +m
    # shellcheck disable=SC2064 # The variable is local.
    trap "kill -- -$back 2>/dev/null || true" EXIT
    run_lane extra
    run_lane front
    tail --lines=+1 --follow --pid="$back" "$log"
    wait "$back"
    trap - EXIT
    rm "$log"
    run_lane last
}

summarize() {
    local name verdict wall cpu at failed=()
    printf '\n%-22s %7s %7s  %s\n' step 'wall s' 'CPU s' result
    for name in "${selected[@]}"; do
        IFS=$'\t' read -r verdict wall cpu at <"$results/$name.result"
        [[ $verdict == passed ]] || failed+=("$name")
        [[ " ${pending[*]} " == *" $name "* ]] || verdict="not run: passed earlier, at $at"
        printf '%-22s %7s %7s  %s\n' "$name" "$wall" "$cpu" "$verdict"
    done
    printf '%-22s %7s\n' total "$SECONDS"
    ((${#failed[@]} == 0)) || {
        echo "The logs are in $results. To run the failed steps again: .ci/$script ${failed[*]}"
        return 1
    }
}

# Settings of the caller that would change what is built or checked.
reset_environment() {
    unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS CARGO_TARGET_DIR KV_SIM KV_TEST_PROGRAMS KV_TEST_SCALE KV_UPDATE_DOCS
    export INSTA_UPDATE=no CARGO_TERM_COLOR=never
}

main() {
    local argument name is_resumed=false selected=() pending=()
    if [[ ${1-} == --step ]]; then
        eval "${commands[$2]}"
        return
    fi
    for argument; do
        case $argument in
        -h | --help) usage && return ;;
        --list)
            for name in "${names[@]}"; do printf '%-22s %s\n' "$name" "${descriptions[$name]}"; done
            return
            ;;
        --resume) is_resumed=true ;;
        *)
            [[ -n $argument && -n ${lanes[$argument]-} ]] ||
                { echo "there is no step '$argument'; .ci/$script --list shows them" >&2 && return 2; }
            ;;
        esac
    done
    for name in "${names[@]}"; do
        [[ " $* " != *" $name "* ]] || selected+=("$name")
    done
    if ((${#selected[@]} == 0)); then
        for name in "${names[@]}"; do
            [[ ${lanes[$name]} == extra ]] || selected+=("$name")
        done
    fi

    # Results belong to the clone, and never to the cache.
    [[ -n ${KV_CI_CLONE-} ]] || KV_CI_CLONE=$PWD exec .ci/cached ".ci/$script" "$@"
    local results=$KV_CI_CLONE/target/ci/$script commit
    unset KV_CI_CLONE
    commit=$(git describe --always --dirty 2>/dev/null || echo unknown)
    mkdir -p "$results"
    for name in "${selected[@]}"; do
        $is_resumed && has_passed "$name" && continue
        pending+=("$name")
        rm -f "$results/$name".*
    done
    reset_environment
    export KV_CI_RESULTS=$results
    run_lanes
    summarize
}
