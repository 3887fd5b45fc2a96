//! Clients that ask for more than they take, and clients that take all they can.
//!
//! What would go wrong: replies that nobody fetches fill the memory of a node; or a client is cut
//! off because it asked for much, though it reads as fast as it can.

use std::time::Duration;

use kv_tests::cluster::Cluster;
use kv_tests::raw::client_hello;
use kv_types::op::Key;
use kv_types::ring::shard_of;
use kv_types::wire::{self, ClientReply, ClientRequest, Frame, Refusal, ReplyFrame, RequestFrame};

use crate::admin::Admin as _;

const MIB: usize = 1024 * 1024;
/// What the replies of a node may hold, by its documentation.
const ROOM_KIB: u64 = 256 * 1024;
/// What else such a node needs: it has written some MiB, and holds copies of a few values.
const REST_KIB: u64 = 128 * 1024;

/// The encoded frame that reads a key.
pub(crate) fn read_request(cluster: &Cluster, key: &'static str) -> Vec<u8> {
    let map = cluster.client().map().unwrap().map;
    let key = Key::new(key);
    let shard = shard_of(&key, map.shard_count());
    let epoch = map.entry(shard).unwrap().epoch;
    let body = ClientRequest::Read { shard, epoch, key };
    wire::encode(&Frame::Request(RequestFrame { correlation: 1, body }))
}

#[test]
fn slow_readers_of_large_values_fill_no_memory_and_others_are_served() {
    let mut cluster = Cluster::start(1);
    let client = cluster.client();
    client.put("large", vec![b'x'; MIB]).unwrap();
    client.put("largest", vec![b'x'; 8 * MIB]).unwrap();
    client.put("small", "value").unwrap();
    let (large, largest) = (read_request(&cluster, "large"), read_request(&cluster, "largest"));
    let mut slow: Vec<_> = (0..100).map(|_| cluster.welcomed(0, client_hello())).collect();
    for (at, reader) in slow.iter_mut().enumerate() {
        let read = if at % 4 == 0 { &largest } else { &large };
        reader.send(&read.repeat(200));
    }
    // What is asked for later is answered later, if it is not kept waiting for room.
    for round in 0..100 {
        client.put("small", format!("{round}")).unwrap();
        assert!(client.get("small").unwrap().is_some());
    }
    assert!(client.get("large").unwrap().is_some_and(|found| found.value.size() == MIB));
    let peak = cluster.node(0).memory_kib("VmHWM");
    assert!(peak < ROOM_KIB + REST_KIB, "{peak} KiB");
}

#[test]
fn whoever_reads_slowly_gets_every_answer() {
    let cluster = Cluster::builder(1).frontends().start();
    cluster.client().put("large", vec![b'x'; MIB]).unwrap();
    let mut reader = cluster.welcomed(0, client_hello());
    reader.send(&read_request(&cluster, "large").repeat(40));
    for answer in 0..40 {
        match reader.next() {
            Some(Frame::Reply(ReplyFrame { body: ClientReply::Read(Some(_)), .. })) => {}
            // It took the ones before too slowly, and may ask again.
            Some(Frame::Reply(ReplyFrame {
                body: ClientReply::Refused(Refusal::Overloaded),
                ..
            })) => {}
            other => panic!("answer {answer} is {other:?}"),
        }
    }
    assert_eq!(cluster.connection_count("overflowed_count"), 0);
}

#[test]
#[ignore = "slow"]
fn client_that_reads_as_fast_as_it_can_gets_all_it_asks_for() {
    let cluster = Cluster::builder(1).frontends().start();
    cluster.client().put("large", vec![b'x'; MIB]).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let answers = runtime.block_on(async {
        let client = kv_client::Client::connect(vec![cluster.address(0)]).unwrap();
        // A gigabyte, on a machine that may have other things to do.
        let client = client.with_deadline(Duration::from_secs(60));
        let gets: Vec<_> = (0..1_000)
            .map(|_| {
                let client = client.clone();
                tokio::spawn(async move { client.get("large").await.map(|found| found.is_some()) })
            })
            .collect();
        let mut answers = vec![];
        for get in gets {
            answers.push(get.await.unwrap());
        }
        answers
    });
    let failed: Vec<_> = answers.iter().filter(|answer| !matches!(answer, Ok(true))).collect();
    assert!(failed.is_empty(), "{} failed: {:?}", failed.len(), failed.first());
    assert_eq!(cluster.connection_count("overflowed_count"), 0, "it was never cut off");
}
