//! The disk space that a directory takes, and what a process has written.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// A compaction holds its input and its output for about this long, at least.
const SAMPLE_PAUSE: Duration = Duration::from_millis(250);

/// Bytes that a process has caused to be written to the disk; `self` is this one.
pub fn bytes_written(process: &str) -> u64 {
    let text: String = fs::read_to_string(format!("/proc/{process}/io")).unwrap_or_default();
    let line: Option<&str> = text.lines().find_map(|line| line.strip_prefix("write_bytes:"));
    line.and_then(|rest| rest.trim().parse().ok()).unwrap_or(0)
}

/// Space that the files below a directory take.
pub fn disk_bytes(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    };
    entries.map(size).sum()
}

/// A thread that notes the most space that a directory takes.
pub struct PeakWatch {
    stop: Sender<()>,
    thread: JoinHandle<u64>,
}

impl PeakWatch {
    /// Starts to sample a directory.
    pub fn start(dir: PathBuf) -> Self {
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            let mut peak: u64 = 0;
            while stopped.recv_timeout(SAMPLE_PAUSE) == Err(RecvTimeoutError::Timeout) {
                peak = peak.max(disk_bytes(&dir));
            }
            peak.max(disk_bytes(&dir))
        });
        Self { stop, thread }
    }

    /// Stops, and returns the bytes.
    pub fn stop(self) -> u64 {
        drop(self.stop);
        self.thread.join().expect("the thread does not panic")
    }
}
