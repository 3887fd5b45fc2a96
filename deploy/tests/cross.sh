# Sourced after common.sh: the oldest Rust that the workspace allows, with the libraries of other systems.
# shellcheck shell=bash disable=SC2154
rust=$ONE_NODE_TOOLS-rust
once "$rust" conda_into "$rust" {rust,rust-std-aarch64-{apple-darwin,unknown-linux-gnu}}=1.100 zig=0.15
PATH=$rust/bin:$PATH
export CARGO_TARGET_DIR=$work/cross CARGO_INCREMENTAL=0
