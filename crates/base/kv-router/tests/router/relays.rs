//! The choice of a relay, and the return to the direct route.

use kv_router::CallId;
use kv_types::id::Address;
use kv_types::wire::ClientRequest;

use super::{Harness, Sent, Serves, not_leader, put, written};

/// A router whose connections to n1 fail while the others name it as the leader, and the first relayed request.
fn relaying() -> (Harness, CallId, Sent) {
    let mut harness = Harness::new(&["n2"], 1, Serves::Metadata);
    harness.router.enable_relays();
    let call: CallId = harness.call(put());
    loop {
        match harness.take_sent().pop() {
            Some(sent) if harness.router.relay_to(&sent.to).is_some() => {
                return (harness, call, sent);
            }
            Some(sent) if sent.to.0 == "n1" => harness.unreachable(&sent),
            Some(sent) => harness.reply(&sent, not_leader(Some(1))),
            None => {
                // A map that n1 sent would show that it is reachable.
                harness.is_mute = true;
                harness.wait();
            }
        }
    }
}

#[test]
fn a_relay_is_used_until_a_probe_of_the_direct_route_succeeds() {
    let (mut harness, call, sent) = relaying();
    let leader = Address("n1".into());
    assert!(sent.to == leader && matches!(sent.body, ClientRequest::Write { .. }), "{sent:?}");
    harness.reply(&sent, written());
    assert!(harness.result(call).is_ok());
    for is_reachable in [false, true] {
        harness.now = harness.now + super::DEADLINE;
        harness.is_mute = !is_reachable;
        harness.call(put());
        let sent: Sent = harness.only();
        harness.reply(&sent, written());
        assert_eq!(harness.router.relay_to(&leader).is_none(), is_reachable);
    }
}
