//! Run these with `RUSTFLAGS="--cfg madsim" cargo test`, and add `-- --ignored` for the two that find the bugs.

use kv_client::{Client, ClientError, Expect};
use kv_sim::Sim;

async fn pay(kv: Client, charge: impl AsyncFn(&Client, i64, i64)) -> Result<(), ClientError> {
    let order: i64 = kv.counter("orders").add(1).await?;
    charge(&kv, order, 100).await;
    let charged: i64 = shop::number(kv.get(format!("charged/{order}")).await?);
    assert_eq!(charged, 100, "the amount in \"charged/{order}\"");
    Ok(())
}

async fn invoice(
    kv: Client,
    next: impl AsyncFn(&Client) -> Result<i64, ClientError>,
) -> Result<(), ClientError> {
    let number: i64 = next(&kv).await?;
    let is_new: bool = kv.cas(format!("invoice/{number}"), Expect::Absent, "").await?.applied;
    assert!(is_new, "\"last-invoice\" gave out number {number} twice");
    Ok(())
}

#[test]
#[ignore = "fails on purpose"]
fn blind_retry() {
    Sim::scenario("smoke/partition").seeds(0..100).app(3, |kv| pay(kv, shop::charge_blindly)).run();
}

#[test]
#[ignore = "fails on purpose"]
fn no_fencing_token() {
    Sim::scenario("smoke/partition")
        .seeds(0..100)
        .app(3, |kv| invoice(kv, shop::next_invoice_unfenced))
        .run();
}

#[test]
fn corrected() {
    Sim::scenario("smoke/partition")
        .seeds(0..500)
        .rate(2.0)
        .app(2, |kv| pay(kv, shop::charge))
        .app(2, |kv| invoice(kv, shop::next_invoice))
        .run();
}
