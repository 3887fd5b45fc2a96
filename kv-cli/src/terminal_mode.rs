//! Temporary changes of the terminal's mode.

use std::io;
use std::os::fd::BorrowedFd;

use nix::sys::termios::{self, SetArg, Termios};

pub(crate) const CTRL_C: u8 = 3;
pub(crate) const CTRL_D: u8 = 4;
/// The length at which a terminal in canonical mode silently cuts a line off.
pub(crate) const LINE_BYTES_MAX: usize = 4_095;

/// Restores the earlier mode when it is dropped. Pending input is never discarded, because that could cut a pasted line
/// in two.
pub(crate) struct TerminalMode<'a> {
    terminal: BorrowedFd<'a>,
    original: Termios,
}

impl<'a> TerminalMode<'a> {
    pub(crate) fn change(terminal: BorrowedFd<'a>, change: fn(&mut Termios)) -> io::Result<Self> {
        let original: Termios = termios::tcgetattr(terminal)?;
        let mut changed: Termios = original.clone();
        change(&mut changed);
        termios::tcsetattr(terminal, SetArg::TCSANOW, &changed)?;
        Ok(Self { terminal, original })
    }
}

impl Drop for TerminalMode<'_> {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = termios::tcsetattr(self.terminal, SetArg::TCSANOW, &self.original);
    }
}
