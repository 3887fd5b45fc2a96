# Sourced by the scripts of deploy, at the top of the repository: installs programs that are missing.
# shellcheck shell=bash

work=$PWD/target/deploy
export ONE_NODE_TOOLS=${KV_TOOLS:-$work/tools}
PATH=$PATH:$ONE_NODE_TOOLS/bin:$ONE_NODE_TOOLS-python/bin
# These would configure the nodes of a test, and could make them write into real backups.
unset "${!KV_NODE_@}"

fail() {
    echo "$0: $*" >&2
    exit 1
}

# Prints the oldest glibc version that can load these binaries.
glibc_needed() { objdump -T "$@" | grep -oP 'GLIBC_\K[0-9.]+' | sort -V | tail -n 1; }

require_debian_12() {
    local needed
    needed=$(glibc_needed "$@")
    dpkg --compare-versions "$needed" le 2.36 ||
        fail "the binaries need glibc $needed, which Debian 12 lacks; build them with the Dockerfile and set KV_BUILT"
}

# Each takes a program, and its packages if they have another name.
from_apt() {
    type -P "$1" >/dev/null && return
    local as_root=()
    [[ $EUID == 0 ]] || as_root=(sudo ${KV_CI_RESULTS:+--non-interactive}) # A step of CI cannot ask for a password.
    (($# == 1)) || shift
    "${as_root[@]}" apt-get -qq update
    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get -qq install --no-install-recommends "$@" >/dev/null
}

from_conda() {
    type -P "$1" >/dev/null && return
    (($# == 1)) || shift
    conda_into "$ONE_NODE_TOOLS" "$@"
}

from_pip() { once "$ONE_NODE_TOOLS-python/$1" pip_into "$ONE_NODE_TOOLS-python" "${@:2}"; }

# Puts Node.js 26 or newer on the path. It comes from conda-forge if the machine has none, because Debian's is too old.
use_node() {
    node --eval 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)' 2>/dev/null && return
    once "$ONE_NODE_TOOLS-node" conda_into "$ONE_NODE_TOOLS-node" nodejs=26
    PATH=$ONE_NODE_TOOLS-node/bin:$PATH
}

# once STAMP COMMAND...: runs an installation unless the same command has already succeeded. A new version, or an
# interrupted attempt, thus installs again.
once() {
    local stamp=$1.installed
    shift
    [[ $(cat "$stamp" 2>/dev/null) != "$*" ]] || return 0
    rm -f "$stamp"
    "$@"
    echo "$*" >"$stamp"
}

pip_into() {
    python3 -m venv "$1"
    "$1/bin/pip" -q --disable-pip-version-check install "${@:2}"
}

conda_into() {
    local conda verb=create
    conda=$(type -P micromamba || type -P conda) || fail "install micromamba or conda, for ${*:2}"
    [[ ! -d $1/conda-meta ]] || verb=install
    "$conda" "$verb" -q -y -p "$1" --override-channels -c conda-forge "${@:2}"
}
