//! The lines of a file, in bounded memory.

use std::io::{BufRead as _, BufReader, Read};

/// The longest record: the largest value with every byte escaped, and the other cells.
pub(super) const RECORD_BYTES_MAX: usize = 49 * 1024 * 1024;

/// Lines with their numbers. Errors name their line.
pub(super) struct Lines<R> {
    text: BufReader<kv_text::Reader<R>>,
    /// The number of the last line that was read, from 1.
    pub(super) number: u64,
    returned: Option<String>,
}

impl<R: Read> Lines<R> {
    pub(super) fn new(source: R) -> Self {
        Self { text: BufReader::new(kv_text::Reader::new(source)), number: 0, returned: None }
    }

    /// The next line, without its end.
    pub(super) fn next(&mut self) -> Result<Option<String>, String> {
        if let Some(line) = self.returned.take() {
            return Ok(Some(line));
        }
        let (mut line, mut text) = (String::new(), (&mut self.text).take(RECORD_BYTES_MAX as u64));
        let count = text.read_line(&mut line);
        self.number += 1;
        if text.limit() == 0 {
            return Err(format!(
                "line {} exceeds the limit of {RECORD_BYTES_MAX} bytes",
                self.number
            ));
        }
        line.truncate(line.trim_end_matches('\n').len());
        Ok((count.map_err(|error| error.to_string())? > 0).then_some(line))
    }

    /// The next line that is not blank, without the mark that begins a file which was appended.
    pub(super) fn next_filled(&mut self) -> Result<Option<String>, String> {
        while let Some(mut line) = self.next()? {
            line.drain(..line.len() - line.trim_start_matches('\u{feff}').len());
            if !line.trim().is_empty() {
                return Ok(Some(line));
            }
        }
        Ok(None)
    }

    /// Lets the last line be read once more.
    pub(super) fn give_back(&mut self, line: String) {
        self.returned = Some(line);
    }
}
