//! Restores and standbys in the hands of a careless operator.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, thread};

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::wait;
use tempfile::TempDir;

use super::{await_restore_point, export, follow, script};
use crate::http::api::Api;

fn small() -> Cluster {
    Cluster::builder(1).frontends().options(&["--shards", "2"]).start()
}

#[test]
fn resume_never_overwrites_or_merges_other_data() {
    let (source, target) = (small(), small());
    script(&source, "put a old\nput gone 1\nsets add admins ann bob\n");
    source.kv("backup first.kvb").succeeds();
    script(&source, "delete gone\nsets remove admins bob\n");
    source.kv("backup second.kvb").succeeds();
    let restore =
        |name: &str, options: &str| target.kv("restore").arg(source.path(name)).line(options);
    // What an interrupted restore of the first backup leaves.
    script(&target, "sets add admins ann bob\n");
    restore("second.kvb", "--resume").exits(2).says("admins").says("--overwrite");
    restore("first.kvb", "--resume").succeeds();
    script(&target, "put a newer\n");
    restore("first.kvb", "--resume").exits(2).says("Nothing was changed");
    target.check_values(&[("a", Some("newer")), ("gone", Some("1"))]);
    restore("first.kvb", "--resume --overwrite").succeeds();
    target.check_values(&[("a", Some("old"))]);
    target.kv("keyspace create scratch").succeeds();
    restore("first.kvb", "--keyspace scratch").exits(2).says("ignores the current keyspace");
    target.kv("backup all.kvb --keyspace scratch").succeeds().says("has all keyspaces");
}

#[test]
fn overwriting_replaces_each_key_whole() {
    let cluster = small();
    let mut redis = cluster.redis(0);
    let say_all = |redis: &mut kv_tests::redis::Connection, lines: &[&str]| {
        lines.iter().for_each(|line| _ = redis.say(line))
    };
    say_all(&mut redis, &["XADD stream 1-1 a b", "HSET hash a 1", "SADD set a"]);
    let saved = cluster.kv("export").succeeds().stdout;
    cluster.kv("backup all.kvb").succeeds();
    say_all(&mut redis, &["XADD stream 2-1 c d", "EXPIRE hash 1000", "SADD set b", "SET new 1"]);
    cluster.kv("restore all.kvb --resume --overwrite").succeeds();
    assert_eq!(redis.say("DEL new"), "1");
    assert_eq!(cluster.kv("export").succeeds().stdout, saved);

    let shell = |lines: &str| cluster.kv("").input(lines).succeeds();
    cluster.kv("keyspace create loose --eventual").succeeds();
    cluster.kv("--keyspace loose sets add set a").succeeds();
    shell("put brief old --ttl 2s\nbackup later.kvb\nput brief live\n");
    cluster.kv("--keyspace loose sets add set b").succeeds();
    cluster.kv("put timer 1 --ttl 2s").succeeds();
    let client = cluster.client();
    wait::until("the TTL runs out", || client.get("timer").unwrap().is_none().then_some(()));
    cluster.kv("restore later.kvb --resume --overwrite").succeeds().says("skipped 1 key");
    cluster.check_values(&[("brief", Some("live"))]);
    assert_eq!(cluster.kv("--keyspace loose export").succeeds().stdout.lines().count(), 1);
}

#[test]
fn a_backup_of_a_past_moment_restores_although_its_keys_violate_a_later_index() {
    let (source, target) = (small(), small());
    script(&source, "hash set u/1 mail a\nhash set u/2 mail a\n");
    let at = source.client().begin_read_only().unwrap().timestamp();
    script(
        &source,
        "delete u/2\nindex create mail --prefix u/ --field mail:text --unique\nuser add ann --no-password\n",
    );
    source.kv(&format!("backup past.kvb --at {}", at.0)).succeeds();
    target.kv("restore").arg(source.path("past.kvb")).succeeds().says("without uniqueness");
    target.kv("index find mail a").succeeds().prints("u/1\nu/2\n");
    target.kv("user list").succeeds().says("ann");
}

#[test]
fn undelete_counts_the_keys_that_it_skips_as_expired() {
    let cluster = small();
    script(&cluster, "put session 1 --ttl 2s\nput kept 1\n");
    let at = cluster.client().begin_read_only().unwrap().timestamp();
    script(&cluster, "delete kept\n");
    wait::until("the key expires", || {
        cluster.client().get("session").unwrap().is_none().then_some(())
    });
    cluster
        .kv(&format!("undelete --prefix= --at {} --yes", at.0))
        .succeeds()
        .says("skipping 1 key");
}

#[test]
#[ignore = "slow"]
fn a_standby_rejects_writes_and_is_promoted_without_source_or_backups() {
    let backups = tempfile::tempdir().unwrap();
    let directory: &str = backups.path().to_str().unwrap();
    let source = Cluster::builder(1)
        .options(&["--backup-continuous", "--backup-to", directory, "--shards", "2"])
        .start();
    script(&source, "put a 1\nkeyspace create db1 --default-ttl 9d\nuser add ann --no-password\n");
    script(
        &source,
        "hash set u/1 mail a\nindex create mail --prefix u/ --field mail:text --unique\n",
    );
    script(&source, "keyspace create carts --eventual --replicas 1\nuse carts\nput cart 1\n");
    source.kv("sql").arg("CREATE TABLE t (id INTEGER PRIMARY KEY)").succeeds();
    await_restore_point(&source);
    let (standby, abandoned) = (small(), small());
    let mut followers = [&standby, &abandoned].map(|cluster| follow(cluster, backups.path()));
    let mut redis = standby.redis(0);
    for command in
        ["FLUSHALL", "SET stray 1", "MSET a 2 b 2", "DEL a", "EVAL return(redis.call('del','a')) 0"]
    {
        assert_eq!(redis.say(command), "READONLY", "{command}");
    }
    assert_eq!(
        [redis.say("GET a"), redis.say("SELECT 1"), redis.say("LPUSH l 1")],
        ["1", "OK", "READONLY"]
    );
    assert_eq!(
        Api::at(standby.ports(0).http).ask("PUT /v1/keys/stray", &[], b"1").error(),
        "409 read_only"
    );
    standby.kv("put stray 1").exits(2).says("--abandon");
    standby.kv("cluster status").succeeds().says("read-only");
    assert_eq!([redis.say("SELECT 7"), redis.say("SET stray 1")], ["OK", "READONLY"]);
    let library = "#!lua name=stray\nredis.register_function('f', function() return 1 end)";
    assert!(redis.ask(&["FUNCTION", "LOAD", library])[0].starts_with("READONLY"));
    for line in [
        "--keyspace carts put stray 1",
        "keyspace alter db1 --default-ttl 1s",
        "keyspace drop kv.restore",
        "keyspace create late --eventual --replicas 1",
    ] {
        standby.kv(line).exits(2).says("read-only");
    }
    standby.kv("sql").arg("DROP TABLE t").exits(2).says("read-only");
    standby
        .kv(&format!("restore {directory} --only default --resume"))
        .exits(2)
        .says("belongs to a standby");
    standby.kv(&format!("restore {directory} --resume")).exits(2).says("it is a standby");

    // The standby has a database of this name, because of the SELECT.
    source.kv("keyspace create db7 --eventual --replicas 1").succeeds();
    // The eventual keyspace is newer than the first backup, so only a later one has its key.
    source.kv("backup --full").arg(directory).succeeds();
    await_restore_point(&source);
    followers[0] = follow(&standby, backups.path());
    // The keyspace is missing for a moment during its reload.
    let has_cart = || standby.kv("--keyspace carts get cart").output().status.success();
    wait::until("the standby has that key", || has_cart().then_some(()));

    let keyspaces = || abandoned.kv("keyspace list").succeeds().stdout;
    wait::until("the other standby has the keyspace", || keyspaces().find("db7"));
    abandoned.kv("restore --abandon").succeeds().says("db1, db7, default");
    assert!(followers[1].wait().success());
    abandoned.kv("put own 1").succeeds();

    script(&source, "put later 1\n");
    wait::until("the standby has the key", || standby.client().get("later").unwrap());
    let expected: String = export(&source, "");
    drop(source);
    fs::remove_dir_all(directory).unwrap();
    standby
        .kv(&format!("restore {directory} --promote --source-lost"))
        .exits(2)
        .says("leave out their location");
    standby.kv("restore --promote --source-lost").succeeds();
    assert_eq!(export(&standby, ""), expected);
    standby.kv("hash set u/2 mail a").exits(2).says("unique index");
    standby.kv("user list").succeeds().says("ann");
    let keyspaces: String = standby.kv("keyspace list").succeeds().says("9d").stdout;
    assert!(!keyspaces.contains("kv.restore"), "{keyspaces}");
    standby.kv("put own 1").succeeds();
}

/// A source with continuous backup, and the directory of its backups.
fn continuous_source() -> (Cluster, TempDir) {
    let backups = tempfile::tempdir().unwrap();
    let directory = backups.path().to_str().unwrap();
    let options = ["--backup-continuous", "--backup-to", directory, "--shards", "2"];
    let source = Cluster::builder(1).options(&options).start();
    await_restore_point(&source);
    (source, backups)
}

/// Takes a full backup, and returns its path.
fn back_up(source: &Cluster, directory: &Path) -> PathBuf {
    source.kv("backup --full").arg(directory).succeeds();
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|it| it == "kvb")).max().unwrap()
}

#[test]
fn change_files_continue_a_manual_backup() {
    let ((source, backups), target) = (continuous_source(), small());
    let changes = || fs::read_dir(backups.path().join("changes")).into_iter().flatten();
    let has_patches =
        || changes().any(|it| it.unwrap().file_name().to_str().unwrap().contains("patch"));
    wait::until("the files have patches", || has_patches().then_some(()));
    let manual = back_up(&source, backups.path());
    script(&source, "put later 1\n");
    await_restore_point(&source);
    drop(source);
    let paths = fs::read_dir(backups.path()).unwrap().map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.is_file() && *path != manual)
        .for_each(|it| fs::remove_file(it).unwrap());

    target.kv("--timeout 60 restore").arg(backups.path()).succeeds();
    target.kv("keys").succeeds().prints("later\n");
}

#[test]
fn a_reload_from_an_older_backup_keeps_the_newer_eventual_keyspaces() {
    let ((source, backups), standby) = (continuous_source(), small());
    script(&source, "keyspace create early --eventual --replicas 1\nuse early\nput a old\n");
    script(&source, "keyspace create now-strict --eventual --replicas 1\n");
    script(&source, "keyspace create late\nkeyspace create later-eventual\n");
    back_up(&source, backups.path());
    script(&source, "keyspace drop now-strict --yes\nkeyspace drop late --yes\n");
    script(
        &source,
        "keyspace create now-strict\nuse now-strict\nput c 1\nuse later-eventual\nput d 1\n",
    );
    script(&source, "put strict 1\nuse early\nput a new\n");
    script(&source, "keyspace create late --eventual --replicas 1\nuse late\nput b new\n");
    await_restore_point(&source);
    let newest = back_up(&source, backups.path());
    let point = await_restore_point(&source);
    script(&source, "put mistake 1\nkeyspace drop later-eventual --yes\n");
    script(&source, "keyspace create later-eventual --eventual --replicas 1\n");
    await_restore_point(&source);
    follow(&standby, backups.path()).kill();
    drop(source);
    fs::remove_file(newest).unwrap();

    let promote = format!("--timeout 60 restore --promote --source-lost --at {point}");
    standby.kv(&promote).arg(backups.path()).succeeds();
    standby.kv("keys").succeeds().prints("strict\n");
    standby.kv("--keyspace early get a").succeeds().prints("new\n");
    standby.kv("--keyspace late get b").succeeds().prints("new\n");
    standby.kv("--keyspace now-strict get c").succeeds().prints("1\n");
    standby.kv("--keyspace later-eventual get d").succeeds().prints("1\n");
    standby.kv("--keyspace late put c 1").succeeds();
}

#[test]
fn a_reload_keeps_the_grants_of_the_standby_on_the_same_keyspaces() {
    let ((source, backups), standby) = (continuous_source(), small());
    script(&source, "keyspace create early\nkeyspace create reused\n");
    script(&source, "keyspace create carts --eventual --replicas 1\n");
    back_up(&source, backups.path());
    script(&source, "keyspace create late\n");
    let point = await_restore_point(&source);
    script(&source, "keyspace drop reused --purge --yes\nkeyspace create reused\n");
    await_restore_point(&source);
    follow(&standby, backups.path()).kill();
    script(&standby, "role add app\nrole grant app read early --prefix a/\n");
    script(&standby, "role grant app write late\nrole grant app read carts\n");
    let roles = || -> BTreeSet<String> {
        standby.kv("role list").succeeds().stdout.lines().map(String::from).collect()
    };
    let expected = roles();

    // A later backup replaces the eventual keyspace.
    script(&source, "use carts\nput cart 1\n");
    back_up(&source, backups.path());
    await_restore_point(&source);
    let client = standby.client();
    let mut follower = thread::scope(|scope| {
        let reload = scope.spawn(|| {
            let follower = follow(&standby, backups.path());
            let has_cart = || standby.kv("--keyspace carts get cart").output().status.success();
            wait::until("the standby has the key", || has_cart().then_some(()));
            follower
        });
        // The follower may be killed at any time, so the grants must never be missing.
        while !reload.is_finished() {
            assert_eq!(client.access().unwrap().access.roles["app"].len(), 3);
        }
        reload.join().unwrap()
    });
    assert_eq!(roles(), expected);

    script(&source, "keyspace create passing\n");
    wait::until("the standby has the keyspace", || client.keyspace("passing").ok());
    script(&standby, "role grant app read passing\n");
    script(&source, "keyspace drop passing --yes\n");
    wait::until("a warning", || follower.log().find("'passing' was purged with its grants"));
    follower.kill();

    // An earlier point replaces all of them, and has another keyspace of this name.
    script(&standby, "role grant app read reused\n");
    let promote = format!("--timeout 60 restore --promote --source-lost --at {point}");
    standby.kv(&promote).arg(backups.path()).succeeds().says("'reused' was purged with its grants");
    standby.kv("--keyspace carts get cart").exits(1);
    assert_eq!(roles(), expected);
}

#[test]
fn a_reload_that_would_delete_grants_waits_for_the_upgrade_to_be_finalized() {
    let (source, backups) = continuous_source();
    let standby = Cluster::builder(1).options(&["--shards", "2", "--level", "4"]).start();
    script(&source, "keyspace create carts --eventual --replicas 1\nuse carts\nput cart old\n");
    back_up(&source, backups.path());
    await_restore_point(&source);
    follow(&standby, backups.path()).kill();
    script(&standby, "role add app\nrole grant app read carts\n");
    script(&source, "use carts\nput cart new\n");
    back_up(&source, backups.path());
    await_restore_point(&source);

    let promote = || standby.kv("--timeout 60 restore --promote --source-lost").arg(backups.path());
    promote().exits(4).says("kv cluster upgrade");
    standby.kv("--keyspace carts get cart").succeeds().prints("old\n");
    standby.kv("cluster upgrade").succeeds();
    promote().succeeds();
    standby.kv("--keyspace carts get cart").succeeds().prints("new\n");
    standby.kv("role list").succeeds().says("carts");
}

#[test]
#[ignore = "slow"]
fn a_promotion_to_a_later_point_drops_the_unique_index_of_an_interrupted_one() {
    let ((source, backups), standby) = (continuous_source(), small());
    fill(&source);
    script(
        &source,
        "hash set u/1 mail a\nindex create mail --prefix u/ --field mail:text --unique\n",
    );
    script(&source, "index create slow --prefix k --field n:text\n");
    await_restore_point(&source);
    follow(&standby, backups.path()).kill();
    let promote = || standby.kv("--timeout 60 restore --promote --source-lost").arg(backups.path());
    let indexes = || standby.kv("index list").succeeds().stdout;
    let mut first =
        Process::start_with_output(promote().into_command(), &standby.path("first.log"));
    wait::until("the promotion builds the last index", || indexes().find("slow"));
    first.kill();

    script(&source, "index drop mail\nhash set u/2 mail a\n");
    await_restore_point(&source);
    promote().succeeds();
    assert!(!indexes().contains("mail") && indexes().contains("slow"));
    standby.kv("hash get u/2 mail").succeeds().prints("a\n");
}

#[test]
#[ignore = "slow"]
fn a_reload_removes_what_an_interrupted_promotion_has_restored() {
    let ((source, backups), standby) = (continuous_source(), small());
    script(
        &source,
        "keyspace create plain\nkeyspace create indexed\nkeyspace create expiring\nuse expiring\nput a 1\n",
    );
    // Its index takes long enough for the promotion to be interrupted.
    fill(&source);
    let point = await_restore_point(&source);
    script(&source, "keyspace alter expiring --default-ttl 1h\n");
    script(&source, "use indexed\nindex create later --prefix u/ --field n:text\n");
    script(&source, "feed on\nindex create last --prefix k --field n:text\n");
    await_restore_point(&source);
    follow(&standby, backups.path()).kill();
    script(&standby, "role add app\nrole grant app read indexed\nrole grant app read expiring\n");
    let own = "index create own --prefix z --field n:text\n";
    script(&standby, &format!("{own}use plain\n{own}"));
    let promote = || standby.kv("--timeout 60 restore --promote --source-lost").arg(backups.path());
    let has_index =
        || standby.kv("--keyspace indexed index list").succeeds().stdout.contains("later");
    let mut first =
        Process::start_with_output(promote().into_command(), &standby.path("first.log"));
    let default_indexes = || standby.kv("index list").succeeds().stdout;
    wait::until("the promotion builds the last index", || default_indexes().find("last"));
    first.kill();

    promote().line(&format!("--at {point}")).succeeds();
    assert!(!has_index());
    assert!(default_indexes().contains("own") && !default_indexes().contains("last"));
    standby.kv("--keyspace plain index list").succeeds().says("own");
    standby.kv("feed status").exits(1).says("off");
    assert!(!standby.kv("keyspace list").succeeds().stdout.contains("1h"));
    standby.kv("role list").succeeds().says("indexed").says("expiring");
}

#[test]
#[ignore = "slow"]
fn an_interrupted_reload_keeps_grants_visible_and_revocable() {
    let ((source, backups), standby) = (continuous_source(), small());
    fill(&source);
    back_up(&source, backups.path());
    script(&source, "keyspace create late\n");
    let point = await_restore_point(&source);
    script(&source, "put mistake 1\n");
    await_restore_point(&source);
    follow(&standby, backups.path()).kill();
    script(&standby, "role add app\nrole grant app read late\n");
    script(&standby, "role add other\nrole grant other read late\n");
    let roles = || standby.kv("role list").succeeds().stdout;

    let options =
        format!("--timeout 60 restore --promote --source-lost --allow-wider-access --at {point}");
    let promote = || standby.kv(&options).arg(backups.path());
    let mut first =
        Process::start_with_output(promote().into_command(), &standby.path("first.log"));
    let has_mistake = || standby.client().get("mistake").unwrap().is_some();
    wait::until("the reload has begun", || (!has_mistake()).then_some(()));
    first.kill();
    standby.kv("role revoke other late").succeeds();

    promote().succeeds();
    let roles = roles();
    let granted = Vec::from_iter(roles.lines().filter(|line| line.contains("late")));
    assert!(matches!(granted[..], [line] if line.starts_with("app ")), "{roles}");
}

/// Writes enough keys that a restore of them can be interrupted.
fn fill(cluster: &Cluster) {
    let rows: String = (0..60_000).map(|number| format!("k{number},v\n")).collect();
    cluster.kv("import - --no-header --timeout 60").input(rows).succeeds();
}

/// Kills a restore as soon as it has written one of those keys.
fn interrupt(target: &Cluster, mut restore: Process) {
    let has_key = |number: u32| target.client().get(format!("k{number}")).unwrap().is_some();
    wait::until("the first keys arrive", || (0..3).any(has_key).then_some(()));
    restore.kill();
}

#[test]
#[ignore = "slow"]
fn an_interrupted_restore_that_is_resumed_with_a_newer_backup_has_only_that_one() {
    let (source, target) = (small(), small());
    fill(&source);
    source.kv("sql").arg("CREATE TABLE t (id INTEGER PRIMARY KEY)").succeeds();
    source.kv("backup b").succeeds();
    let restore =
        |options: &str| target.kv("restore --timeout 60").arg(source.path("b")).line(options);
    interrupt(
        &target,
        Process::start_with_output(restore("").into_command(), &target.path("restore.log")),
    );
    target.kv("doctor").exits(1).says("read-only");
    script(&source, "delete k0 k1 k2\nbackup b\n");
    restore("").exits(2).says("--resume");
    target.kv("backup partial.kvb").exits(2).says("--allow-incomplete default");
    target.kv("backup directory --allow-incomplete default").exits(2).says("specify a file");
    target.kv("backup partial.kvb --allow-incomplete default").succeeds();
    target.kv("backup verify partial.kvb").exits(1).says("middle of a restore");
    target.kv("backup verify partial.kvb --allow-incomplete other").exits(1);
    target.kv("backup verify partial.kvb --allow-incomplete default").succeeds();
    restore("--resume").succeeds();
    assert!(export(&target, "") == export(&source, ""));
    target
        .kv("restore partial.kvb --only default --into copy")
        .exits(2)
        .says("middle of a restore");
}

#[test]
fn a_file_with_a_second_backup_behind_the_first_is_rejected() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    script(&source, "put key old\nbackup old.kvb\nput key new\nbackup new.kvb\n");
    let [old, new] = ["old.kvb", "new.kvb"].map(|name| fs::read(source.path(name)).unwrap());
    fs::write(target.path("both.kvb"), [&old[..], &new].concat()).unwrap();
    let says = format!("ends after {} bytes", old.len());
    target.kv("backup verify both.kvb").exits(1).says(&says);
    target.kv("restore both.kvb").exits(2).says(&says);
    target.check_values(&[("key", None)]);
}

#[test]
#[ignore = "slow"]
fn a_restore_resumes_at_a_point_with_other_tables_and_indexes() {
    let (source, backups) = continuous_source();
    // The full backup lacks this keyspace.
    script(&source, "keyspace create shop\n");
    let rows: String = (0..60_000).map(|number| format!("k{number},v\n")).collect();
    source.kv("--keyspace shop import - --no-header --timeout 60").input(rows).succeeds();
    let sql = |text: &str| source.kv("--keyspace shop sql").arg(text).succeeds();
    sql("CREATE TABLE t (a TEXT)");
    script(&source, "use shop\nindex create i --prefix k --field n:text\n");
    let first = await_restore_point(&source);
    sql("ALTER TABLE t ADD COLUMN added TEXT");
    script(&source, "use shop\nindex drop i\nindex create i --prefix k --field n:integer\n");
    let second = await_restore_point(&source);

    for (options, keyspace) in [("", "shop"), ("--only shop --into default", "default")] {
        let target = small();
        let restore = |at| {
            target.kv(&format!("--timeout 60 restore {options} --at {at}")).arg(backups.path())
        };
        let in_keyspace = |line: &str| target.kv(&format!("--keyspace {keyspace} {line}"));
        let mut interrupted =
            Process::start_with_output(restore(first).into_command(), &target.path("first.log"));
        let has_index =
            || String::from_utf8(in_keyspace("index list").output().stdout).unwrap().find("text");
        wait::until("the restore builds the index", has_index);
        interrupted.kill();

        restore(second).arg("--resume").succeeds();
        in_keyspace("index list").succeeds().says("integer");
        in_keyspace("sql").arg("SELECT added FROM t").succeeds();
    }
}

#[test]
#[ignore = "slow"]
fn a_reload_keeps_the_operators_tables_and_none_of_a_later_point() {
    let ((source, backups), target) = (continuous_source(), small());
    // The full backup lacks this keyspace.
    script(&source, "keyspace create shop\nuse shop\nput k v\n");
    script(&target, "keyspace create shop\n");
    let sql = |cluster: &Cluster, keyspace: &str, text: &str| {
        cluster.kv(&format!("--keyspace {keyspace} sql --format csv")).arg(text).succeeds().stdout
    };
    let first = await_restore_point(&source);
    for keyspace in ["default", "shop"] {
        sql(&source, keyspace, "CREATE TABLE later (a TEXT)");
        sql(&target, keyspace, "CREATE TABLE mine (a TEXT)");
    }
    await_restore_point(&source);
    follow(&target, backups.path()).kill();

    let promote = format!("--timeout 60 restore --promote --source-lost --at {first}");
    target.kv(&promote).arg(backups.path()).succeeds();
    for keyspace in ["default", "shop"] {
        let tables = sql(&target, keyspace, "SHOW TABLES");
        assert!(tables.contains("mine") && !tables.contains("later"), "{keyspace}: {tables}");
    }
}

#[test]
#[ignore = "slow"]
fn a_resumed_restore_does_not_replace_an_index_or_table_of_the_operator() {
    let ((source, backups), target) = (continuous_source(), small());
    fill(&source);
    script(
        &source,
        "index create i --prefix k --field n:text\nindex create j --prefix k --field m:text\n",
    );
    let first = await_restore_point(&source);
    script(&source, "put later v\n");
    let second = await_restore_point(&source);
    source.kv("sql").arg("CREATE TABLE t (theirs TEXT)").succeeds();
    let third = await_restore_point(&source);
    target.kv("sql").arg("CREATE TABLE t (mine TEXT)").succeeds();
    let restore = |at| target.kv(&format!("--timeout 60 restore --at {at}")).arg(backups.path());
    let mut interrupted =
        Process::start_with_output(restore(first).into_command(), &target.path("first.log"));
    let indexes = || String::from_utf8(target.kv("index list").output().stdout).unwrap();
    wait::until("the restore builds the index", || indexes().find("n:text"));
    interrupted.kill();
    script(&target, "index drop i\nindex create i --prefix mine --field n:text\n");

    restore(third).arg("--resume").exits(2).says("table 't' in keyspace 'default' differs");
    restore(second).arg("--resume").exits(4).says("index 'i' in keyspace 'default' differs");
    assert!(indexes().contains("mine"));
}

#[test]
#[ignore = "slow"]
fn a_resumed_restore_keeps_the_grants_on_its_keyspace() {
    let ((source, backups), target) = (continuous_source(), small());
    fill(&source);
    back_up(&source, backups.path());
    await_restore_point(&source);
    script(&target, "keyspace create copy\nrole add app\nrole grant app read copy\n");
    let restore =
        || target.kv("--timeout 60 restore --only default --into copy").arg(backups.path());
    let mut first = Process::start_with_output(restore().into_command(), &target.path("first.log"));
    let copy = target.client().keyspace("copy").unwrap();
    wait::until("the first key arrives", || copy.get("k0").unwrap());
    first.kill();

    restore().arg("--resume").succeeds();
    target.kv("role list").succeeds().says("copy");
}

#[test]
#[ignore = "slow"]
fn a_standby_is_promoted_although_its_follower_was_lost_in_the_middle_of_a_file() {
    let backups = tempfile::tempdir().unwrap();
    let options =
        ["--backup-continuous", "--backup-to", backups.path().to_str().unwrap(), "--shards", "2"];
    let (source, standby) = (Cluster::builder(1).options(&options).start(), small());
    await_restore_point(&source);
    let follower = follow(&standby, backups.path());
    let puts: String = (0..60_000).map(|number| format!("put k{number} v\n")).collect();
    source.kv("batch --timeout 60").input(puts).succeeds();
    interrupt(&standby, follower);
    standby.kv("restore --promote --source-lost --timeout 60").succeeds();
    assert!(export(&standby, "") == export(&source, ""));
}

#[test]
fn a_unique_index_of_the_target_stops_a_restore_until_it_is_dropped() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    let file = source.path("all.kvb");
    source.kv("").input("hash set h/1 a 1\nhash set h/2 a 1\n").succeeds();
    source.kv("backup").arg(&file).succeeds();
    target.kv("index create mine --prefix h/ --field a:integer --unique").succeeds();

    target.kv("restore").arg(&file).exits(4).says("'kv index drop'");
    target.kv("index drop mine").succeeds();
    target.kv("restore --resume").arg(&file).succeeds();
    target.kv("keys").succeeds().prints("h/1\nh/2\n");
}
