//! Commands that must keep their word: about drops, files and imports.

use std::fs;
use std::process::{Command, Stdio};

use kv_tests::cluster::Cluster;
use kv_tests::{build, wait};

use super::{kv, log};
use crate::observed::has;

#[test]
fn dropped_keyspace_comes_back_until_it_is_purged_or_its_retention_ends() {
    let cluster = Cluster::raised(1);
    for kind in ["", " --eventual"] {
        let script = format!(
            "keyspace create a{kind}\nuse a\nsets add k x y\nkeyspace drop a\nkeyspace create a\n"
        );
        kv(&cluster, "--stop-on-error", &script, 0);
        assert_eq!(kv(&cluster, "--keyspace a count", "", 0), "0\n");
        assert!(kv(&cluster, "keyspace undrop a", "", 2).contains("exists already"));
        kv(&cluster, "keyspace undrop a --as b", "", 0);
        assert_eq!(kv(&cluster, "--keyspace b sets members k", "", 0), "x\ny\n");
        kv(
            &cluster,
            "--stop-on-error",
            "keyspace drop a\nkeyspace drop a --purge\nkeyspace drop b --purge\n",
            0,
        );
        for name in ["a", "b"] {
            kv(&cluster, &format!("keyspace undrop {name}"), "", 2);
        }
    }
    kv(&cluster, "keyspace create brief --retention 1s", "", 0);
    let open = cluster.client().keyspace("brief").unwrap();
    kv(&cluster, "keyspace drop brief", "", 0);
    assert!(open.put("k", "v").is_err() && !kv(&cluster, "keyspace list", "", 0).contains("brief"));
    wait::until("the end of the retention", || {
        log(&cluster, 0).find("keyspace 'brief' is dropped permanently")
    });
    kv(&cluster, "keyspace undrop brief", "", 2);
    assert!(
        ["keyspace 'a' is dropped;", "was restored as 'b'"]
            .iter()
            .all(|it| log(&cluster, 0).contains(it))
    );
    kv(&cluster, "keyspace create ..", "", 2);
}

#[test]
fn import_finds_conflicts_of_types_before_it_stores_anything() {
    let cluster = Cluster::raised(1);
    kv(&cluster, "--stop-on-error", "SET text 1\nkv keyspace create e --eventual\n", 0);
    for (keyspace, lines) in
        [("default", "z,1,set,\nz,2,hash,f"), ("default", "text,1,set,"), ("e", "z,1,list,0")]
    {
        for option in ["", " --dry-run"] {
            let file = format!("key,value,type,field\nok,1,,\n{lines}\n");
            assert!(
                kv(&cluster, &format!("--keyspace {keyspace} import -{option}"), &file, 2)
                    .contains("record ")
            );
        }
        kv(&cluster, &format!("--keyspace {keyspace} get ok"), "", 1);
    }
    let scan = r#"{"expires_at_ms":9000000000000,"key":"s","type":"string","value":"1","version":"7"}
                  {"at":"9","count":1,"done":true}"#;
    kv(&cluster, "import -", scan, 0);
    assert!(kv(&cluster, "export --prefix s", "", 0).contains("2255-03-14"));
    assert!(kv(&cluster, "import -", "", 0).contains("warning: standard input has no records"));
    assert!(kv(&cluster, "import x\x1b[31m\ny", "", 2).contains(r"$'x\x1b[31m\ny'"));
    assert!(
        kv(&cluster, &format!("export {}", cluster.path("t.tsv").display()), "", 0)
            .contains("writing JSON lines")
    );
    assert!(kv(&cluster, "put k v --ttl 5M", "", 0).contains("means months"));
    assert!(kv(&cluster, "", "put k v --ttl 1y\nttl k\n", 0).contains("365days "));
}

#[test]
fn backup_goes_through_pipes() {
    let (from, to) = (Cluster::raised(1), Cluster::raised(1));
    kv(&from, "put k v", "", 0);
    let mut backup = build::kv()
        .args(["--endpoints", &from.endpoints(), "backup", "-"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let restore = build::kv()
        .args(["--endpoints", &to.endpoints(), "restore", "-"])
        .stdin(backup.stdout.take().unwrap())
        .output();
    assert!(backup.wait().unwrap().success(), "{restore:?}");
    to.check_values(&[("k", Some("v"))]);
}

#[test]
fn file_is_complete_and_durable_or_absent_and_replaces_none_that_came_meanwhile() {
    if !has("strace") {
        return;
    }
    let cluster = Cluster::raised(1);
    let traced = |injection: &str, line: &str| {
        let mut command = Command::new("strace");
        command.args(["-f", "-o", "/dev/null", "-e", injection]).arg(build::kv().get_program());
        command
            .args(["--endpoints", &cluster.endpoints()])
            .args(line.split(' '))
            .current_dir(cluster.path(""));
        command.stderr(Stdio::null()).spawn().unwrap()
    };
    let code = traced("inject=fsync:error=EIO:when=2", "backup one.kvb").wait().unwrap().code();
    assert_eq!((code, cluster.path("one.kvb").exists()), (Some(2), false));
    let mut export = traced("inject=fsync:delay_exit=2000000:when=1", "export f.csv");
    let is_partial =
        |entry: fs::DirEntry| entry.path().extension().is_some_and(|it| it == "partial");
    wait::until("the export", || {
        fs::read_dir(cluster.path("")).ok()?.flatten().any(is_partial).then_some(())
    });
    fs::write(cluster.path("f.csv"), "mine").unwrap();
    assert_eq!(
        (export.wait().unwrap().code(), fs::read(cluster.path("f.csv")).unwrap()),
        (Some(2), b"mine".into())
    );
}
