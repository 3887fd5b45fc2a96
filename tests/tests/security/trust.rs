//! Wildcards, expiry, revocation by CA, and the separate certificate for clients.

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::run::{Printed, Run};
use kv_tests::{ports, wait};

use super::certificates::ISSUE;
use super::{PASSWORD, Secured as _, fails, secured, times_out, with_tls};

/// Runs a script in which `make DIR NAME EXTENSIONS [SIGNER]` writes a directory for `--tls`.
fn with_openssl(cluster: &Cluster, script: &str) -> Run {
    const MAKE: &str = r#"make() {
        mkdir -p $1; cp ${4:-certs/ca}.crt $1/ca.crt
        openssl ecparam -genkey -name ${curve:-prime256v1} -out $1/tls.key; issue $1 $2 ${4:-certs/ca} "$3"
    }"#;
    cluster.script(&format!("{ISSUE}{MAKE}\n{script}"))
}

/// A Redis subscriber that has logged in with the certificate in a directory.
fn subscriber(cluster: &Cluster, directory: &str) -> Process {
    let script: String = format!(
        "exec openssl s_client -quiet -connect 127.0.0.1:{} -cert {directory}/tls.crt -key {directory}/tls.key \
         <<<'SUBSCRIBE news'",
        cluster.ports(0).redis
    );
    let process = Process::start_with_output(
        cluster.script(&script).into_command(),
        &cluster.path(&format!("{directory}/log")),
    );
    wait::until("the subscription", || process.log().contains("news").then_some(()));
    process
}

/// Issues certificates that expire in fifteen seconds.
fn issue_briefly(cluster: &Cluster, words: &str) {
    cluster.script(&format!("faketime -f -86385 kv-node tls issue {words} --days 1")).succeeds();
}

#[test]
#[ignore = "needs openssl"]
fn a_wildcard_is_no_node_unless_the_nodes_use_one() {
    let mut cluster = Cluster::builder(2).prepare();
    cluster.issue("init node");
    with_openssl(
        &cluster,
        r#"make exact n ${node/kv-node/kv.corp.test}; make wild w "${node/kv-node/*.corp.test}""#,
    )
    .succeeds();
    let restart = |cluster: &mut Cluster, at: usize, directory: &str, options: &[&str]| {
        let mut command = cluster.command(at);
        command
            .arg("--tls")
            .arg(cluster.path(directory))
            .args(["--tls-node-name", "kv.corp.test"])
            .args(options);
        cluster.start_with(at, command);
    };
    let add_role = |cluster: &Cluster, role: &str, directory: &str| {
        cluster.kv(&format!("role add {role} --tls {directory} --tls-node-name kv.corp.test"))
    };
    let until_added = |cluster: &Cluster, role: &str, directory: &str| {
        wait::until("the cluster serves", || {
            let output = add_role(cluster, role, directory).output();
            (output.status.success() || Printed::from(&output).all().contains("exists"))
                .then_some(())
        })
    };
    (0..2).for_each(|at| restart(&mut cluster, at, "exact", &[]));
    until_added(&cluster, "first", "exact");
    fails(add_role(&cluster, "second", "wild"), "not logged in");

    (0..2).for_each(|at| cluster.kill(at));
    restart(&mut cluster, 0, "wild", &[]);
    restart(&mut cluster, 1, "exact", &["--tls-allow-wildcard"]);
    until_added(&cluster, "third", "wild");
    cluster.logged("any wildcard certificate");
}

#[test]
#[ignore = "needs faketime and openssl"]
fn open_connections_end_when_their_certificate_expires_or_its_ca_is_removed() {
    kv_tests::require("openssl");
    let mut cluster = secured(1, &[]);
    cluster
        .script(
            "kv-node tls init node --user root --dir old
        cat old/ca.crt >>certs/node/ca.crt; cp certs/ca.crt old/node",
        )
        .succeeds();
    cluster.logged("new certificates");
    let former_node = cluster.client_with(cluster.with_certificate("old/node"));
    former_node.access().unwrap();
    let mut foreign = subscriber(&cluster, "old/root.user");
    issue_briefly(&cluster, "--user root");
    let mut expiring = subscriber(&cluster, "certs/root.user");
    expiring.wait();
    assert!(foreign.child().try_wait().unwrap().is_none());
    cluster.script("cp certs/ca.crt certs/node").succeeds();
    foreign.wait();
    wait::until("the cause of the refusal", || {
        let error =
            former_node.with_deadline(std::time::Duration::from_secs(1)).access().unwrap_err();
        error.to_string().contains("untrusted CA").then_some(())
    });
}

#[test]
#[ignore = "needs faketime"]
fn an_expired_node_says_so_and_is_alive_but_not_ready_until_it_is_renewed() {
    let mut cluster = secured(1, &[]);
    let health: String =
        format!("kv-node health --admin 127.0.0.1:{} --tls certs/node", cluster.ports(0).admin);
    cluster.script("cp -r certs/node lasting; rm -r certs/node").succeeds();
    issue_briefly(&cluster, "node");
    cluster.logged("expires within 1 day");
    cluster.logged("has expired; the node is not ready");
    fails(cluster.script(&health), "certificate\":false");
    cluster.script(&format!("{health} --live")).succeeds();
    times_out(&cluster, "doctor --tls lasting", "has expired; renew it");
    cluster.script("cp lasting/* certs/node").succeeds();
    wait::until("the node is ready", || {
        cluster.script(&health).output().status.success().then_some(())
    });
}

#[test]
#[ignore = "needs openssl"]
fn an_unrelated_ca_does_not_hide_the_expiry_of_the_issuer() {
    let mut cluster = with_tls(1, &[]).prepare();
    with_openssl(&cluster,
        "openssl req -x509 -newkey ed25519 -nodes -days 2 -subj /CN=brief -keyout brief.key -out brief.crt
        make certs/node n $node brief; cat brief.crt >>certs/ca.crt; cp certs/ca.crt certs/node").succeeds();
    cluster.restart(0);
    cluster.close();
    fails(cluster.script("kv doctor --tls certs/node"), "expires in less than 2 days");
}

fn start_with_public_certificate(cluster: &mut Cluster, directory: &str) {
    for at in 0..cluster.size() {
        let mut command = cluster.command(at);
        command.arg("--tls-public-cert").arg(cluster.path(directory).join("tls.crt"));
        command.arg("--tls-public-key").arg(cluster.path(directory).join("tls.key"));
        cluster.start_with(at, command);
    }
}

#[test]
fn clients_get_the_public_certificate_and_nodes_their_own() {
    let mut cluster = with_tls(2, &[]).prepare();
    cluster.issue("init web --dir public");
    start_with_public_certificate(&mut cluster, "public/web");
    cluster.close();
    cluster.as_root("kv put key value --tls-ca public/ca.crt --tls-node-name localhost");
}

#[test]
#[ignore = "needs curl, faketime, openssl and redis-cli"]
fn clients_get_a_public_server_only_certificate_which_is_renewed() {
    let mut cluster = with_tls(2, &[]).prepare();
    let issue = |cluster: &Cluster, ca: &str| {
        let extensions: &str = r"'subjectAltName=DNS:localhost\nextendedKeyUsage=serverAuth'";
        with_openssl(
            cluster,
            &format!("kv-node tls init unused --dir {ca}; make web web {extensions} {ca}/ca"),
        )
        .succeeds()
        .all()
    };
    issue(&cluster, "first");
    start_with_public_certificate(&mut cluster, "web");
    cluster.close();
    let (redis, http, admin) =
        (cluster.ports(0).redis, cluster.ports(0).http, cluster.ports(0).admin);
    let clients: String = format!(
        "kv put key value --tls-ca web/ca.crt --tls-node-name localhost >/dev/null
        curl -fsS --cacert web/ca.crt https://localhost:{admin}/livez >/dev/null
        curl -fsS --cacert certs/ca.crt --noproxy '*' --resolve kv-node:{admin}:127.0.0.1 \
            https://kv-node:{admin}/livez >/dev/null
        REDISCLI_AUTH={PASSWORD} redis-cli --tls --cacert web/ca.crt -p {redis} --user root get key
        curl -fsS --cacert web/ca.crt -u root:{PASSWORD} https://localhost:{http}/v1/keys/key?raw"
    );
    assert_eq!(cluster.as_root(&clients), "value\nvalue");
    cluster
        .script("faketime -f +3d kv-node tls issue early --dir first; cp first/early/tls.* web")
        .succeeds();
    cluster.logged("not valid yet");
    issue(&cluster, "second");
    cluster.logged("a new public certificate");
    assert_eq!(cluster.as_root(&clients), "value\nvalue");
}

#[test]
#[ignore = "needs openssl"]
fn unusable_certificates_are_explained() {
    let cluster = secured(1, &[]);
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
        fails(with_openssl(&cluster, &format!("{script}; {check}")), cause);
    }
    fails(
        with_openssl(
            &cluster,
            "make two root/CN=ann extendedKeyUsage=clientAuth; kv get key --tls two",
        ),
        "several common names",
    );
}

#[test]
#[ignore = "needs curl and redis-cli"]
fn a_node_that_has_not_joined_turns_clients_away() {
    let (mut cluster, nobody) = (with_tls(1, &[]).prepare(), ports::free(1)[0]);
    let (redis, http) = (cluster.ports(0).redis, cluster.ports(0).http);
    let mut command = cluster.waiting_command(0);
    command.args(["--join", &format!("127.0.0.1:{nobody}")]);
    cluster.start_with(0, command);
    cluster.logged("listens on");
    let printed: String = cluster
        .script(&format!(
            "curl -sSi -m 30 --cacert certs/ca.crt https://localhost:{http}/v1/keys/a
        timeout 30 redis-cli --tls --cacert certs/ca.crt -p {redis} ping"
        ))
        .succeeds()
        .all();
    assert!(printed.starts_with("HTTP/1.1 503") && printed.contains("CLUSTERDOWN"), "{printed}");
}
