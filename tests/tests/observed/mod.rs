//! Real nodes, seen through the command line, a browser, Prometheus and a collector of traces.

mod causes;
mod prometheus;
pub(crate) mod traces;

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use kv_client::blocking::Client;
use kv_tests::http;

/// The body of a page; none unless it is answered with 200.
pub(crate) fn get(address: &str, path: &str) -> Option<String> {
    let stream = http::send(address, &format!("GET {path}"), "", b"").ok()?;
    let answer: String = io::read_to_string(stream).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    head.contains(" 200 ").then(|| body.to_owned())
}

/// Does some work every few milliseconds, for as long as the result is kept.
fn repeat(client: &Client, work: fn(&Client, u64)) -> Sender<()> {
    let ((kept, dropped), client) = (mpsc::channel(), client.clone());
    let goes_on = move |_: &u64| {
        dropped.recv_timeout(Duration::from_millis(10)) == Err(RecvTimeoutError::Timeout)
    };
    thread::spawn(move || (0..).take_while(goes_on).for_each(|turn| work(&client, turn)));
    kept
}

fn put(client: &Client, turn: u64) {
    // Faults may refuse it.
    let _ = client.put(format!("key-{turn}"), "value");
}
