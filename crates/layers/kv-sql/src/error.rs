//! Errors, and the way in which a mistake points at its place.

use std::fmt;

use kv_router::CallError;
use kv_task::StoreError;
use kv_types::values::{ErrorKind, ValueError};

/// The characters of a line that are shown on each side of a mistake, and of a name in a message.
const SHOWN_CHARS_MAX: usize = 64;

/// An error from a SQL statement.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error<E> {
    /// The statement is invalid. *Nothing was changed*, and an open transaction stays open.
    #[error(transparent)]
    Mistake(#[from] Mistake),
    /// The store failed, or rejected a value or a size. *The inner error says whether anything was changed.*
    #[error(transparent)]
    Store(E),
    /// The statement was interrupted. *No row was changed.*
    #[error("the statement was interrupted")]
    Interrupted,
    /// A row could not be deserialized into the requested type. *Nothing was changed.*
    #[error("cannot convert a row to the requested type: {0}")]
    Row(String),
}

impl<E: From<ValueError>> From<ValueError> for Error<E> {
    fn from(error: ValueError) -> Self {
        Self::Store(error.into())
    }
}

impl<E: StoreError> StoreError for Error<E> {
    fn call_error(&self) -> Option<&CallError> {
        if let Self::Store(error) = self { error.call_error() } else { None }
    }

    fn after_change(self) -> Self {
        if let Self::Store(error) = self { Self::Store(error.after_change()) } else { self }
    }
}

/// A syntax or semantic error in a SQL statement, with its position.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mistake {
    /// The error message, which may suggest a correction.
    pub message: String,
    /// The line number, starting at 1.
    pub line: usize,
    /// The column in characters, starting at 1.
    pub column: usize,
    /// The offending line, with a marker below it that points to the error.
    pub excerpt: String,
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}: {}\n{}", self.line, self.column, self.message, self.excerpt)
    }
}

impl std::error::Error for Mistake {}

/// A mistake at a byte of the text.
#[derive(Clone, Debug)]
pub(crate) struct Flaw {
    at: usize,
    message: String,
}

/// Fails with a mistake at a byte of the text.
pub(crate) fn flaw<T>(at: usize, message: impl Into<String>) -> Result<T, Flaw> {
    Err(Flaw { at, message: message.into() })
}

impl Flaw {
    pub(crate) fn within(self, text: &str) -> Mistake {
        let (before, behind): (&str, &str) = text.split_at(self.at);
        let before_in_line: &str = before.rsplit(['\n', '\r']).next().unwrap_or_default();
        let before_in_line: &str = before_in_line.trim_start_matches('\u{feff}');
        let count: usize = before_in_line.chars().count();
        let shown_count: usize = count.min(SHOWN_CHARS_MAX);
        let behind =
            behind.chars().take_while(|it| !matches!(it, '\n' | '\r')).take(SHOWN_CHARS_MAX);
        let shown = before_in_line.chars().skip(count - shown_count).chain(behind);
        // A terminal would obey them.
        let shown: String = shown.map(|it| if it.is_control() { ' ' } else { it }).collect();
        Mistake {
            message: self.message,
            line: 1 + before.matches('\n').count().max(before.matches('\r').count()),
            column: 1 + count,
            excerpt: format!("  {shown}\n  {:shown_count$}^", ""),
        }
    }
}

/// A word of the user within a message.
pub(crate) fn quoted(word: &str) -> String {
    let short: String = word.chars().take(SHOWN_CHARS_MAX).collect();
    format!("'{}{}'", short.escape_debug(), if short.len() < word.len() { "..." } else { "" })
}

/// An error about one row.
pub(crate) fn key_error(kind: ErrorKind, key: &[u8], text: &str) -> ValueError {
    kind.because(format!("key {}: {text}", quoted(&String::from_utf8_lossy(key))))
}

/// The end of a message about a word: the known one that it is most like, if it may be a slip for that.
pub(crate) fn suggestion<'a>(
    word: &str,
    known: impl IntoIterator<Item = &'a str>,
) -> Option<String> {
    let word: String = word.chars().take(SHOWN_CHARS_MAX).collect::<String>().to_lowercase();
    let distance = |known: &'a str| (strsim::osa_distance(&word, &known.to_lowercase()), known);
    let (distance, best) = known.into_iter().map(distance).min_by_key(|(distance, _)| *distance)?;
    (distance <= word.len().div_ceil(3) && distance < word.len())
        .then(|| format!("; did you mean {}?", quoted(best)))
}
