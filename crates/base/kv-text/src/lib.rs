//! Text as people save it.
//!
//! Editors, spreadsheets and shells save the same text as different bytes: with a byte order mark,
//! in UTF-16, with other ends of lines. [`decode()`] returns the one intended text, with lines that
//! end with `\n`. Bytes that can be read in several ways, as in code pages such as Windows-1252,
//! are refused: a wrong guess would be stored, or checked, without a word. The [`TextError`] then
//! gives the place and the remedy. [`Reader`] does the same for files of any size.
//!
//! **What this leaves out:** everything that is not written by people. Values that are read from a
//! file of their own are bytes, and stay as they are.

mod decode;
pub mod notation;
mod path;
mod reader;
#[cfg(test)]
mod tests;

pub use decode::decode;
pub use path::local_path;
pub use reader::Reader;

/// Bytes that are no text. *Nothing was read.*
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// A byte that is not UTF-8, which every code page reads in its own way.
    #[error(
        "line {line}, column {column}: the byte 0x{byte:02x} is not UTF-8{}. Save the file as UTF-8",
        guess(*byte)
    )]
    NotUtf8 {
        /// The line, from 1.
        line: usize,
        /// The character in it, from 1.
        column: usize,
        /// The byte.
        byte: u8,
    },
    /// The file begins like UTF-16 or UTF-32, and goes on otherwise.
    #[error("line {line} is not {encoding}, unlike the start of the file. Save the file as UTF-8")]
    Broken {
        /// The line, from 1.
        line: usize,
        /// The encoding.
        encoding: &'static str,
    },
    /// A file of a program that packs others.
    #[error("the file is compressed by {program}. Decompress it first")]
    Packed {
        /// The program.
        program: &'static str,
    },
}

/// The characters that the byte may stand for.
fn guess(byte: u8) -> String {
    match byte {
        // The same in Windows-1252 and in ISO 8859-1.
        0xa1.. => format!(" ({:?} in Windows-1252)", char::from(byte)),
        _ => String::new(),
    }
}
