//! The permission to take backups, and the permissions after a restore.

use kv_client::access::Right;
use kv_tests::cluster::Cluster;

use super::{Secured as _, fails, secured};

#[test]
fn a_backup_role_saves_everything_and_changes_nothing() {
    let (cluster, other) = (secured(1, &[]), secured(1, &[]));
    let token: String = cluster.add_user("cron", None);
    let run = |script: &str| cluster.script(&format!("export KV_TOKEN={token}; {script}"));
    fails(run("kv backup all.kvb"), "needs the backup permission");
    cluster.as_root(
        r#"kv role grant-backup of-cron; kv user add-token cron brief --ttl 1d; kv put key value; kv hash set h a 1
        kv sql "CREATE TABLE t (a TEXT) ON HASH PREFIX 'h'"; kv lease grant 1h
        kv keyspace create loose --eventual; kv --keyspace loose put far away"#,
    );
    cluster.as_root("kv user limit cron --requests 5");
    run("kv backup all.kvb").succeeds();
    cluster.as_root("kv user limit cron");
    fails(run("kv restore all.kvb --only default --into copy"), "Nothing was changed");
    for command in [
        "put key other",
        "hash set h a 2",
        "--keyspace loose put far near",
        "role add more",
        "keyspace create more",
    ] {
        fails(run(&format!("kv {command}")), "permission denied");
    }
    other.as_root(&format!("kv restore {}; kv user limit cron", cluster.path("all.kvb").display()));
    let all: &str = "kv get key; kv sql 'SELECT a FROM t'; kv --keyspace loose get far; kv user list; kv role list";
    assert_eq!(other.as_root(all), cluster.as_root(all));
    assert!(other.as_root(all).contains("brief (expires"));
    other.kv("backup again.kvb").env("KV_TOKEN", &token).succeeds();
    cluster.as_root("kv role revoke-backup of-cron");
    fails(run("kv backup late.kvb"), "permission denied");
}

#[test]
fn a_restore_rejects_wider_access_and_names_what_it_does_not_bring_back() {
    let (cluster, other, open) = (secured(1, &[]), secured(1, &[]), Cluster::start(1));
    cluster.as_root("kv keyspace create shop; kv put key value; kv user add-token root ci");
    cluster.add_user("ann", Some((Right::Read, "shop", "a/")));
    cluster.as_root("kv role grant anonymous read default --prefix public/; kv backup all.kvb");
    let file: String = cluster.path("all.kvb").display().to_string();

    for options in ["", "--only default"] {
        open.kv("restore").arg(&file).line(options).exits(2).says("without a login");
    }
    open.check_values(&[("key", None)]);
    open.kv("restore --allow-wider-access").arg(&file).succeeds();

    other.as_root("kv role add of-ann; kv role grant of-ann write default");
    fails(
        other.script(&format!("kv restore {file} --user root")),
        "'of-ann' has write on keyspace 'default'",
    );
    let printed: String = other.as_root(&format!("kv role remove of-ann; kv restore {file}"));
    assert!(
        printed.contains("token 'ci'") && printed.contains("read on prefix 'public/'"),
        "{printed}"
    );

    let printed: String =
        cluster.as_root("kv keyspace drop shop --yes; kv restore all.kvb --only shop");
    assert!(
        printed.contains("not restored for role 'of-ann': read on prefix 'a/' in keyspace 'shop'"),
        "{printed}"
    );
}

#[test]
fn a_dry_run_checks_the_permission_that_a_unique_index_needs() {
    let cluster = secured(1, &[]);
    let token: String = cluster.add_user("ann", Some((Right::Write, "default", "a/")));
    cluster.as_root(
        r#"kv hash set a/1 mail x; kv export rows.jsonl; kv delete a/1
        kv sql "CREATE TABLE t (mail TEXT) ON HASH PREFIX 'a'; CREATE UNIQUE INDEX by_mail ON t (mail)""#,
    );
    fails(cluster.kv("import rows.jsonl --dry-run").env("KV_TOKEN", token), "needs read");
}

#[test]
fn a_restore_lets_nobody_in_whom_the_operator_did_not_expect() {
    let (staging, production) = (secured(1, &[]), secured(1, &[]));
    staging.as_root("kv user add dev --role reader --no-password; kv backup all.kvb");
    let restore = format!("kv restore {} --user root", staging.path("all.kvb").display());
    production.as_root("kv keyspace create payroll; kv put salary 100 --keyspace payroll");
    fails(production.script(&restore), "user 'dev' of the backup could read keyspace 'payroll'");

    staging.as_root("kv user remove dev");
    fails(staging.script(&restore), "user 'dev' was removed after the backup");
    staging.as_root(&format!("{restore} --allow-wider-access"));

    production.as_root("kv keyspace create public");
    production.add_user("guest", Some((Right::Read, "public", "")));
    production.as_root("kv backup own.kvb");
    let into_public = "kv restore own.kvb --only payroll --into public --user root";
    fails(production.script(into_public), "role 'of-guest' has read on keyspace 'public'");

    // Nor a user who is newer than the backup, or who belongs to another cluster.
    production.add_user("late", Some((Right::Read, "public", "")));
    fails(production.script(into_public), "user 'late' could read keys of keyspace 'payroll'");
    let payroll = format!("kv restore {} --only payroll", production.path("own.kvb").display());
    fails(staging.script(&format!("{payroll} --user root")), "user 'dev' could read keys");

    // Nor another person of the same name, or a reader of a later keyspace of the same name.
    staging.as_root("kv user add guest --role reader --no-password");
    production.as_root("kv role grant of-guest read payroll; kv backup later.kvb");
    let payroll = payroll.replace("own.kvb", "later.kvb");
    fails(staging.script(&format!("{payroll} --user root")), "user 'guest' could read keys");
    staging.as_root("kv user remove guest");
    production.as_root("kv keyspace drop payroll --purge; kv keyspace create payroll");
    production.add_user("clerk", Some((Right::Read, "payroll", "")));
    fails(production.script(&format!("{payroll} --user root")), "user 'clerk' could read keys");
    production.as_root("kv user remove guest; kv user add guest --role reader --no-password");
    fails(production.script(&format!("{payroll} --user root")), "user 'guest' could read keys");
    production.as_root("kv put salary 200 --keyspace payroll");

    staging.as_root("kv user remove dev; kv role add job; kv role grant-backup job");
    staging.as_root("kv user add cron --role job --no-password; rm all.kvb; kv backup all.kvb");
    fails(production.script(&restore), "user 'cron' of the backup could read keyspace 'payroll'");
}

#[test]
fn a_full_restore_does_not_let_in_another_user_of_the_same_name() {
    let (source, target) = (secured(1, &[]), secured(1, &[]));
    for cluster in [&source, &target] {
        cluster
            .as_root("kv user add ann --role reader --no-password; kv user add-token ann laptop");
    }
    source.as_root("kv put salary 100; kv backup all.kvb");
    let restore = format!("kv restore {} --user root", source.path("all.kvb").display());
    fails(target.script(&restore), "the earlier user of that name has other credentials");
    target.as_root("kv user remove ann");
    target.script(&restore).succeeds();
}

#[test]
fn only_administrators_can_read_the_saved_users_of_a_standby() {
    let backups = tempfile::tempdir().unwrap();
    let path = backups.path().to_str().unwrap();
    let (source, standby) =
        (secured(1, &["--backup-to", path, "--backup-continuous"]), secured(1, &[]));
    source.as_root("until kv cluster status | grep -q 'newest backup is'; do sleep 0.2; done");
    standby.as_root("kv user add ann --role reader --no-password");
    let token = standby.as_root("kv user add-token ann laptop 2>/dev/null");
    standby.as_root(&format!(
        "kv restore {path} --follow --allow-wider-access >follow.log 2>&1 &
        until grep -q 'standby is at' follow.log; do kill -0 $!; sleep 0.2; done
        kill $!; kv get headers --keyspace kv.restore >/dev/null"
    ));
    for command in ["get headers", "scan", "keys"] {
        let run =
            standby.kv(&format!("--keyspace kv.restore {command}")).env("KV_TOKEN", token.trim());
        fails(run, "permission denied");
    }
}
