//! A shop that charges orders and numbers invoices. Each function exists twice: with a typical bug, and corrected.

use std::time::Duration;

use kv_client::leases::Lock;
use kv_client::{Client, ClientError, Found, json};

/// A customer is waiting, so calls give up sooner than by default.
const DEADLINE: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const LOCK_TTL: Duration = Duration::from_secs(2);

/// Charges an order. **Bug:** after an unknown outcome, the first attempt may have been applied too.
pub async fn charge_blindly(kv: &Client, order: i64, cents: i64) {
    let kv: Client = kv.with_deadline(DEADLINE);
    while kv.counter(format!("charged/{order}")).add(cents).await.is_err() {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Charges an order once. The receipt is written in the same transaction, which makes every retry safe.
pub async fn charge(kv: &Client, order: i64, cents: i64) {
    let kv: Client = kv.with_deadline(DEADLINE);
    let attempt = async |txn: &mut kv_client::Transaction| {
        if txn.get(format!("receipt/{order}")).await?.is_none() {
            txn.put(format!("receipt/{order}"), "").await?;
            txn.counter(format!("charged/{order}")).add(cents).await?;
        }
        Ok(())
    };
    while kv.transact(attempt).await.is_err() {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Takes the next invoice number. **Bug:** the lock may expire between the read and the write.
pub async fn next_invoice_unfenced(kv: &Client) -> Result<i64, ClientError> {
    let lock: Lock = kv.lease(LOCK_TTL).await?.lock("invoices").await?;
    let next: i64 = number(kv.get("last-invoice").await?) + 1;
    kv.put("last-invoice", next.to_string()).await?;
    drop(lock);
    Ok(next)
}

/// Takes the next invoice number. The store rejects the write unless the fencing token still holds the lock.
pub async fn next_invoice(kv: &Client) -> Result<i64, ClientError> {
    let lock: Lock = kv.lease(LOCK_TTL).await?.lock("invoices").await?;
    let next: i64 = number(kv.get("last-invoice").await?) + 1;
    let fenced: Client = kv.with_guard(kv.qualified("invoices"), lock.token());
    fenced.put("last-invoice", next.to_string()).await?;
    Ok(next)
}

/// The number in a key; 0 if it is absent.
pub fn number(found: Option<Found>) -> i64 {
    found.map_or(0, |found| json::decode(found.value).expect("the shop stores only numbers"))
}
