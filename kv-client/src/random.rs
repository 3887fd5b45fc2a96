//! Randomness from the operating system.

use std::io;

use crate::runtime;

/// A seed that no other process has. Session nonces are drawn from it, and two clients with the
/// same nonce would take each other's requests for their own retries.
pub(crate) fn seed() -> io::Result<u64> {
    bytes().map(u64::from_le_bytes)
}

pub(crate) fn bytes<const COUNT: usize>() -> io::Result<[u8; COUNT]> {
    let mut bytes = [0; COUNT];
    if runtime::is_simulated() {
        bytes.fill_with(|| runtime::draw() as u8);
    } else {
        getrandom::fill(&mut bytes)?;
    }
    Ok(bytes)
}
