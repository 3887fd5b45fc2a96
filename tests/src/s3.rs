//! A real S3 server on loopback: SeaweedFS, which `.ci/servers` installs.

use std::fs;
use std::process::Command;

use serde_json::json;
use tempfile::TempDir;

use crate::process::Process;
use crate::{ports, server, wait};

const KEY_ID: &str = "test-key-id";
/// The secret key, which must appear in no log.
pub const SECRET: &str = "test-secret-5f1d9c";

/// A server with the bucket `backups`.
#[derive(Debug)]
pub struct S3 {
    _process: Process,
    _directory: TempDir,
    /// The port of its S3 API.
    pub port: u16,
}

impl S3 {
    /// Starts the server.
    pub fn start() -> Self {
        let program = server("seaweedfs", "weed");
        let (directory, ports) = (tempfile::tempdir().expect("a directory"), ports::free(8));
        let keys = json!([{ "accessKey": KEY_ID, "secretKey": SECRET }]);
        let config = json!({ "identities": [{ "name": "test", "credentials": keys, "actions": ["Admin"] }] });
        fs::write(directory.path().join("s3.json"), config.to_string()).expect("a file");
        let mut command = Command::new(program);
        command
            .current_dir(&directory)
            .args("-logtostderr server -ip=127.0.0.1 -dir=. -s3 -s3.config=s3.json".split(' '));
        command.args(
            "-master.telemetry=false -master.peers=none -master.volumeSizeLimitMB=256 \
         -volume.max=32"
                .split(' '),
        );
        command.args(
            "-s3.port.iceberg=0 -s3.localSocket=s3.sock -filer.localSocket=filer.sock".split(' '),
        );
        for (name, pair) in ["s3", "filer", "master", "volume"].iter().zip(ports.chunks(2)) {
            command.args([
                format!("-{name}.port={}", pair[0]),
                format!("-{name}.port.grpc={}", pair[1]),
            ]);
        }
        let process: Process = Process::start(command, &directory.path().join("log"));
        let server = Self { _process: process, _directory: directory, port: ports[0] };
        wait::until("the bucket is created", || server.request("PUT", "backups"));
        server
    }

    /// The body of a successful response to curl.
    pub fn request(&self, method: &str, path: &str) -> Option<String> {
        let mut curl = Command::new("curl");
        curl.args([
            "-sf",
            "--noproxy",
            "*",
            "-X",
            method,
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "-u",
            &format!("{KEY_ID}:{SECRET}"),
        ]);
        curl.args([
            "-H",
            "x-amz-content-sha256: UNSIGNED-PAYLOAD",
            &format!("http://127.0.0.1:{}/{path}", self.port),
        ]);
        let output = curl.output().ok().filter(|output| output.status.success())?;
        String::from_utf8(output.stdout).ok()
    }

    /// Points a program at this server, and at no other.
    pub fn configure(&self, command: Command) -> Command {
        configure(self.port, command)
    }
}

/// Points a program at the S3 server on a port of loopback, and at no other.
pub fn configure(port: u16, mut command: Command) -> Command {
    for (name, _) in
        std::env::vars().filter(|(name, _)| name.starts_with("AWS_") || name.starts_with("KV_S3_"))
    {
        command.env_remove(name);
    }
    let endpoint: String = format!("http://127.0.0.1:{port}");
    command.envs([
        ("AWS_ACCESS_KEY_ID", KEY_ID),
        ("AWS_SECRET_ACCESS_KEY", SECRET),
        ("NO_PROXY", "127.0.0.1"),
    ]);
    command.envs([("AWS_ENDPOINT_URL", &endpoint), ("AWS_METADATA_ENDPOINT", &endpoint)]);
    command
}
