//! A bucket in memory that fails, loses responses and corrupts uploads.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use kv_transfer::{Files, Storage, Upload};

use crate::engine::{Draw as _, Rng};

#[derive(Clone)]
pub(super) struct Bucket(Arc<Mutex<State>>);

pub(super) struct State {
    pub(super) files: BTreeMap<PathBuf, Bytes>,
    /// The share of requests that fail, in millionths.
    pub(super) failure_rate: u32,
    rng: Rng,
}

impl Bucket {
    pub(super) fn new(rng: Rng) -> Self {
        Self(Mutex::new(State { files: BTreeMap::new(), failure_rate: 0, rng }).into())
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("a panic ends the run")
    }

    fn request(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state: MutexGuard<'_, State> = self.state();
        let rate: u32 = state.failure_rate;
        if state.rng.chance(rate) { Err(io::ErrorKind::TimedOut.into()) } else { Ok(state) }
    }
}

impl Files for Bucket {
    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        self.request()?.files.open(path)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        self.request()?.files.list(directory)
    }
}

impl Storage for Bucket {
    fn create(&self, path: &Path) -> io::Result<Box<dyn Upload>> {
        if self.request()?.files.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        Ok(Box::new(Pending(self.clone(), path.into(), Vec::new())))
    }

    fn delete(&self, path: &Path) -> io::Result<()> {
        self.request()?.files.remove(path);
        Ok(())
    }
}

struct Pending(Bucket, PathBuf, Vec<u8>);

impl Write for Pending {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.request().and_then(|_state| self.2.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for Pending {
    fn finish(self: Box<Self>) -> io::Result<u64> {
        let Self(bucket, path, mut bytes) = *self;
        let (mut state, size) = (bucket.request()?, bytes.len());
        // Only while requests succeed: no runner could remove a corrupt file from a bucket that is down.
        if state.failure_rate == 0 && state.rng.chance(100_000) {
            bytes[size - 1] ^= 1;
        }
        state.files.insert(path, bytes.into());
        drop(state);
        bucket.request().map(|_state| size as u64)
    }
}
