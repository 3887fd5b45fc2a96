//! The permission to take backups, and the permissions after a restore.

use kv_client::access::Right;
use kv_tests::cluster::Cluster;

use super::{Rig, fails, said, succeeded};

#[test]
fn a_backup_role_saves_everything_and_changes_nothing() {
    let (rig, other) = (Rig::start(1, &[]), Rig::start(1, &[]));
    let token: String = rig.add_user("cron", None);
    let run = |script: &str| rig.script(&format!("export KV_TOKEN={token}; {script}"));
    fails(&mut run("kv backup all.kvb"), "needs the backup permission");
    rig.as_root(
        r#"kv role grant-backup of-cron; kv user add-token cron brief --ttl 1d; kv put key value; kv hash set h a 1
        kv sql "CREATE TABLE t (a TEXT) ON HASH PREFIX 'h'"; kv lease grant 1h
        kv keyspace create loose --eventual; kv --keyspace loose put far away"#,
    );
    rig.as_root("kv user limit cron --requests 5");
    succeeded(&mut run("kv backup all.kvb"));
    rig.as_root("kv user limit cron");
    fails(&mut run("kv restore all.kvb --only default --into copy"), "Nothing was changed");
    for command in [
        "put key other",
        "hash set h a 2",
        "--keyspace loose put far near",
        "role add more",
        "keyspace create more",
    ] {
        fails(&mut run(&format!("kv {command}")), "permission denied");
    }
    other.as_root(&format!("kv restore {}; kv user limit cron", rig.path("all.kvb").display()));
    let all: &str = "kv get key; kv sql 'SELECT a FROM t'; kv --keyspace loose get far; kv user list; kv role list";
    assert_eq!(other.as_root(all), rig.as_root(all));
    assert!(other.as_root(all).contains("brief (expires"));
    succeeded(other.kv(&["backup", "again.kvb"]).env("KV_TOKEN", &token));
    rig.as_root("kv role revoke-backup of-cron");
    fails(&mut run("kv backup late.kvb"), "permission denied");
}

#[test]
fn a_restore_rejects_wider_access_and_names_what_it_does_not_bring_back() {
    let (rig, other, open) = (Rig::start(1, &[]), Rig::start(1, &[]), Cluster::raised(1));
    rig.as_root("kv keyspace create shop; kv put key value; kv user add-token root ci");
    rig.add_user("ann", Some((Right::Read, "shop", "a/")));
    rig.as_root("kv role grant anonymous read default --prefix public/; kv backup all.kvb");
    let file: String = rig.path("all.kvb").display().to_string();

    for options in [&[][..], &["--only", "default"]] {
        let refused = open.kv(&[&["restore", &file], options].concat(), "");
        assert!(
            refused.status.code() == Some(2) && said(&refused).contains("without a login"),
            "{refused:?}"
        );
    }
    open.check_values(&[("key", None)]);
    assert!(open.kv(&["restore", &file, "--allow-wider-access"], "").status.success());

    other.as_root("kv role add of-ann; kv role grant of-ann write default");
    fails(
        &mut other.script(&format!("kv restore {file} --user root")),
        "'of-ann' has write on keyspace 'default'",
    );
    let printed: String = other.as_root(&format!("kv role remove of-ann; kv restore {file}"));
    assert!(
        printed.contains("token 'ci'") && printed.contains("read on prefix 'public/'"),
        "{printed}"
    );

    let printed: String =
        rig.as_root("kv keyspace drop shop --yes; kv restore all.kvb --only shop");
    assert!(
        printed.contains("not restored for role 'of-ann': read on prefix 'a/' in keyspace 'shop'"),
        "{printed}"
    );
}

#[test]
fn a_dry_run_checks_the_permission_that_a_unique_index_needs() {
    let rig = Rig::start(1, &[]);
    let token: String = rig.add_user("ann", Some((Right::Write, "default", "a/")));
    rig.as_root(
        r#"kv hash set a/1 mail x; kv export rows.jsonl; kv delete a/1
        kv sql "CREATE TABLE t (mail TEXT) ON HASH PREFIX 'a'; CREATE UNIQUE INDEX by_mail ON t (mail)""#,
    );
    fails(rig.kv(&["import", "rows.jsonl", "--dry-run"]).env("KV_TOKEN", token), "needs read");
}
