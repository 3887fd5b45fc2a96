//! The lines that one node gives to the audit: one for each administrative act and each denial, and no others.

use std::collections::BTreeSet;

use kv_core::access::Act;
use kv_core::id::RequestHandle;
use kv_core::keyspace::KeyspaceChange;
use kv_core::wire::{AdminRequest, ClientReply, ClientRequest, Refusal};

use super::rule::Verdict;

/// The open requests that change the cluster itself.
#[derive(Debug, Default)]
pub(super) struct Audit(BTreeSet<RequestHandle>);

impl Audit {
    pub(super) fn on_request(&mut self, handle: RequestHandle, body: &ClientRequest) {
        let is_change: bool = match body {
            ClientRequest::ChangeKeyspace { change, .. } => {
                !matches!(change, KeyspaceChange::Release(_))
            }
            ClientRequest::Admin(request) => !matches!(request, AdminRequest::Plan { .. }),
            _ => matches!(body, ClientRequest::AddMember { .. }),
        };
        self.0.extend(is_change.then_some(handle));
    }

    pub(super) fn on_reply(
        &mut self,
        handle: RequestHandle,
        body: &ClientReply,
        act: Option<&Act>,
    ) -> Verdict {
        let is_change: bool = self.0.remove(&handle);
        let line: Option<(bool, bool)> = act.map(|act| (act.change.is_some(), act.is_refused));
        let is_right: bool = match body {
            ClientReply::Refused(refusal) if refusal.is_denial() => line == Some((is_change, true)),
            // The leader writes the line.
            ClientReply::Refused(Refusal::NotLeader { .. }) => line.is_none(),
            ClientReply::Refused(_) => line != Some((false, false)),
            _ => line == is_change.then_some((true, false)),
        };
        require!(Audit, is_right, "answers {body:?}, and tells the audit {act:?}");
        Ok(())
    }
}
