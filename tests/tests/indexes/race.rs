//! Many clients want the same unique values through all three ports, while nodes are killed.

use std::collections::BTreeSet;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use kv_client::blocking::Client;
use kv_client::{KeyRange, PageLimit, Value};
use kv_tests::cluster::Cluster;
use kv_tests::{scaled, wait};
use kv_types::rng::Rng;

use super::{by_mail, user};

const CLIENT_COUNT: u64 = 32;

/// The first line of the answer to a request.
fn ask(port: u16, request: &str) -> io::Result<String> {
    let (mut stream, mut line) = (TcpStream::connect(("127.0.0.1", port))?, String::new());
    stream.set_read_timeout(Some(wait::PATIENCE))?;
    stream.write_all(request.as_bytes())?;
    BufReader::new(stream).read_line(&mut line).map(|_| line)
}

/// Writes through one of the ports. Returns whether the value was free; none if the node is away.
fn write(
    way: u64,
    (client, redis, http): (&Client, u16, u16),
    key: &str,
    value: &str,
) -> Option<bool> {
    let answer: String = match way {
        0 => client
            .put(key.to_owned(), value.to_owned())
            .map_or_else(|error| error.to_string(), |_| "OK".into()),
        1 => ask(redis, &format!("SET {key} '{value}'\r\n")).ok()?,
        _ => ask(
            http,
            &format!(
                "PUT /v1/keys/{key} HTTP/1.0\r\nHost: 127.0.0.1\r\nContent-Length: \
            {}\r\n\r\n{value}",
                value.len()
            ),
        )
        .ok()?,
    };
    let is_refused: bool = answer.contains("unique index 'by-mail'") || answer.contains(" 409 ");
    (is_refused || answer.trim_end().ends_with("OK")).then_some(!is_refused)
}

#[test]
#[ignore = "slow"]
fn no_value_is_taken_twice_while_nodes_are_killed() {
    let mut cluster = Cluster::builder(3).frontends().start();
    let client = cluster.client();
    let ports = [0, 1, 2].map(|at| cluster.ports(at));
    by_mail(&client);
    // For each port, the writes that were refused and those that were done.
    let (counts, is_over): ([[AtomicU64; 2]; 3], AtomicBool) = Default::default();
    let race = |number: u64| {
        let mut rng = Rng::fork(number, "race");
        while !is_over.load(Relaxed) {
            let (at, way) = (rng.below(3) as usize, number % 3);
            let (key, value) = (format!("u/{}", rng.below(40)), user(&rng.below(60).to_string()));
            match write(way, (&client, ports[at].redis, ports[at].http), &key, &value) {
                Some(is_free) => {
                    _ = counts[way as usize][usize::from(is_free)].fetch_add(1, Relaxed)
                }
                None => thread::sleep(Duration::from_millis(50)),
            }
        }
    };
    // Waits until each port has had both answers again, and looks for duplicates meanwhile.
    let watch = || {
        let before: Vec<u64> =
            counts.as_flattened().iter().map(|count| count.load(Relaxed)).collect();
        wait::until("all ports go on", || {
            let page =
                client.begin_read_only().ok()?.page(KeyRange::prefix("u/"), PageLimit::MAX).ok()?;
            let values = page.rows.iter().map(|row| row.found.value.clone());
            let distinct: BTreeSet<_> = values.map(|Value::String(value)| value).collect();
            assert_eq!(distinct.len(), page.rows.len(), "{page:?}");
            counts
                .as_flattened()
                .iter()
                .zip(&before)
                .all(|(count, before)| count.load(Relaxed) >= before + 10)
                .then_some(())
        });
    };
    thread::scope(|scope| {
        (0..CLIENT_COUNT).for_each(|number| _ = scope.spawn(move || race(number)));
        let killer = scope.spawn(|| {
            for round in 0..scaled(3, 30) {
                watch();
                cluster.kill(round % 3);
                watch();
                cluster.restart(round % 3);
                cluster.wait_until_ready();
            }
        });
        let ended = killer.join();
        is_over.store(true, Relaxed);
        ended.unwrap();
    });
    assert!(cluster.kv("index check by-mail").succeeds().all().starts_with("ok: "));
    println!("refused and done, by library, Redis and HTTP: {counts:?}");
}
