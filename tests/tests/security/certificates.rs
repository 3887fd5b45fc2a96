//! Certificates of other makers, wrong ones, and the clients of other makers.

use std::fs;
use std::process::Command;

use kv_client::access::{AccessChange, Right};
use kv_tests::process::Process;
use kv_tests::{ports, wait};
use serde_json::json;

use super::{PASSWORD, Rig, fails, shell, succeeded};
use crate::observed::{get, has};

/// Defines `issue DIR NAME SIGNER EXTENSIONS [DAYS]`, which certifies the key in a directory.
pub(super) const ISSUE: &str = r#"
    issue() {
        openssl req -new -key $1/tls.key -subj /CN=$2 |
            openssl x509 -req -CA $3.crt -CAkey $3.key -days ${5:-30} -extfile <(printf "$4") -out $1/tls.crt
    }
    node='subjectAltName=DNS:kv-node,DNS:localhost\nextendedKeyUsage=serverAuth,clientAuth'
"#;

pub(super) fn has_openssl() -> bool {
    Command::new("openssl").arg("version").output().is_ok() || has("openssl")
}

#[test]
fn files_of_another_authority_work_as_they_are() {
    let mut rig = Rig::prepare(3);
    let script: &str = r#"
        rm -r certs; mkdir -p certs/node middle 0 1 2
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
    if !has_openssl() {
        return;
    }
    succeeded(&mut shell(&rig.path(""), &format!("{ISSUE}{script}")));
    for at in 0..3 {
        let mut command = rig.doors.command(at);
        command.arg("--tls").arg(rig.path(&at.to_string()));
        rig.doors.cluster.start_with(at, command);
    }
    rig.close();
    rig.root().put("key", "value").unwrap();
}

#[test]
fn wrong_certificates_and_versions_are_refused_with_the_cause_on_both_sides() {
    if !(has_openssl() && has("curl") && has("faketime")) {
        return;
    }
    let mut rig = Rig::start(1, &[]);
    rig.issue(&["issue", "--user", "root"]);
    let (address, doors) = (rig.doors.cluster.address(0), &rig.doors);
    let run = |script: &str| {
        let mut command: Command = shell(&rig.path(""), script);
        command.env("KV_ENDPOINTS", &address);
        command
    };
    succeeded(&mut run(
        "cp -r certs old; faketime -f -3d kv-node tls issue node --user root --days 1 --dir old
        kv-node tls init node --user root --dir foreign; cp certs/ca.crt foreign/root.user
        kv put key value --tls certs/root.user",
    ));
    let get = |options: &str| run(&format!("kv get key --timeout 2 {options}"));
    for (options, told, noted) in [
        ("--tls old/root.user", "certificate has expired", "expired"),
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
        fails(&mut get(options), told);
        assert_eq!(rig.audited("connection_refused", noted)["port"], "main");
    }
    fails(&mut get("--tls certs/node"), "does not grant access to keys");
    for (name, port) in
        [("redis", doors.redis[0]), ("http", doors.http[0]), ("admin", doors.admin[0])]
    {
        let plain: String = format!(
            "exec 3<>/dev/tcp/127.0.0.1/{port}; printf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3"
        );
        assert!(succeeded(&mut run(&plain)).contains("accepts only TLS"));
        rig.audited("connection_refused", &format!("\"port\":\"{name}\""));
        let client: String =
            format!("openssl s_client -connect 127.0.0.1:{port} -CAfile certs/ca.crt </dev/null");
        succeeded(&mut run(&format!("{client} -tls1_2 -verify_return_error")));
        fails(&mut run(&format!("{client} -tls1_1 -cipher DEFAULT@SECLEVEL=0")), "alert");
    }
    rig.audited("connection_refused", "does not support TLS 1.2 or 1.3");
    let other: String =
        format!("--resolve other:{0}:127.0.0.1 https://other:{0}/livez", doors.admin[0]);
    fails(
        &mut run(&format!("curl --noproxy '*' -sS --cacert certs/ca.crt {other}")),
        "subject name",
    );

    let start = |options: &str| {
        let own: u16 = ports::free(1)[0];
        run(&format!(
            "exec kv-node start --join {address} --listen 127.0.0.1:{own} --disk-reserve 64 --data-dir {own} {options}"
        ))
    };
    fails(&mut start("--tls old/node"), "expired");
    fails(&mut start("--tls certs/root.user"), "The certificate of a node must");
    // A server of the same authority takes its own certificate for a node's, but is not taken for one.
    let web: &str = "mkdir web; cp certs/ca.crt certs/root.user/tls.key web
        issue web web certs/ca ${node/kv-node/web}";
    succeeded(&mut run(&format!("{ISSUE}{web}")));
    let impostor =
        Process::start(start("--tls web --tls-node-name localhost"), &rig.path("impostor.log"));
    wait::until("the cause", || impostor.log().contains("lacks the node name").then_some(()));
    rig.audited("connection_refused", "lacks the node name");
    assert!(rig.doors.cluster.node(0).log().contains("lacks the node name"));
    assert_eq!(rig.root().map().unwrap().map.members.len(), 1);
}

#[test]
fn redis_cli_curl_prometheus_and_chromium_log_in() {
    if !(has_openssl() && ["redis-cli", "curl", "prometheus", "chromium"].into_iter().all(has)) {
        return;
    }
    let rig = Rig::start(1, &[]);
    let token: String = rig.add_user("ann", Some((Right::Read, "default", "")));
    rig.issue(&["issue", "--user", "ann"]);
    let run = |script: &str| succeeded(&mut shell(&rig.path(""), script));
    let (redis, http, admin) = (rig.doors.redis[0], rig.doors.http[0], rig.doors.admin[0]);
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
        "authorization": { "credentials": rig.add_user("metrics", None) },
        "static_configs": [{ "targets": [format!("localhost:{admin}")] }],
    });
    fs::write(rig.path("prometheus.yml"), json!({ "scrape_configs": [job] }).to_string()).unwrap();
    let address: String = format!("127.0.0.1:{}", ports::free(1)[0]);
    let command: Command = shell(
        &rig.path(""),
        &format!(
            "exec prometheus --config.file=prometheus.yml --storage.tsdb.path=series --web.listen-address={address}"
        ),
    );
    let _server = Process::start(command, &rig.path("prometheus.log"));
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
             https://{login}localhost:{admin}/",
            key.trim()
        ))
    };
    let node: String = rig.doors.cluster.address(0);
    assert!(!page("").contains(&node));
    wait::until("the dashboard", || page(&format!("ann:{token}@")).contains(&node).then_some(()));
    rig.change(AccessChange::SetRight(
        "anonymous".into(),
        Some(Right::Admin),
        "*".into(),
        "".into(),
    ));
    wait::until("the warning", || page("").contains("authentication is disabled").then_some(()));
}
