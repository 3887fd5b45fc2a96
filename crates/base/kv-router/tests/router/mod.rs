//! The client's router alone, against hand-made replies.

mod relays;
mod throttles;

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use kv_router::{Answer, Call, CallError, Router, RouterConfig, RouterInput, RouterOutput};
use kv_types::id::{Address, ClusterId, Incarnation, NodeId, RequestId, ShardId, Timestamp};
use kv_types::op::{Key, Value, WriteOp, WriteResult};
use kv_types::plan::Change;
use kv_types::storage::StorageDamage;
use kv_types::time::Instant;
use kv_types::txn::AbortReason;
use kv_types::wire::{
    AdminReply, AdminRequest, ClientReply, ClientRequest, MapView, Refusal, TxnReply,
};

use crate::harness::{DEADLINE, Harness, Sent, Serves, map, session};

fn put() -> Call {
    Call::Write(WriteOp::Put { key: Key::new("k"), value: Value::string("v") })
}

fn not_leader(hint: Option<u64>) -> ClientReply {
    ClientReply::Refused(Refusal::NotLeader { shard: ShardId(1), hint: hint.map(NodeId) })
}

fn written() -> ClientReply {
    ClientReply::Written(WriteResult::Put { version: Timestamp(9) })
}

impl Harness {
    /// A router that has its map, knows that n1 leads everything, and has a session.
    fn ready() -> Self {
        let mut harness = Self::new(&["n1"], 1, Serves::Nothing);
        harness.call(put());
        let ask = harness.sent();
        assert_eq!(ask.body, ClientRequest::Map);
        harness.reply(&ask, harness.map_reply());
        let ask = harness.sent();
        assert!(matches!(ask.body, ClientRequest::OpenSession { .. }), "{ask:?}");
        harness.reply(&ask, ClientReply::SessionOpened(session(1)));
        let ask = harness.sent();
        harness.reply(&ask, written());
        assert_matches!(harness.done(), Ok(Answer::Written(_)));
        harness
    }

    fn sent(&mut self) -> Sent {
        match self.router.poll_output() {
            Some(RouterOutput::Send { to, request }) => {
                Sent { to, correlation: request.correlation, body: request.body }
            }
            other => panic!("expected a request, got {other:?}"),
        }
    }

    fn done(&mut self) -> Result<Answer, CallError> {
        match self.router.poll_output() {
            Some(RouterOutput::Done { result, .. }) => result,
            other => panic!("expected an end, got {other:?}"),
        }
    }

    fn is_quiet(&mut self) -> bool {
        self.router.poll_output().is_none()
    }
}

fn request_of(sent: &Sent) -> RequestId {
    match &sent.body {
        ClientRequest::Write { request, .. } => *request,
        other => panic!("{other:?} is not a write"),
    }
}

#[test]
fn every_retry_carries_the_same_request_id() {
    let mut harness = Harness::ready();
    harness.call(put());
    let first = harness.sent();
    harness.reply(&first, not_leader(Some(2)));
    let second = harness.sent();
    assert_eq!(second.to, Address("n2".into()), "the hint is followed at once");
    harness.wait(); // No answer.
    harness.wait(); // The pause.
    let third = harness.sent();
    assert_eq!(request_of(&first), request_of(&second));
    assert_eq!(request_of(&first), request_of(&third));
    harness.reply(&third, written());
    assert!(harness.done().is_ok());
}

#[test]
fn sent_write_without_an_answer_has_an_unknown_outcome() {
    let mut harness = Harness::ready();
    harness.call(put());
    let request = request_of(&harness.sent());
    let error: CallError = result_of_lost(&mut harness, |_, _| {});
    assert_eq!(error, CallError::UnknownOutcome { request, id: None });
    assert_eq!(harness.now, Instant::ZERO + DEADLINE);
}

/// A put that a node takes and does not answer, up to the question how it ended.
fn unanswered_put(harness: &mut Harness) -> (RequestId, Sent) {
    let config = RouterConfig::new(vec![Address("n1".into())]);
    let known = std::mem::replace(&mut harness.router, Router::new(config, 1));
    harness.router = known.settling(Duration::from_secs(1));
    let began = harness.now;
    harness.call(put());
    let request = request_of(&harness.sent());
    loop {
        harness.wait();
        while let Some(output) = harness.router.poll_output() {
            let RouterOutput::Send { to, request: frame } = output else { panic!("{output:?}") };
            let sent = Sent { to, correlation: frame.correlation, body: frame.body };
            if let ClientRequest::Outcome { sequence, txn, anchor, .. } = &sent.body {
                assert_eq!((*sequence, txn.session), (request.sequence, request.session));
                assert_eq!((*anchor, harness.now), (ShardId(1), began + Duration::from_secs(4)));
                return (request, sent);
            }
        }
    }
}

#[test]
fn write_that_ran_is_answered_with_its_result_though_the_answer_was_lost() {
    let mut harness = Harness::ready();
    let (request, question) = unanswered_put(&mut harness);
    harness.refuse(&question, Refusal::Superseded);
    let again = harness.sent();
    assert_eq!(request_of(&again), request);
    harness.reply(&again, written());
    assert_matches!(harness.done(), Ok(Answer::Written(_)));
}

#[test]
fn write_of_which_nobody_knows_the_end_has_an_unknown_outcome() {
    for refusal in [None, Some(Refusal::SessionExpired)] {
        let mut harness = Harness::ready();
        let (request, question) = unanswered_put(&mut harness);
        if let Some(refusal) = refusal {
            harness.refuse(&question, refusal);
        }
        let error: CallError = result_of_lost(&mut harness, |_, _| {});
        assert_eq!(error, CallError::UnknownOutcome { request, id: None });
    }
}

#[test]
fn read_without_an_answer_changed_nothing() {
    let mut harness = Harness::ready();
    harness.call(Call::Get { key: Key::new("k") });
    let error: CallError = result_of_lost(&mut harness, |_, _| {});
    assert!(matches!(error, CallError::Unavailable { .. }), "{error:?}");
}

#[test]
fn late_refusals_and_foreign_replies_are_ignored() {
    let mut harness = Harness::ready();
    harness.call(put());
    let first = harness.sent();
    let foreign = Sent { to: Address("n3".into()), ..first };
    harness.reply(&foreign, written());
    assert!(harness.is_quiet(), "an answer from a node that was not asked");
    let first = Sent { to: Address("n1".into()), ..foreign };
    harness.wait();
    harness.refuse(&first, Refusal::Superseded);
    assert!(harness.is_quiet(), "a refusal of an attempt that was given up");
}

#[test]
fn sequence_is_acknowledged_only_when_all_before_it_have_ended() {
    let mut harness = Harness::ready();
    harness.call(put());
    let first = harness.sent();
    harness.call(put());
    let second = harness.sent();
    assert_eq!(request_of(&second).acked_below, request_of(&first).sequence);
    harness.reply(&first, written());
    assert!(harness.done().is_ok());
    harness.call(put());
    let third = harness.sent();
    assert_eq!(request_of(&third).acked_below, request_of(&second).sequence);
}

#[test]
fn expired_session_is_replaced_only_if_the_write_cannot_have_run() {
    let mut harness = Harness::ready();
    harness.call(put());
    let sent = harness.sent();
    harness.refuse(&sent, Refusal::SessionExpired);
    harness.wait();
    let open = harness.sent();
    assert_matches!(open.body, ClientRequest::OpenSession { .. });
    harness.reply(&open, ClientReply::SessionOpened(session(2)));
    let again = harness.sent();
    assert_eq!(request_of(&again).session, session(2));

    harness.reply(&again, not_leader(Some(2)));
    harness.wait();
    let retry = harness.sent();
    harness.refuse(&retry, Refusal::SessionExpired);
    let result = harness.done();
    assert!(matches!(result, Err(CallError::UnknownOutcome { .. })), "{result:?}");
}

#[test]
fn lost_connection_is_retried_elsewhere_after_a_pause() {
    let mut harness = Harness::ready();
    harness.call(put());
    let sent = harness.sent();
    harness.router.handle(harness.now, RouterInput::Unreachable { to: sent.to.clone() });
    assert!(harness.is_quiet());
    harness.wait();
    assert_eq!(request_of(&harness.sent()), request_of(&sent));
    assert!(harness.now < Instant::ZERO + Duration::from_secs(1));
}

/// All members have moved, and one that still answers at the endpoint knows where to.
#[test]
fn member_that_has_moved_is_found_by_a_newer_map() {
    let mut harness = Harness::ready();
    harness.call(put());
    let mut moved = map(1);
    for member in &mut moved.members {
        member.address = Address(format!("{}'", member.id));
    }
    let ask = loop {
        match harness.router.poll_output() {
            Some(RouterOutput::Send { to, request }) if request.body == ClientRequest::Map => {
                break Sent { to, correlation: request.correlation, body: request.body };
            }
            Some(RouterOutput::Send { to, .. }) => {
                harness.router.handle(harness.now, RouterInput::Unreachable { to });
            }
            Some(other) => panic!("too early: {other:?}"),
            None => harness.wait(),
        }
    };
    let view = MapView { map: moved, leaders: vec![] };
    harness.reply(&ask, ClientReply::Map(view));
    harness.wait();
    assert!(harness.sent().to.0.ends_with('\''), "the old addresses are given up");
}

/// The leader has exchanged addresses with another member, which names it in vain.
#[test]
fn leader_that_is_elsewhere_than_its_address_says_is_found_by_a_newer_map() {
    let mut harness = Harness::ready();
    harness.call(put());
    let ask = loop {
        match harness.router.poll_output() {
            Some(RouterOutput::Send { to, request }) => {
                let sent = Sent { to, correlation: request.correlation, body: request.body };
                if sent.body == ClientRequest::Map {
                    break sent;
                }
                harness.reply(&sent, not_leader(Some(1)));
            }
            Some(other) => panic!("too early: {other:?}"),
            None => harness.wait(),
        }
    };
    let mut exchanged = map(1);
    exchanged.members[0].address = Address("n2".into());
    exchanged.members[1].address = Address("n1".into());
    let leaders = vec![(ShardId(1), NodeId(1))];
    harness.reply(&ask, ClientReply::Map(MapView { map: exchanged, leaders }));
    harness.wait();
    assert_eq!(harness.sent().to, Address("n2".into()));
}

/// The member that led was removed, its disk was emptied, and the node that begins there wants to
/// join: it knows nothing until somebody else lets it.
#[test]
fn node_that_is_not_ready_is_not_taken_for_the_leader_any_more() {
    let mut harness = Harness::ready();
    harness.call(put());
    let mut asked = Vec::new();
    for _ in 0..8 {
        let sent = harness.sent();
        if sent.to != Address("n1".into()) {
            return;
        }
        asked.push(sent.body.clone());
        harness.refuse(&sent, Refusal::NotReady);
        harness.wait();
    }
    panic!("only n1 was asked: {asked:?}");
}

#[test]
fn call_that_waits_for_a_session_says_what_the_session_waits_for() {
    let mut harness = Harness::new(&["n1"], 1, Serves::Nothing);
    harness.call(put());
    let error: CallError =
        result_of_lost(&mut harness, |harness, sent| harness.refuse(&sent, Refusal::NotReady));
    assert_eq!(error, CallError::Unavailable { last: Some(Refusal::NotReady) });
}

#[test]
fn refusal_for_lateness_does_not_hide_an_earlier_reason() {
    let late = Refusal::for_now(Refusal::TOO_LATE, "too late");
    for first in [Refusal::NotReady, late.clone()] {
        let mut harness = Harness::ready();
        harness.call(Call::Get { key: Key::new("k") });
        let mut next: Refusal = first.clone();
        let error: CallError = result_of_lost(&mut harness, |harness, sent| {
            harness.refuse(&sent, std::mem::replace(&mut next, late.clone()));
        });
        assert_eq!(error, CallError::Unavailable { last: Some(first) });
    }
}

fn no_space() -> Refusal {
    Refusal::NoSpace { node: NodeId(1) }
}

#[test]
fn full_disk_is_told_at_once_if_nothing_was_sent_before() {
    let mut harness = Harness::ready();
    harness.call(put());
    let sent = harness.sent();
    harness.refuse(&sent, no_space());
    assert_eq!(harness.done(), Err(CallError::Refused(no_space())));
    assert_eq!(harness.now, Instant::ZERO);
}

#[test]
fn full_disk_after_an_attempt_that_may_have_run_is_retried_until_the_deadline() {
    let mut harness = Harness::ready();
    harness.call(put());
    let request = request_of(&harness.sent());
    harness.wait(); // No answer.
    let error: CallError =
        result_of_lost(&mut harness, |harness, sent| harness.refuse(&sent, no_space()));
    assert_eq!(error, CallError::UnknownOutcome { request, id: None });
    assert_eq!(harness.now, Instant::ZERO + DEADLINE);
}

#[test]
fn full_disk_is_named_once_it_is_settled_that_no_attempt_ran() {
    let mut harness = Harness::ready();
    harness.router = harness.router.settling(Duration::from_secs(1));
    harness.call(put());
    harness.sent();
    harness.wait(); // No answer.
    let error: CallError = result_of_lost(&mut harness, |harness, sent| match sent.body {
        ClientRequest::Outcome { .. } => {
            harness.reply(&sent, ClientReply::Txn(TxnReply::Aborted(AbortReason::LockTimeout)))
        }
        _ => harness.refuse(&sent, no_space()),
    });
    assert_eq!(error, CallError::Refused(no_space()));
}

#[test]
fn question_for_any_node_goes_to_each_before_it_goes_to_one_again() {
    let mut harness = Harness::ready();
    harness.router.call(harness.now, Call::Map, harness.now + 100 * DEADLINE);
    let mut asked: Vec<Address> = Vec::new();
    while asked.len() < 12 {
        match harness.router.poll_output() {
            Some(RouterOutput::Send { to, request }) if request.body == ClientRequest::Map => {
                asked.extend(harness.router.caller_of(&request).map(|_| to.clone()));
                // A node that refuses is as useless as a silent one.
                if to == asked[0] {
                    let sent = Sent { to, correlation: request.correlation, body: request.body };
                    harness.refuse(&sent, Refusal::Overloaded);
                }
            }
            Some(other) => panic!("{other:?}"),
            None => harness.wait(),
        }
    }
    for turn in asked.chunks(3) {
        assert_eq!(turn.iter().collect::<BTreeSet<&Address>>().len(), 3, "{asked:?}");
    }
}

#[test]
fn full_disk_after_an_attempt_that_ran_ends_with_its_result() {
    let mut harness = Harness::ready();
    harness.call(put());
    harness.sent();
    harness.wait(); // No answer.
    harness.wait(); // The pause.
    let second = harness.sent();
    harness.refuse(&second, no_space());
    harness.wait();
    let third = harness.sent();
    harness.reply(&third, written());
    assert!(harness.done().is_ok());
}

#[test]
fn damaged_node_is_not_asked_again_while_there_are_others() {
    let mut harness = Harness::ready();
    harness.call(put());
    let mut sent = harness.sent();
    assert_eq!(sent.to, Address("n1".into()), "the leader, as far as is known");
    let request = request_of(&sent);
    for _ in 0..10 {
        let damage = StorageDamage { file: "log/1".into(), offset: 1, what: "a checksum".into() };
        let node = NodeId(sent.to.0[1..].parse().unwrap());
        harness.refuse(&sent, Refusal::Damaged { node, damage });
        assert!(harness.is_quiet(), "a pause comes first");
        harness.wait();
        let next = harness.sent();
        assert_ne!(next.to, sent.to);
        assert_eq!(request_of(&next), request);
        sent = next;
    }
    harness.reply(&sent, written());
    assert!(harness.done().is_ok());
}

#[test]
fn change_whose_answer_was_lost_between_nodes_is_asked_for_again_and_else_unknown() {
    let mut harness = Harness::ready();
    let remove = || AdminRequest::RemoveNode { id: NodeId(2), force: false };
    let unanswered = || ClientReply::Refused(Refusal::Unanswered { node: NodeId(1) });
    harness.call(Call::Admin(remove()));
    let first = harness.sent();
    harness.reply(&first, unanswered());
    harness.wait();
    let second = harness.sent();
    assert_eq!(second.body, ClientRequest::Admin(remove()));
    harness.reply(&second, ClientReply::Admin(AdminReply::Done));
    assert_eq!(harness.done(), Ok(Answer::Admin(AdminReply::Done)));

    harness.call(Call::Admin(remove()));
    harness.sent();
    harness.now = harness.now + DEADLINE;
    harness.router.handle(harness.now, RouterInput::Timeout);
    assert_eq!(harness.done(), Err(CallError::AdminUnknown));
}

#[test]
fn plan_that_nobody_answers_changed_nothing() {
    let mut harness = Harness::ready();
    harness.call(Call::Admin(AdminRequest::Plan { change: Change::Add }));
    harness.sent();
    harness.now = harness.now + DEADLINE;
    harness.router.handle(harness.now, RouterInput::Timeout);
    assert_eq!(harness.done(), Err(CallError::Unavailable { last: None }));
}

#[test]
fn node_that_is_to_join_is_asked_itself() {
    let mut harness = Harness::ready();
    let (address, seeds) = (Address("n7".into()), vec![Address("n1".into())]);
    harness.call(Call::Join { address: address.clone(), seeds: seeds.clone() });
    let sent = harness.sent();
    assert_eq!(sent.to, address);
    assert_eq!(sent.body, ClientRequest::Admin(AdminRequest::Join { seeds }));
    let refusal = Refusal::Member { node: NodeId(7), cluster: ClusterId(2) };
    harness.refuse(&sent, refusal.clone());
    assert_eq!(harness.done(), Err(CallError::Refused(refusal)));
}

/// A slow disk makes the join outlast an attempt. The repetition then reaches a member.
#[test]
fn late_answer_to_a_join_counts() {
    let mut harness = Harness::ready();
    harness.call(Call::Join { address: Address("n7".into()), seeds: vec![Address("n1".into())] });
    let first: Sent = harness.sent();
    while !matches!(harness.router.poll_output(), Some(RouterOutput::Send { to, .. }) if to == first.to)
    {
        harness.wait();
    }
    let joined = AdminReply::Joined { id: NodeId(7), cluster: ClusterId(2) };
    harness.reply(&first, ClientReply::Admin(joined.clone()));
    assert_eq!(harness.done(), Ok(Answer::Admin(joined)));
}

/// Drives a call to its deadline; every attempt is lost in the way that `lose` says.
fn result_of_lost(harness: &mut Harness, mut lose: impl FnMut(&mut Harness, Sent)) -> CallError {
    loop {
        match harness.router.poll_output() {
            Some(RouterOutput::Done { result, .. }) => return result.expect_err("the call fails"),
            Some(RouterOutput::Send { to, request }) => {
                let (correlation, body) = (request.correlation, request.body);
                lose(harness, Sent { to, correlation, body });
            }
            None => harness.wait(),
        }
    }
}

#[test]
fn write_that_never_left_changed_nothing_and_one_that_may_have_is_unknown() {
    let unsent = |harness: &mut Harness, sent: Sent| {
        harness.router.handle_unsent(harness.now, sent.to);
    };
    let mut harness = Harness::ready();
    harness.call(put());
    let error = result_of_lost(&mut harness, unsent);
    assert!(matches!(error, CallError::Unavailable { .. }), "{error:?}");
    let mut harness = Harness::ready();
    harness.call(put());
    let mut is_first = true;
    let error = result_of_lost(&mut harness, |harness, sent| {
        if std::mem::take(&mut is_first) {
            harness.router.handle(harness.now, RouterInput::Unreachable { to: sent.to });
        } else {
            unsent(harness, sent);
        }
    });
    assert!(matches!(error, CallError::UnknownOutcome { .. }), "{error:?}");
}

#[test]
fn attempt_is_waited_for_as_long_as_its_answer_may_be_on_its_way() {
    let mut harness = Harness::ready();
    let get = || Call::Get { key: Key::new("k") };
    harness.call(get());
    let first = harness.sent();
    for _ in 0..5 {
        harness.now = harness.now + Duration::from_millis(900);
        harness.router.note_arriving(harness.now, &first.to);
        harness.wait();
        assert!(harness.is_quiet(), "bytes come");
    }
    harness.call(get());
    let second = harness.sent();
    harness.reply(&first, ClientReply::Read(None));
    assert_eq!(harness.done(), Ok(Answer::Got(None)));
    // One that was asked later is answered first: this one was passed over, and is asked for again.
    harness.call(get());
    let third = harness.sent();
    harness.reply(&third, ClientReply::Read(None));
    assert_eq!(harness.done(), Ok(Answer::Got(None)));
    harness.wait();
    assert!(harness.is_quiet(), "it pauses before that");
    harness.wait();
    let again = harness.sent();
    assert_eq!(again.body, second.body);
    harness.reply(&again, ClientReply::Read(None));
    assert_eq!(harness.done(), Ok(Answer::Got(None)));
}

impl Harness {
    /// All requests that the router has sent since the last look.
    fn all_sent(&mut self) -> Vec<Sent> {
        let outputs = std::iter::from_fn(|| self.router.poll_output());
        let sent = outputs.filter_map(|output| match output {
            RouterOutput::Send { to, request } => {
                Some(Sent { to, correlation: request.correlation, body: request.body })
            }
            RouterOutput::Done { .. } => None,
        });
        sent.collect()
    }

    /// The puts of the next three seconds, if `meet` happens to each request at once.
    fn count_puts(&mut self, meet: fn(&mut Self, &Sent)) -> usize {
        let (end, mut count) = (self.now + Duration::from_secs(3), 0);
        while self.now < end {
            let all = self.all_sent();
            for sent in &all {
                count += usize::from(matches!(sent.body, ClientRequest::Write { .. }));
                meet(self, sent);
            }
            if all.is_empty() {
                self.wait();
            }
        }
        count
    }
}

#[test]
fn a_node_that_asks_to_join_while_the_cluster_forms_asks_again() {
    let mut harness = Harness::ready();
    let (incarnation, address) = (Incarnation(4), Address("n4".into()));
    harness.call(Call::AddMember {
        incarnation,
        address,
        newest: kv_types::level::FormatLevel::NEWEST,
    });
    let first: Sent = harness.sent();
    let refusal = Refusal::Meta(kv_types::cluster::MetaError::NotFormed);
    harness.refuse(&first, refusal);
    assert!(harness.is_quiet());
    harness.wait();
    assert_eq!(harness.sent().body, first.body);
}

#[test]
fn late_answer_to_a_write_ends_it() {
    let mut harness = Harness::ready();
    harness.call(put());
    let first = harness.all_sent().remove(0);
    while harness.all_sent().is_empty() {
        harness.wait();
    }
    harness.reply(&first, written());
    assert!(harness.done().is_ok());
}

#[test]
fn large_write_is_sent_again_later_than_a_small_one() {
    for (bytes, millis) in [(1_000, 1_000), (40_000, 2_000), (8_000_000, 2_500)] {
        let mut harness = Harness::ready();
        let value = Value::String(vec![0; bytes].into());
        harness.call(Call::Write(WriteOp::Put { key: Key::new("k"), value }));
        let first = harness.sent();
        harness.wait();
        assert_eq!(harness.now, Instant::ZERO + Duration::from_millis(millis), "{bytes}");
        harness.wait();
        assert_eq!(harness.sent().body, first.body);
    }
}

#[test]
fn session_ends_before_later_results_displace_that_of_a_stuck_write() {
    let mut harness = Harness::ready();
    harness.call(put());
    let stuck = request_of(&harness.sent());
    let mut later: usize = 0;
    let opening = loop {
        harness.call(put());
        let sent = harness.sent();
        if matches!(sent.body, ClientRequest::OpenSession { .. }) {
            break sent;
        }
        later += 1;
        assert!(later < kv_types::id::RESULTS_PER_SESSION_MAX);
        harness.reply(&sent, written());
        assert!(harness.done().is_ok());
    };
    harness.reply(&opening, ClientReply::SessionOpened(session(2)));
    assert_eq!(request_of(&harness.sent()).session, session(2));
    assert_eq!((stuck.session, later), (session(1), 896));
}
