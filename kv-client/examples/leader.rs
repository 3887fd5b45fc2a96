//! A service with one active instance: `cargo run -p kv-client --example leader -- ENDPOINTS NAME`.
//!
//! Start several, and kill or pause the active one. Another takes over, and the old one can write no more.

use std::time::Duration;

use kv_client::leases::Lock;
use kv_client::{Client, ClientError};
use tokio::time::sleep;

const ELECTION: &str = "ticker";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, endpoints, name] = <[String; 3]>::try_from(Vec::from_iter(std::env::args()))
        .map_err(|_| "usage: leader ENDPOINTS NAME")?;
    let client = Client::connect(vec![endpoints])?;
    loop {
        if let Err(error) = serve(&client, &name).await {
            println!("{name} steps back: {error}");
            sleep(Duration::from_secs(1)).await;
        }
    }
}

/// Waits to be elected, and works as long as it leads.
async fn serve(client: &Client, name: &str) -> Result<(), ClientError> {
    let lease = client.lease(Duration::from_secs(3)).await?;
    let lock: Lock = lease.campaign(ELECTION, name.to_owned()).await?;
    println!("{name} leads with token {}", lock.token());
    tokio::select! {
        () = lock.lost() => Ok(()),
        result = tick(client, &lock) => result,
    }
}

/// The signal of a lost lock may come late, so each write is guarded.
async fn tick(client: &Client, lock: &Lock) -> Result<(), ClientError> {
    loop {
        let mut txn = client.begin().await?;
        txn.guard(ELECTION, lock.token()).await?;
        let count: i64 = txn.counter("ticks").add(1).await?;
        txn.commit().await?;
        println!("tick {count}");
        sleep(Duration::from_millis(500)).await;
    }
}
