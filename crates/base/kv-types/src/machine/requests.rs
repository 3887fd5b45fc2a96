//! Entries that clients have asked for, each of which runs once.
//!
//! The session table is stored with every flush, so it keeps only small results. A larger one, such as
//! a popped element, is a row until the session has acknowledged it, or it is old.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use core::mem;

use super::Machine;
use super::derived::Derived;
use super::ledger::RESULT_MS_MAX;
use super::sessions::{Remembered, Seen};
use super::view::{ReadView, VersionedWrite, WriteBatch, own_row};
use super::writer::{Source, Writer, numbered};
use crate::access::{Access, AccessChange};
use crate::codec;
use crate::feed::Feed;
use crate::id::{KeyspaceId, RequestId, Timestamp};
use crate::index::{Schema, SchemaChange};
use crate::keyspace::{Catalog, Keyspace, KeyspaceChange};
use crate::op::{WriteOp, WriteResult};
use crate::storage::outcome::Outcome;
use crate::values::{Done, ErrorKind, Moment, Output, ValueError};

/// The largest result that the session table keeps itself.
const RESULT_BYTES_MAX: usize = 256;
/// The most results that one entry removes because of their age.
const OLD_RESULTS_MAX: usize = 100;

impl Machine {
    /// The outcome of a request that must not run, because it has run or may have.
    fn earlier_outcome<V: ReadView>(
        &self,
        view: &V,
        request: &RequestId,
    ) -> Result<Option<Outcome>, V::Error> {
        Ok(match self.sessions.look_up(request) {
            Seen::Expired => Some(Outcome::SessionExpired),
            Seen::Never => None,
            Seen::Before(_) | Seen::Superseded if planted!(SessionTableIgnored) => None,
            Seen::Before(Remembered::Written(result)) => {
                crate::mark!(RetryRecognized);
                Some(Outcome::Written(result))
            }
            Seen::Before(Remembered::InRow(_)) if planted!(UpdateRunsTwice) => None,
            Seen::Before(Remembered::InRow(at)) => {
                let row = own_row(view, &numbered(KeyspaceId::RESULTS, at.0), Timestamp::MAX)?;
                let result: Option<WriteResult> = row.and_then(|row| codec::decode(&row).ok());
                Some(result.map_or(Outcome::Superseded, Outcome::Written))
            }
            // The client has given the request up, or used its id for another one.
            Seen::Before(Remembered::Prepared { .. } | Remembered::Decided { .. })
            | Seen::Superseded => Some(Outcome::Superseded),
        })
    }

    /// Carries out a write of one key.
    pub(super) fn apply_request<V: ReadView>(
        &mut self,
        view: &V,
        request: RequestId,
        op: WriteOp,
        moment: Moment,
    ) -> Result<(WriteBatch, Outcome), V::Error> {
        if let Some(outcome) = self.earlier_outcome(view, &request)? {
            return Ok((WriteBatch::default(), outcome));
        }
        self.advance_to(moment.at);
        if let Err(error) = self.ledger.catalog.check_unsealed(op.key(), request.session) {
            let result = WriteResult::Done(Box::new(Done { moment: None, result: Err(error) }));
            self.sessions.record(&request, Remembered::Written(result.clone()));
            return Ok((WriteBatch::default(), Outcome::Written(result)));
        }
        let mut writer =
            Writer::new(view, (&mut self.ledger, self.level), moment.at, Source::Request);
        let is_etcd: bool = matches!(op, WriteOp::Etcd { .. });
        let result = writer.execute(op, moment)?;
        // The words of an error are short, and must not decide about rows: a release may change them.
        let is_large = matches!(&result, WriteResult::Done(done)
            if done.result.as_ref().is_ok_and(|it| codec::encoded_bytes(it) > RESULT_BYTES_MAX));
        let remembered = if is_large {
            let row = codec::encode(&result);
            writer.ledger.results.insert(moment.at, row.len() as u64);
            writer.put(numbered(KeyspaceId::RESULTS, moment.at.0), Some(row.into()));
            Remembered::InRow(moment.at)
        } else if matches!(result, WriteResult::Done(_)) {
            // A copy, because the bytes of a result may be a small part of a large block.
            Remembered::Written(
                codec::decode(&codec::encode(&result)).expect("it was just encoded"),
            )
        } else {
            Remembered::Written(result.clone())
        };
        if !is_etcd || !planted!(EtcdRetryRunsAgain) {
            self.sessions.record(&request, remembered);
        }
        Ok((writer.finish()?, Outcome::Written(result)))
    }

    /// In the meta group: changes a keyspace. The result is the version of the catalog.
    pub(super) fn change_keyspace<V: ReadView>(
        &mut self,
        view: &V,
        request: RequestId,
        mut change: KeyspaceChange,
    ) -> Result<Outcome, V::Error> {
        if let Some(outcome) = self.earlier_outcome(view, &request)? {
            return Ok(outcome);
        }
        let replaced: Option<String> =
            if let KeyspaceChange::Replace(name, _) = &change { Some(name.clone()) } else { None };
        let result = if let Err(error) = self.ledger.catalog.admit(&mut change, request.session) {
            Err(error)
        } else if let KeyspaceChange::Schema(change) = change {
            self.change_schema(change)
        } else if let KeyspaceChange::Access { change, was_open } = change {
            self.change_access(*change, was_open)
        } else {
            let catalog = Arc::make_mut(&mut self.ledger.catalog);
            catalog.change(change).map(|()| catalog.version.into())
        };
        if let Some(access) = &self.ledger.access
            && let Some(next) = access.following(&self.ledger.catalog, replaced.as_deref())
        {
            self.ledger.access = Some(next.into());
        }
        self.map.iter().for_each(|map| Catalog::follow_members(&mut self.ledger.catalog, map));
        let result = WriteResult::Done(Box::new(Done { moment: None, result }));
        self.sessions.record(&request, Remembered::Written(result.clone()));
        Ok(Outcome::Written(result))
    }

    fn change_access(
        &mut self,
        change: AccessChange,
        was_open: bool,
    ) -> Result<Output, ValueError> {
        let before: Arc<Access> =
            self.ledger.access.clone().unwrap_or_else(|| Access::first(was_open).into());
        let mut catalog: Catalog = Catalog::clone(&self.ledger.catalog);
        let mut access: Access = before.changed(change, &mut catalog)?;
        if self.level.revokes_login_tokens() {
            access.revoke_stale_login_tokens(&before);
        }
        self.ledger.catalog = catalog.into();
        Ok(self.ledger.access.insert(access.into()).version.into())
    }

    fn change_schema(&mut self, change: SchemaChange) -> Result<Output, ValueError> {
        let catalog: &Catalog = &self.ledger.catalog;
        let mut home: Option<KeyspaceId> = None;
        if let SchemaChange::Create { shape, .. } = &change {
            home = Some(shape.prefix.keyspace);
        } else if let SchemaChange::Feed(id, feed) = change {
            if catalog.get(id).is_some_and(Keyspace::is_system) && feed != Some(Feed::OF_LEASES) {
                return Err(ErrorKind::Invalid
                    .because("the feed of this keyspace belongs to the store itself"));
            }
            home = Some(id);
        } else if let SchemaChange::BackupFeed(id) = change {
            home = Some(id);
        }
        if let Some(id) = home {
            catalog.check_kept(id)?;
            if !catalog.knows(id) {
                return Err(ErrorKind::NoKeyspace.because("there is no such keyspace"));
            }
        }
        let schema: &mut Schema = Arc::make_mut(&mut self.ledger.derived.schema);
        schema.change(change).map(|()| schema.version.into())
    }

    /// Follows a schema, unless it is an old one. The meta group has no keys, and so nothing to build.
    pub(super) fn follow_schema(&mut self, schema: Arc<Schema>) {
        let derived: &mut Derived = &mut self.ledger.derived;
        match self.map {
            _ if schema.version <= derived.schema.version => {}
            Some(_) => derived.schema = schema,
            None => derived.follow(schema, self.newest, &self.ledger.gaps),
        }
    }

    /// Removes the rows of forgotten and old results, as soon as there is a timestamp above theirs.
    pub(super) fn remove_stale_results(&mut self, batch: &mut WriteBatch) {
        let (ledger, version) = (&mut self.ledger, self.newest);
        let is_old = |at: &&Timestamp| ledger.gaps.after(**at, RESULT_MS_MAX) <= version.millis();
        ledger.stale_results.extend(ledger.results.keys().take_while(is_old).take(OLD_RESULTS_MAX));
        ledger.stale_results.append(&mut self.sessions.forgotten_rows);
        for at in mem::take(&mut ledger.stale_results) {
            if at >= version {
                ledger.stale_results.push(at);
            } else if let Some(bytes) = ledger.results.remove(&at) {
                let key = numbered(KeyspaceId::RESULTS, at.0);
                batch.writes.push(VersionedWrite { key, version, value: None });
                ledger.free(KeyspaceId::RESULTS, bytes, version);
            }
        }
    }
}
