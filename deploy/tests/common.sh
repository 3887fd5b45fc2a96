# Sourced by the parts of deploy/test, at the top of the repository.
# shellcheck shell=bash disable=SC2034
set -euo pipefail
source deploy/tools.sh
mkdir -p "$work"
k=$PWD/deploy/one-node-kubernetes

# Repeats a command until it succeeds, for at most three minutes.
await() {
    local end=$((SECONDS + 180))
    until "$@" >"$work/awaited-$$" 2>&1; do
        ((SECONDS < end)) || fail "waited in vain for: $*"$'\n'"$(<"$work/awaited-$$")"
        sleep 0.5
    done
}

# Checks what a command prints, against a pattern.
prints() {
    local printed
    printed=$("${@:2}" 2>&1) || true
    # shellcheck disable=SC2053 # It is a pattern.
    [[ $printed == $1 ]] || { echo "${*:2} printed: $printed" >&2 && return 1; }
}

etcdctl() { target/servers/etcd/bin/etcdctl --dial-timeout 60s --command-timeout 60s "$@"; }

need_podman() {
    from_apt podman podman buildah crun netavark aardvark-dns iptables
    deploy/build "$work/programs"
    PATH=$work/programs/bin:$PATH
}

# Builds an image, within `isolated`. Takes its tag, a directory of deploy/build, and further options.
build_image() {
    mkdir -p "$work/context"
    podman build -q --format docker --pull=never --build-context "programs=$2" -t "localhost/$1" -f Dockerfile "${@:3}" \
        "$work/context"
}
