//! Strings that are large enough to be stored in chunks, against `redis-server`.

use kv_gate::Reply;
use kv_tests::cluster::Cluster;
use kv_tests::redis::{Connection, Redis};
use kv_types::rng::Rng;

const BYTES: u64 = 90_000;

fn draw(rng: &mut Rng) -> String {
    let (key, other) = (rng.below(2), rng.below(2));
    let (at, len): (u64, u64) = (rng.below(BYTES), 1 + rng.below(9_000));
    let text: String = (0..len).map(|_| char::from(b'a' + rng.below(26) as u8)).collect();
    let (bit, end, flag): (u64, u64, u64) = (8 * at + len % 8, at + len, len % 2);
    match rng.below(24) {
        0..4 => format!("SETRANGE {key} {at} {text}"),
        4..7 => format!("SETBIT {key} {bit} {flag}"),
        7 => format!("APPEND {key} {text:.100}"),
        8 => format!("GETRANGE {key} {at} {end}"),
        9 => format!("GETRANGE {key} -{len} -1"),
        10 => format!("BITCOUNT {key} {at} {end}"),
        11 => format!("BITCOUNT {key} {bit} {} BIT", bit + len),
        12 => format!("BITPOS {key} {flag} {at}"),
        13 => format!("BITPOS {key} {flag} {bit} {} BIT", bit + len),
        14 => format!("BITFIELD {key} INCRBY u16 {bit} {len} GET i8 {}", bit + len),
        15 => format!("BITOP XOR {key} 0 1"),
        16 => format!("COPY {key} {other} REPLACE"),
        17 => format!("EXPIRE {key} 9000"),
        18 => format!("GETEX {key} PERSIST"),
        19 => format!("MGET {key} {other}"),
        20 => format!("INCR {key}"),
        21 => format!("STRLEN {key}"),
        22 if flag == 0 => format!("GETDEL {key}"),
        _ => format!("GET {key}"),
    }
}

#[test]
#[ignore = "needs redis-server"]
fn parts_of_large_strings_are_read_and_written_as_by_redis() {
    let cluster = Cluster::builder(3).frontends().start();
    let redis = Redis::start(&cluster.path("redis.log"));
    let (mut connections, mut rng) = ([redis.connect(), cluster.redis(0)], Rng::fork(1, "strings"));
    for round in 0..240 {
        let mut lines: Vec<String> = (0..1 + round % 4).map(|_| draw(&mut rng)).collect();
        if round % 3 == 0 {
            lines = [vec!["MULTI".into()], lines, vec!["EXEC".into()]].concat();
        }
        let commands: Vec<Vec<&str>> = lines.iter().map(|it| it.split(' ').collect()).collect();
        let [theirs, ours] = connections.each_mut().map(|it: &mut Connection| {
            it.send(&commands);
            commands.iter().map(|_| it.next_reply().unwrap()).collect::<Vec<Reply>>()
        });
        assert!(theirs == ours, "round {round}: {lines:.40?}");
    }
}

/// If each update copied the whole string, they would exceed the work limit of a transaction.
#[test]
fn thousands_of_updates_of_a_string_that_was_written_whole_fit_into_one_transaction() {
    let cluster = Cluster::builder(1).frontends().start();
    let (mut connection, megabyte): (Connection, String) = (cluster.redis(0), "a".repeat(1 << 20));
    let (set, multi): (Vec<&str>, Vec<&str>) = (vec!["SET", "k", &megabyte], vec!["MULTI"]);
    for mut commands in [vec![set.clone(), multi.clone()], vec![multi, set]] {
        commands.extend(vec![vec!["APPEND", "k", "b"]; 3_000]);
        commands.extend([vec!["EXEC"], vec!["GET", "k"]]);
        connection.send(&commands);
        let replies: Vec<Reply> =
            commands.iter().map(|_| connection.next_reply().unwrap()).collect();
        let expected = Reply::Bulk((megabyte.clone() + &"b".repeat(3_000)).into());
        assert!(replies.last() == Some(&expected), "not all updates were applied");
    }
}
