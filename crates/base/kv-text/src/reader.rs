//! Text that is too large for memory, decoded piece by piece.

use std::io::{self, Cursor, Read};
use std::mem;

use crate::TextError;
use crate::decode::{BYTE_ORDER_MARK, Encoding, with_plain_ends};

/// The number of bytes that are decoded at a time.
pub(crate) const PIECE_BYTES: usize = 64 * 1024;

/// A reader of the text that [`decode()`](crate::decode()) returns for all bytes of its source.
///
/// A [`TextError`] comes as an error of the kind [`io::ErrorKind::InvalidData`].
#[derive(Debug)]
pub struct Reader<R> {
    source: R,
    /// None before the first piece.
    encoding: Option<Encoding>,
    /// The beginning of a character that the last piece has cut off.
    rest: Vec<u8>,
    text: Cursor<String>,
    /// True if the last piece ended with `\r`, to which a following `\n` belongs.
    is_after_return: bool,
    /// The whole lines of all pieces so far, and the characters behind them.
    line_count: usize,
    column_count: usize,
}

impl<R: Read> Reader<R> {
    /// A reader at the beginning of a file.
    pub fn new(source: R) -> Self {
        let (rest, text) = Default::default();
        Self {
            source,
            encoding: None,
            rest,
            text,
            is_after_return: false,
            line_count: 0,
            column_count: 0,
        }
    }

    fn decode(&mut self, mut piece: Vec<u8>, is_last: bool) -> Result<String, TextError> {
        let encoding = self.encoding.map_or_else(|| Encoding::of(&piece), Ok)?;
        let is_first = self.encoding.replace(encoding).is_none();
        if !is_last {
            self.rest = piece.split_off(encoding.whole_bytes(&piece));
        }
        if self.is_after_return {
            let is_line_end = |len: &usize| {
                encoding
                    .decode(piece.iter().take(*len).copied().collect())
                    .is_ok_and(|it| it == "\n")
            };
            let len = [1, 2, 4].into_iter().find(is_line_end).unwrap_or(0);
            piece.drain(..len);
        }
        let mut text = encoding.decode(piece).map_err(|error| self.placed(error))?;
        if is_first && text.starts_with(BYTE_ORDER_MARK) {
            text.remove(0);
        }
        self.is_after_return = text.ends_with('\r');
        let text = with_plain_ends(text);
        self.line_count += text.matches('\n').count();
        self.column_count = match text.rsplit_once('\n') {
            Some((_, last)) => last.chars().count(),
            None => self.column_count + text.chars().count(),
        };
        Ok(text)
    }

    /// The error of a piece with its place in the file.
    fn placed(&self, mut error: TextError) -> TextError {
        if let TextError::NotUtf8 { line: 1, column, .. } = &mut error {
            *column += self.column_count;
        }
        if let TextError::NotUtf8 { line, .. } | TextError::Broken { line, .. } = &mut error {
            *line += self.line_count;
        }
        error
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.text.position() == self.text.get_ref().len() as u64 {
            let mut piece = mem::take(&mut self.rest);
            let count = (&mut self.source).take(PIECE_BYTES as u64).read_to_end(&mut piece)?;
            let text = self.decode(piece, count < PIECE_BYTES);
            self.text =
                Cursor::new(text.map_err(|it| io::Error::new(io::ErrorKind::InvalidData, it))?);
        }
        self.text.read(buffer)
    }
}
