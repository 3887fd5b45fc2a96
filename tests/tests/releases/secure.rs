//! Clusters with TLS and users. Certificates expire, so each test issues its own and the fixtures contain none.

use std::fs;
use std::process::Command;

use kv_client::access::{Credentials, Options, Tls, TlsFiles};
use kv_tests::build;
use kv_tests::cluster::{Builder, Cluster};
use kv_tests::release::Release;
use kv_tests::run::Run;

/// In the transcripts, every user's password has this form.
pub(super) const ROOT_PASSWORD: &str = "password of root";

/// Starts a new cluster of the `old` release, or of this tree, and logs in as `root`.
pub(super) fn start(count: usize, old: Option<&Release>) -> Cluster {
    let mut cluster = prepare(Cluster::builder(count), old);
    for at in 0..count {
        cluster.start_with(at, run_by(old, cluster.command(at)));
    }
    add_root(&mut cluster, old);
    cluster
}

/// Adds TLS on all frontends, and issues certificates for the nodes and for the user `ann`. No node runs yet.
pub(super) fn prepare(builder: Builder, old: Option<&Release>) -> Cluster {
    let mut cluster = builder.frontends().tls().prepare();
    // The builder's certificates name neither the address, which curl checks, nor the user.
    let certificates = cluster.path("certs");
    fs::remove_dir_all(&certificates).unwrap();
    let mut init = build::kv_node();
    init.args(["tls", "init", "node,127.0.0.1", "--user", "ann", "--dir"]).arg(&certificates);
    Run::new(run_by(old, init)).succeeds();
    cluster.connect_with(options(TlsFiles::in_directory(&certificates.join("node"))));
    cluster
}

/// Creates the first administrator and logs in. With `old`, that release hashes the password and generates the token.
pub(super) fn add_root(cluster: &mut Cluster, old: Option<&Release>) {
    cluster.wait_until_ready();
    fs::write(cluster.path("password"), ROOT_PASSWORD).unwrap();
    let kv = |line: &str| {
        let kv = Run::new(old.map_or_else(build::kv, Release::kv)).current_dir(cluster.path(""));
        let kv = kv.line("--timeout 30 --tls certs/node --endpoints").arg(cluster.endpoints());
        kv.line(line).succeeds().stdout
    };
    kv("user add root --role admin --password-file password");
    let token: String = kv("user add-token root tests");
    log_in(cluster, token.trim_end());
}

/// Makes the cluster's client, `kv` and the transcripts use a token.
pub(super) fn log_in(cluster: &mut Cluster, token: &str) {
    let mut options: Options = options(TlsFiles::of_authority(cluster.path("certs/ca.crt")));
    options.credentials = Some(Credentials::token(token));
    cluster.connect_with(options);
    cluster.kv_env.insert("KV_TOKEN", token.to_owned());
}

fn options(files: TlsFiles) -> Options {
    let mut options = Options::default();
    options.tls = Some(Tls::new(files).unwrap());
    options
}

fn run_by(old: Option<&Release>, command: Command) -> Command {
    old.map(|old| old.kv_node(&command)).unwrap_or(command)
}
