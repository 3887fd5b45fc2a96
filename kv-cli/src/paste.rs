//! Pastes in terminals without bracketed paste, which deliver them as if they were typed.
//!
//! A paste can pause anywhere, also within a line or a comment, so no timeout finds its end. Once the shell knows that
//! a failed line was part of one, it therefore ignores all input until the user presses Ctrl-C.

use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use nix::pty::{self, OpenptyResult};
use nix::sys::termios::{self, Termios};
use nix::unistd;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{
    Cmd, ConditionalEventHandler, Editor, Event, EventContext, Helper, KeyCode, KeyEvent,
    Modifiers, RepeatCount,
};

use crate::terminal_mode::{CTRL_C, CTRL_D, TerminalMode};

/// Nobody types two keys within this time.
const KEYSTROKE_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// How long the next part of a paste is expected after the previous one.
const PASTE_PAUSE: Duration = Duration::from_millis(200);

const TAB: KeyEvent = KeyEvent(KeyCode::Tab, Modifiers::NONE);
const CARRIAGE_RETURN: KeyEvent = KeyEvent(KeyCode::Enter, Modifiers::NONE);
const LINE_FEED: KeyEvent = KeyEvent(KeyCode::Char('J'), Modifiers::CTRL);

/// True once a command has read an answer from the terminal, past the editor.
static HAS_ASKED: AtomicBool = AtomicBool::new(false);

pub(crate) fn note_question() {
    HAS_ASKED.store(true, Ordering::Relaxed);
}

/// Returns whether a command has asked a question since the last call. What was pasted along with that command may have
/// been meant as the answer, and must not run.
pub(crate) fn take_question() -> bool {
    HAS_ASKED.swap(false, Ordering::Relaxed)
}

/// Sees every key that an editor reads. It keeps pasted tabs, and takes CR LF as one line ending.
#[derive(Clone, Default)]
pub(crate) struct KeyFilter(Arc<Mutex<Keys>>);

#[derive(Default)]
struct Keys {
    count: u64,
    last: Option<(KeyEvent, Instant)>,
    /// When two keys last arrived faster than anyone types.
    pasted_at: Option<Instant>,
}

impl KeyFilter {
    fn keys(&self) -> MutexGuard<'_, Keys> {
        self.0.lock().expect("only one thread reads keys")
    }
}

impl ConditionalEventHandler for KeyFilter {
    fn handle(&self, event: &Event, _: RepeatCount, _: bool, _: &EventContext<'_>) -> Option<Cmd> {
        let (key, now): (KeyEvent, Instant) = (*event.get(0)?, Instant::now());
        let mut keys: MutexGuard<'_, Keys> = self.keys();
        let previous: Option<(KeyEvent, Instant)> = keys.last.replace((key, now));
        if key == LINE_FEED && previous.is_some_and(|(it, _)| it == CARRIAGE_RETURN) {
            return Some(Cmd::Noop);
        }
        keys.count += 1;
        if previous.is_some_and(|(_, at)| now - at < KEYSTROKE_INTERVAL_MIN) {
            keys.pasted_at = Some(now);
        }
        let is_pasted: bool = keys.pasted_at.is_some_and(|at| now - at < PASTE_PAUSE);
        (key == TAB && is_pasted).then(|| Cmd::Insert(1, "\t".into()))
    }
}

/// Passes on all input at once and unchanged, including Ctrl-C, and echoes none.
pub(crate) fn make_input_raw(mode: &mut Termios) {
    let output_flags: termios::OutputFlags = mode.output_flags;
    termios::cfmakeraw(mode);
    mode.output_flags = output_flags;
}

/// Returns whether more input follows the last line. It may consume some of that input.
pub(crate) fn has_pending_input<H: Helper>(
    _raw: &TerminalMode<'_>,
    editor: &mut Editor<H, FileHistory>,
    filter: &KeyFilter,
) -> io::Result<bool> {
    std::thread::sleep(PASTE_PAUSE);
    Ok(rustix::io::ioctl_fionread(io::stdin())? > 0 || has_read_ahead(editor, filter)?)
}

/// Returns whether the editor's private buffer holds input, which only reading from the editor shows.
fn has_read_ahead<H: Helper>(
    editor: &mut Editor<H, FileHistory>,
    filter: &KeyFilter,
) -> io::Result<bool> {
    let count: u64 = filter.keys().count;
    let result: Result<String, ReadlineError> = on_idle_terminal(|| editor.readline(""))?;
    let would_block: bool =
        matches!(result, Err(ReadlineError::Io(error)) if error.kind() == ErrorKind::WouldBlock);
    Ok(!would_block || filter.keys().count > count)
}

/// Runs `action` while standard input is a non-blocking terminal without input, and standard output is discarded.
fn on_idle_terminal<T>(action: impl FnOnce() -> T) -> io::Result<T> {
    let idle: OpenptyResult = pty::openpty(None, None)?;
    rustix::io::ioctl_fionbio(&idle.slave, true)?;
    let null: File = File::options().write(true).open("/dev/null")?;
    let stdin: OwnedFd = io::stdin().as_fd().try_clone_to_owned()?;
    let stdout: OwnedFd = io::stdout().as_fd().try_clone_to_owned()?;
    io::stdout().flush()?;
    unistd::dup2_stdin(&idle.slave)?;
    unistd::dup2_stdout(null)?;
    let result: T = action();
    unistd::dup2_stdin(stdin)?;
    unistd::dup2_stdout(stdout)?;
    Ok(result)
}

/// Discards input up to the next Ctrl-C. Returns false if the input ends first.
pub(crate) fn discard_until_interrupt(_raw: &TerminalMode<'_>) -> io::Result<bool> {
    // One byte at a time, so that whatever follows Ctrl-C is left for the editor.
    let mut byte: [u8; 1] = [0];
    loop {
        match (unistd::read(io::stdin(), &mut byte), byte) {
            (Ok(0), _) | (Ok(_), [CTRL_D]) => return Ok(false),
            (Ok(_), [CTRL_C]) => return Ok(true),
            (Ok(_) | Err(nix::Error::EINTR), _) => {}
            (Err(error), _) => return Err(error.into()),
        }
    }
}
