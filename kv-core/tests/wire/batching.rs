//! Index reads for several shards travel as one request, and each still gets a reply of its own.

use kv_types::id::{Epoch, ShardId};
use kv_types::index::{Select, Selection, Shape, Source};
use kv_types::op::{Key, Page};
use kv_types::wire::{
    ClientReply, ClientRequest, Context, ReadBatcher, Refusal, ReplyFrame, RequestFrame,
};

/// A uniqueness probe whose correlation is the number of its shard.
fn probe(shard: u32, value: &'static str) -> (RequestFrame, Context) {
    let columns = vec!["mail:text".parse().unwrap()];
    let shape = Shape { prefix: Key::new("user/"), source: Source::Fields, columns }.into();
    let what = Selection::Holders { values: vec![value.into()], version: 1 };
    let select = Select { shape, at: None, what, program: None }.into();
    let body =
        ClientRequest::Select { shard: ShardId(shard), epoch: Epoch(1), select, is_issued: false };
    (RequestFrame { correlation: shard.into(), body }, Context::default())
}

/// A batcher that has sent the probes of shards 1 to 3 as one request.
fn with_sent_batch() -> ReadBatcher {
    let mut batcher = ReadBatcher::default();
    for read in [probe(1, "ann"), probe(4, "bob"), probe(2, "ann"), probe(3, "ann")] {
        assert_eq!(batcher.push(read), None);
    }
    let (request, _) = batcher.take().unwrap();
    let ClientRequest::SelectMany { shards, .. } = request.body else { panic!("{request:?}") };
    assert_eq!(shards, [1, 2, 3].map(ShardId));
    assert_eq!(batcher.take(), Some(probe(4, "bob")), "another value is another request");
    assert_eq!(batcher.take(), None);
    batcher
}

#[test]
fn shards_without_a_page_are_asked_alone() {
    let mut replies = Vec::new();
    let body = ClientReply::Pages(vec![None, Some(Page::default())]);
    let again = with_sent_batch().split(ReplyFrame { correlation: 1, body }, &mut replies);
    assert_eq!(replies, [ReplyFrame { correlation: 2, body: ClientReply::Page(Page::default()) }]);
    assert_eq!(again, [probe(1, "ann"), probe(3, "ann")]);
}

#[test]
fn a_refusal_answers_only_the_first_shard() {
    let mut replies = Vec::new();
    let refusal = ReplyFrame { correlation: 1, body: ClientReply::Refused(Refusal::Overloaded) };
    let again = with_sent_batch().split(refusal.clone(), &mut replies);
    assert_eq!(replies, [refusal]);
    assert_eq!(again, [probe(2, "ann"), probe(3, "ann")]);
}
