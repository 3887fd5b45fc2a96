//! The lines of a script: of a file or a pipe that takes the place of the prompt.
//!
//! The lines are read one by one, since their writer may wait for an answer before the next one.
//! Only text that begins like UTF-16 or UTF-32 is read as a whole: in it no byte alone ends a line.

use std::collections::VecDeque;
use std::io::{self, BufRead, Read as _};

use kv_text::TextError;

/// The longest line, and the longest script in UTF-16 or UTF-32: more than any command can use.
const BYTES_MAX: u64 = 128 * 1024 * 1024;

/// The lines of a script, or why one cannot be read. The rest can be, unless that is for good.
pub(crate) struct Script<R> {
    input: R,
    /// Lines that were read and not taken.
    lines: VecDeque<String>,
    /// Number of lines that were read.
    read_count: usize,
    is_over: bool,
}

impl<R: BufRead> Script<R> {
    /// The lines of `input`.
    pub(crate) fn new(input: R) -> Self {
        Self { input, lines: VecDeque::new(), read_count: 0, is_over: false }
    }

    /// Reads on: a line, as a rule.
    fn fill(&mut self) -> Result<(), String> {
        let bytes = self.read().map_err(|error| {
            self.is_over = true;
            format!("the input cannot be read: {error}")
        })?;
        self.is_over |= bytes.is_empty();
        if bytes.len() as u64 > BYTES_MAX {
            self.is_over = true;
            return Err(format!("the line is longer than {BYTES_MAX} bytes"));
        }
        let before = self.read_count;
        match kv_text::decode(bytes) {
            Ok(text) => {
                self.lines.extend(text.lines().map(str::to_owned));
                self.read_count += self.lines.len();
                Ok(())
            }
            Err(error) => {
                // Only behind a byte that is wrong does the text go on.
                self.is_over |= !matches!(error, TextError::NotUtf8 { .. });
                self.read_count += 1;
                Err(behind(error, before).to_string())
            }
        }
    }

    fn read(&mut self) -> io::Result<Vec<u8>> {
        let begun = self.input.fill_buf()?;
        let is_wide = self.read_count == 0
            && (begun.starts_with(&[0xff, 0xfe])
                || begun.starts_with(&[0xfe, 0xff])
                || begun.iter().take(4).any(|byte| *byte == 0));
        let mut bytes = vec![];
        let mut input = (&mut self.input).take(BYTES_MAX + 1);
        match is_wide {
            true => input.read_to_end(&mut bytes)?,
            false => input.read_until(b'\n', &mut bytes)?,
        };
        Ok(bytes)
    }
}

impl<R: BufRead> Iterator for Script<R> {
    type Item = Result<String, String>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.lines.is_empty() && !self.is_over {
            if let Err(error) = self.fill() {
                return Some(Err(error));
            }
        }
        self.lines.pop_front().map(Ok)
    }
}

/// The error with its line counted from the beginning of the script, of which so many were read.
fn behind(error: TextError, read_count: usize) -> TextError {
    match error {
        TextError::NotUtf8 { line, column, byte } => {
            TextError::NotUtf8 { line: line + read_count, column, byte }
        }
        other @ (TextError::Broken { .. } | TextError::Packed { .. }) => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES: [&str; 3] = ["put a ä", "", "get a"];

    #[track_caller]
    fn check(bytes: &[u8]) {
        let lines: Result<Vec<_>, _> = Script::new(bytes).collect();
        assert_eq!(lines.unwrap(), LINES, "{bytes:?}");
    }

    #[test]
    fn scripts_are_read_however_they_were_saved() {
        let text = LINES.join("\n");
        let ends = ["\n", "\r\n", "\r"];
        let texts = ends.map(|end| text.replace('\n', end));
        for text in
            texts.iter().cloned().chain(texts.iter().zip(ends).map(|(it, end)| it.clone() + end))
        {
            check(text.as_bytes());
            check(format!("\u{feff}{text}").as_bytes());
            let marked = format!("\u{feff}{text}");
            check(&marked.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
            check(&marked.encode_utf16().flat_map(u16::to_be_bytes).collect::<Vec<_>>());
            check(&text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
        }
        assert_eq!(Script::new(&b""[..]).count(), 0);
    }

    #[test]
    fn line_that_is_no_text_is_named_and_the_rest_is_read() {
        let mut script = Script::new(&b"get a\nput b \xe4\nget c\n"[..]);
        assert_eq!(script.next(), Some(Ok("get a".to_owned())));
        let error = script.next().unwrap().unwrap_err();
        assert!(error.starts_with("line 2, column 7: the byte 0xe4"), "{error}");
        assert_eq!(script.next(), Some(Ok("get c".to_owned())));
        assert_eq!(script.next(), None);
    }

    #[test]
    fn what_is_no_text_at_all_is_told_once() {
        let packed = b"\x1f\x8b\x08\n\x00\xff\n\xfe\n";
        let lines: Vec<_> = Script::new(&packed[..]).collect();
        assert!(matches!(&lines[..], [Err(error)] if error.contains("gzip")), "{lines:?}");
    }
}
