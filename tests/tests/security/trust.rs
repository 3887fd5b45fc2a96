//! Wildcards, expiry, revocation by CA, and the separate certificate for clients.

use std::process::Command;

use kv_tests::process::Process;
use kv_tests::{ports, wait};

use super::certificates::{ISSUE, has_openssl};
use super::{PASSWORD, Rig, fails, said, succeeded};
use crate::observed::has;

/// Runs a script in which `make DIR NAME EXTENSIONS [SIGNER]` writes a directory for `--tls`.
fn with_openssl(rig: &Rig, script: &str) -> Command {
    const MAKE: &str = r#"make() {
        mkdir -p $1; cp ${4:-certs/ca}.crt $1/ca.crt
        openssl ecparam -genkey -name ${curve:-prime256v1} -out $1/tls.key; issue $1 $2 ${4:-certs/ca} "$3"
    }"#;
    rig.script(&format!("{ISSUE}{MAKE}\n{script}"))
}

/// A Redis subscriber that has logged in with the certificate in a directory.
fn subscriber(rig: &Rig, directory: &str) -> Process {
    let script: String = format!(
        "exec openssl s_client -quiet -connect 127.0.0.1:{} -cert {directory}/tls.crt -key {directory}/tls.key \
         <<<'SUBSCRIBE news'",
        rig.doors.redis[0]
    );
    let process =
        Process::start_with_output(rig.script(&script), &rig.path(&format!("{directory}/log")));
    wait::until("the subscription", || process.log().contains("news").then_some(()));
    process
}

/// Issues certificates that expire in fifteen seconds.
fn issue_briefly(rig: &Rig, words: &str) {
    succeeded(&mut rig.script(&format!("faketime -f -86385 kv-node tls issue {words} --days 1")));
}

#[test]
fn a_wildcard_is_no_node_unless_the_nodes_use_one() {
    if !has_openssl() {
        return;
    }
    let mut rig = Rig::prepare(2);
    succeeded(&mut with_openssl(
        &rig,
        r#"make exact n ${node/kv-node/kv.corp.test}; make wild w "${node/kv-node/*.corp.test}""#,
    ));
    let restart = |rig: &mut Rig, at: usize, directory: &str, options: &[&str]| {
        let mut command: Command = rig.doors.command(at);
        command
            .arg("--tls")
            .arg(rig.path(directory))
            .args(["--tls-node-name", "kv.corp.test"])
            .args(options);
        rig.doors.cluster.start_with(at, command);
    };
    let add_role = |rig: &Rig, role: &str, directory: &str| {
        rig.kv(&["role", "add", role, "--tls", directory, "--tls-node-name", "kv.corp.test"])
    };
    let until_added = |rig: &Rig, role: &str, directory: &str| {
        wait::until("the cluster serves", || {
            let output = add_role(rig, role, directory).output().unwrap();
            (output.status.success() || said(&output).contains("exists")).then_some(())
        })
    };
    (0..2).for_each(|at| restart(&mut rig, at, "exact", &[]));
    until_added(&rig, "first", "exact");
    fails(&mut add_role(&rig, "second", "wild"), "not logged in");

    (0..2).for_each(|at| rig.doors.cluster.kill(at));
    restart(&mut rig, 0, "wild", &[]);
    restart(&mut rig, 1, "exact", &["--tls-allow-wildcard"]);
    until_added(&rig, "third", "wild");
    rig.logged("any wildcard certificate");
}

#[test]
fn open_connections_end_when_their_certificate_expires_or_its_ca_is_removed() {
    if !(has_openssl() && has("faketime")) {
        return;
    }
    let mut rig = Rig::start(1, &[]);
    succeeded(&mut rig.script(
        "kv-node tls init node --user root --dir old
        cat old/ca.crt >>certs/node/ca.crt; cp certs/ca.crt old/node",
    ));
    rig.logged("new certificates");
    let former_node = rig.doors.cluster.client_with(rig.with_certificate("old/node"));
    former_node.access().unwrap();
    issue_briefly(&rig, "--user root");
    let [mut expiring, mut foreign] =
        ["certs/root.user", "old/root.user"].map(|directory| subscriber(&rig, directory));
    expiring.wait();
    assert!(foreign.child().try_wait().unwrap().is_none());
    succeeded(&mut rig.script("cp certs/ca.crt certs/node"));
    foreign.wait();
    let error = former_node.with_deadline(std::time::Duration::from_secs(3)).access().unwrap_err();
    assert!(error.to_string().contains("untrusted CA"), "{error}");
}

#[test]
fn an_expired_node_says_so_and_is_alive_but_not_ready_until_it_is_renewed() {
    if !has("faketime") {
        return;
    }
    let mut rig = Rig::start(1, &[]);
    let health: String =
        format!("kv-node health --admin 127.0.0.1:{} --tls certs/node", rig.doors.admin[0]);
    succeeded(&mut rig.script("cp -r certs/node lasting; rm -r certs/node"));
    issue_briefly(&rig, "node");
    rig.logged("expires within 1 day");
    rig.logged("has expired; the node is not ready");
    fails(&mut rig.script(&health), "certificate\":false");
    succeeded(&mut rig.script(&format!("{health} --live")));
    fails(&mut rig.script("kv doctor --timeout 2 --tls lasting"), "has expired; renew it");
    succeeded(&mut rig.script("cp lasting/* certs/node"));
    wait::until("the node is ready", || {
        rig.script(&health).output().unwrap().status.success().then_some(())
    });
}

#[test]
fn an_unrelated_ca_does_not_hide_the_expiry_of_the_issuer() {
    if !has_openssl() {
        return;
    }
    let mut rig = Rig::prepare(1);
    succeeded(&mut with_openssl(&rig,
        "openssl req -x509 -newkey ed25519 -nodes -days 2 -subj /CN=brief -keyout brief.key -out brief.crt
        make certs/node n $node brief; cat brief.crt >>certs/ca.crt; cp certs/ca.crt certs/node"));
    rig.doors.cluster.start_with(0, rig.command(0, &[]));
    rig.close();
    fails(&mut rig.script("kv doctor --tls certs/node"), "expires in less than 2 days");
}

#[test]
fn clients_get_a_public_server_only_certificate_which_is_renewed() {
    if !(has_openssl() && has("curl") && has("faketime") && has("redis-cli")) {
        return;
    }
    let mut rig = Rig::prepare(2);
    let issue = |rig: &Rig, ca: &str| {
        let extensions: &str = r"'subjectAltName=DNS:localhost\nextendedKeyUsage=serverAuth'";
        succeeded(&mut with_openssl(
            rig,
            &format!("kv-node tls init unused --dir {ca}; make web web {extensions} {ca}/ca"),
        ))
    };
    issue(&rig, "first");
    let [cert, key] =
        ["web/tls.crt", "web/tls.key"].map(|name| rig.path(name).display().to_string());
    (0..2).for_each(|at| {
        rig.doors.cluster.start_with(
            at,
            rig.command(at, &["--tls-public-cert", &cert, "--tls-public-key", &key]),
        )
    });
    rig.close();
    let (redis, http, admin) = (rig.doors.redis[0], rig.doors.http[0], rig.doors.admin[0]);
    let clients: String = format!(
        "kv put key value --tls-ca web/ca.crt --tls-node-name localhost >/dev/null
        curl -fsS --cacert web/ca.crt https://localhost:{admin}/livez >/dev/null
        curl -fsS --cacert certs/ca.crt --noproxy '*' --resolve kv-node:{admin}:127.0.0.1 \
            https://kv-node:{admin}/livez >/dev/null
        REDISCLI_AUTH={PASSWORD} redis-cli --tls --cacert web/ca.crt -p {redis} --user root get key
        curl -fsS --cacert web/ca.crt -u root:{PASSWORD} https://localhost:{http}/v1/keys/key?raw"
    );
    assert_eq!(rig.as_root(&clients), "value\nvalue");
    succeeded(
        &mut rig.script(
            "faketime -f +3d kv-node tls issue early --dir first; cp first/early/tls.* web",
        ),
    );
    rig.logged("not valid yet");
    issue(&rig, "second");
    rig.logged("a new public certificate");
    assert_eq!(rig.as_root(&clients), "value\nvalue");
}

#[test]
fn unusable_certificates_are_explained() {
    if !has_openssl() {
        return;
    }
    let rig = Rig::start(1, &[]);
    for (script, cause) in [
        ("curve=secp521r1 make bad n $node", "unsupported key"),
        (
            "make bad n $node; openssl ec -in bad/tls.key -no_public -out key; mv key bad/tls.key",
            "public part",
        ),
        ("make bad n $node; cp certs/node/tls.key bad", "does not match"),
        ("cp certs/ca.crt bad/tls.crt; cp certs/ca.key bad/tls.key", "this is a CA certificate"),
        (
            "openssl ecparam -genkey -name secp521r1 -out big.key
            openssl req -x509 -key big.key -subj /CN=big -out big.crt; make bad n $node big",
            "the CA must use",
        ),
    ] {
        let check: &str = "kv-node config check --data-dir unused --listen 127.0.0.1:1 --tls bad";
        fails(&mut with_openssl(&rig, &format!("{script}; {check}")), cause);
    }
    fails(
        &mut with_openssl(
            &rig,
            "make two root/CN=ann extendedKeyUsage=clientAuth; kv get key --tls two",
        ),
        "several common names",
    );
}

#[test]
fn a_node_that_has_not_joined_turns_clients_away() {
    if !(has("curl") && has("redis-cli")) {
        return;
    }
    let (rig, nobody) = (Rig::prepare(1), ports::free(1)[0]);
    let (redis, http) = (rig.doors.redis[0], rig.doors.http[0]);
    let start: String = format!(
        "exec kv-node start --join 127.0.0.1:{nobody} --listen $KV_ENDPOINTS --data-dir data --disk-reserve 64 \
         --tls certs/node --redis 127.0.0.1:{redis} --http 127.0.0.1:{http}"
    );
    let node = Process::start(rig.script(&start), &rig.path("log"));
    wait::until("the node listens", || node.log().contains("listens on").then_some(()));
    let printed: String = succeeded(&mut rig.script(&format!(
        "curl -sSi -m 30 --cacert certs/ca.crt https://localhost:{http}/v1/keys/a
        timeout 30 redis-cli --tls --cacert certs/ca.crt -p {redis} ping"
    )));
    assert!(printed.starts_with("HTTP/1.1 503") && printed.contains("CLUSTERDOWN"), "{printed}");
}
