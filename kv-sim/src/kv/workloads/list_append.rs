//! Transactions that append unique elements to lists and read them, which shows the order of
//! everything: kind `list-append`.
//!
//! There are a few places for lists, over all shards. When a list is full, another one takes its
//! place: a client that reads a full list moves on to the next generation of that place. A full
//! list gets no more elements, because a client locks and reads a list before it appends.

use kv_check::Workload as Model;
use kv_types::op::{Found, Key};

use crate::engine::Draw;
use crate::kv::clients::client::Share;
use crate::kv::clients::keys::placed_key;
use crate::kv::clients::txn::{
    LENGTH_MAX, Op, Plan, Source, Transaction, TxnWorkload, elements, reads,
};
use crate::scenario::{Scenario, WorkloadKind};

/// The workload `list-append`.
#[derive(Debug)]
pub(super) struct ListAppend;

impl TxnWorkload for ListAppend {
    fn kind(&self) -> WorkloadKind {
        let kind = WorkloadKind::new("list-append", 64);
        WorkloadKind { uses: &["keys", "operations_max", "abandon_rate"], ..kind }
    }

    fn plan(&self, scenario: &Scenario) -> Box<dyn Plan> {
        Box::new(Lists::new(scenario))
    }

    fn model(&self) -> Model {
        Model::ListAppend
    }
}

/// The lists as one client sees them.
#[derive(Debug)]
struct Lists {
    operations_max: u64,
    shard_count: u32,
    /// For each place, the keys of all generations that the client has seen; the client appends to
    /// the last one.
    places: Vec<Vec<Key>>,
}

impl Lists {
    fn new(scenario: &Scenario) -> Self {
        let shard_count = scenario.cluster.shards;
        let places = (0..scenario.workload.keys).map(|place| vec![list_key(place, 0, shard_count)]);
        let operations_max = scenario.workload.operations_max.into();
        Self { operations_max, shard_count, places: places.collect() }
    }
}

impl Plan for Lists {
    fn next(&mut self, source: &mut Source) -> Transaction {
        let mut ops = Vec::new();
        for _ in 0..source.rng.between(1, self.operations_max) {
            let place = source.rng.index(self.places.len());
            let key = self.places[place].last().expect("a place has a list").clone();
            if source.rng.chance(500_000) {
                ops.push(Op::Read { key });
            } else {
                ops.extend(append(key, source.value()));
            }
        }
        Transaction::drawn(ops, &mut source.rng)
    }

    fn see(&mut self, key: &Key, found: Option<&Found>) {
        let is_full = elements(found).is_ok_and(|list| list.len() >= LENGTH_MAX);
        let newest =
            |(place, keys): (u64, &mut Vec<Key>)| (keys.last() == Some(key)).then_some(place);
        let place = (0..).zip(&mut self.places).find_map(newest).filter(|_| is_full);
        if let Some(place) = place {
            let keys = &mut self.places[place as usize];
            keys.push(list_key(place, keys.len(), self.shard_count));
        }
    }

    fn final_write(&self, key: Key, value: u64) -> Vec<Op> {
        append(key, value).into()
    }

    /// Reads of the lists of the client's places, all generations.
    fn final_reads(&self, share: &Share) -> Vec<Transaction> {
        let mine = (0..).zip(&self.places).filter(|(place, _)| share.has(*place));
        reads(&mine.flat_map(|(_, keys)| keys.clone()).collect::<Vec<_>>())
    }
}

/// The operations that append to a list.
fn append(key: Key, element: u64) -> [Op; 2] {
    [Op::Lock { key: key.clone() }, Op::Append { key, element }]
}

fn list_key(place: u64, generation: usize, shard_count: u32) -> Key {
    placed_key(&format!("l{generation}-"), place, shard_count)
}
