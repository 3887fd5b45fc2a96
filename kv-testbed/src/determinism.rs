//! Detects runs that do not repeat. Their seed is useless, and shrinking them only chases luck.

use std::io::{self, Write};
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use xxhash_rust::xxh3::xxh3_64;

/// Traced runs that are compared with the first traced one, since any two may agree by chance.
const ATTEMPTS: u32 = 4;
/// The bytes of a line that are kept for the message. A trace can have gigabytes.
const LINE_BYTES_MAX: usize = 200;

const CAUSES: &str = "The usual causes are:
  - state that outlives a run: a static, a captured counter, a file or a lazily initialized global
  - iterating over a hash map that is seeded by the operating system or by addresses
  - `select!` without `biased;`
  - randomness from the operating system, such as `rand::random` or UUIDs
  - real time, threads, sockets or memory addresses";

/// Collects the text trace of one run. Give a clone to [`Tracer::new`](crate::Tracer::new).
#[derive(Clone, Debug, Default)]
pub struct TraceLog(Arc<Mutex<Lines>>);

#[derive(Debug, Default)]
struct Lines {
    /// The hash and the beginning of each.
    whole: Vec<(u64, String)>,
    partial: Vec<u8>,
}

impl TraceLog {
    fn lines(&self) -> MutexGuard<'_, Lines> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Write for TraceLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Lines { whole, partial } = &mut *self.lines();
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            partial.extend_from_slice(piece);
            if partial.pop_if(|byte| *byte == b'\n').is_some() {
                let start = String::from_utf8_lossy(&partial[..partial.len().min(LINE_BYTES_MAX)]);
                whole.push((xxh3_64(partial), start.into_owned()));
                partial.clear();
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Repeats a run whose trace hash was `hash`. `run` does it on a fresh thread, and returns the new hash.
///
/// # Errors
/// If the runs differ: the first event at which they do, and the usual causes.
pub fn check_determinism<H: PartialEq>(
    hash: &H,
    run: impl Fn(Option<&TraceLog>) -> H,
) -> Result<(), String> {
    if run(None) == *hash {
        return Ok(());
    }
    let trace = || {
        let log = TraceLog::default();
        run(Some(&log));
        mem::take(&mut log.lines().whole)
    };
    let first: Vec<(u64, String)> = trace();
    let place: Option<String> = (0..ATTEMPTS).find_map(|_| first_difference(&first, &trace()));
    let place: &str =
        place.as_deref().unwrap_or("Further runs had equal traces, so the place is unknown.");
    Err(format!(
        "two runs of the same seed differ, so the seed may not replay this failure.\n{place}\n{CAUSES}"
    ))
}

fn first_difference(one: &[(u64, String)], other: &[(u64, String)]) -> Option<String> {
    let at: usize = (0..one.len().max(other.len())).find(|at| one.get(*at) != other.get(*at))?;
    let line = |lines: &[(u64, String)], at: usize| {
        lines.get(at).map_or("(nothing)", |it| &it.1).to_owned()
    };
    Some(format!(
        "They first differ at event {}:\n  both before  {}\n  one run      {}\n  the other    {}",
        at + 1,
        line(one, at.wrapping_sub(1)),
        line(one, at),
        line(other, at)
    ))
}
