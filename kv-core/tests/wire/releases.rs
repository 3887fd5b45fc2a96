//! The bytes of every message of the last release, and of every log entry of all releases.
//!
//! Decoding and encoding them again would not show two variants or fields that have changed places, so snapshots hold
//! their content as text. A rename changes only those.

use std::fs;
use std::path::Path;

use kv_types::codec;
use kv_types::machine::Command;
use kv_types::wire::{self, ClientReply, Frame};
use serde_json::Value as Json;

/// The values of a file that has one in each line, in hexadecimal.
fn read(path: &str) -> Vec<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures");
    let bytes = |hex: &str| {
        let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        (0..hex.len()).step_by(2).map(byte).collect()
    };
    fs::read_to_string(folder.join(path)).unwrap().lines().map(bytes).collect()
}

#[test]
fn messages_keep_their_encoding() {
    let mut content = String::new();
    for pinned in read("r4/frames/messages.txt") {
        let frame = wire::decode(&pinned).unwrap();
        assert_eq!(wire::encode(&frame), pinned, "{frame:?}");
        content += &format!("{frame:?}\n");
    }
    insta::assert_snapshot!(content);
}

#[test]
fn commands_keep_their_encoding() {
    let mut content = String::new();
    for release in ["r1", "r2", "r3", "r4"] {
        for pinned in read(&format!("{release}/commands.txt")) {
            let command: Command = codec::decode(&pinned).unwrap();
            assert_eq!(codec::encode(&command), pinned, "{release}: {command:?}");
            content += &format!("{release} {command:?}\n");
        }
    }
    insta::assert_snapshot!(content);
}

/// Returns true if everything old is there. An object may have more keys.
fn keeps(new: &Json, old: &Json) -> bool {
    match (new, old) {
        (Json::Object(new), Json::Object(old)) => {
            old.iter().all(|(key, old)| new.get(key).is_some_and(|new| keeps(new, old)))
        }
        (Json::Array(new), Json::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| keeps(new, old))
        }
        _ => new == old,
    }
}

#[test]
fn a_report_loses_nothing() {
    let kept = read("r4/frames/report.hex").remove(0);
    let Ok(Frame::Reply(reply)) = wire::decode(&kept) else { panic!("it is a reply") };
    let ClientReply::Report(_, report) = reply.body else { panic!("it is a report") };
    // The JSON ends the frame.
    let start = kept.windows(2).position(|pair| pair == b"{\"").unwrap();
    let old: Json = serde_json::from_slice(&kept[start..]).unwrap();
    let new = serde_json::to_value(&report).unwrap();
    assert!(keeps(&new, &old), "{new} lacks something of {old}");
}
