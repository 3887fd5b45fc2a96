//! The bytes of every message of protocol 9 and of every command of level 1, as release 0.2.0 wrote
//! them, each with its content in words. A change of names needs a translation here; the files stay.

use std::fs;
use std::path::Path;
use std::time::Duration;

use kv_core::codec;
use kv_core::machine::Command;
use kv_core::wire::{self, ClientReply, ClientRequest, Context, Frame, Priority, RequestFrame};
use serde_json::Value as Json;

use super::kept::bytes;

pub(super) fn read(release: &str, name: &str) -> String {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures");
    fs::read_to_string(folder.join(release).join("frames").join(name)).unwrap()
}

/// Checks a file with two lines for each value. `convert` decodes bytes, and returns the content and
/// its encoding. The content shows variants and fields that have changed places. Returns the number
/// of values.
#[track_caller]
pub(super) fn check(
    release: &str,
    name: &str,
    convert: impl Fn(&[u8]) -> (String, Vec<u8>),
) -> usize {
    let text = read(release, name);
    let lines: Vec<&str> = text.lines().collect();
    for pair in lines.chunks(2) {
        let kept = bytes(pair[1]);
        let (content, encoded) = convert(&kept);
        // A field of records that is newer than these files, and is not sent.
        assert_eq!(content.replace(", attachment: None", ""), pair[0]);
        assert_eq!(encoded, kept, "{content}");
    }
    lines.len() / 2
}

#[test]
fn messages_of_the_second_release_are_read_and_written_as_ever() {
    check_messages("r1");
}

pub(super) fn check_messages(release: &str) {
    let count: usize = check(release, "messages.txt", |bytes| {
        let frame = wire::decode(bytes).unwrap();
        (format!("{frame:?}"), wire::encode(&frame))
    });
    assert!(count > 20, "the file is complete");
}

#[test]
fn commands_of_the_second_release_are_read_and_written_as_ever() {
    check_commands("r1");
}

pub(super) fn check_commands(release: &str) {
    let count: usize = check(release, "commands.txt", |bytes| {
        let command: Command = codec::decode(bytes).unwrap();
        (format!("{command:?}"), codec::encode(&command))
    });
    assert!(count > 20, "the file is complete");
}

/// A context may get fields, so it is not compared in words.
#[test]
fn contexts_of_the_second_release_are_read_and_written_as_ever() {
    let mut context = Context::default();
    (context.time_left, context.user) = (Some(Duration::from_millis(1_500)), Some("ann".into()));
    (context.trace_id, context.span_id) = (Some(7 << 100), Some(9));
    context.priority = Priority::Background;
    let request = |correlation: u64| RequestFrame { correlation, body: ClientRequest::Timestamp };
    let one = Frame::RequestWith(request(1), context.clone());
    let several = Frame::Requests(vec![(request(2), context), (request(3), Context::default())]);
    for (name, frame) in [("context.hex", one), ("several-requests.hex", several)] {
        let kept = bytes(read("r1", name).trim_end());
        assert_eq!(wire::encode(&frame), kept, "{name}");
        assert_eq!(wire::decode(&kept), Ok(frame), "{name}");
    }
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
fn report_of_the_second_release_loses_nothing() {
    check_report("r1");
}

pub(super) fn check_report(release: &str) {
    let kept = bytes(read(release, "report.hex").trim_end());
    let Ok(Frame::Reply(reply)) = wire::decode(&kept) else { panic!("it is a reply") };
    let ClientReply::Report(_, report) = reply.body else { panic!("it is a report") };
    // The JSON ends the frame.
    let start = kept.windows(2).position(|pair| pair == b"{\"").unwrap();
    let old: Json = serde_json::from_slice(&kept[start..]).unwrap();
    let new = serde_json::to_value(&report).unwrap();
    assert!(keeps(&new, &old), "{new} lacks something of {old}");
}
