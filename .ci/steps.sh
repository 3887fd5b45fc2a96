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
--resume leaves out the steps whose last run in this clone passed, and warns if the code has changed since.
Logs and times are in target/ci/$script. See CONTRIBUTING.md.
END
}

has_passed() { [[ $(cut -f1 "$results/$1.result" 2>/dev/null) == passed ]]; }

stop_group() { kill -- "-$1" 2>/dev/null || true; }

# Each step is a process of its own, because Bash ignores `set -e` in a function whose status is tested. It also gets a
# process group, so that whatever it started ends with it or with the run, and it writes to a file rather than a pipe,
# which a leaked server would keep open.
run_step() {
    local name=$1 log=$results/$1.log verdict=passed TIMEFORMAT='%0R %0U %0S' follower wall user system
    echo "=== $name: ${descriptions[$name]}"
    : >"$log"
    set -m
    {
        # No trap runs after SIGKILL, and the next run may then replace the files of the cache.
        { tail --follow --sleep-interval=0.1 --pid=$$ /dev/null && kill 0; } >/dev/null 2>&1 &
        time ".ci/$script" --step "$name" </dev/null >>"$log" 2>&1
    } 2>"$results/$name.time" &
    running=$!
    set +m
    tail --lines=+1 --follow --sleep-interval=0.1 --pid="$running" "$log" &
    follower=$!
    wait "$running" || verdict=FAILED
    stop_group "$running"
    running=
    wait "$follower"
    kill -0 $$ 2>/dev/null || exit 1 # The run was killed, so this lane records nothing more.
    read -r wall user system < <(tail -n 1 "$results/$name.time") || true
    rm "$results/$name.time"
    printf '%s\t%s\t%s\t%s\n' "$verdict" "${wall:-0}" $((user + system)) "$commit" >"$results/$name.result"
    echo "=== $name $verdict after $wall s"
}

# Runs when a lane exits, also on a signal.
stop_running() {
    [[ -z ${running-} ]] || stop_group "$running"
    [[ -z ${back-} ]] || stop_group "$back"
}

run_lane() {
    local name
    for name in "${pending[@]}"; do
        [[ ${lanes[$name]} != "$1" ]] || run_step "$name"
    done
}

run_lanes() {
    local log=$results/back-lane.log
    rm -f "$log" # It may belong to root.
    : >"$log"
    trap stop_running EXIT
    set -m
    {
        trap stop_running EXIT
        run_lane back
    } >>"$log" 2>&1 &
    back=$!
    set +m
    run_lane extra
    run_lane front
    tail --lines=+1 --follow --sleep-interval=0.1 --pid="$back" "$log" &
    wait "$!"
    wait "$back"
    back=
    rm "$log"
    run_lane last
}

# Some CI services keep only the end of the output.
print_panics() {
    grep --after-context=3 --max-count=3 --no-group-separator 'panicked at' "$results/$1.log" | cut -c 1-400 || true
}

summarize() {
    local name verdict wall cpu at failed=() outdated=()
    printf '\n%-22s %7s %7s  %s\n' step 'wall s' 'CPU s' result
    for name in "${selected[@]}"; do
        IFS=$'\t' read -r verdict wall cpu at <"$results/$name.result"
        [[ $verdict == passed ]] || failed+=("$name")
        if [[ " ${pending[*]} " != *" $name "* ]]; then
            verdict="not run: passed earlier, at $at"
            [[ $at == "$commit" && $at != *-dirty && $at != unknown ]] || outdated+=("$name")
        fi
        printf '%-22s %7s %7s  %s\n' "$name" "$wall" "$cpu" "$verdict"
    done
    printf '%-22s %7s\n' total "$SECONDS"
    ((${#outdated[@]} == 0)) || echo "WARNING: the code may have changed since these steps passed: ${outdated[*]}"
    ((${#failed[@]} == 0)) || {
        for name in "${failed[@]}"; do print_panics "$name"; done
        echo "The logs are in $results, and the paths in them are relative to $PWD."
        echo "To run the failed steps again: .ci/$script ${failed[*]}"
        return 1
    }
}

# Settings of the caller that would change what is built or checked.
reset_environment() {
    local name
    for name in "${!KV_@}"; do
        [[ $name == KV_CI_* || $name == KV_TOOLS ]] || unset "$name"
    done
    for name in "${!CARGO_TARGET_@}"; do
        [[ $name != *_RUNNER ]] || unset "$name"
    done
    unset "${!INSTA_@}" RUSTFLAGS CARGO_ENCODED_RUSTFLAGS CARGO_TARGET_DIR CARGO_BUILD_TARGET
    export CARGO_BUILD_TARGET_DIR=target INSTA_UPDATE=no CARGO_TERM_COLOR=never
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
    local clone=$KV_CI_CLONE results=$KV_CI_CLONE/target/ci/$script commit
    unset KV_CI_CLONE
    commit=$(git rev-parse --short HEAD 2>/dev/null || echo unknown)
    [[ -z $(git status --porcelain 2>/dev/null) ]] || commit+=-dirty
    mkdir -p "$results"
    # After a run as root, the owner must still be able to build and to run steps.
    [[ $EUID != 0 ]] || chown --no-dereference --reference="$clone" "$clone"/target{,/ci} "$results"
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
