//! The lines that one node gives to the audit: one for each administrative act and each denial, and no others.

use std::collections::BTreeSet;

use kv_types::access::{Act, Caller};
use kv_types::id::RequestHandle;
use kv_types::keyspace::KeyspaceChange;
use kv_types::wire::{AdminRequest, ClientReply, ClientRequest, Refusal};

use super::rule::Verdict;

/// The open requests that are special for the audit.
#[derive(Debug, Default)]
pub(super) struct Audit {
    /// Those that change the cluster itself.
    changes: BTreeSet<RequestHandle>,
    /// Those whose call had ended when a port sent them. They are denied, and no user has tried anything.
    orphans: BTreeSet<RequestHandle>,
}

impl Audit {
    pub(super) fn on_request(
        &mut self,
        handle: RequestHandle,
        body: &ClientRequest,
        caller: Option<Caller>,
    ) {
        let is_change: bool = match body {
            ClientRequest::ChangeKeyspace { change, .. } => {
                !matches!(change, KeyspaceChange::Release(_))
            }
            ClientRequest::Admin(request) => !matches!(request, AdminRequest::Plan { .. }),
            // Only the catalog of tables has such keys.
            ClientRequest::Write { op, .. } => op.key().bytes.starts_with(b"table/"),
            _ => matches!(body, ClientRequest::AddMember { .. }),
        };
        self.changes.extend(is_change.then_some(handle));
        self.orphans.extend((caller == Some(Caller::Nobody)).then_some(handle));
    }

    pub(super) fn on_reply(
        &mut self,
        handle: RequestHandle,
        body: &ClientReply,
        act: Option<&Act>,
    ) -> Verdict {
        let is_change: bool = self.changes.remove(&handle);
        let is_orphan: bool = self.orphans.remove(&handle);
        let line: Option<(bool, bool)> = act.map(|act| (act.change.is_some(), act.is_refused));
        let is_right: bool = match body {
            _ if is_orphan && !is_change => line.is_none(),
            ClientReply::Refused(refusal) if refusal.is_denial() => line == Some((is_change, true)),
            // The leader writes the line.
            ClientReply::Refused(Refusal::NotLeader { .. }) => line.is_none(),
            ClientReply::Refused(_) => line != Some((false, false)),
            _ => line == is_change.then_some((true, false)),
        };
        require!(Audit, is_right, "responds with {body:?}, but audits {act:?}");
        Ok(())
    }
}
