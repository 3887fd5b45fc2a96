//! The rule of every request. No match here has a wildcard, so a further request does not compile without one.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;

use super::audit::{Names, keyspace_name};
use super::{Access, AccessChange, Caller, Login, Right, UserId, is_within};
use crate::etcd::{self, Query, Step};
use crate::eventual::{self, Subject};
use crate::feed::Feed;
use crate::id::{KeyspaceId, SessionId};
use crate::index::{Schema, SchemaChange, Select, Selection, Shape};
use crate::keyspace::{KeyspaceChange, RESTORE_NAME};
use crate::lease::{self, LeaseId};
use crate::op::{Key, KeyRange, WriteOp};
use crate::read::{Inspection, ReadTime};
use crate::txn::{LockMode, Part, TxnWrite};
use crate::values::{HashOp, KeyOp, Only, Op};
use crate::wire::{ClientRequest, Refusal, TxnRequest};

/// The places of the keyspaces in [`Access::system`].
pub(super) const TABLES: usize = 0;
const SCRIPTS: usize = 1;
const RECEIPTS: usize = 2;
/// The most bytes of a key in a refusal.
const SHOWN_BYTES_MAX: usize = 64;

type Verdict = Result<(), Refusal>;

/// The beginning of the keys of a user's receipts in `http.system`. No header of HTTP has a zero, so those of
/// `anonymous` need none, and stay where earlier releases have put them.
pub fn receipt_prefix(user: UserId) -> Bytes {
    if user == UserId::ANONYMOUS { Bytes::new() } else { format!("\0{}\0", user.0).into() }
}

impl Access {
    /// Authorizes a request. `schema` resolves the index IDs in the request to their keys.
    ///
    /// # Errors
    /// Returns a rejection that names the missing permission.
    pub fn judge(&self, caller: Caller, request: &ClientRequest, schema: &Schema) -> Verdict {
        self.judge_naming(caller, request, schema, &|| None)
    }

    /// Authorizes a request like [`Access::judge`], using a catalog to name the keyspace in a rejection.
    #[doc(hidden)]
    pub fn judge_naming<'a>(
        &'a self,
        caller: Caller,
        request: &ClientRequest,
        schema: &'a Schema,
        names: Names<'a>,
    ) -> Verdict {
        let login: Login = caller.login().unwrap_or(Login { user: UserId::NODES, credential: 0 });
        if caller == Caller::Upkeep || self.is_admin(login) {
            return Ok(());
        }
        if self.has_backup_role(login) && is_part_of_backup(request) {
            return Ok(());
        }
        Judge { access: self, caller, login, schema, names }.request(request)
    }

    /// Writes the caller's user and permissions into a request of the etcd API, because only apply knows which keys a
    /// lease has.
    #[doc(hidden)]
    pub fn identify_actor(&self, caller: Caller, request: &mut ClientRequest) {
        if let ClientRequest::Write { op: WriteOp::Etcd { key, write }, .. } = request
            && let Some(login) = caller.login().filter(|login| !self.is_admin(*login))
        {
            let writable = self.prefixes(login, Right::Write, key.keyspace).cloned().collect();
            write.actor = etcd::Actor { user: login.user, writable: Some(writable) };
        }
    }

    /// Builds the rejection for a login that lacks a permission, such as "write access to 'a'".
    pub fn refusal(&self, login: Login, lacking: &str) -> Refusal {
        match self.user(login) {
            _ if login == Login::ANONYMOUS => Refusal::last(
                Refusal::NO_LOGIN,
                format!("not logged in: this request needs {lacking}"),
            ),
            Some(user) => Refusal::last(
                Refusal::DENIED,
                format!("permission denied: user '{}' needs {lacking}", user.name),
            ),
            None => Refusal::last(
                Refusal::NO_LOGIN,
                "the login is no longer valid: its user, password or token was removed or has expired",
            ),
        }
    }
}

/// Returns whether a backup needs a request: a read that takes no lock, or a hold on old versions.
fn is_part_of_backup(request: &ClientRequest) -> bool {
    planted!(BackupRoleWrites, return true);
    if let ClientRequest::Eventual(request) = request
        && let eventual::Request::Work { subject, .. } = &**request
    {
        return !matches!(subject, Subject::Key { action, .. } if action.is_update());
    }
    if let ClientRequest::Inspect { inspection, .. } = request {
        return matches!(
            **inspection,
            Inspection::Elements(..)
                | Inspection::Etcd(etcd::Read { query: Query::Attached(..), .. })
        );
    }
    // The node rejects an update in `Run`.
    matches!(
        request,
        ClientRequest::ReadAt { .. }
            | ClientRequest::ScanAt { .. }
            | ClientRequest::ListAt { .. }
            | ClientRequest::Run { .. }
            | ClientRequest::ReadMany { time: ReadTime::At(_), .. }
            | ClientRequest::ChangeKeyspace {
                change: KeyspaceChange::Hold(_) | KeyspaceChange::Release(_),
                ..
            }
    )
}

/// The verdicts on a caller who may not do everything.
struct Judge<'a> {
    access: &'a Access,
    caller: Caller,
    /// That of no user, if the caller is none.
    login: Login,
    schema: &'a Schema,
    names: Names<'a>,
}

impl Judge<'_> {
    fn request(&self, request: &ClientRequest) -> Verdict {
        match request {
            // Its answer is cut to the caller, who may just have given up the last right.
            ClientRequest::Access => Ok(()),
            ClientRequest::Map
            | ClientRequest::Status
            | ClientRequest::Levels
            | ClientRequest::Timestamp
            | ClientRequest::Time
            | ClientRequest::Keyspaces
            | ClientRequest::Schema
            | ClientRequest::OpenSession { .. } => self.admitted(),
            // It names keys.
            ClientRequest::Report => {
                let may: bool = self.access.has_everywhere(self.login, Right::Read);
                self.ensure(may || self.caller == Caller::Node, || {
                    "read access to all keyspaces".into()
                })
            }
            ClientRequest::Read { key, .. }
            | ClientRequest::ReadAt { key, .. }
            | ClientRequest::ReadReplica { key, .. } => self.key(Right::Read, key),
            ClientRequest::ReadMany { keys, .. } => {
                keys.iter().try_for_each(|key| self.key(Right::Read, key))?;
                // Even without keys it returns a timestamp.
                if keys.is_empty() { self.admitted() } else { Ok(()) }
            }
            ClientRequest::Inspect { inspection, .. } => match &**inspection {
                Inspection::RandomFields { key, .. } | Inspection::Patch { key, .. } => {
                    self.key(Right::Read, key)
                }
                Inspection::ReplicaCatalog
                | Inspection::Etcd(etcd::Read { query: Query::Status(_), .. }) => self.admitted(),
                Inspection::Etcd(_)
                | Inspection::KeyCount(_)
                | Inspection::Retention(_)
                | Inspection::KeyAt(..)
                | Inspection::StringCount(_)
                | Inspection::ReplicaTime(_)
                | Inspection::ReplicaPage(..)
                | Inspection::ChangedKeys(..)
                | Inspection::Heads { .. }
                | Inspection::Elements(..) => self.range(&inspection.keys()),
            },
            ClientRequest::Run { key, .. } if self.is_of_scripts(key) => self.admitted(),
            // The node refuses an update in it.
            ClientRequest::Run { key, .. } => self.key(Right::Read, key),
            ClientRequest::ScanAt { range, .. } | ClientRequest::ListAt { range, .. } => {
                self.range(range)
            }
            ClientRequest::Changes { question, .. } => self.range(&question.range),
            ClientRequest::Select { select, .. } | ClientRequest::SelectMany { select, .. } => {
                self.select(select)
            }
            ClientRequest::Write { request, op, .. } => {
                self.write(op).and_then(|()| self.session(request.session))
            }
            ClientRequest::Txn { txn, step, .. } => self.step(txn.session, step),
            ClientRequest::TxnUntil { txn, step, .. }
            | ClientRequest::TxnChecked { txn, step, .. } => self.step(txn.session, step),
            ClientRequest::TxnWith(with) => self.step(with.txn.session, &with.step),
            ClientRequest::Outcome { txn, .. } => {
                self.admitted().and_then(|()| self.session(txn.session))
            }
            ClientRequest::Eventual(request) => self.eventual(request),
            ClientRequest::ChangeKeyspace { request, change } => {
                self.change(change).and_then(|()| self.session(request.session))
            }
            // A meeting knows gates and no users, so the gate checks channels and queues.
            ClientRequest::Meeting { .. }
            | ClientRequest::Admin(_)
            | ClientRequest::AddMember { .. } => self.admin(),
        }
    }

    fn ensure(&self, holds: bool, lacking: impl FnOnce() -> String) -> Verdict {
        match self.caller {
            _ if holds => Ok(()),
            Caller::User(login) | Caller::Port(login, _) => {
                Err(self.access.refusal(login, &lacking()))
            }
            Caller::Node | Caller::Nobody | Caller::Upkeep => Err(Refusal::last(
                Refusal::NO_LOGIN,
                "a node certificate does not grant access to keys; log in as a user",
            )),
        }
    }

    /// The beginning of a key, with its keyspace. Only users may learn the names of keyspaces.
    fn shown(&self, Key { keyspace, bytes }: &Key) -> String {
        let text = bytes[..bytes.len().min(SHOWN_BYTES_MAX)].escape_ascii();
        if *keyspace == KeyspaceId::DEFAULT || !self.access.is_admitted(self.login) {
            return format!("'{text}'");
        }
        format!("'{text}' in keyspace {}", keyspace_name(self.names, *keyspace))
    }

    fn admitted(&self) -> Verdict {
        let may: bool = self.caller == Caller::Node || self.access.is_admitted(self.login);
        self.ensure(may, || "a password, token or certificate".into())
    }

    fn admin(&self) -> Verdict {
        self.ensure(self.caller == Caller::Node, || "admin access to all keyspaces".into())
    }

    /// Deadlocks show the sessions of others. The refusal is that of an unknown session, after which a client opens one
    /// of its own.
    fn session(&self, session: SessionId) -> Verdict {
        if self.caller.owns(session) { Ok(()) } else { Err(Refusal::SessionExpired) }
    }

    fn is_system(&self, place: usize, keyspace: KeyspaceId) -> bool {
        self.access.system.get(place) == Some(&keyspace)
    }

    /// Returns whether a port asks for the scripts and functions that all its users share.
    fn is_of_scripts(&self, key: &Key) -> bool {
        matches!(self.caller, Caller::Port(..)) && self.is_system(SCRIPTS, key.keyspace)
    }

    /// The verdict on a key of a lease or a lock, and the length of the beginning on which it depends.
    fn lease(&self, right: Right, key: &Key) -> Option<(Verdict, usize)> {
        if !self.is_system(TABLES, key.keyspace) {
            return None;
        } else if let Some((name, length)) = lease::lock_of(&key.bytes) {
            let may: bool = self.access.allows(self.login, right, &name);
            return Some((
                self.ensure(may, || format!("{right} access to the lock {}", self.shown(&name))),
                length,
            ));
        }
        let (id, length) = LeaseId::of(&key.bytes)?;
        let writes: bool = self.access.grants(self.login).any(|it| it.right >= Right::Write);
        let lacking = || {
            if writes {
                format!("ownership of lease {id}, which belongs to another user")
            } else {
                "write access to at least one key".into()
            }
        };
        Some((self.ensure(writes && id.user == self.login.user, lacking), length))
    }

    /// A standby keeps the users of its source, with the hashes of their secrets, in a keyspace that is created and
    /// dropped as needed. So [`Access::system`] cannot exclude it from wildcard grants.
    fn check_not_of_restore(&self, keyspace: KeyspaceId) -> Verdict {
        let catalog = (keyspace != KeyspaceId::DEFAULT).then(self.names).flatten();
        match catalog.and_then(|catalog| catalog.get(keyspace)) {
            Some(found) if found.name == RESTORE_NAME && found.is_sealed() => self.admin(),
            _ => Ok(()),
        }
    }

    fn key(&self, right: Right, key: &Key) -> Verdict {
        self.check_not_of_restore(key.keyspace)?;
        if let Some((verdict, _)) = self.lease(right, key) {
            return verdict;
        }
        let may: bool = self.access.allows(self.login, right, key) || self.is_own_note(key);
        self.ensure(may, || format!("{right} access to {}", self.shown(key)))
    }

    /// Returns whether a key of the system is the caller's: one of its receipts, or a table of its keyspace.
    fn is_own_note(&self, key: &Key) -> bool {
        let mut grants = self.access.grants(self.login);
        if self.is_system(RECEIPTS, key.keyspace) {
            let rest: Option<&[u8]> = key.bytes.strip_prefix(&receipt_prefix(self.login.user)[..]);
            return rest.is_some_and(|it| !it.contains(&0))
                && grants.any(|it| it.right >= Right::Write);
        }
        self.is_system(TABLES, key.keyspace)
            && grants.any(|it| {
                let tables: String = format!("table/{}/", it.keyspace_name());
                it.right == Right::Admin
                    && it.prefix.is_empty()
                    && key.bytes.starts_with(tables.as_bytes())
            })
    }

    fn range(&self, range: &KeyRange) -> Verdict {
        let keyspace: KeyspaceId = range.start.keyspace;
        self.check_not_of_restore(keyspace)?;
        if self.is_system(TABLES, keyspace)
            && is_within(range, &Bytes::from_static(b"table/"), keyspace)
        {
            return self.admitted();
        } else if let Some((verdict, length)) = self.lease(Right::Read, &range.start)
            && is_within(range, &range.start.bytes.slice(..length), keyspace)
        {
            return verdict;
        }
        let may: bool = self.access.covers(self.login, Right::Read, range);
        self.ensure(may, || {
            let start: &Bytes = &range.start.bytes;
            let differs_in_case = |prefix: &Bytes| {
                start
                    .get(..prefix.len())
                    .is_some_and(|own| own != &prefix[..] && own.eq_ignore_ascii_case(prefix))
            };
            let hint: &str = match self
                .access
                .prefixes(self.login, Right::Read, keyspace)
                .any(differs_in_case)
            {
                true => {
                    " (grants are case-sensitive and SQL's LIKE is not: instead of key LIKE 'a/%', \
                         write key GLOB 'a/*')"
                }
                false => "",
            };
            format!("read access to the whole range from {}{hint}", self.shown(&range.start))
        })
    }

    fn select(&self, Select { shape, what, .. }: &Select) -> Verdict {
        match what {
            Selection::Keys { range, .. } if range.start.keyspace == shape.prefix.keyspace => {
                self.range(range)
            }
            Selection::Keys { .. } | Selection::Rows { .. } | Selection::Holders { .. } => {
                self.index(Right::Read, shape)
            }
        }
    }

    fn index(&self, right: Right, shape: &Shape) -> Verdict {
        let mut may: bool = self.access.allows(self.login, right, &shape.prefix);
        planted!(
            AnyGrantCoversIndex,
            may = self.access.allows_some(self.login, right, shape.prefix.keyspace)
        );
        self.ensure(may, || {
            format!("{right} access to all keys that begin with {}", self.shown(&shape.prefix))
        })
    }

    fn write(&self, op: &WriteOp) -> Verdict {
        // `SCRIPT LOAD` adds a script under its digest, which changes none that is there.
        let loads_script = |op: &Op| matches!(op, Op::Hash(HashOp::Set(_, Only::Absent)));
        if let WriteOp::Update { key, op } = op
            && self.is_of_scripts(key)
            && key.bytes == "scripts"
            && loads_script(op)
        {
            let has_grant: bool = self.access.grants(self.login).next().is_some();
            return self.ensure(has_grant, || "read access to at least one key".into());
        }
        if let WriteOp::Etcd { key, write } = op {
            return self.etcd(key, &write.op);
        }
        self.key(Right::Write, op.key())
    }

    /// Both branches of a transaction are checked, as in etcd.
    fn etcd(&self, tag: &Key, op: &etcd::Op) -> Verdict {
        let covers = |right: Right, keys: &etcd::Keys| {
            let range: KeyRange = etcd::key_range(tag.keyspace, keys);
            self.ensure(self.access.covers(self.login, right, &range), || {
                format!("{right} access to the whole range from {}", self.shown(&range.start))
            })
        };
        let step = |step: &Step| match step {
            Step::If { compares, .. } => {
                compares.iter().try_for_each(|compare| covers(Right::Read, &compare.keys))
            }
            Step::Put(put) if put.imported.is_some() => self.key(Right::Admin, tag),
            Step::Put(put) => self.key(Right::Write, &Key { bytes: put.key.clone(), ..*tag }),
            Step::Delete { keys, .. } => covers(Right::Write, keys),
            Step::Read(_) => Ok(()),
        };
        let writes_some = || {
            let may: bool = self.access.grants(self.login).any(|it| it.right >= Right::Write);
            self.ensure(may, || "write access to at least one key".into())
        };
        match op {
            etcd::Op::Txn { steps, .. } => {
                writes_some()?;
                steps.iter().try_for_each(step)
            }
            etcd::Op::Compact(_) => self.key(Right::Write, tag),
            etcd::Op::TimeToLive(_) => self.admitted(),
            etcd::Op::Grant { replaces: false, .. } | etcd::Op::Renew(_) | etcd::Op::Revoke(_) => {
                writes_some()
            }
            etcd::Op::Activate { .. }
            | etcd::Op::Grant { replaces: true, .. }
            | etcd::Op::Link(_)
            | etcd::Op::Unlink(_)
            | etcd::Op::Convert { .. } => self.key(Right::Admin, tag),
        }
    }

    /// Steps before the commit only lock and read, also where they try an update.
    fn step(&self, session: SessionId, step: &TxnRequest) -> Verdict {
        match step {
            TxnRequest::Beat | TxnRequest::Rollback | TxnRequest::Confirm => self.admitted(),
            // A caller who cannot even read is told about the permission that the commit would need.
            TxnRequest::Lock { key, mode: LockMode::Exclusive } if !Shape::is_claim(key) => {
                self.lock(key).or_else(|_| self.key(Right::Write, key))
            }
            TxnRequest::Run(run) if run.is_update() => self.read_for_update(&run.key),
            TxnRequest::Lock { key, .. } => self.lock(key),
            TxnRequest::Run(run) => self.key(Right::Read, &run.key),
            TxnRequest::Fetch(fetch)
                if fetch.need.is_none() && fetch.keys.iter().all(Shape::is_claim) =>
            {
                fetch.keys.iter().try_for_each(|key| self.lock(key))
            }
            TxnRequest::Fetch(fetch) => {
                fetch.keys.iter().try_for_each(|key| self.read_for_update(key))
            }
            TxnRequest::Scan { range, .. } => self.range(range),
            TxnRequest::Select(select) => self.index(Right::Read, &select.shape),
            TxnRequest::Prepare { request, part, .. }
            | TxnRequest::Commit { request, part, .. } => {
                self.part(part).and_then(|()| self.session(request.session))
            }
        }?;
        self.session(session)
    }

    /// A read that usually precedes a write. The refusal names both, or granting `read` would only bring the next one.
    fn read_for_update(&self, key: &Key) -> Verdict {
        if let Some((verdict, _)) = self.lease(Right::Read, key) {
            return verdict;
        }
        let may: bool = self.key(Right::Read, key).is_ok();
        self.ensure(may, || format!("write and read access to {}", self.shown(key)))
    }

    /// Claims lie outside of the prefix of their index or table, and hold nothing.
    fn lock(&self, key: &Key) -> Verdict {
        if !Shape::is_claim(key) {
            return self.key(Right::Read, key);
        }
        let may: bool = self.access.allows_some(self.login, Right::Write, key.keyspace)
            || self.key(Right::Read, key).is_ok();
        // The name of a claim would mean nothing to the user.
        self.ensure(may, || "write access to the keys that it changes".into())
    }

    fn part(&self, Part { reads, writes, ranges }: &Part) -> Verdict {
        self.admitted()?;
        reads.iter().try_for_each(|key| self.lock(key))?;
        ranges.iter().try_for_each(|range| self.range(range))?;
        writes.iter().try_for_each(|write| self.committed(write))
    }

    fn committed(&self, write: &TxnWrite) -> Verdict {
        planted!(
            ScriptMarkUnchecked,
            if write.script().is_some() {
                return Ok(());
            }
        );
        let key: Key = write.target();
        self.key(Right::Write, &key).or_else(|refusal| {
            // A gate locks the keys that a transaction only reads by an update that changes nothing.
            let only_locks = |op: &Op| !op.is_update() || *op == Op::Key(KeyOp::Claim);
            match write.script().is_some_and(|it| it.steps.iter().all(|(_, op)| only_locks(op))) {
                true => self.key(Right::Read, &key),
                false => Err(refusal),
            }
        })
    }

    fn eventual(&self, request: &eventual::Request) -> Verdict {
        match request {
            eventual::Request::Catalog | eventual::Request::Holdings(_) => self.admitted(),
            eventual::Request::Work { subject: Subject::Page { range, .. }, .. } => {
                self.range(range)
            }
            eventual::Request::Work { subject: Subject::Key { key, action, .. }, .. } => {
                self.key(if action.is_update() { Right::Write } else { Right::Read }, key)
            }
        }
    }

    fn change(&self, change: &KeyspaceChange) -> Verdict {
        match change {
            _ if self.caller == Caller::Node => Ok(()),
            KeyspaceChange::Alter(name, _) => {
                let mut grants = self.access.grants(self.login);
                let may = grants.any(|it| {
                    it.right == Right::Admin && it.prefix.is_empty() && it.keyspace_name() == name
                });
                self.ensure(may, || "admin access to the whole keyspace".into())
            }
            KeyspaceChange::Schema(change) => self.schema_change(change),
            KeyspaceChange::Access { change, .. } => self.access_change(change),
            KeyspaceChange::Create(..)
            | KeyspaceChange::Drop(_)
            | KeyspaceChange::Retire(_)
            | KeyspaceChange::Undrop { .. }
            | KeyspaceChange::Replace(..)
            | KeyspaceChange::Purge(_) => self.admin(),
            KeyspaceChange::Hold(_) | KeyspaceChange::Release(_) => self
                .ensure(false, || "the backup permission, or admin access to all keyspaces".into()),
        }
    }

    fn schema_change(&self, change: &SchemaChange) -> Verdict {
        let index = match change {
            SchemaChange::Create { shape, .. } => return self.index(Right::Admin, shape),
            // The first user of a lease turns it on.
            SchemaChange::Feed(keyspace, Some(Feed::OF_LEASES))
                if self.is_system(TABLES, *keyspace) =>
            {
                return self.admitted();
            }
            SchemaChange::Feed(keyspace, _) | SchemaChange::BackupFeed(keyspace) => {
                let all = Key { keyspace: *keyspace, bytes: Bytes::new() };
                let may: bool = self.access.allows(self.login, Right::Admin, &all);
                return self.ensure(may, || "admin access to the whole keyspace".into());
            }
            SchemaChange::Drop(keyspace, name) => self.schema.named(*keyspace, name),
            SchemaChange::Rebuild(id)
            | SchemaChange::Enforce(id)
            | SchemaChange::Finish(id)
            | SchemaChange::Abandon(id) => self.schema.get(*id),
        };
        self.admitted()?;
        self.index(Right::Admin, &index?.shape)
    }

    /// Users look after their own credentials. A token makes no further ones, so its removal ends all that it gave.
    fn access_change(&self, change: &AccessChange) -> Verdict {
        let own = |name: &str| self.access.user(self.login).filter(|user| user.name == name);
        let is_own: bool = match change {
            AccessChange::RemoveToken(name, _) => own(name).is_some(),
            AccessChange::SetPassword(name, _)
            | AccessChange::AddToken(name, ..)
            | AccessChange::AddExpiringToken { user: name, .. } => own(name).is_some_and(|user| {
                user.tokens.values().all(|(number, _)| *number != self.login.credential)
            }),
            AccessChange::AddUser(..)
            | AccessChange::RemoveUser(_)
            | AccessChange::Assign(..)
            | AccessChange::Unassign(..)
            | AccessChange::SetLimits(..)
            | AccessChange::AddRole(_)
            | AccessChange::RemoveRole(_)
            | AccessChange::SetRight(..)
            | AccessChange::SetBackup(..)
            | AccessChange::AdoptWith(..)
            | AccessChange::Adopt(_) => false,
        };
        if is_own { self.admitted() } else { self.admin() }
    }
}
