//! The limits of a client at each node: its window, its breaker and its budget for retries.

use std::time::Duration;

use kv_router::CallError;
use kv_types::wire::{ClientRequest, Refusal};

use super::{Harness, Sent, not_leader, put, written};

#[test]
fn calls_beyond_the_window_wait_in_the_client_and_change_nothing() {
    let mut harness = Harness::ready();
    (0..300).for_each(|_| _ = harness.call(put()));
    let sent = harness.all_sent();
    assert_eq!(sent.len(), 64);
    harness.reply(&sent[0], written());
    assert_eq!(harness.all_sent().len(), 1, "an answer makes room for one more");
    harness.router.call(harness.now, put(), harness.now + Duration::from_millis(10));
    harness.wait();
    assert_eq!(harness.done(), Err(CallError::Unavailable { last: Some(Refusal::Overloaded) }));
}

#[test]
fn a_call_that_follows_a_hint_needs_a_place_in_the_window_of_that_node() {
    let mut harness = Harness::ready();
    harness.call(put());
    let first: Sent = harness.sent();
    harness.reply(&first, not_leader(Some(2)));
    (0..300).for_each(|_| _ = harness.call(put()));
    let sent: Vec<Sent> = harness.all_sent();
    assert_eq!(sent.len(), 64);
    // The way back to a full window ends in its line.
    harness.reply(&sent[0], not_leader(Some(1)));
    assert_eq!(harness.all_sent().len(), 1, "the next call takes the place");
    harness.call(put());
    let stray: Sent = harness.sent();
    harness.reply(&stray, not_leader(Some(2)));
    assert!(harness.is_quiet());
}

#[test]
fn timeouts_narrow_the_window_also_at_a_node_that_never_was_quick() {
    let mut harness = Harness::ready();
    harness.call(put());
    let first: Sent = harness.sent();
    harness.reply(&first, not_leader(Some(2)));
    (0..300).for_each(|_| _ = harness.call(put()));
    harness.all_sent();
    harness.wait();
    assert_eq!(harness.all_sent().len(), 16);
}

#[test]
fn calls_in_line_do_not_all_pass_while_there_is_no_leader() {
    let mut harness = Harness::ready();
    (0..300).for_each(|_| _ = harness.call(put()));
    let mut refused_count = 0;
    while refused_count < 300 {
        for sent in harness.all_sent() {
            let ClientRequest::Write { shard, .. } = sent.body else { continue };
            harness.refuse(&sent, Refusal::NotLeader { shard, hint: None });
            refused_count += 1;
        }
    }
    let (end, mut count) = (harness.now + Duration::from_millis(400), 0);
    while harness.now < end {
        count += harness.all_sent().len();
        harness.wait();
    }
    assert!((64..=2 * 64).contains(&count), "{count} requests");
}

#[test]
fn retries_after_overload_have_a_budget() {
    let mut harness = Harness::ready();
    (0..200).for_each(|_| _ = harness.call(put()));
    let count = harness.count_puts(|harness, sent| harness.refuse(sent, Refusal::Overloaded));
    assert!((200 + 200..=200 + 100 + 151).contains(&count), "{count} puts");
}

#[test]
fn node_that_fails_again_and_again_gets_only_probes() {
    let mut harness = Harness::ready();
    (0..200).for_each(|_| _ = harness.call(put()));
    let count = harness.count_puts(Harness::unreachable);
    assert!((200 + 100..1_200).contains(&count), "{count} puts");
}
