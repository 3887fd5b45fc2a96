//! The same text, saved in many ways.

use crate::{TextError, decode};

const TEXT: &str = "put grün \u{1f511}\nget x\n";

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

fn utf32(text: &str, bytes: fn(u32) -> [u8; 4]) -> Vec<u8> {
    text.chars().flat_map(|character| bytes(character.into())).collect()
}

#[test]
fn text_is_the_same_however_it_was_saved() {
    let marked = format!("\u{feff}{TEXT}");
    let ways = [
        ("UTF-8", TEXT.as_bytes().to_vec()),
        ("marked", marked.as_bytes().to_vec()),
        ("CRLF", marked.replace('\n', "\r\n").into_bytes()),
        ("CR", TEXT.replace('\n', "\r").into_bytes()),
        ("UTF-16LE", utf16(&marked, u16::to_le_bytes)),
        ("UTF-16BE", utf16(&marked, u16::to_be_bytes)),
        ("UTF-16LE, unmarked", utf16(TEXT, u16::to_le_bytes)),
        ("UTF-16BE, unmarked", utf16(TEXT, u16::to_be_bytes)),
        ("UTF-32LE", utf32(&marked, u32::to_le_bytes)),
        ("UTF-32BE", utf32(&marked, u32::to_be_bytes)),
    ];
    for (way, bytes) in ways {
        assert_eq!(decode(bytes).as_deref(), Ok(TEXT), "{way}");
    }
    assert_eq!(decode(Vec::new()).as_deref(), Ok(""));
    assert_eq!(decode(b"a\r\n\rb\n\r".to_vec()).as_deref(), Ok("a\n\nb\n\n"));
}

#[track_caller]
fn check_refused(bytes: &[u8], expected: &str) {
    let error = decode(bytes.to_vec()).expect_err("it can be read in several ways");
    assert_eq!(error.to_string(), expected);
}

#[test]
fn what_is_ambiguous_is_named_and_not_guessed() {
    check_refused(
        b"a\r\nb\rget gr\xfcn\n",
        "line 3, column 7: the byte 0xfc is not UTF-8 ('ü' in Windows-1252). Save the file as UTF-8",
    );
    check_refused(b"\x93", "line 1, column 1: the byte 0x93 is not UTF-8. Save the file as UTF-8");
    check_refused(
        b"\xff\xfea\0\n\0b",
        "line 2 is not UTF-16, unlike the start of the file. Save the file as UTF-8",
    );
    check_refused(
        b"\xff\xfe\x00\xd8a\0",
        "line 1 is not UTF-16, unlike the start of the file. Save the file as UTF-8",
    );
    check_refused(b"\x1f\x8b\x08\0", "the file is compressed by gzip. Decompress it first");
    assert_eq!(decode(b"PK\x03\x04".to_vec()), Err(TextError::Packed { program: "zip" }));
}

#[test]
fn pieces_give_the_text_and_the_errors_of_the_whole() {
    for shift in 0..12 {
        let text = "x".repeat(crate::reader::PIECE_BYTES - shift) + "\r\n😀\r\r\nü";
        let marked = format!("\u{feff}{text}");
        let ways = [
            text.clone().into_bytes(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&text, u16::to_be_bytes),
            utf32(&marked, u32::to_le_bytes),
        ];
        for bytes in ways.iter().flat_map(|bytes| [&bytes[..], &bytes[..bytes.len() - 1]]) {
            let read =
                std::io::read_to_string(crate::Reader::new(bytes)).map_err(|it| it.to_string());
            assert!(read == decode(bytes.to_vec()).map_err(|it| it.to_string()), "shift {shift}");
        }
    }
}
