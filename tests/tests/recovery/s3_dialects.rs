//! Responses and policies of S3-compatible services, played by a mock on loopback.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::{env, thread};

use kv_tests::cluster::Cluster;
use kv_tests::run::Run;
use kv_tests::{s3, wait};
use kv_types::rng::Rng;

use super::await_status;

struct Request {
    method: String,
    /// Without the bucket.
    key: String,
    query: BTreeMap<String, String>,
    /// In lower case.
    head: String,
    body: Vec<u8>,
}

impl Request {
    fn is_bulk_delete(&self) -> bool {
        self.query.contains_key("delete")
    }

    fn completes_upload(&self) -> bool {
        self.method == "POST" && self.query.contains_key("uploadId")
    }

    fn deleted_keys(&self) -> Vec<String> {
        let body = String::from_utf8_lossy(&self.body);
        body.split("<Key>").skip(1).map(|it| it.split('<').next().unwrap().into()).collect()
    }
}

/// The status, further header lines and the body.
type Response = (u16, String, Vec<u8>);

fn xml(status: u16, body: impl Into<String>) -> Response {
    (status, String::new(), body.into().into_bytes())
}

fn error(status: u16, code: &str) -> Response {
    xml(status, format!("<Error><Code>{code}</Code><Message>no</Message></Error>"))
}

#[derive(Default)]
struct Objects {
    stored: BTreeMap<String, Vec<u8>>,
    parts: Vec<u8>,
}

impl Objects {
    fn answer(&mut self, request: Request) -> Response {
        let is_taken =
            request.head.contains("if-none-match: *") && self.stored.contains_key(&request.key);
        match request.method.as_str() {
            _ if is_taken => return error(412, "PreconditionFailed"),
            "GET" if request.query.contains_key("list-type") => return self.list(&request.query),
            "GET" | "HEAD" => return self.read(&request),
            "PUT" if request.query.contains_key("partNumber") => self.parts.extend(request.body),
            "PUT" => _ = self.stored.insert(request.key, request.body),
            "DELETE" => _ = self.stored.remove(&request.key),
            _ if request.is_bulk_delete() => {
                let keys = request.deleted_keys();
                self.stored.retain(|key, _| !keys.contains(key));
                let deleted = keys.iter().map(|key| format!("<Deleted><Key>{key}</Key></Deleted>"));
                return xml(
                    200,
                    format!("<DeleteResult>{}</DeleteResult>", String::from_iter(deleted)),
                );
            }
            _ if request.completes_upload() => {
                self.stored.insert(request.key, std::mem::take(&mut self.parts));
            }
            _ => {}
        }
        xml(200, "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>")
    }

    fn read(&self, request: &Request) -> Response {
        let Some(content) = self.stored.get(&request.key) else { return error(404, "NoSuchKey") };
        let range = request.head.lines().find_map(|it| it.strip_prefix("range: bytes="));
        let Some((first, last)) = range.and_then(|range| range.split_once('-')) else {
            return (200, String::new(), content.clone());
        };
        let (first, last) =
            (first.parse().unwrap(), (content.len() - 1).min(last.parse().unwrap()));
        let header = format!("Content-Range: bytes {first}-{last}/{}\r\n", content.len());
        (206, header, content[first..=last].into())
    }

    fn list(&self, query: &BTreeMap<String, String>) -> Response {
        let [prefix, after] = ["prefix", "start-after"].map(|it| query.get(it).map_or("", |it| it));
        let listed =
            self.stored.iter().filter(|(key, _)| key.starts_with(prefix) && ***key > *after);
        let (mut objects, mut folders) = (String::new(), String::new());
        for (key, content) in listed {
            match key[prefix.len()..].find('/').filter(|_| query.contains_key("delimiter")) {
                Some(at) => {
                    let folder = &key[..=prefix.len() + at];
                    folders +=
                        &format!("<CommonPrefixes><Prefix>{folder}</Prefix></CommonPrefixes>");
                }
                None => {
                    objects += &format!(
                        "<Contents><Key>{key}</Key><Size>{}</Size>\
                         <LastModified>2027-01-01T00:00:00Z</LastModified></Contents>",
                        content.len()
                    );
                }
            }
        }
        xml(200, format!("<ListBucketResult>{objects}{folders}</ListBucketResult>"))
    }
}

fn read_request(client: &TcpStream) -> io::Result<Request> {
    let (mut reader, mut head) = (BufReader::new(client), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let mut words = head.split(' ');
    let (method, target) = words.next().zip(words.next()).ok_or(io::ErrorKind::UnexpectedEof)?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let query = pairs.map(|(name, value)| (name.into(), value.replace("%2F", "/"))).collect();
    let (method, key) = (method.into(), path.strip_prefix("/backups/").unwrap_or("").into());
    let head = head.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    Ok(Request { method, key, query, head, body })
}

/// A server with the bucket `backups`.
struct Mock {
    port: u16,
    objects: Arc<Mutex<Objects>>,
}

impl Mock {
    /// `deviate` may answer in place of a plain server.
    fn start(mut deviate: impl FnMut(&Request) -> Option<Response> + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mock = Self { port: listener.local_addr().unwrap().port(), objects: Arc::default() };
        let objects = Arc::clone(&mock.objects);
        thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let Ok(request) = read_request(&client) else { continue };
                let has_body = request.method != "HEAD";
                let (status, headers, body) =
                    deviate(&request).unwrap_or_else(|| objects.lock().unwrap().answer(request));
                let head = format!(
                    "HTTP/1.1 {status} Mock\r\nConnection: close\r\nETag: 1\r\n{headers}Content-Length: {}\r\n\r\n",
                    body.len()
                );
                _ = client
                    .write_all(&[head.as_bytes(), if has_body { &body } else { &[] }].concat());
            }
        });
        mock
    }

    fn kv(&self, cluster: &Cluster, line: &str) -> Run {
        Run::new(s3::configure(self.port, cluster.kv(line).into_command()))
    }

    /// A node that backs up to the prefix `kv` all the time, and keeps one backup.
    fn scheduled(&self) -> Cluster {
        let schedule = ["--backup-to=s3://backups/kv", "--backup-every=1s", "--backup-keep=1"];
        let mut cluster = Cluster::builder(1).options(&schedule).options(&["--shards=2"]).prepare();
        cluster.start_with(0, s3::configure(self.port, cluster.command(0)));
        cluster
    }

    fn backups(&self) -> Vec<String> {
        self.objects
            .lock()
            .unwrap()
            .stored
            .keys()
            .filter(|it| it.ends_with(".kvb"))
            .cloned()
            .collect()
    }

    fn await_pruning(&self) {
        let first = wait::until("a backup is taken", || self.backups().into_iter().next());
        wait::until("it is pruned", || (!self.backups().contains(&first)).then_some(()));
    }
}

#[test]
fn a_conflict_of_conditional_writes_is_retried() {
    let mut conflicts = 0..1;
    let mock = Mock::start(move |request| {
        (request.method == "PUT" && conflicts.next().is_some())
            .then(|| error(409, "ConditionalRequestConflict"))
    });
    let cluster = Cluster::start(1);
    mock.kv(&cluster, "backup s3://backups/a.kvb").succeeds();
    mock.kv(&cluster, "backup verify s3://backups/a.kvb").succeeds();
}

#[test]
fn a_delete_that_is_denied_within_a_200_response_is_reported() {
    let mock = Mock::start(|request| {
        if request.method == "DELETE" {
            return Some(error(403, "AccessDenied"));
        }
        let key = request.is_bulk_delete().then(|| request.deleted_keys().remove(0))?;
        let denied = format!("<Key>{key}</Key><Code>AccessDenied</Code><Message>no</Message>");
        Some(xml(200, format!("<DeleteResult><Error>{denied}</Error></DeleteResult>")))
    });
    let cluster = mock.scheduled();
    await_status(&cluster, "the denial is reported", |status| {
        let error = status["backups"]["error"].to_string();
        error.contains("cannot be pruned") && error.contains("AccessDenied")
    });
    wait::until("backups go on", || (mock.backups().len() >= 4).then_some(()));
}

#[test]
fn old_backups_are_pruned_without_delete_objects() {
    let mock =
        Mock::start(|request| request.is_bulk_delete().then(|| error(501, "NotImplemented")));
    let _cluster = mock.scheduled();
    mock.await_pruning();
}

#[test]
fn foreign_keys_under_the_prefix_are_left_alone() {
    let (mock, foreign) =
        (Mock::start(|_| None), ["kv//notes.txt", "kv/../a", "kv/b&#x0D;", "kv/."]);
    mock.objects.lock().unwrap().stored.extend(foreign.map(|key| (key.into(), b"text".into())));
    let _cluster = mock.scheduled();
    mock.await_pruning();
    assert!(foreign.iter().all(|key| mock.objects.lock().unwrap().stored.contains_key(*key)));
}

#[test]
fn a_large_backup_is_written_conditionally_if_the_server_can() {
    let cluster = Cluster::start(1);
    let mut rng = Rng::fork(1, "values");
    for key in 0..17 {
        let value: Vec<u8> = (0..1 << 17).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        cluster.client().put(key.to_string(), value).unwrap();
    }
    for (has_condition, status, code) in
        [(false, 403, "AccessDenied"), (true, 501, "NotImplemented")]
    {
        let rejects = move |request: &Request| {
            request.completes_upload() && request.head.contains("if-none-match: *") == has_condition
        };
        let mock = Mock::start(move |request| {
            assert!(request.method != "PUT" || request.query.contains_key("partNumber"));
            rejects(request).then(|| error(status, code))
        });
        mock.kv(&cluster, "backup s3://backups/a.kvb").succeeds();
        mock.kv(&cluster, "backup verify s3://backups/a.kvb").succeeds();
    }
}

#[test]
#[ignore = "slow"]
fn all_parts_but_the_last_have_one_size() {
    const IS_CHILD: &str = "KV_TEST_UPLOAD";
    // The settings come from the environment, so another process uploads.
    if env::var_os(IS_CHILD).is_some() {
        let url = Path::new("s3://backups/a.kvb");
        let mut upload = kv_bucket::open(url).unwrap().create(url).unwrap();
        let chunk = vec![0; 1 << 20];
        (0..4_100).for_each(|_| upload.write_all(&chunk).unwrap());
        upload.finish().unwrap();
        return;
    }
    let sizes = Arc::new(Mutex::new(Vec::new()));
    let mock = Mock::start({
        let sizes = Arc::clone(&sizes);
        move |request| {
            request.query.get("partNumber")?;
            sizes.lock().unwrap().push(request.body.len());
            Some(xml(200, ""))
        }
    });
    let mut child = s3::configure(mock.port, Command::new(env::current_exe().unwrap()));
    child.args(["--ignored", "--exact", thread::current().name().unwrap()]);
    child.envs([(IS_CHILD, "1"), ("KV_S3_CHECKSUM", "false"), ("AWS_UNSIGNED_PAYLOAD", "true")]);
    Run::new(child).succeeds();
    let mut sizes = sizes.lock().unwrap().clone();
    assert_eq!(sizes.iter().sum::<usize>(), 4_100 << 20);
    sizes.pop();
    sizes.dedup();
    assert_eq!(sizes.len(), 1, "{sizes:?}");
}
