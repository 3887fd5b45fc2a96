//! Index reads of several shards in one request.

use kv_client::WriteBatch;
use kv_client::indexes::Lookup;
use kv_tests::cluster::Cluster;
use kv_tests::raw::client_hello;
use kv_types::id::{Epoch, ShardId};
use kv_types::index::{Select, Selection};
use kv_types::op::Page;
use kv_types::wire::{self, ClientReply, ClientRequest, Frame, RequestFrame};

use super::{by_mail, find, user};

fn ask(cluster: &Cluster, body: ClientRequest) -> ClientReply {
    let mut raw = cluster.welcomed(0, client_hello());
    raw.send(&wire::encode(&Frame::Request(RequestFrame { correlation: 1, body })));
    let Some(Frame::Reply(reply)) = raw.next() else { panic!("no reply") };
    reply.body
}

/// The number of pages in the reply to a batch, each of which must be what its shard responds alone.
fn page_count(cluster: &Cluster, shards: impl IntoIterator<Item = u32>, select: &Select) -> usize {
    let shards: Vec<ShardId> = shards.into_iter().map(ShardId).collect();
    let select = || Box::new(select.clone());
    let batch =
        ClientRequest::SelectMany { shards: shards.clone(), select: select(), is_issued: false };
    let reply = ask(cluster, batch);
    let ClientReply::Pages(pages) = reply else { panic!("{reply:?}") };
    let served: Vec<(ShardId, Page)> =
        shards.into_iter().zip(pages).filter_map(|(shard, page)| Some((shard, page?))).collect();
    for (shard, page) in served.iter().cloned() {
        let alone =
            ClientRequest::Select { shard, epoch: Epoch(1), select: select(), is_issued: false };
        assert_eq!(ask(cluster, alone), ClientReply::Page(page), "{shard}");
    }
    served.len()
}

#[test]
fn a_batch_equals_single_reads_and_skips_what_exceeds_its_limits() {
    let cluster = Cluster::start(1);
    let client = cluster.client();
    let keys: Vec<String> =
        (0..200).map(|number| format!("u/{number:03}{}", "x".repeat(2_000))).collect();
    let mut batch = WriteBatch::new();
    for key in &keys {
        batch.put(key.clone(), user(&key[..5]));
    }
    client.write_each(batch).unwrap();
    let index = by_mail(&client);
    let ClientReply::Schema(view) = ask(&cluster, ClientRequest::Schema) else {
        panic!("no schema")
    };
    let shape = &view.schema.indexes().next().unwrap().shape;
    let rows = |limit: u32| Lookup::all().limit(limit).select(shape).unwrap();

    assert_eq!(page_count(&cluster, 1..=16, &rows(2)), 16);
    assert_eq!(page_count(&cluster, [0, 3, 17], &rows(2)), 1, "only s3 holds keys");
    assert_eq!(page_count(&cluster, 1..=16, &rows(5_000)), 2, "the rows that are read are limited");
    assert!((1..16).contains(&page_count(&cluster, 1..=16, &rows(100))), "the reply is limited");
    let what = Selection::Holders { values: vec!["ann".into()], version: 0 };
    assert_eq!(
        page_count(&cluster, 1..=16, &Select { what, ..rows(1) }),
        0,
        "the schema is outdated"
    );
    // The client asks the skipped shards again.
    assert_eq!(find(&client, &index, &Lookup::all().limit(1_000)), keys);
}
