//! A real S3 server behind a proxy that throttles, drops responses and stalls, as Amazon S3 does.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::run::Run;
use kv_tests::s3::{S3, SECRET};
use kv_tests::wait;
use kv_types::rng::Rng;

use super::{await_status, export};

/// What the proxy does with a request.
enum Fault {
    Reject(u16, &'static str),
    /// The server gets the request, and the client no response.
    LoseResponse,
    Stall,
}

/// Returns the URL of a proxy on loopback. `decide` gets the head of each request in lower case.
fn proxy(server: u16, decide: impl FnMut(&str) -> Option<Fault> + Send + 'static) -> String {
    let (listener, decide) =
        (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(Mutex::new(decide)));
    let url: String = format!("http://{}", listener.local_addr().unwrap());
    let serve = move |client: TcpStream| -> io::Result<()> {
        let (mut reader, mut head) = (BufReader::new(&client), String::new());
        while reader.read_line(&mut head)? > 2 {}
        let lower: String = head.to_lowercase();
        let length =
            lower.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body: Vec<u8> = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body)?;
        let fault: Option<Fault> = decide.lock().unwrap()(&lower);
        if let Some(Fault::Reject(status, code)) = fault {
            let body: String = format!("<Error><Code>{code}</Code></Error>");
            let head: String = format!(
                "HTTP/1.1 {status} No\r\nConnection: close\r\nContent-Length: {}",
                body.len()
            );
            return write!(&client, "{head}\r\n\r\n{body}");
        } else if let Some(Fault::Stall) = fault {
            return reader.read_to_end(&mut body).map(drop);
        }
        let mut upstream = TcpStream::connect(("127.0.0.1", server))?;
        upstream.write_all(
            &[head.replacen("\r\n", "\r\nConnection: close\r\n", 1).as_bytes(), &body].concat(),
        )?;
        if fault.is_some() {
            io::copy(&mut upstream, &mut io::sink())
        } else {
            io::copy(&mut upstream, &mut &client)
        }
        .map(drop)
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(client));
        }
    });
    url
}

#[test]
#[ignore = "needs .ci/servers and curl"]
fn a_backup_outlasts_throttling_stalls_and_lost_responses() {
    let (s3, cluster) = (S3::start(), Cluster::start(1));
    let (mut throttled_at, mut seen): (Option<Instant>, Vec<String>) = Default::default();
    let url: String = proxy(s3.port, move |head| {
        let line: &str = head.lines().next()?;
        let is_first: bool = !seen.iter().any(|other| other == line);
        seen.push(line.into());
        if line.starts_with("put") && !head.contains("x-amz-checksum-sha256") {
            // As a bucket with Object Lock does.
            Some(Fault::Reject(400, "InvalidRequest"))
        } else if line.contains("partnumber=1") {
            let is_throttled: bool =
                throttled_at.get_or_insert_with(Instant::now).elapsed() < Duration::from_secs(6);
            is_throttled.then_some(Fault::Reject(503, "SlowDown"))
        } else if line.starts_with("get /backups/small.kvb") {
            is_first.then_some(Fault::Stall)
        } else {
            let completes: bool =
                line.starts_with("put") || line.starts_with("post") && line.contains("uploadid=");
            (is_first && completes).then_some(Fault::LoseResponse)
        }
    });
    let remote = |line: &str| {
        Run::new(s3.configure(cluster.kv(line).into_command())).env("AWS_ENDPOINT_URL", &url)
    };
    cluster.kv("put small 1").succeeds();
    remote("backup s3://backups/small.kvb").succeeds();
    remote("backup s3://backups/small.kvb").exits(2).says("never overwritten");
    let mut rng: Rng = Rng::fork(1, "values");
    for key in 0..17 {
        let value: Vec<u8> = (0..1 << 17).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        cluster.client().put(key.to_string(), value).unwrap();
    }
    remote("backup s3://backups/large.kvb").succeeds();
    remote("restore s3://backups/large.kvb --into copy").succeeds();
    assert!(export(&cluster, "--keyspace copy") == export(&cluster, ""));
}

#[test]
#[ignore = "needs .ci/servers and curl"]
fn a_schedule_takes_rotated_keys_keeps_what_it_cannot_read_and_reports_denied_deletes() {
    let (s3, denied) = (S3::start(), Arc::new(Mutex::new(vec!["get /backups/kv/"])));
    let url: String = proxy(s3.port, {
        let denied = Arc::clone(&denied);
        move |head| {
            denied
                .lock()
                .unwrap()
                .iter()
                .any(|start| head.starts_with(start))
                .then_some(Fault::Reject(403, "AccessDenied"))
        }
    });
    let schedule =
        ["--backup-to", "s3://backups/kv", "--backup-every=2s", "--backup-keep=1", "--shards=2"];
    let mut cluster = Cluster::builder(1).options(&schedule).prepare();
    let keys = cluster.path("credentials");
    let rotate = |secret: &str| {
        fs::write(
            &keys,
            format!(
                "[default]\naws_access_key_id = test-key-id\naws_secret_access_key = {secret}\n"
            ),
        )
        .unwrap()
    };
    rotate("expired");
    let mut node = s3.configure(cluster.command(0));
    node.env_remove("AWS_ACCESS_KEY_ID").env_remove("AWS_SECRET_ACCESS_KEY");
    node.env("AWS_SHARED_CREDENTIALS_FILE", &keys).env("AWS_ENDPOINT_URL", url);
    cluster.start_with(0, node);
    let await_error = |cluster: &Cluster, part: &str| {
        await_status(cluster, part, |status| status["backups"]["error"].to_string().contains(part))
    };
    await_error(&cluster, "SignatureDoesNotMatch");
    rotate(SECRET);
    await_error(&cluster, "AccessDenied");
    let count = || s3.request("GET", "backups").unwrap().matches(".kvb").count();
    assert_eq!(count(), 1, "the backup is kept, and no other is uploaded");
    *denied.lock().unwrap() = vec!["post /backups?delete", "delete "];
    await_error(&cluster, "cannot be pruned");
    let node: &mut Process = cluster.node(0);
    wait::until("backups go on", || (node.log().matches("backed up").count() >= 2).then_some(()));
    assert!(!node.log().contains(SECRET));
}
