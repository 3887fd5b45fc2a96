//! Bank transfers: transactions that move money between two accounts, and so must preserve the total.

use std::sync::atomic::{AtomicU64, Ordering};

use kv_client::blocking::Client;
use kv_client::{ClientError, Found, KeyRange, Value};
use kv_types::rng::Rng;

/// The initial balance of each account. Overdrafts are allowed, so that every transfer writes.
pub(super) const OPENING_BALANCE: i64 = 1_000;
/// The largest transfer. Amounts vary, so that lost updates rarely cancel each other out.
const AMOUNT_MAX: u64 = 100;

/// The accounts of one run, whose keys are a prefix and a number.
pub(super) struct Bank<'a> {
    client: &'a Client,
    prefix: &'a str,
    account_count: u64,
    abort_count: AtomicU64,
}

/// The state of the bank after a run.
pub(super) struct Audit {
    /// The attempts that were aborted, whether or not a retry committed.
    pub(super) abort_count: u64,
    pub(super) total: i64,
    pub(super) expected_total: i64,
}

impl Audit {
    pub(super) fn is_balanced(&self) -> bool {
        self.total == self.expected_total
    }
}

impl<'a> Bank<'a> {
    pub(super) fn new(client: &'a Client, prefix: &'a str, account_count: u64) -> Self {
        Self { client, prefix, account_count, abort_count: AtomicU64::new(0) }
    }

    /// Makes one transfer, with as many retries as the client's timeout allows.
    pub(super) fn transfer(&self, rng: &mut Rng) -> Result<(), String> {
        let from = rng.below(self.account_count);
        let to = (from + 1 + rng.below(self.account_count - 1)) % self.account_count;
        let amount = 1 + rng.below(AMOUNT_MAX) as i64;
        let [from, to] = [from, to].map(|number| format!("{}{number}", self.prefix));
        let mut attempt_count: u64 = 0;
        // Plain reads in no particular order are what an application writes first, and they conflict the most.
        let result = self.client.transact(|txn| {
            attempt_count += 1;
            let source = txn.get(from.clone())?.as_ref().and_then(balance);
            let target = txn.get(to.clone())?.as_ref().and_then(balance);
            let Some((source, target)) = source.zip(target) else { return Ok(false) };
            txn.put(from.clone(), source.saturating_sub(amount).to_string())?;
            txn.put(to.clone(), target.saturating_add(amount).to_string())?;
            Ok(true)
        });
        // Only an abort leads to a retry.
        let is_last_aborted = result.as_ref().is_err_and(ClientError::is_aborted);
        let abort_count = attempt_count.saturating_sub(1) + u64::from(is_last_aborted);
        self.abort_count.fetch_add(abort_count, Ordering::Relaxed);
        match result {
            Ok(true) => Ok(()),
            Ok(false) => {
                Err(format!("{from} or {to} has expired, or another client has changed it"))
            }
            Err(error) if error.is_aborted() => {
                Err(format!("--timeout ended the retries; in the last attempt {error}"))
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// Adds up the balances in one snapshot, which holds even if a transfer with an unknown outcome commits later.
    pub(super) fn audit(&self, client: &Client) -> Result<Audit, ClientError> {
        let mut accounts = client.begin_read_only()?.scan(KeyRange::prefix(self.prefix.to_owned()));
        let mut total: i64 = 0;
        while let Some(rows) = accounts.next_page()? {
            total =
                rows.iter().filter_map(|row| balance(&row.found)).fold(total, i64::saturating_add);
        }
        Ok(Audit {
            abort_count: self.abort_count.load(Ordering::Relaxed),
            total,
            expected_total: OPENING_BALANCE * self.account_count as i64,
        })
    }
}

fn balance(account: &Found) -> Option<i64> {
    let Value::String(text) = &account.value;
    str::from_utf8(text).ok()?.parse().ok()
}
