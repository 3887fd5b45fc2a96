use kv_types::id::RequestId;
use kv_types::level::FormatLevel;
use kv_types::op::{Value, WriteOp};

use super::*;
use crate::engine::TREE_FOLDER;
use crate::lsm::TreeOptions;
use crate::vfs::SimDisk;

const SHARD: ShardId = ShardId(1);
const OWNER: u64 = 7;
const KEY_COUNT: u64 = 300;

fn key(number: u64) -> Key {
    Key::new(format!("key{number:03}"))
}

/// Two tables: one with old values of all keys, and one that replaces or deletes them.
fn two_tables() -> SimDisk {
    let disk = SimDisk::new();
    let mut engine = Engine::open(Arc::new(disk.clone()), TreeOptions::new(OWNER)).unwrap();
    let mut index = 0;
    let mut apply = |engine: &mut Engine, op: Option<WriteOp>| {
        index += 1;
        let session = SessionId { opened_ts: Timestamp(1), nonce: 7 };
        let request = RequestId { session, sequence: index, acked_below: index };
        let write = |op| Command::Write { request, op, commit_ts: Timestamp(index) };
        let command = op.map_or(Command::Level(FormatLevel::NEWEST), write);
        engine
            .apply(SHARD, &[Entry { id: LogId::new(1, index), payload: command.encode().into() }]);
    };
    apply(&mut engine, None);
    for round in ["old", "new"] {
        for number in 0..KEY_COUNT {
            let put = WriteOp::Put {
                key: key(number),
                value: Value::string(format!("{round}{number:100}")),
            };
            let is_deleted = round == "new" && number % 3 == 0;
            apply(
                &mut engine,
                Some(if is_deleted { WriteOp::Delete { key: key(number) } } else { put }),
            );
        }
        engine.flush().unwrap();
    }
    disk
}

fn newest_table(disk: &SimDisk) -> (String, u64) {
    let path = format!("{TREE_FOLDER}/{}", disk.list(TREE_FOLDER).unwrap().pop().unwrap());
    let size = disk.open(&path).unwrap().size().unwrap();
    (path, size)
}

/// The keys that are left, each of which must have its newest value, and whether any loss is reported.
fn salvaged(disk: SimDisk) -> (usize, bool) {
    let mut store = Store::open(Arc::new(disk), Incarnation(OWNER)).unwrap();
    let lost = store.engine.accept_losses(&mut store.lost_keys).unwrap();
    let strings = store.engine.scan(SHARD).unwrap();
    for number in 0..KEY_COUNT {
        let found =
            strings.iter().find(|(other, _)| *other == key(number)).map(|(_, found)| &found.value);
        let expected = (number % 3 != 0).then(|| Value::string(format!("new{number:100}")));
        let is_reported = lost.iter().any(|range| range.rows.contains(&key(number)));
        assert!(
            found == expected.as_ref() || (found.is_none() && is_reported),
            "{number}: {found:?}"
        );
    }
    (strings.len(), !lost.is_empty())
}

#[test]
fn a_corrupt_block_costs_only_its_keys_and_uncovers_no_old_value() {
    for eighths in [0, 3, 7] {
        let disk = two_tables();
        let (path, size) = newest_table(&disk);
        disk.rot(&path, size * eighths / 8, 0).unwrap();
        let (count, is_reported) = salvaged(disk);
        assert!((160..200).contains(&count) && is_reported, "{count} keys");
    }
}

#[test]
fn a_corrupt_footer_index_or_filter_costs_nothing() {
    for from_end in [1, 70, 400] {
        let disk = two_tables();
        let (path, size) = newest_table(&disk);
        disk.rot(&path, size - from_end, 0).unwrap();
        assert!(!crate::lsm::verify(&disk, TREE_FOLDER, OWNER).unwrap().damage.is_empty());
        assert_eq!(salvaged(disk), (200, false));
    }
}
