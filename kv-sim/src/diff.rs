//! The command `diff`: the place where two traces part.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Write};
use std::path::Path;

use crate::Exit;
use crate::runner::RunError;

/// Lines that are shown before the place, and of each trace from it on.
const CONTEXT: usize = 4;
/// Characters of a line that are shown.
const WIDTH: usize = 160;
/// Bytes that are compared at a time; a longer line counts as several.
const LINE_BYTES_MAX: u64 = 1 << 26;

struct Trace<'a> {
    path: &'a Path,
    reader: BufReader<File>,
}

impl<'a> Trace<'a> {
    fn open(path: &'a Path) -> Result<Self, RunError> {
        let unreadable = |source: io::Error| RunError::Unreadable { path: path.into(), source };
        let mut reader = BufReader::new(File::open(path).map_err(unreadable)?);
        if !reader.fill_buf().map_err(unreadable)?.starts_with(b"0.000000000 ") {
            let message: String =
                "is not a trace file; create one with 'kv-sim --seed N SCENARIO --trace FILE'"
                    .into();
            return Err(RunError::Unsuitable { path: path.into(), message });
        }
        Ok(Self { path, reader })
    }

    fn next(&mut self) -> Result<Option<String>, RunError> {
        let mut line: Vec<u8> = Vec::new();
        let read = self.reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        let count: usize =
            read.map_err(|source| RunError::Unreadable { path: self.path.into(), source })?;
        Ok((count > 0).then(|| String::from_utf8_lossy(&line).trim_end().into()))
    }
}

/// The beginning of a line, and if that would end before character number `column`, the part around that.
fn excerpt(line: &str, column: usize) -> String {
    let piece = |from: usize, count: usize| line.chars().skip(from).take(count).collect::<String>();
    match column < WIDTH - 20 {
        true => piece(0, WIDTH),
        false => format!("{} … {}", piece(0, 40), piece(column - 40, WIDTH - 40)),
    }
}

fn compare(paths: [&Path; 2]) -> Result<(Exit, String), RunError> {
    let mut traces: [Trace<'_>; 2] = [Trace::open(paths[0])?, Trace::open(paths[1])?];
    let (mut before, mut count): (VecDeque<String>, u64) = Default::default();
    let lines: [Option<String>; 2] = loop {
        match [traces[0].next()?, traces[1].next()?] {
            [None, None] => return Ok((Exit::Holds, format!("equal       all {count} events\n"))),
            [Some(one), Some(other)] if one == other => before.push_back(one),
            lines => break lines,
        }
        count += 1;
        before.drain(..before.len().saturating_sub(CONTEXT));
    };
    let [one, other] = lines.each_ref().map(|line| line.as_deref().unwrap_or_default().chars());
    let column: usize = one.zip(other).take_while(|(one, other)| one == other).count();
    let mut text: String =
        format!("parted      after {count} equal events, of which the last are\n");
    text.extend(before.iter().map(|line| format!("  {}\n", excerpt(line, 0))));
    for ((trace, line), sign) in traces.iter_mut().zip(lines).zip(['<', '>']) {
        let Some(line) = line else {
            text += &format!("{} ends there\n", trace.path.display());
            continue;
        };
        text += &format!("{} goes on\n{sign} {}\n", trace.path.display(), excerpt(&line, column));
        for _ in 1..CONTEXT {
            text.extend(trace.next()?.map(|line| format!("{sign} {}\n", excerpt(&line, 0))));
        }
    }
    Ok((Exit::Violated, text))
}

pub(crate) fn run(paths: [&Path; 2], out: &mut dyn Write) -> io::Result<Result<Exit, RunError>> {
    match compare(paths) {
        Ok((exit, text)) => exit.after(out.write_all(text.as_bytes())).map(Ok),
        Err(error) => Ok(Err(error)),
    }
}
