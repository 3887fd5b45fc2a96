//! Commands that must keep their word: about drops, files and imports.

use std::fs;
use std::process::{Command, Stdio};

use kv_tests::cluster::Cluster;
use kv_tests::process::{Process, wrapped};
use kv_tests::wait;

use super::log;

#[test]
fn dropped_keyspace_comes_back_until_it_is_purged_or_its_retention_ends() {
    let cluster = Cluster::start(1);
    for kind in ["", " --eventual"] {
        let script = format!(
            "keyspace create a{kind}\nuse a\nsets add k x y\nkeyspace drop a\nkeyspace create a\n"
        );
        cluster.kv("--stop-on-error").input(&script).succeeds();
        assert_eq!(cluster.kv("--keyspace a count").succeeds().all(), "0\n");
        cluster.kv("keyspace undrop a").exits(2).says("exists already");
        cluster.kv("keyspace undrop a --as b").succeeds();
        assert_eq!(cluster.kv("--keyspace b sets members k").succeeds().all(), "x\ny\n");
        cluster
            .kv("--stop-on-error")
            .input("keyspace drop a\nkeyspace drop a --purge\nkeyspace drop b --purge\n")
            .succeeds();
        for name in ["a", "b"] {
            cluster.kv(&format!("keyspace undrop {name}")).exits(2);
        }
    }
    cluster.kv("keyspace create brief --retention 1s").succeeds();
    let open = cluster.client().keyspace("brief").unwrap();
    cluster.kv("keyspace drop brief").succeeds();
    assert!(open.put("k", "v").is_err());
    assert!(!cluster.kv("keyspace list").succeeds().all().contains("brief"));
    wait::until("the end of the retention", || {
        log(&cluster, 0).find("keyspace 'brief' is dropped permanently")
    });
    cluster.kv("keyspace undrop brief").exits(2);
    assert!(
        ["keyspace 'a' is dropped;", "was restored as 'b'"]
            .iter()
            .all(|it| log(&cluster, 0).contains(it))
    );
    cluster.kv("keyspace create ..").exits(2);
}

#[test]
fn import_finds_conflicts_of_types_before_it_stores_anything() {
    let cluster = Cluster::start(1);
    cluster.kv("--stop-on-error").input("SET text 1\nkv keyspace create e --eventual\n").succeeds();
    for (keyspace, lines) in
        [("default", "z,1,set,\nz,2,hash,f"), ("default", "text,1,set,"), ("e", "z,1,list,0")]
    {
        for option in ["", " --dry-run"] {
            let file = format!("key,value,type,field\nok,1,,\n{lines}\n");
            cluster
                .kv(&format!("--keyspace {keyspace} import -{option}"))
                .input(&file)
                .exits(2)
                .says("record ");
        }
        cluster.kv(&format!("--keyspace {keyspace} get ok")).exits(1);
    }
    let scan = r#"{"expires_at_ms":9000000000000,"key":"s","type":"string","value":"1","version":"7"}
                  {"at":"9","count":1,"done":true}"#;
    cluster.kv("import -").input(scan).succeeds();
    cluster.kv("export --prefix s").succeeds().says("2255-03-14");
    cluster.kv("import -").succeeds().says("warning: standard input has no records");
    cluster.kv("import").arg("x\x1b[31m\ny").exits(2).says(r"$'x\x1b[31m\ny'");
    cluster.kv("export t.tsv").succeeds().says("writing JSON lines");
    cluster.kv("put k v --ttl 5M").succeeds().says("means months");
    cluster.kv("").input("put k v --ttl 1y\nttl k\n").succeeds().says("365days ");
}

#[test]
fn backup_goes_through_pipes() {
    let (from, to) = (Cluster::start(1), Cluster::start(1));
    from.kv("put k v").succeeds();
    let mut backup = from.kv("backup -").into_command().stdout(Stdio::piped()).spawn().unwrap();
    let restore = to.kv("restore -").into_command().stdin(backup.stdout.take().unwrap()).output();
    assert!(backup.wait().unwrap().success(), "{restore:?}");
    to.check_values(&[("k", Some("v"))]);
}

#[test]
#[ignore = "needs strace"]
fn file_is_complete_and_durable_or_absent_and_replaces_none_that_came_meanwhile() {
    let cluster = Cluster::builder(1).on_disk().start();
    let traced = |injection: &str, line: &str| {
        let mut strace = Command::new("strace");
        strace.args(["-D", "-f", "-o", "/dev/null", "-e", injection]);
        Process::start(wrapped(strace, &cluster.kv(line).into_command()), &cluster.path("kv.log"))
    };
    let code = traced("inject=fsync:error=EIO:when=2", "backup one.kvb").wait().code();
    assert_eq!((code, cluster.path("one.kvb").exists()), (Some(2), false));
    let mut export = traced("inject=fsync:signal=STOP:when=1", "export f.csv");
    let is_partial =
        |entry: fs::DirEntry| entry.path().extension().is_some_and(|it| it == "partial");
    wait::until("the export", || {
        fs::read_dir(cluster.path("")).ok()?.flatten().any(is_partial).then_some(())
    });
    fs::write(cluster.path("f.csv"), "mine").unwrap();
    // The export may not have stopped yet, so one signal is not enough.
    let status = wait::until("the end of the export", || {
        export.send_signal("CONT");
        export.child().try_wait().unwrap()
    });
    assert_eq!(status.code(), Some(2));
    assert_eq!(fs::read(cluster.path("f.csv")).unwrap(), b"mine");
}
