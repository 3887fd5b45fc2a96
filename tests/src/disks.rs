//! Disks that can be filled.
//!
//! Each node has a small file system of its own, in memory, which a file fills. They are mounted
//! where nobody but the test sees them, and go with it. That needs root, `unshare`, `nsenter` and
//! `mount` (Debian: util-linux, mount).

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, ErrorKind, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::process::wrapped;

/// Room for a log of a few segments, and for as much as must be free before a disk counts as one
/// that has room again.
const DISK_MIB: u32 = 320;

/// Small disks, one for each node. They last as long as the process that holds them, which ends
/// with the test.
#[derive(Debug)]
pub struct Disks {
    holder: Child,
    /// The directory above the disks, which itself lies on none of them.
    dir: TempDir,
}

/// Mounts a file system on each of its arguments but the first, which is its size, and holds them.
const HOLD: &str = "size=$1; shift
    for dir; do mkdir \"$dir\" && mount -t tmpfs -o \"size=$size\" kv-test \"$dir\" || exit 1; done
    echo mounted; exec cat";

impl Disks {
    /// So many empty disks.
    pub fn mount(count: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let places = (0..count).map(|at| dir.path().join(format!("disk-{at}")));
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "private", "sh", "-c", HOLD, "sh"]);
        command.arg(format!("{DISK_MIB}m")).args(places);
        let mut holder = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(holder.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let disks = Self { holder, dir };
        assert_eq!(line, "mounted\n", "this test needs root, unshare, nsenter and mount");
        disks
    }

    /// The place of a disk, for commands that see it.
    pub fn path(&self, at: usize) -> PathBuf {
        self.dir.path().join(format!("disk-{at}"))
    }

    /// The same command, to be run where the disks are seen.
    pub fn command(&self, command: &Command) -> Command {
        let mut there = Command::new("nsenter");
        there.args(["--target", &self.holder.id().to_string(), "--mount", "--"]);
        wrapped(there, command)
    }

    /// The file that fills a disk, as seen from here.
    fn filler(&self, at: usize) -> PathBuf {
        let root = PathBuf::from(format!("/proc/{}/root", self.holder.id()));
        let disk = self.path(at);
        root.join(disk.strip_prefix("/").unwrap()).join("filler")
    }

    /// Leaves not a byte on a disk.
    pub fn fill(&self, at: usize) {
        let mut file = File::create(self.filler(at)).unwrap();
        let zeros = vec![0; 1024 * 1024];
        loop {
            match file.write(&zeros) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => return,
                Err(error) => panic!("the disk can be filled: {error}"),
            }
        }
    }

    /// Takes [`Disks::fill`] back.
    pub fn make_room(&self, at: usize) {
        fs::remove_file(self.filler(at)).unwrap();
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        // It ends by itself when the test does.
        let _ = self.holder.kill();
        let _ = self.holder.wait();
    }
}
