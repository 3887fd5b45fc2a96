//! `MULTI`, `EXEC` and `WATCH`.
//!
//! `EXEC` runs the queued commands as one transaction, or on one snapshot if they only read. `WATCH` notes
//! the versions of keys, which the transaction compares under its locks.

use std::collections::BTreeMap;
use std::mem;

use kv_core::mutants::{self, Mutant};
use kv_core::op::Key;
use kv_core::txn::OPERATIONS_MAX;

use super::keys::Description;
use super::{Command, Flag, scripts};
use crate::args::Args;
use crate::blocking::Attempt;
use crate::context::Cx;
use crate::error::{Error, Result, command_error, ensure};
use crate::resp::{Reply, size_of_words};

/// The transaction that a connection prepares.
#[derive(Default)]
pub(crate) struct Multi {
    /// The commands since `MULTI`; none without one.
    queued: Option<Vec<(&'static Command, Args)>>,
    /// True if one of them was refused.
    is_spoiled: bool,
    watched: BTreeMap<Key, Description>,
    bytes: usize,
}

impl std::fmt::Debug for Multi {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Multi").field("watched", &self.watched).finish_non_exhaustive()
    }
}

impl Multi {
    pub(crate) fn is_open(&self) -> bool {
        self.queued.is_some()
    }

    pub(crate) fn size(&self) -> usize {
        self.bytes
    }

    /// The reply to a request that is no command. No transaction with it runs.
    pub(crate) fn spoil(&mut self, error: Error) -> Reply {
        self.is_spoiled = self.is_open();
        error.into()
    }

    pub(crate) fn queue(&mut self, command: &'static Command, args: Args) -> Reply {
        let queued = self.queued.get_or_insert_default();
        if command.has(Flag::NoMulti) {
            return self.spoil(command_error("Command not allowed inside a transaction"));
        }
        if queued.len() >= OPERATIONS_MAX {
            return self.spoil(command_error(format_args!(
                "a transaction has at most {OPERATIONS_MAX} commands"
            )));
        }
        self.bytes += size_of_words(&args.words);
        queued.push((command, args));
        Reply::status("QUEUED")
    }
}

pub(super) async fn multi(cx: &mut Cx, _: Args) -> Result {
    cx.with_client(|client| {
        ensure(!client.session.multi.is_open(), "MULTI calls can not be nested")?;
        client.session.multi.queued = Some(Vec::new());
        Ok(Reply::OK)
    })?
}

/// Ends the preparation of a connection, which the command `name` needs.
fn take(cx: &Cx, name: &str) -> Result<Multi> {
    let multi =
        cx.with_client(|it| it.session.multi.is_open().then(|| mem::take(&mut it.session.multi)))?;
    multi.ok_or_else(|| command_error(format_args!("{name} without MULTI")))
}

pub(super) async fn discard(cx: &mut Cx, _: Args) -> Result {
    take(cx, "DISCARD").map(|_| Reply::OK)
}

pub(super) async fn watch(cx: &mut Cx, mut args: Args) -> Result {
    ensure(
        !cx.with_client(|client| client.session.multi.is_open())?,
        "WATCH inside MULTI is not allowed",
    )?;
    let keys = cx.keys(&args.rest());
    let found =
        cx.read_each(keys.iter().map(|key| (key.clone(), Description::OP)).collect()).await?;
    for (key, output) in keys.into_iter().zip(found) {
        let description = Description::of(output?);
        cx.with_client(|client| {
            let Multi { watched, bytes, .. } = &mut client.session.multi;
            *bytes += key.bytes.len() + size_of::<(Key, Description)>();
            watched.entry(key).or_insert(description);
        })?;
    }
    Ok(Reply::OK)
}

pub(super) async fn unwatch(cx: &mut Cx, _: Args) -> Result {
    cx.with_client(|client| client.session.multi = Multi::default()).map(|()| Reply::OK)
}

pub(super) async fn exec(cx: &mut Cx, _: Args) -> Result {
    // A further attempt finds the preparation in the context.
    let multi = match cx.multi.take() {
        Some(multi) => multi,
        None => take(cx, "EXEC")?.into(),
    };
    if multi.is_spoiled {
        return Err(Error::Command(
            "EXECABORT Transaction discarded because of previous errors.".into(),
        ));
    }
    let result = run(cx, &multi).await;
    cx.multi = Some(multi);
    result
}

async fn run(cx: &mut Cx, Multi { queued, watched, bytes, .. }: &Multi) -> Result {
    let queued = queued.as_deref().unwrap_or_default();
    cx.charge_memory(*bytes)?;
    if queued.iter().any(|(command, _)| command.has(Flag::Script)) {
        scripts::take_permit(cx).await?;
    }
    if queued.iter().all(|(command, _)| command.has(Flag::Read)) {
        cx.consistent().await?;
    } else {
        let named = queued.iter().flat_map(|(command, args)| cx.keys(&command.keys(args)));
        cx.begin(named.chain(watched.keys().cloned()).collect()).await?;
    }
    for (key, then) in watched.iter().filter(|_| !mutants::is_active(Mutant::WatchIgnored)) {
        let now = Description::of(cx.run(key, Description::OP).await?);
        let is_forgotten = !now.exists && now.version == 0;
        if now.exists != then.exists || (now.version != then.version && !is_forgotten) {
            cx.roll_back().await;
            return Ok(Reply::NullArray);
        }
    }
    cx.attempt = Attempt::Last;
    let mut replies: Vec<Reply> = Vec::with_capacity(queued.len());
    for (command, args) in queued {
        replies.push((command.run)(cx, args.clone()).await.or_else(Error::within_transaction)?);
    }
    Ok(Reply::Array(replies))
}
