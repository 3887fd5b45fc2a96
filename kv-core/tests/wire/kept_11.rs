//! The bytes of every message of protocol 11 and of every command of level 3, as release 0.4.0 wrote them.

use kv_core::wire::{self, ClientRequest, Context, Frame, RequestFrame};

use super::kept::bytes;
use super::kept_9::{check_commands, check_messages, check_report, read};

#[test]
fn messages_of_the_fourth_release_keep_their_encoding() {
    check_messages("r3");
}

#[test]
fn commands_of_the_fourth_release_keep_their_encoding() {
    check_commands("r3");
}

#[test]
fn report_of_the_fourth_release_loses_nothing() {
    check_report("r3");
}

#[test]
fn origin_of_the_fourth_release_keeps_its_encoding() {
    let pinned = bytes(read("r3", "origin.hex").trim_end());
    let mut context = Context::default();
    context.origin = Some("redis 10.0.0.7:50412".into());
    let request = RequestFrame { correlation: 1, body: ClientRequest::Timestamp };
    let frame = Frame::RequestWith(request, context);
    assert_eq!(wire::encode(&frame), pinned);
    assert_eq!(wire::decode(&pinned), Ok(frame));
}
