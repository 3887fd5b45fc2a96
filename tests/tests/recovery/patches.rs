//! What continuous backup costs: patches of large values, and a feed that does not restrict other clients.

use kv_tests::cluster::Cluster;

use super::{await_restore_point, export, follow};

/// Adds a hundred elements that do not compress to a value of each type.
const FILL: &str = "for i = ARGV[1] + 1, ARGV[1] + 100 do
    local v = redis.sha1hex(i)
    redis.call('rpush', 'list', v) redis.call('sadd', 'set', v) redis.call('zadd', 'zset', i, v)
    redis.call('hset', 'hash', i, v) redis.call('xadd', 'stream', i .. '-1', 'f', v) redis.call('append', 'text', v)
end
redis.call('expire', 'set', 90000)
return redis.call('xgroup', 'create', 'stream', 'g' .. ARGV[1], 0)";
const CHANGE: &str = "local n = ARGV[1]
redis.call('rpush', 'list', n) redis.call('lpop', 'list', 30) redis.call('lset', 'list', 700, n)
redis.call('sadd', 'set', n) redis.call('spop', 'set') redis.call('zadd', 'zset', -1.5, n) redis.call('zpopmax', 'zset')
redis.call('hdel', 'hash', n) redis.call('hexpire', 'hash', 90000, 'fields', 1, n .. '5')
redis.call('xadd', 'stream', 'maxlen', 1990, '*', 'f', n) redis.call('setrange', 'text', 30000, n)
redis.call('xreadgroup', 'group', 'g0', 'c', 'count', 2, 'streams', 'stream', '>')
return 'OK'";

#[test]
#[ignore = "slow"]
fn change_files_hold_only_the_changed_elements_of_large_values() {
    let backups = tempfile::tempdir().unwrap();
    let options = ["--backup-continuous", "--backup-to", backups.path().to_str().unwrap()];
    let source =
        Cluster::builder(1).frontends().options(&options).options(&["--shards", "2"]).start();
    let standby = Cluster::builder(1).options(&["--shards", "4"]).start();
    let mut redis = source.redis(0);
    // In parts, because a script has a time limit.
    for done in (0..2_000).step_by(100) {
        assert_eq!(redis.ask(&["EVAL", FILL, "0", &done.to_string()]), ["OK"]);
    }
    (0..2).for_each(|_| _ = await_restore_point(&source));
    let _follower = follow(&standby, backups.path());
    let size =
        || kv_tests::content(&backups.path().join("changes")).values().map(Vec::len).sum::<usize>();
    let mut growths: Vec<usize> = Vec::new();
    for round in ["1", "2", "3"] {
        let before = size();
        assert_eq!(redis.ask(&["EVAL", CHANGE, "0", round]), ["OK"]);
        await_restore_point(&source);
        growths.push(size() - before);
    }
    // A runner that a busy machine has interrupted starts again with whole values.
    assert!(growths.iter().any(|bytes| *bytes < 10_000), "{growths:?}");
    source.kv("backup --full").arg(backups.path()).succeeds();
    assert_eq!(redis.ask(&["EVAL", CHANGE, "0", "4"]), ["OK"]);
    let expected = export(&source, "");
    standby.kv("restore --promote").arg(backups.path()).succeeds();
    standby.kv("restore --only default --into again").arg(backups.path()).succeeds();
    assert!(export(&standby, "") == expected && export(&standby, "--keyspace again") == expected);
    source.kv("backup verify").arg(backups.path()).succeeds();
}

#[test]
fn pipelines_share_commits_under_continuous_backup_until_a_user_turns_on_the_feed() {
    let backups = tempfile::tempdir().unwrap();
    let options =
        ["--backup-continuous", "--backup-to", backups.path().to_str().unwrap(), "--shards", "2"];
    let cluster = Cluster::builder(1).frontends().options(&options).start();
    let before = await_restore_point(&cluster);
    cluster.kv("feed status").exits(1);
    // Descending keys, which a feed would have to keep apart.
    let keys: Vec<String> = (10..60).rev().map(|number| format!("k{number}")).collect();
    let commit_count = || {
        let mut redis = cluster.redis(0);
        redis.send(&keys.iter().map(|key| ["INCR", key]).collect::<Vec<_>>());
        keys.iter().for_each(|_| _ = redis.next_reply());
        let version = |key: &String| cluster.client().get(key.clone()).unwrap().unwrap().version;
        keys.iter().map(version).collect::<std::collections::BTreeSet<_>>().len()
    };
    kv_tests::wait::until("the commands share commits", || (commit_count() < 25).then_some(()));
    cluster.kv("feed on").succeeds();
    assert_eq!(commit_count(), keys.len());
    cluster.kv(&format!("watch --prefix k --count 1 --after {before}")).exits(2).says("too old");
}
