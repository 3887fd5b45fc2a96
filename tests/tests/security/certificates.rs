//! Certificates of other makers, wrong ones, and the clients of other makers.

use std::fs;

use kv_client::access::{AccessChange, Right};
use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::{ports, require, wait};
use serde_json::json;

use super::{PASSWORD, Secured as _, fails, secured, times_out};
use crate::observed::get;

/// Defines `issue DIR NAME SIGNER EXTENSIONS [DAYS]`, which certifies the key in a directory.
pub(super) const ISSUE: &str = r#"
    issue() {
        openssl req -new -key $1/tls.key -subj /CN=$2 |
            openssl x509 -req -CA $3.crt -CAkey $3.key -days ${5:-30} -extfile <(printf "$4") -out $1/tls.crt
    }
    node='subjectAltName=DNS:kv-node,DNS:localhost\nextendedKeyUsage=serverAuth,clientAuth'
"#;

#[test]
#[ignore = "needs openssl"]
fn files_of_another_authority_work_as_they_are() {
    let mut cluster = Cluster::builder(3).prepare();
    let script: &str = r#"
        mkdir -p certs/node middle 0 1 2
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=root -keyout root.key -out certs/ca.crt
        cp certs/ca.crt root.crt
        openssl genrsa -out middle/tls.key; issue middle middle root 'basicConstraints=critical,CA:TRUE'
        openssl genrsa -traditional -out 0/tls.key
        openssl ecparam -genkey -name secp384r1 -out 1/tls.key
        openssl genpkey -algorithm ed25519 -out 2/tls.key
        grep -q 'BEGIN RSA PRIV' 0/tls.key; grep -q 'BEGIN EC PRIV' 1/tls.key; grep -q 'BEGIN PRIV' 2/tls.key
        for at in 0 1 2; do
            issue $at n$at middle/tls $node; cat middle/tls.crt >>$at/tls.crt; cp root.crt $at/ca.crt
        done
        sed -i 's/$/\r/' 1/*; sed -i '1s/^/\xef\xbb\xbf/' 2/*; cp 1/* certs/node
    "#;

    cluster.shell(&format!("{ISSUE}{script}")).succeeds();
    for at in 0..3 {
        let mut command = cluster.command(at);
        command.arg("--tls").arg(cluster.path(&at.to_string()));
        cluster.start_with(at, command);
    }
    cluster.close();
    cluster.root().put("key", "value").unwrap();
}

/// The name and number of each port other than the native one.
fn frontends(cluster: &Cluster) -> [(&'static str, u16); 3] {
    let ports = cluster.ports(0);
    [("redis", ports.redis), ("http", ports.http), ("admin", ports.admin)]
}

#[test]
fn wrong_certificates_and_plain_text_are_refused_with_the_cause_on_both_sides() {
    let mut cluster = secured(1, &[]);
    cluster.kv_env.clear();
    cluster.issue("issue --user root");
    cluster.issue("init node --user root --dir foreign");
    cluster
        .shell("cp certs/ca.crt foreign/root.user; kv put key value --tls certs/root.user")
        .succeeds();
    for (options, told, noted) in [
        (
            "--tls foreign/root.user",
            "our certificate is from an untrusted CA",
            "peer's certificate is from an untrusted CA",
        ),
        (
            "--tls-ca foreign/ca.crt",
            "peer's certificate is from an untrusted CA",
            "our certificate is from an untrusted CA",
        ),
        (
            "--tls certs/root.user --tls-node-name other",
            "not a node certificate",
            "did not find the expected name",
        ),
        ("", "accepts only TLS", "accepts only TLS"),
    ] {
        times_out(&cluster, &format!("get key {options}"), told);
        assert_eq!(cluster.audited("connection_refused", noted)["port"], "main");
    }
    fails(cluster.kv("get key --tls certs/node"), "does not grant access to keys");
    for (name, port) in frontends(&cluster) {
        let plain = format!(
            "exec 3<>/dev/tcp/127.0.0.1/{port}; printf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3"
        );
        cluster.shell(&plain).succeeds().says("accepts only TLS");
        cluster.audited("connection_refused", &format!("\"port\":\"{name}\""));
    }
}

#[test]
#[ignore = "needs curl, faketime and openssl"]
fn expired_certificates_old_versions_and_impostors_are_refused_with_the_cause_on_both_sides() {
    let mut cluster = secured(1, &[]);
    cluster.kv_env.clear();
    cluster.issue("issue --user root");
    let (address, run) = (cluster.address(0), |script: &str| cluster.shell(script));
    run("cp -r certs old; faketime -f -3d kv-node tls issue node --user root --days 1 --dir old")
        .succeeds();
    times_out(&cluster, "get key --tls old/root.user", "certificate has expired");
    assert_eq!(cluster.audited("connection_refused", "expired")["port"], "main");
    for (_, port) in frontends(&cluster) {
        let client =
            format!("openssl s_client -connect 127.0.0.1:{port} -CAfile certs/ca.crt </dev/null");
        run(&format!("{client} -tls1_2 -verify_return_error")).succeeds();
        fails(run(&format!("{client} -tls1_1 -cipher DEFAULT@SECLEVEL=0")), "alert");
    }
    cluster.audited("connection_refused", "does not support TLS 1.2 or 1.3");
    let other =
        format!("--resolve other:{0}:127.0.0.1 https://other:{0}/livez", cluster.ports(0).admin);
    fails(run(&format!("curl --noproxy '*' -sS --cacert certs/ca.crt {other}")), "subject name");

    let start = |options: &str| {
        let own: u16 = ports::free(1)[0];
        run(&format!(
            "exec kv-node start --join {address} --listen 127.0.0.1:{own} --disk-reserve 64 --data-dir {own} {options}"
        ))
    };
    fails(start("--tls old/node"), "expired");
    fails(start("--tls certs/root.user"), "The certificate of a node must");
    // A server of the same authority takes its own certificate for a node's, but is not taken for one.
    let web: &str = "mkdir web; cp certs/ca.crt certs/root.user/tls.key web
        issue web web certs/ca ${node/kv-node/web}";
    run(&format!("{ISSUE}{web}")).succeeds();
    let impostor = Process::start(
        start("--tls web --tls-node-name localhost").into_command(),
        &cluster.path("impostor.log"),
    );
    wait::until("the cause", || impostor.log().contains("lacks the node name").then_some(()));
    cluster.audited("connection_refused", "lacks the node name");
    assert!(cluster.node(0).log().contains("lacks the node name"));
    assert_eq!(cluster.root().map().unwrap().map.members.len(), 1);
}

#[test]
#[ignore = "needs chromium, curl, openssl, prometheus and redis-cli"]
fn redis_cli_curl_prometheus_and_chromium_log_in() {
    require("prometheus");
    let cluster = secured(1, &[]);
    let token: String = cluster.add_user("ann", Some((Right::Read, "default", "")));
    cluster.issue("issue --user ann");
    let run = |script: &str| cluster.shell(script).succeeds().all();
    let (redis, http, admin) =
        (cluster.ports(0).redis, cluster.ports(0).http, cluster.ports(0).admin);
    let certificate: &str = "--cert certs/ann.user/tls.crt --key certs/ann.user/tls.key";
    let cli: String = format!("redis-cli --tls --cacert certs/ca.crt -p {redis} --no-auth-warning");
    let printed: String = run(&format!(
        "{cli} --user root --pass {PASSWORD} set key value; {cli} -3 -a {token} get key; {cli} {certificate} acl whoami
        {cli} get key || true"
    ));
    assert!(printed.starts_with("OK\nvalue\nann\nNOAUTH"), "{printed}");
    let curl: String = format!(
        "curl -sS --cacert certs/ca.crt -w ' %{{http_code}}' https://localhost:{http}/v1/keys/key?raw"
    );
    for login in [&format!("-u root:{PASSWORD}"), &format!("--oauth2-bearer {token}"), certificate]
    {
        assert_eq!(run(&format!("{curl} {login}")), "value 200");
    }
    assert!(run(&format!("{curl} -i")).to_lowercase().contains("www-authenticate: basic"));

    let job = json!({
        "job_name": "kv", "scheme": "https", "scrape_interval": "1s", "tls_config": { "ca_file": "certs/ca.crt" },
        "authorization": { "credentials": cluster.add_user("metrics", None) },
        "static_configs": [{ "targets": [format!("localhost:{admin}")] }],
    });
    fs::write(cluster.path("prometheus.yml"), json!({ "scrape_configs": [job] }).to_string())
        .unwrap();
    let address: String = format!("127.0.0.1:{}", ports::free(1)[0]);
    let server = cluster.shell(&format!(
            "exec prometheus --config.file=prometheus.yml --storage.tsdb.path=series --web.listen-address={address}"
        ),
    );
    let _server = Process::start(server.into_command(), &cluster.path("prometheus.log"));
    let query: &str = "/api/v1/query?query=round(kv_tls_certificate_days_left)";
    wait::until("the days until expiry", || {
        get(&address, query).filter(|it| it.contains("\"365\""))
    });

    // Chromium has no option for an authority, so it is told the key of the node.
    let key: String = run(
        "openssl pkey -in certs/node/tls.key -pubout -outform der | openssl sha256 -binary | base64",
    );
    let page = |login: &str| {
        run(&format!(
            "chromium --headless --no-sandbox --disable-gpu --disable-dev-shm-usage --user-data-dir=$(mktemp -d -p .) \
             --ignore-certificate-errors-spki-list={} --virtual-time-budget=900 --dump-dom \
             --disable-background-networking https://{login}localhost:{admin}/",
            key.trim()
        ))
    };
    let node: String = cluster.address(0);
    assert!(!page("").contains(&node));
    wait::until("the dashboard", || page(&format!("ann:{token}@")).contains(&node).then_some(()));
    cluster.change(AccessChange::SetRight(
        "anonymous".into(),
        Some(Right::Admin),
        "*".into(),
        "".into(),
    ));
    wait::until("the warning", || page("").contains("authentication is disabled").then_some(()));
}
