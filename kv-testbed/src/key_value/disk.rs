//! A simulated disk that loses and tears unsynced writes in a crash.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::{Draw as _, Io, IoToken, Outbox, Rng};

/// The files of one server. Clones share them, so the system can keep a disk while its server crashes.
///
/// Writes can be read at once, but are durable only when a later [sync](Disk::sync) has completed.
#[derive(Clone, Debug, Default)]
pub struct Disk(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    files: BTreeMap<String, File>,
    /// The number of syncs that have begun.
    sync_count: u64,
    /// The bytes written since the last one began.
    unsynced_bytes: u64,
}

#[derive(Debug, Default)]
struct File {
    durable: Vec<u8>,
    /// Later changes, each with the number of the first sync that covers it.
    pending: VecDeque<(u64, Change)>,
}

#[derive(Debug)]
enum Change {
    Append(Vec<u8>),
    Replace(Vec<u8>),
}

impl Change {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Self::Append(bytes) => content.extend_from_slice(bytes),
            Self::Replace(bytes) => content.clone_from(bytes),
        }
    }
}

impl Disk {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The content of a file; empty if it does not exist.
    pub fn read(&self, name: &str) -> Vec<u8> {
        let state = self.state();
        let Some(file) = state.files.get(name) else { return Vec::new() };
        let mut content: Vec<u8> = file.durable.clone();
        file.pending.iter().for_each(|(_, change)| change.apply(&mut content));
        content
    }

    /// Appends to a file. A crash before the sync may keep any prefix of the bytes.
    pub fn append(&self, name: &str, bytes: &[u8]) {
        self.change(name, bytes.len(), Change::Append(bytes.into()));
    }

    /// Replaces a file atomically, like renaming a synced temporary file. A crash before the sync may undo it.
    pub fn replace(&self, name: &str, bytes: &[u8]) {
        self.change(name, bytes.len(), Change::Replace(bytes.into()));
    }

    fn change(&self, name: &str, byte_count: usize, change: Change) {
        let mut state = self.state();
        state.unsynced_bytes += byte_count as u64;
        let sync: u64 = state.sync_count;
        state.files.entry(name.into()).or_default().pending.push_back((sync, change));
    }

    /// Starts to make all earlier writes durable. The server gets [`Input::IoDone`](crate::Input::IoDone) with the
    /// returned token when they are.
    pub fn sync<N>(&self, out: &mut Outbox<N>) -> IoToken {
        let mut state = self.state();
        let token = IoToken(state.sync_count);
        state.sync_count += 1;
        out.start_io(Io { token, bytes: std::mem::take(&mut state.unsynced_bytes), sync: true });
        token
    }

    /// Completes a sync. A [`KeyValueSystem`](super::KeyValueSystem) calls this for its servers.
    pub fn on_io_done(&self, token: IoToken) {
        for File { durable, pending } in self.state().files.values_mut() {
            let count: usize = pending.partition_point(|(sync, _)| *sync <= token.0);
            pending.drain(..count).for_each(|(_, change)| change.apply(durable));
        }
    }

    /// Keeps a random prefix of each file's unsynced changes, and may tear the next one. A
    /// [`KeyValueSystem`](super::KeyValueSystem) calls this for its servers.
    pub fn crash(&self, rng: &mut Rng) {
        for File { durable, pending } in self.state().files.values_mut() {
            let kept: usize = rng.index(pending.len() + 1);
            pending.drain(..kept).for_each(|(_, change)| change.apply(durable));
            if let Some((_, Change::Append(bytes))) = pending.front() {
                durable.extend_from_slice(&bytes[..rng.index(bytes.len() + 1)]);
            }
            pending.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::ProcessId;

    #[test]
    fn a_crash_keeps_what_a_completed_sync_covers_and_any_prefix_of_the_rest() {
        let after_crash = |seed: u64| {
            let (disk, mut out) = (Disk::default(), Outbox::<()>::of(ProcessId::Server(0)));
            disk.append("log", b"a");
            let first: IoToken = disk.sync(&mut out);
            disk.append("log", b"bc");
            disk.replace("log", b"new");
            disk.sync(&mut out);
            disk.on_io_done(first);
            assert_eq!(disk.read("log"), b"new");
            disk.crash(&mut Rng::fork(seed, "crash", 0));
            String::from_utf8(disk.read("log")).unwrap()
        };
        let outcomes: BTreeSet<String> = (0..100).map(after_crash).collect();
        assert_eq!(Vec::from_iter(outcomes), ["a", "ab", "abc", "new"]);
    }
}
