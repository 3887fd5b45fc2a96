//! The program `kv-sim`.

use std::process::ExitCode;

/// A run allocates for every message. jemalloc, which `kv-node` has, would add a minute to the first
/// build, and crashes on the functions of the C library that madsim replaces.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let (mut out, mut err) = (std::io::stdout(), std::io::stderr());
    let exit = kv_sim::cli::run(&kv_sim::kv::KvProtocol, std::env::args_os(), &mut out, &mut err);
    ExitCode::from(exit as u8)
}
