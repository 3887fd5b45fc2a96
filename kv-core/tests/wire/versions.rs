//! What is left out, translated or refused for programs of earlier releases.

use kv_core::id::{Incarnation, NodeId};
use kv_core::level::Level;
use kv_core::wire::{
    AdminReply, AdminRequest, ClientReply, ClientRequest, ForwardMessage, HelloRefusal, HelloReply,
    LevelMessage, Levels, PeerMessage, Refusal, RefusalClass, VERSION_FIRST, VERSION_NEWEST,
};

use super::frames::{hello, local, peer};

fn refused(class: RefusalClass) -> ClientReply {
    ClientReply::Refused(Refusal::Other { code: 9, class, text: "for a reason".into() })
}

#[test]
fn sides_agree_on_the_newest_version_that_both_speak() {
    let answer = |min, max| {
        let hello = kv_core::wire::Hello { version_min: min, version_max: max, ..hello(None) };
        match local().accept(&hello) {
            HelloReply::Welcome(welcome) => Some(welcome.version),
            HelloReply::Refused(HelloRefusal::Version { min, max }) => {
                assert_eq!((min, max), (VERSION_FIRST, VERSION_NEWEST));
                None
            }
            HelloReply::Refused(other) => panic!("{other}"),
        }
    };
    assert_eq!(answer(8, 8), Some(8));
    assert_eq!(answer(8, 9), Some(9));
    assert_eq!(answer(8, 200), Some(VERSION_NEWEST));
    assert_eq!(answer(1, 7), None);
    assert_eq!(answer(VERSION_NEWEST + 1, 200), None);
}

#[test]
fn refusals_keep_their_effect_on_clients_of_the_first_release() {
    let translated = |class| refused(class).for_version(VERSION_FIRST);
    let is = |refusal| ClientReply::Refused(refusal);
    assert_eq!(translated(RefusalClass::AgainHere), is(Refusal::Overloaded));
    assert_eq!(translated(RefusalClass::AgainElsewhere), is(Refusal::NotReady));
    let last = Refusal::InvalidStep { reason: "for a reason".into() };
    assert_eq!(translated(RefusalClass::Final), is(last));
    let unknown = Refusal::Unanswered { node: NodeId::UNKNOWN };
    assert_eq!(translated(RefusalClass::Unknown), is(unknown));
    let newest = refused(RefusalClass::Final);
    assert_eq!(newest.clone().for_version(VERSION_NEWEST), newest);
}

#[test]
fn nodes_of_the_first_release_get_no_message_that_they_cannot_read() {
    let level = PeerMessage::Level(LevelMessage::Cluster { level: Level(1), lock: Level(1) });
    let (boot, number) = (1, 2);
    let reply = |body| PeerMessage::Forward(ForwardMessage::Reply { boot, number, body });
    let kept = reply(ClientReply::Admin(AdminReply::Done));
    let messages = vec![level, kept.clone(), reply(refused(RefusalClass::AgainHere))];
    let kv_core::wire::Frame::Peer(frame) = peer(messages) else { panic!("it is one of a peer") };
    assert!(!frame.is_known_to(VERSION_FIRST));
    assert_eq!(frame.clone().for_version(VERSION_NEWEST), frame);
    let first = frame.for_version(VERSION_FIRST);
    assert!(first.is_known_to(VERSION_FIRST));
    assert_eq!(first.messages, [kept, reply(ClientReply::Refused(Refusal::Overloaded))]);
}

#[test]
fn requests_that_a_node_cannot_know_are_refused_or_translated_before_they_are_sent() {
    let (incarnation, address) = (Incarnation(7), kv_core::id::Address("a:1".into()));
    let join =
        ClientRequest::AddMember { incarnation, address: address.clone(), newest: Level::NEWEST };
    let first = ClientRequest::Admin(AdminRequest::AddNode { incarnation, address });
    assert_eq!(join.for_version(VERSION_FIRST), Ok(first));
    let upgrade = ClientRequest::Admin(AdminRequest::Upgrade);
    assert_eq!(upgrade.clone().for_version(VERSION_NEWEST), Ok(upgrade.clone()));
    let refusal = upgrade.for_version(VERSION_FIRST).expect_err("nobody knew levels");
    assert!(refusal.to_string().contains("earlier release"), "{refusal}");
    let levels = Levels { level: Level(0), newest: Level(1), is_rising: false, members: vec![] };
    let levels = ClientReply::Levels(levels).for_version(VERSION_FIRST);
    assert!(matches!(levels, ClientReply::Refused(Refusal::InvalidStep { .. })));
}
