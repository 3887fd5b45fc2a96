//! The program `kv-sim`.

use std::process::ExitCode;

/// A run allocates for every message. jemalloc, which `kv-node` has, would lengthen the first build,
/// and a simulator on madsim crashes at its start when jemalloc is preloaded.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let (mut out, mut err) = (std::io::stdout(), std::io::stderr());
    let exit = kv_sim::cli::run(&kv_sim::kv::KvProtocol, std::env::args_os(), &mut out, &mut err);
    ExitCode::from(exit as u8)
}
