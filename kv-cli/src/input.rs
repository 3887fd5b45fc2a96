//! Input beside the command line: a value as bytes, or a file with an operation per line.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;

use kv_types::op::VALUE_BYTES_MAX;

use crate::args::PutArgs;
use crate::notation;

/// The longest file of operations: more than fills any transaction, also in UTF-16.
pub(crate) const FILE_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Characters that show nothing and begin a line where files with byte order marks were joined, or
/// where text was copied from a page.
const INVISIBLE: [char; 2] = ['\u{feff}', '\u{200b}'];

/// The key and the value of a put. `has_stdin` is true if standard input is free for the value.
pub(crate) fn entry(args: PutArgs, has_stdin: bool) -> Result<(Vec<u8>, Vec<u8>), String> {
    let source = if args.stdin { Some(Path::new("-")) } else { args.file.as_deref() };
    let value = match (args.value, source) {
        (Some(value), _) => value.into_vec(),
        (None, Some(path)) if path.as_os_str() == "-" && !has_stdin => {
            return Err("cannot read a value from standard input here; use --file".into());
        }
        (None, Some(path)) => read(path, VALUE_BYTES_MAX)?,
        (None, None) => return Err("put takes KEY VALUE, or KEY and --stdin or --file FILE".into()),
    };
    Ok((args.key.into_vec(), value))
}

/// The text of a file that people write, whatever saved it; `-` is standard input.
pub(crate) fn text(path: &Path) -> Result<String, String> {
    kv_text::decode(read(path, FILE_BYTES_MAX)?).map_err(|error| format!("{}: {error}", name(path)))
}

/// The lines with content, with their numbers. Empty lines, and those that begin with `#`, are left
/// out.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.split('\n').map(|line| line.trim().trim_start_matches(INVISIBLE).trim_start());
    (1..).zip(lines).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// The message for a file without any such line.
pub(crate) fn without_lines(path: &Path, text: &str) -> String {
    let name = name(path);
    match text.is_empty() {
        true => format!("{name} is empty: there is nothing to do"),
        false => format!("{name} contains only blank lines and comments: there is nothing to do"),
    }
}

fn read(path: &Path, bytes_max: usize) -> Result<Vec<u8>, String> {
    let mut bytes = vec![];
    let source: io::Result<Box<dyn Read>> = if path.as_os_str() == "-" {
        Ok(Box::new(io::stdin().lock()))
    } else {
        File::open(path).map(|file| Box::new(file) as Box<dyn Read>)
    };
    source
        .and_then(|source| source.take(bytes_max as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("{} cannot be read: {error}", name(path)))?;
    match bytes.len() > bytes_max {
        true => Err(format!("{} exceeds the limit of {bytes_max} bytes", name(path))),
        false => Ok(bytes),
    }
}

/// The name of a file in messages.
pub(crate) fn name(path: &Path) -> String {
    match path.as_os_str() == "-" {
        true => "standard input".to_owned(),
        false => notation::path(path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_say_nothing_are_counted_and_left_out() {
        let text = "# remark\n\n \t put a 1 \n\u{feff}get a\n\u{feff}# remark\n\u{a0}\nget b";
        assert_eq!(lines(text).collect::<Vec<_>>(), [(3, "put a 1"), (4, "get a"), (7, "get b")]);
        assert_eq!(lines("").count(), 0);
    }
}
