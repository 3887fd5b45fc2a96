//! `kv bench`: a [load] of puts and gets or of [bank] transfers, and its [report] and [plot].

mod bank;
mod load;
mod plot;
mod report;
mod zipf;

use std::fs::{self, File};
use std::io::Write;
use std::time::Duration;

use kv_client::blocking::Client;
use kv_client::{Bytes, ClientError, WriteBatch};
use kv_types::rng::Rng;

use self::bank::{Audit, Bank, OPENING_BALANCE};
use self::load::Operation;
use crate::args::BenchArgs;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::progress;
use crate::session::Session;

/// The most keys and bytes of a batch that makes or removes the keys.
const STEP_KEYS: u64 = 1_000;
const STEP_BYTES: u64 = 1024 * 1024;
const SETUP_TIMEOUT_MIN: Duration = Duration::from_secs(15);

/// Makes the keys, measures, removes the keys, and reports.
pub(crate) fn run(
    session: &Session,
    args: &BenchArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    if args.accounts.is_some() && session.client.is_eventual() {
        let message = "--accounts runs transactions, which eventual keyspaces do not support; \
                       choose another keyspace with --keyspace";
        return Err(Failure::Usage(message.into()));
    }
    // No other run has this timestamp, so the keys are nobody else's.
    let (client, now) = (&session.client, session.snapshot(None)?.timestamp());
    let prefix = format!("kv-bench/{now}/");
    if let Some(path) = &args.plot
        && let Err(error) = File::options().create(true).append(true).open(path)
    {
        return Err(Failure::Usage(format!(
            "{} cannot be written: {error}",
            crate::notation::path(path)
        )));
    }
    let key = |number: u64| format!("{prefix}{number}");
    let mut rng = Rng::fork(now.0, "bench");
    let bank = args.accounts.map(|count| Bank::new(client, &prefix, count));
    let value: Bytes = match bank {
        Some(_) => OPENING_BALANCE.to_string().into(),
        None => (0..args.value_bytes).map(|_| rng.below(256) as u8).collect(),
    };
    let left_behind = |error: ClientError| Failure::Partly {
        cause: Box::new(error.into()),
        done: format!("writing keys under {prefix}"),
        next: "Remove them by passing that prefix to 'kv delete --prefix'.",
    };
    for_all_keys(session, args, "keys written", |batch, at| _ = batch.put(key(at), value.clone()))
        .map_err(left_behind)?;
    let bar = progress::bar(session.style.format, "seconds", Some(args.time.as_secs()));
    let tally = load::run(args, &bar, |rng| {
        if let Some(bank) = &bank {
            return bank.transfer(rng).map(|()| Operation::Transfer);
        }
        let (operation, at) = load::draw(args, rng);
        let (get, put) = (|| client.get(key(at)), || client.put(key(at), value.clone()).map(drop));
        let result = match operation {
            Operation::Put => put(),
            Operation::Get => get().map(drop),
            Operation::ReadModifyWrite => get().and_then(|_| put()),
            Operation::Transfer => unreachable!("only the bank makes transfers"),
        };
        result.map(|()| operation).map_err(|error| error.to_string())
    });
    drop(bar);
    // The keys are removed and the measurement is printed even if the total cannot be read.
    let audit = bank.as_ref().map(|bank| bank.audit(&patient(session))).transpose();
    let removed =
        for_all_keys(session, args, "keys removed", |batch, at| _ = batch.delete(key(at)));
    let tally = match tally {
        Ok(tally) => tally,
        Err(error) => {
            removed.map_err(left_behind)?;
            return Err(Failure::Usage(format!("cannot start the clients: {error}")));
        }
    };
    let drawn = args
        .plot
        .iter()
        .try_for_each(|path| fs::write(path, plot::svg(&report::title(args), &tally)));
    let printed = report::print(
        args,
        &tally,
        audit.as_ref().ok().and_then(Option::as_ref),
        session.style,
        out,
    );
    removed.map_err(left_behind)?;
    drawn?;
    printed?;
    let is_balanced = audit?.as_ref().is_none_or(Audit::is_balanced);
    Ok(ExitCode::of(is_balanced && tally.failed_count + tally.missed_count == 0))
}

/// The client for the work around the measurement. A short `--timeout` is meant for the measured operations, and those
/// that have timed out may still hold locks.
fn patient(session: &Session) -> Client {
    session.client.with_deadline(session.time_limit.max(SETUP_TIMEOUT_MIN))
}

fn for_all_keys(
    session: &Session,
    args: &BenchArgs,
    label: &'static str,
    add: impl Fn(&mut WriteBatch, u64),
) -> Result<(), ClientError> {
    let key_count = args.accounts.unwrap_or(args.keys);
    let bar = progress::bar(session.style.format, label, Some(key_count));
    let step = (STEP_BYTES / args.value_bytes.max(1)).clamp(1, STEP_KEYS);
    for first in (0..key_count).step_by(step as usize) {
        let mut batch = WriteBatch::new();
        (first..key_count.min(first + step)).for_each(|at| add(&mut batch, at));
        patient(session).write_each(batch)?;
        bar.inc(step);
    }
    Ok(())
}
