//! Pastes in terminals without bracketed paste, which deliver them as if they were typed.
//!
//! A paste can pause anywhere, also within a line or a comment, so no timeout finds its end. Once the shell knows that
//! a failed line was part of one, it therefore ignores all input until the user presses Ctrl-C.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::time::{Duration, Instant};

use nix::sys::termios::{self, SetArg, Termios};
use nix::unistd;
use rustyline::completion::{Candidate as _, Completer, Pair};
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{Context, Editor, Helper};

/// Nobody types two characters within this time.
const KEYSTROKE_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// How long the next part of a paste is expected after the previous one.
const PASTE_PAUSE: Duration = Duration::from_millis(200);
const CTRL_C: u8 = 3;
const CTRL_D: u8 = 4;

/// Completes and validates like `H`, but keeps pasted tabs.
pub(crate) struct PasteDetector<H> {
    helper: H,
    /// The length of the line at its last change, and the time of that.
    last_edit: Cell<(usize, Instant)>,
    /// When two characters last arrived faster than anyone types.
    pasted_at: Cell<Option<Instant>>,
    /// True if the editor has read more than whitespace since this was reset.
    has_seen_text: Cell<bool>,
}

impl<H> PasteDetector<H> {
    pub(crate) fn new(helper: H) -> Self {
        Self {
            helper,
            last_edit: Cell::new((0, Instant::now())),
            pasted_at: Cell::new(None),
            has_seen_text: Cell::new(false),
        }
    }

    fn observe(&self, text: &str) {
        self.has_seen_text.update(|has_seen| has_seen || !text.trim().is_empty());
    }

    fn is_pasting(&self) -> bool {
        let (_, edited_at): (usize, Instant) = self.last_edit.get();
        edited_at.elapsed() < KEYSTROKE_INTERVAL_MIN
            || self.pasted_at.get().is_some_and(|at| at.elapsed() < PASTE_PAUSE)
    }
}

impl<H> Hinter for PasteDetector<H> {
    type Hint = String;

    /// Gives no hint. This is the callback that the editor makes after each keystroke.
    fn hint(&self, line: &str, _: usize, _: &Context<'_>) -> Option<String> {
        let now: Instant = Instant::now();
        let (length, edited_at): (usize, Instant) = self.last_edit.replace((line.len(), now));
        if line.len() > length && now - edited_at < KEYSTROKE_INTERVAL_MIN {
            self.pasted_at.set(Some(now));
        }
        self.observe(line);
        None
    }
}

impl<H: Completer> Completer for PasteDetector<H> {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        at: usize,
        context: &Context<'_>,
    ) -> Result<(usize, Vec<Pair>), ReadlineError> {
        if self.is_pasting() {
            return Ok((at, vec![Pair { display: String::new(), replacement: "\t".into() }]));
        }
        let (start, candidates) = self.helper.complete(line, at, context)?;
        let to_pair = |it: &H::Candidate| Pair {
            display: it.display().to_owned(),
            replacement: it.replacement().to_owned(),
        };
        Ok((start, candidates.iter().map(to_pair).collect()))
    }
}

impl<H: Validator> Validator for PasteDetector<H> {
    fn validate(
        &self,
        context: &mut ValidationContext<'_>,
    ) -> Result<ValidationResult, ReadlineError> {
        // With `TERM=dumb`, the editor reads whole lines and asks for no hints.
        self.observe(context.input());
        self.helper.validate(context)
    }
}

impl<H> Highlighter for PasteDetector<H> {}

impl<H: Completer + Validator> Helper for PasteDetector<H> {}

/// Returns whether more input follows the last line. It consumes some of that input.
pub(crate) fn has_pending_input<H: Completer + Validator>(
    editor: &mut Editor<PasteDetector<H>, FileHistory>,
) -> Result<bool, ReadlineError> {
    std::thread::sleep(PASTE_PAUSE);
    editor.helper().inspect(|detector| detector.has_seen_text.set(false));
    // The editor reads ahead into a private buffer. Only reading from the editor shows whether that is empty.
    without_blocking_or_output(|| {
        loop {
            let result: Result<String, ReadlineError> = editor.readline("");
            let has_text: bool = editor.helper().is_some_and(|it| it.has_seen_text.get());
            match result {
                Ok(_) if has_text => return Ok(true),
                // The second half of CR LF looks like an empty line.
                Ok(_) => {}
                Err(ReadlineError::Io(error)) if error.kind() == ErrorKind::WouldBlock => {
                    return Ok(has_text);
                }
                Err(ReadlineError::Interrupted) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
    })?
}

/// Runs `action` while standard input is non-blocking and standard output is discarded.
fn without_blocking_or_output<T>(action: impl FnOnce() -> T) -> io::Result<T> {
    io::stdout().flush()?;
    let stdout = unistd::dup(io::stdout())?;
    unistd::dup2_stdout(File::options().write(true).open("/dev/null")?)?;
    rustix::io::ioctl_fionbio(io::stdin(), true)?;
    let result: T = action();
    rustix::io::ioctl_fionbio(io::stdin(), false)?;
    unistd::dup2_stdout(stdout)?;
    Ok(result)
}

/// Discards input, without echoing it, up to the next Ctrl-C. `announce` runs once Ctrl-C is no longer a signal.
/// Returns false if the input ends first.
pub(crate) fn discard_until_interrupt(announce: impl FnOnce()) -> io::Result<bool> {
    let original: Termios = termios::tcgetattr(io::stdin())?;
    let mut raw: Termios = original.clone();
    termios::cfmakeraw(&mut raw);
    raw.output_flags = original.output_flags;
    termios::tcsetattr(io::stdin(), SetArg::TCSANOW, &raw)?;
    announce();
    // One byte at a time, so that whatever follows Ctrl-C is left for the editor.
    let mut byte: [u8; 1] = [0];
    let result: io::Result<bool> = loop {
        match (unistd::read(io::stdin(), &mut byte), byte) {
            (Ok(0), _) | (Ok(_), [CTRL_D]) => break Ok(false),
            (Ok(_), [CTRL_C]) => break Ok(true),
            (Ok(_) | Err(nix::Error::EINTR), _) => {}
            (Err(error), _) => break Err(error.into()),
        }
    };
    termios::tcsetattr(io::stdin(), SetArg::TCSANOW, &original)?;
    result
}
