//! The transfers of `kv bench --accounts` on etcd, for `bench/transfers`.
//!
//! The clients share the cores with the servers, so one in Python would take CPU time from etcd that the native
//! clients of the other stores do not take from theirs.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use kv_etcd::messages::{DeleteRangeRequest, KeyValue, RangeRequest, TxnRequest};
use tokio::task::JoinSet;

use super::grpc::Connection;
use super::load::{self, Success};
use super::speed::OUR_CONNECTIONS;
use super::{etcd, until_stopped};
use crate::stats::mix;

// The same as in `kv bench`.
const OPENING_BALANCE: i64 = 1_000;
const AMOUNT_MAX: u64 = 100;
/// etcd's default limit is 128.
const OPERATIONS_PER_TXN: usize = 100;
const PREFIX: &str = "account/";

#[derive(clap::Args)]
pub struct Args {
    #[arg(long, value_delimiter = ',', required = true)]
    endpoints: Vec<String>,
    #[arg(long, value_parser = clap::value_parser!(u64).range(2..))]
    accounts: u64,
    #[arg(long)]
    clients: usize,
    #[arg(long)]
    seconds: u64,
}

/// Prints the result as JSON.
pub fn run(args: &Args) -> Result<()> {
    until_stopped(measure(args))
}

async fn measure(args: &Args) -> Result<()> {
    // The clients of the other stores also talk to the leader.
    let state = etcd::state(&args.endpoints, false).await.context("etcd has no leader")?;
    let mut connections = Vec::new();
    for _ in 0..OUR_CONNECTIONS {
        connections.push(Connection::open(&args.endpoints[state.leading_node()]).await?);
    }
    open_accounts(&connections[0], args.accounts).await?;

    let start = Instant::now();
    let end = start + Duration::from_secs(args.seconds);
    let mut tasks = JoinSet::new();
    for (number, connection) in connections.iter().cycle().take(args.clients).enumerate() {
        tasks.spawn(run_client(connection.clone(), number as u64, args.accounts, end));
    }
    let mut commits = Vec::new();
    let mut aborts = 0;
    for result in tasks.join_all().await {
        let (own_commits, own_aborts) = result?;
        commits.extend(own_commits);
        aborts += own_aborts;
    }
    ensure!(!commits.is_empty(), "no transfer committed");
    let measured = load::summarize(&commits, start.elapsed());

    let accounts = etcd::range(&connections[0], &etcd::prefix_request(PREFIX)).await?.kvs;
    let total: i64 = accounts.iter().map(balance).sum::<Result<_>>()?;
    let result = serde_json::json!({
        "per_second": measured.rate,
        "aborts_per_commit": aborts as f64 / commits.len() as f64,
        "p99_ms": measured.p99_ms,
        "total": total,
    });
    println!("{result}");
    Ok(())
}

fn key(number: u64) -> Bytes {
    format!("{PREFIX}{number}").into()
}

fn balance(account: &KeyValue) -> Result<i64> {
    Ok(str::from_utf8(&account.value)?.parse()?)
}

async fn open_accounts(connection: &Connection, count: u64) -> Result<()> {
    let RangeRequest { key: first, range_end, .. } = etcd::prefix_request(PREFIX);
    let delete = DeleteRangeRequest { key: first, range_end, prev_kv: false };
    etcd::txn(connection, &TxnRequest { success: vec![delete.into()], ..Default::default() })
        .await?;
    let value = Bytes::from(OPENING_BALANCE.to_string());
    let keys: Vec<Bytes> = (0..count).map(key).collect();
    for keys in keys.chunks(OPERATIONS_PER_TXN) {
        etcd::put_all(connection, keys, &value).await?;
    }
    Ok(())
}

/// Returns the committed transfers and the number of aborts.
async fn run_client(
    connection: Connection,
    number: u64,
    account_count: u64,
    end: Instant,
) -> Result<(Vec<Success>, u64)> {
    let mut commits = Vec::new();
    let mut aborts = 0;
    let mut state = mix(number);
    let mut below = |limit: u64| {
        state = mix(state);
        state % limit
    };
    while Instant::now() < end {
        let begin = Instant::now();
        let source = below(account_count);
        let target = (source + 1 + below(account_count - 1)) % account_count;
        let amount = 1 + below(AMOUNT_MAX) as i64;
        aborts += transfer(&connection, [key(source), key(target)], amount).await?;
        commits.push(Success { begin, end: Instant::now() });
    }
    Ok((commits, aborts))
}

/// Retries until the transfer commits, and returns the number of aborts.
async fn transfer(connection: &Connection, keys: [Bytes; 2], amount: i64) -> Result<u64> {
    let mut accounts = Vec::new();
    // As in the STM of etcd's own client, only the first read is confirmed by a quorum.
    for (key, serializable) in keys.iter().zip([false, true]) {
        let request = RangeRequest { serializable, ..etcd::get_request(key) };
        accounts.extend(etcd::range(connection, &request).await?.kvs);
    }
    let mut aborts = 0;
    loop {
        ensure!(accounts.len() == keys.len(), "an account is missing");
        let mut request = TxnRequest::default();
        for (account, change) in accounts.iter().zip([-amount, amount]) {
            let value = Bytes::from((balance(account)? + change).to_string());
            request.compare.push(etcd::has_revision(&account.key, account.mod_revision));
            request.success.push(etcd::put_request(&account.key, &value).into());
            // This saves the retry its reads.
            request.failure.push(etcd::get_request(&account.key).into());
        }
        let response = etcd::txn(connection, &request).await?;
        if response.succeeded {
            return Ok(aborts);
        }
        aborts += 1;
        let reads = response.responses.into_iter().filter_map(|op| op.response_range);
        accounts = reads.flat_map(|read| read.kvs).collect();
    }
}
