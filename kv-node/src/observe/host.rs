//! The node's use of its machine. A thread of its own looks, because a slow disk must not hold up the
//! report that names it.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io, thread};

use kv_core::observe::{BackupStatus, Host};
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::watch;

/// The time between two looks.
const INTERVAL: Duration = Duration::from_secs(1);
/// The number of looks that share one walk through the data directory, which may have many files.
const LOOKS_PER_WALK: u64 = 5;

/// Starts the thread, which ends with the receiver.
pub(crate) fn watch(
    data_dir: PathBuf,
    reserve_bytes: u64,
    backups: impl Fn() -> Option<BackupStatus> + Send + 'static,
) -> io::Result<watch::Receiver<Host>> {
    let mut host = Host::default();
    host.software = env!("KV_VERSION").to_owned();
    let (sender, receiver) = watch::channel(host.clone());
    thread::Builder::new().name("host".into()).spawn(move || {
        for count in 0_u64.. {
            if let Ok(disk) = rustix::fs::statvfs(&data_dir) {
                host.disk_bytes = disk.f_blocks.saturating_mul(disk.f_frsize);
                host.free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
                host.reserve_bytes = reserve_bytes;
            }
            if count.is_multiple_of(LOOKS_PER_WALK) {
                host.data_bytes = size(&data_dir);
            }
            host.backups = backups();
            host.memory_bytes = memory().unwrap_or(0);
            let cpu = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime));
            host.cpu_micros = cpu.unwrap_or_default().as_micros() as u64;
            if sender.send(host.clone()).is_err() {
                return;
            }
            thread::sleep(INTERVAL);
        }
    })?;
    Ok(receiver)
}

/// The size of all files below a directory. Files come and go meanwhile.
fn size(directory: &Path) -> u64 {
    let of = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => size(&entry.path()),
        Ok(found) => found.len(),
        Err(_) => 0,
    };
    fs::read_dir(directory).into_iter().flatten().flatten().map(of).sum()
}

/// The resident memory, on Linux.
pub(crate) fn memory() -> Option<u64> {
    let pages: u64 =
        fs::read_to_string("/proc/self/statm").ok()?.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}
