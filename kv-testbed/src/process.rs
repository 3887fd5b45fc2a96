//! The names of processes.

use std::fmt;

/// One process, counted from 0 within its kind and printed from 1: `n1` is the first server, `c1`
/// the first client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProcessId {
    /// A server: it has a disk, and it can crash, restart and pause.
    Server(u16),
    /// A client: it lives through the whole run, unless it is [part of a server](crate::Machine::part_of).
    Client(u16),
}

impl ProcessId {
    /// The process with a name such as `n1`.
    pub(crate) fn named(name: &str) -> Option<Self> {
        let (kind, digits) = name.split_at_checked(1)?;
        let index: u16 = digits.parse::<u16>().ok()?.checked_sub(1)?;
        match kind {
            "n" => Some(Self::Server(index)),
            "c" => Some(Self::Client(index)),
            _ => None,
        }
    }

    /// The index of a server; `None` for a client.
    #[inline]
    pub fn server(self) -> Option<u16> {
        match self {
            Self::Server(index) => Some(index),
            Self::Client(_) => None,
        }
    }

    /// One number for both kinds, for the trace.
    #[inline]
    pub(crate) fn code(self) -> u32 {
        match self {
            Self::Server(index) => u32::from(index),
            Self::Client(index) => 0x1_0000 + u32::from(index),
        }
    }
}

impl fmt::Display for ProcessId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(index) => write!(f, "n{}", u32::from(*index) + 1),
            Self::Client(index) => write!(f, "c{}", u32::from(*index) + 1),
        }
    }
}
