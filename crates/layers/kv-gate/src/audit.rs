//! The gate's records for the audit log: its own rejections, and administrative commands.
//!
//! A command in a transaction or script may be retried or rolled back, so its record waits for the client's reply.

use std::collections::{BTreeMap, VecDeque};

use kv_router::CallError;
use kv_types::access::Act;
use kv_types::wire::Refusal;

use crate::api::ClientId;
use crate::args::{Args, shown};
use crate::commands::Handler;
use crate::context::Cx;
use crate::error::{Error, NOTHING_CHANGED, Result, UNKNOWN};
use crate::resp::Reply;
use crate::state::State;

/// The most records that wait for the driver. Rejections may take only a part, so they cannot crowd out the others.
const WAITING_MAX: usize = 65_536;
const REFUSALS_MAX: usize = 256;

/// A record with the client's address, because the connection may be closed before the driver takes it.
pub(crate) type Record = (ClientId, String, Act);

#[derive(Debug, Default)]
pub(crate) struct Audit {
    pub(crate) ready: VecDeque<Record>,
    /// The records of each client's running command, by their descriptions.
    pending: BTreeMap<ClientId, BTreeMap<String, Record>>,
}

/// Describes an administrative command, without values or source code; none for a subcommand that only reads.
fn describe(args: &Args, database: i64) -> Option<String> {
    let (name, mut rest) = (args.name().to_uppercase(), args.clone());
    let action: String = rest.option().unwrap_or_default().to_uppercase();
    let mut words = |step: usize| {
        rest.rest()
            .iter()
            .step_by(step)
            .take(8)
            .map(|word| format!(" {}", shown(word)))
            .collect::<String>()
    };
    Some(match (&*name, &*action) {
        ("FLUSHALL" | "MONITOR", _) => name,
        ("FLUSHDB", _) => format!("FLUSHDB in database {database}"),
        ("CONFIG", "SET") => format!("CONFIG SET{}", words(2)),
        ("SWAPDB", _) | ("CLIENT", "KILL" | "UNBLOCK") | ("FUNCTION", "DELETE") => {
            format!("{name} {action}{}", words(1))
        }
        ("FUNCTION", "LOAD") | (_, "FLUSH" | "RESET" | "RESETSTAT") => format!("{name} {action}"),
        _ => return None,
    })
}

/// Runs a command that has [`Flag::Audited`](crate::commands::Flag::Audited).
pub(crate) async fn run(cx: &mut Cx, handler: Handler, args: Args) -> Result {
    let id: ClientId = cx.client;
    let Some(mut text) = describe(&args, cx.database.number) else {
        return handler(cx, args).await;
    };
    let (record, is_admin) =
        cx.shared.with(|state| (state.record(id), state.access.is_admin(state.login_of(id))));
    let result: Result = handler(cx, args).await;
    // Any user can repeat these at no cost, and would rotate the real records out of the log.
    let is_trivial: bool =
        matches!(result, Err(Error::Command(_)) | Ok(Reply::Int(0))) || text == "SLOWLOG RESET";
    if let Some(mut record) = record.filter(|_| is_admin || !is_trivial) {
        match &result {
            Ok(Reply::Bulk(library)) => text = format!("{text} {}", shown(library)),
            Ok(_) => {}
            Err(Error::Call(error)) if matches!(&**error, CallError::Refused(refusal) if refusal.is_denial()) => {
                record.2.is_refused = true
            }
            // The message of an error may quote a value.
            Err(_) => record.2.error = Some("the command failed".into()),
        }
        record.2.change = Some(text.clone());
        cx.shared.with(|state| state.audit.pending.entry(id).or_default().insert(text, record));
    }
    result
}

impl State {
    fn record(&self, id: ClientId) -> Option<Record> {
        let client = self.clients.get(&id)?;
        let user: Option<String> =
            self.access.users.get(&client.login.user).map(|user| user.name.clone());
        let change: Option<String> = Some(client.last_command.to_uppercase());
        Some((id, client.address.clone(), Act { user, change, is_refused: false, error: None }))
    }

    /// Records that the gate has rejected a client's command.
    pub(crate) fn audit_refusal(&mut self, id: ClientId, refusal: &Refusal) {
        if let Some((id, address, act)) =
            self.record(id).filter(|_| self.audit.ready.len() < REFUSALS_MAX)
        {
            self.audit.ready.push_back((
                id,
                address,
                Act { is_refused: true, error: Some(refusal.to_string()), ..act },
            ));
        }
    }

    /// Releases the records of the commands that have these replies.
    pub(crate) fn audit_replies(&mut self, id: ClientId, replies: &[Reply]) {
        let Some(records) = self.audit.pending.remove(&id) else { return };
        for mut record in
            records.into_values().take(WAITING_MAX.saturating_sub(self.audit.ready.len()))
        {
            if let [Reply::Error(text)] = replies
                && (text.ends_with(NOTHING_CHANGED) || text == UNKNOWN)
            {
                record.2.error = Some(text.clone());
            }
            self.audit.ready.push_back(record);
        }
    }
}
