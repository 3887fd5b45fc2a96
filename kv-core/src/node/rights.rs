//! The node's copy of the [users and roles](kv_types::access), and the check of every request against it.
//!
//! The meta leader takes each version from its replica, and asks the members at every heartbeat until all have stored
//! it; only then is a revocation done. A member that answers with an older one is sent the copy. A node that has none
//! asks all members, each of which has every revocation that is done, and refuses clients until then. A cluster that
//! never had a user sends none of this.
//!
//! **May touch:** the outbox. It reads the replica of the meta group.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString as _};
use alloc::sync::Arc;
use core::ops::Range;

use kv_types::access::{
    Access, AccessChange, AccessView, Act, Caller, Extras, Login, Meters, Right, User,
};
use kv_types::codec;
use kv_types::id::{NodeId, RequestHandle, ShardId};
use kv_types::keyspace::KeyspaceChange;
use kv_types::op::{Key, WriteResult};
use kv_types::time::Instant;
use kv_types::wire::{
    AccessMessage, ClientReply, ClientRequest, PeerMessage, Refusal, RefusalClass,
};

use super::shared::Core;
use crate::tables::SortedMap;

/// The rights as a node knows them.
#[derive(Debug)]
pub(super) struct Rights {
    /// None until another member has sent it.
    access: Option<Arc<Access>>,
    /// True while nobody has changed the rights of an open cluster, so that most requests need no look.
    is_untouched: bool,
    /// The wall-clock times, in milliseconds, at which the copy's tokens are as it says; none if no token expires.
    valid_during: Option<Range<u64>>,
    /// The version in the node's file.
    stored: Option<u64>,
    /// The version that each member has last reported as stored.
    stored_by: SortedMap<NodeId, u64>,
    ask_at: Instant,
    meters: Meters,
    /// The requests whose replies are cut, counted or audited.
    watched: BTreeMap<RequestHandle, Watch>,
    /// The line of the audit for the last reply.
    pub(super) act: Option<Act>,
}

#[derive(Debug)]
struct Watch {
    caller: Caller,
    /// The caller's name on arrival. The request may end the login, and its audit record still needs the name.
    user: Option<String>,
    change: Option<String>,
    is_refused: bool,
}

impl Rights {
    /// The rights of a driver that stores none.
    pub(super) fn new() -> Self {
        let (stored_by, meters, watched) = Default::default();
        let access = Some(Access::first(true).into());
        Self {
            access,
            is_untouched: true,
            valid_during: None,
            stored: Some(0),
            stored_by,
            ask_at: Instant::ZERO,
            meters,
            watched,
            act: None,
        }
    }

    pub(super) fn access(&self) -> Option<&Arc<Access>> {
        self.access.as_ref()
    }

    /// The copy, unless the file has it.
    pub(super) fn unstored(&self) -> Option<&Arc<Access>> {
        self.access.as_ref().filter(|access| Some(access.version) > self.stored)
    }

    /// Takes the content of the node's file: at the start, or after a write.
    pub(super) fn on_stored(&mut self, access: Option<Arc<Access>>) {
        let version: Option<u64> = access.as_ref().map(|access| access.version);
        let is_start: bool = self.is_untouched && self.stored == Some(0);
        self.stored = version;
        if is_start && !planted!(OpenAfterRestart) {
            (self.access, self.is_untouched) = (None, false);
            access.into_iter().for_each(|access| self.learn(access));
        }
    }

    fn learn(&mut self, access: Arc<Access>) {
        if self.version() < Some(access.version) {
            self.is_untouched = access.version == 0 && (access.is_open() || planted!(BornOpen));
            mark!(RightsLearned);
            self.valid_during = access.extras().map(|_| access.valid_during());
            self.access = Some(access);
        }
    }

    /// Replaces the copy when a token expires, or when the clock is set back before an expiry.
    pub(super) fn expire_tokens(&mut self, core: &Core) {
        let (Some(valid_during), Some(access)) = (&mut self.valid_during, &mut self.access) else {
            return;
        };
        let unix_ms: u64 = core.clocks().wall.as_millis() as u64;
        if !valid_during.contains(&unix_ms) {
            *access = access.at(unix_ms).into();
            *valid_during = access.valid_during();
        }
    }

    fn version(&self) -> Option<u64> {
        self.access.as_ref().map(|access| access.version)
    }

    /// As meta leader: takes the newest version from the replica. A follower may replay old ones.
    pub(super) fn follow(&mut self, core: &Core) {
        if core.replicas.get(&ShardId::META).is_some_and(|meta| meta.knows_its_past()) {
            match core.summary(ShardId::META).and_then(|summary| summary.access.as_ref()) {
                Some(applied) => self.learn(Arc::clone(applied)),
                // There has never been a user, and no member has a file: the cluster is older than its TLS.
                None if self.access.is_none() => self.learn(Access::first(true).into()),
                None => {}
            }
        }
    }

    /// Asks for a copy, or as meta leader for reports, if that is due.
    pub(super) fn on_timeout(&mut self, core: &mut Core) {
        self.follow(core);
        if self.version() == Some(0) || core.now < self.ask_at {
            return;
        }
        self.ask_at = core.now + core.config.timings.heartbeat / 2;
        for node in core.links.keys() {
            if self.access.is_none() {
                core.outbox.send(*node, self.report());
            } else if self.stored_by.get(node).copied() < self.version() && core.is_meta_leader() {
                core.outbox.send(*node, PeerMessage::Access(AccessMessage::Ask));
            }
        }
    }

    fn report(&self) -> PeerMessage {
        let stored: Option<u64> =
            if planted!(DoneBeforeStored) { self.version() } else { self.stored };
        PeerMessage::Access(AccessMessage::Report { held: self.version(), stored })
    }

    pub(super) fn on_message(&mut self, core: &mut Core, from: NodeId, message: AccessMessage) {
        match message {
            AccessMessage::Ask => {
                if self.unstored().is_none() {
                    mark!(RightsReported);
                }
                core.outbox.send(from, self.report());
            }
            AccessMessage::Report { held, stored } => {
                self.stored_by.extend(stored.map(|version| (from, version)));
                if let Some(access) = self.access.as_ref().filter(|it| Some(it.version) > held) {
                    let copy: AccessMessage = match access.extras() {
                        Some(extras) => {
                            AccessMessage::CopyWith(Arc::clone(access), extras.clone().into())
                        }
                        None => AccessMessage::Copy(Arc::clone(access)),
                    };
                    core.outbox.send(from, PeerMessage::Access(copy));
                }
            }
            AccessMessage::Copy(access) => self.learn(access),
            AccessMessage::CopyWith(access, extras) => {
                planted!(TokenExpiryNotCopied, return self.learn(access));
                self.learn(access.with_extras(Extras::clone(&extras)).into());
            }
        }
    }

    /// As meta leader: the answer to [`ClientRequest::Access`], before it is cut to its caller.
    pub(super) fn view(&mut self, core: &Core) -> ClientReply {
        self.follow(core);
        let Some(access) = self.access.clone() else {
            return ClientReply::Refused(Refusal::NotReady);
        };
        let stored = |node: &NodeId| match *node == core.config.id {
            true => self.stored,
            false if planted!(DoneAtTheLeader) => self.stored,
            false => self.stored_by.get(node).copied(),
        };
        let members = core.links.keys().copied().chain([core.config.id]);
        let behind = members.filter(|node| stored(node).unwrap_or(0) < access.version).collect();
        ClientReply::Access(AccessView { access, caller: None, behind }.into())
    }

    /// Checks a request against the rights and the limits of its caller, and marks what is the caller's in it.
    pub(super) fn admit(
        &mut self,
        core: &Core,
        (handle, caller): (RequestHandle, Caller),
        request: &mut ClientRequest,
    ) -> Result<(), Refusal> {
        if let ClientRequest::OpenSession { nonce } = request {
            *nonce = caller.own(*nonce);
        } else if let ClientRequest::ChangeKeyspace {
            change: KeyspaceChange::Access { was_open, change },
            ..
        } = request
        {
            *was_open = self.is_untouched;
            if let AccessChange::AddExpiringToken { issued_ms, .. } = &mut **change {
                *issued_ms = core.clocks().wall.as_millis() as u64;
            }
        }
        let schema = core.applied_schema(ShardId::META).unwrap_or(&core.schema);
        // Every shard follows the catalog, and the node may have no replica of the meta group.
        let names = || {
            let summaries = core.replicas.values().filter_map(|replica| replica.summary.as_ref());
            summaries.map(|summary| &*summary.catalog).max_by_key(|catalog| catalog.version)
        };
        let change: Option<String> =
            request.administrative_act(self.access.as_deref(), schema, &names);
        let is_watched: bool = change.is_some() || matches!(request, ClientRequest::Access);
        if self.is_untouched && caller == Caller::ANONYMOUS && !is_watched {
            return Ok(());
        }
        self.expire_tokens(core);
        let Some(access) = &self.access else {
            // The other members must be able to see what is wrong.
            let is_looking = matches!(
                request,
                ClientRequest::Map | ClientRequest::Status | ClientRequest::Report
            );
            return if caller == Caller::Node && is_looking {
                Ok(())
            } else {
                Err(Refusal::NotReady)
            };
        };
        let mut allowance = |login: Login| {
            let limited = access.user(login).filter(|user| user.is_rate_limited());
            limited.map_or(usize::MAX, |user| {
                self.meters.allowance(core.now, (login.user, user)).unwrap_or(0)
            })
        };
        // A batch ends before the first key that would be refused, which the client then asks for alone. If that is
        // the first one, the refusal is its answer.
        if let (ClientRequest::ReadMany { keys, .. }, Some(login)) = (&mut *request, caller.login())
        {
            let may_read_all: bool = access.is_admin(login);
            let is_allowed = |key: &&Key| may_read_all || access.allows(login, Right::Read, key);
            keys.truncate(keys.iter().take(allowance(login)).take_while(is_allowed).count().max(1));
        }
        // All shards of an index read need the same permission, so only the rate limit can end it early.
        if let (ClientRequest::SelectMany { shards, .. }, Some(login)) =
            (&mut *request, caller.login())
        {
            shards.truncate(allowance(login).max(1));
        }
        access.identify_actor(caller, request);
        let mut verdict: Result<(), Refusal> = access.judge_naming(caller, request, schema, &names);
        match &verdict {
            Ok(()) => {}
            // The port knows of a grant, or only the leader of an index, that this node has not heard of.
            Err(_) if matches!(caller, Caller::Port(_, version) if version > access.version) => {
                return Err(Refusal::for_now(
                    Refusal::NEW_KEYSPACE,
                    "the latest permissions have not reached this node yet",
                ));
            }
            Err(refusal)
                if !refusal.is_denial()
                    && matches!(request, ClientRequest::ChangeKeyspace { .. })
                    && !core.is_meta_leader() =>
            {
                return Err(core.refusal(ShardId::META));
            }
            Err(_) => {}
        }
        let user: Option<(Login, &User)> =
            caller.login().and_then(|it| Some((it, access.user(it)?)));
        // If a `SELECT` were rejected, the rest of its pipeline could write to the wrong database.
        let is_exempt: bool =
            matches!((caller, &*request), (Caller::Port(..), ClientRequest::Keyspaces));
        if let Some((login, user)) = user.filter(|_| verdict.is_ok() && !is_exempt) {
            verdict =
                self.meters.take(core.now, (login.user, user), request, || access.is_admin(login));
        }
        if is_watched
            || verdict.is_err()
            || user.is_some_and(|(_, user)| user.limits.bytes.is_some())
        {
            let user: Option<String> = user.map(|(_, user)| user.name.clone());
            self.watched
                .insert(handle, Watch { caller, user, change, is_refused: verdict.is_err() });
        }
        verdict
    }

    /// Sees a reply before it leaves.
    #[expect(clippy::wildcard_enum_match_arm, reason = "all other replies are answers")]
    pub(super) fn on_reply(&mut self, handle: RequestHandle, reply: &mut ClientReply) {
        self.act = None;
        let (Some(Watch { caller, user, change, is_refused }), Some(access)) =
            (self.watched.remove(&handle), &self.access)
        else {
            return;
        };
        if let ClientReply::Access(view) = reply {
            view.caller.clone_from(&user);
            let sees_all = |login: Login| access.is_admin(login) || access.has_backup_role(login);
            if caller != Caller::Node && !caller.login().is_some_and(sees_all) {
                view.access = view.access.seen_by(caller.login().unwrap_or_default()).into();
            }
        }
        if let Some(login) = caller.login().filter(|_| !is_refused) {
            self.meters.charge(login.user, 0, codec::encoded_bytes(reply));
        }
        let error: Option<String> = match &*reply {
            // Another node carries it out, and writes the line.
            ClientReply::Refused(
                Refusal::NotLeader { .. }
                | Refusal::NotReady
                | Refusal::Other { class: RefusalClass::AgainHere, .. },
            ) if !is_refused => return,
            ClientReply::Refused(refusal) => Some(refusal.to_string()),
            ClientReply::Written(WriteResult::Done(done)) => {
                done.result.as_ref().err().map(|it| it.to_string())
            }
            _ => None,
        };
        if change.is_some()
            || (is_refused && caller != Caller::Nobody && !planted!(DenialNotAudited))
        {
            self.act = Some(Act { user, change, is_refused, error });
        }
    }
}
