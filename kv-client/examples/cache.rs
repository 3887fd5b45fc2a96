//! A cache of all keys below a prefix that stays current: `cargo run -p kv-client --example cache -- ENDPOINTS PREFIX`.

use std::collections::BTreeMap;

use futures_util::StreamExt as _;
use kv_client::feeds::{Change, Event, Start, Subject};
use kv_client::{Bytes, Client, ErrorKind};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, endpoints, prefix] = <[String; 3]>::try_from(Vec::from_iter(std::env::args()))
        .map_err(|_| "usage: cache ENDPOINTS PREFIX")?;
    let client = Client::connect(vec![endpoints])?;
    loop {
        let mut cache: BTreeMap<Bytes, Bytes> = BTreeMap::new();
        let mut events =
            client.watch(Subject::prefix(prefix.clone()), Start::Snapshot).await?.into_stream();
        while let Some(event) = events.next().await {
            let changes: Vec<Change> = match event {
                Ok(Event::Snapshot(keys)) => keys.into_iter().map(|(_, key)| key).collect(),
                Ok(Event::Commit(commit, _)) => commit.changes,
                Ok(Event::Progress(_)) => continue,
                // An outage was longer than the feed's retention, so the cache begins anew.
                Err(error) if error.kind() == Some(ErrorKind::CursorTooOld) => break,
                Err(error) => return Err(error.into()),
            };
            for Change { key, value, .. } in changes {
                match value {
                    Some(value) => cache.insert(key, value),
                    None => cache.remove(&key),
                };
            }
            // Behind a commit, the cache is the state of the store at that version.
            println!("{cache:?}");
        }
    }
}
