//! Copies an etcd server's keys at one revision, and its leases, and compares both sides.
//!
//! Copying and comparing are the same walk over both sides, so a repeated run writes only what differs. Keys keep their
//! versions and create revisions, and thereby their places at locks. They get new mod revisions.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use kv_client::Client;
use kv_etcd::grpc::Message;
use kv_etcd::messages::{
    CompactionRequest, DeleteRangeRequest, Empty, KeyValue, LeaseLeasesResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest, RangeResponse, ResponseHeader,
};
use kv_etcd::{Code, Etcd, Memory, Status};
use kv_transfer::record::quoted;
use kv_types::access::UserId;
use kv_types::id::KeyspaceId;
use serde_json::json;

use super::Remote;
use crate::args::MigrateArgs;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::counted;
use crate::preflight::Permissions;
use crate::progress;
use crate::session::Session;

/// As a key it is the first one, and as the end of a range it means no end.
const ZERO: Bytes = Bytes::from_static(&[0]);
/// The size that a page and a transaction should have, and the most keys of either.
const PAGE_BYTES: usize = 4 << 20;
const PAGE_KEYS_MAX: usize = 500;
/// The TTL in seconds of the leases until the comparison is over. Their holders cannot renew them here yet. The
/// odd number marks those that an interrupted run has left.
const COPYING_TTL: i64 = 86_399;
/// The most differences that are listed.
const SHOWN_MAX: usize = 10;

struct Migration<'a> {
    session: &'a Session,
    args: &'a MigrateArgs,
    source: Remote,
    etcd: Arc<Etcd<Client>>,
    target: kv_etcd::Session<Client>,
    revision: i64,
    /// The granted TTLs of the source's leases.
    leases: BTreeMap<i64, i64>,
    /// The keys that `--delete-extra` has deleted.
    deleted_count: u64,
}

#[derive(Default)]
struct Comparison {
    key_count: u64,
    different_count: u64,
    shown: Vec<String>,
}

impl Comparison {
    fn differs(&mut self, what: String) {
        self.different_count += 1;
        self.shown.extend((self.shown.len() < SHOWN_MAX).then_some(what));
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let code: ExitCode =
            if status.code == Code::UNAVAILABLE { ExitCode::Unreachable } else { ExitCode::Usage };
        Self::Dropped {
            what: format!("this cluster: {}", status.message.trim_start_matches("etcdserver: ")),
            code,
        }
    }
}

fn all_keys() -> RangeRequest {
    RangeRequest { key: ZERO, range_end: ZERO, ..RangeRequest::default() }
}

/// The key at which the page after this one begins.
fn next_key(page: &RangeResponse) -> Option<Bytes> {
    Some([&page.kvs.last().filter(|_| page.more)?.key[..], &ZERO].concat().into())
}

/// Reads from the source. It retries, because a token may have expired or a member may have failed.
fn read<T: Message + Default>(
    source: &mut Remote,
    method: &str,
    request: &impl Message,
) -> Result<T, Failure> {
    for _ in 0..3 {
        match source.call(method, request) {
            Ok(response) => return Ok(response),
            Err(_) => thread::sleep(Duration::from_millis(500)),
        }
    }
    source.call(method, request).map_err(|error| *error.failure)
}

pub(crate) fn migrate(
    session: &Session,
    args: &MigrateArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    if args.finish
        || args.scan
        || args.skip_unfit
        || args.database.is_some()
        || session.client.keyspace_id() != KeyspaceId::DEFAULT
    {
        let what: &str = "--finish, --scan, --skip-unfit, --database and --keyspace do not apply to \
         etcd, which is copied \
                          once into the keyspace 'etcd'";
        return Err(Failure::Usage(what.into()));
    }
    let mut migration: Migration<'_> = Migration::open(session, args)?;
    if !args.compare {
        migration.check_limits()?;
    }
    let Comparison { key_count, different_count, shown } = match args.compare {
        true => migration.compare()?,
        false => migration.copy().map_err(|cause| Failure::Partly {
            cause: cause.into(),
            done: "a part of the copy".into(),
            next: "Keep clients disconnected from both sides, and run the command again with --delete-extra.",
        })?,
    };
    let (revision, lease_count): (i64, u64) = (migration.revision, migration.leases.len() as u64);
    let now: Result<ResponseHeader, Failure> = current(&mut migration.source);
    // A source that no longer answers may have been written before that.
    let has_changed: bool = !now.is_ok_and(|now| now.revision <= revision);
    let is_outdated: bool = has_changed && !args.pre_copy;
    if migration.deleted_count > 0 {
        session.remark(&format!(
            "deleted {} that the source lacks",
            counted(migration.deleted_count, "key")
        ));
    }
    let verdict: String = match different_count {
        0 if has_changed => {
            let next: &str = "stop its writers, and copy again with --delete-extra";
            format!("the source has moved on since, or no longer answers; {next}")
        }
        0 => "both sides match".into(),
        _ => format!("{}:\n{}", counted(different_count, "difference"), shown.join("\n")),
    };
    let verb: &str = if args.compare { "compared" } else { "copied" };
    let text = format!(
        "{verb} {} and {} at revision {revision}; {verdict}",
        counted(key_count, "key"),
        counted(lease_count, "lease")
    );
    let answer = json!({
        "keys": key_count, "leases": lease_count, "revision": revision.to_string(), "different": different_count,
        "differences": shown, "source_changed": has_changed, "deleted": migration.deleted_count,
    });
    let printed: Result<ExitCode, Failure> = session.style.print(&text, &answer, out);
    if different_count > 0 || is_outdated { Ok(ExitCode::No) } else { printed }
}

fn current(source: &mut Remote) -> Result<ResponseHeader, Failure> {
    let response: RangeResponse =
        read(source, "KV/Range", &RangeRequest { count_only: true, ..all_keys() })?;
    Ok(response.header.unwrap_or_default())
}

impl<'a> Migration<'a> {
    /// Checks both sides. *No key is changed.*
    fn open(session: &'a Session, args: &'a MigrateArgs) -> Result<Self, Failure> {
        let mut source =
            Remote::new(&args.source, &args.tls, session.time_limit.max(Duration::from_secs(30)))?;
        let counted_keys: RangeResponse =
            read(&mut source, "KV/Range", &RangeRequest { count_only: true, ..all_keys() })?;
        let is_source_empty: bool = counted_keys.count == 0;
        let ResponseHeader { revision, cluster_id, .. } = counted_keys.header.unwrap_or_default();
        let mut leases: BTreeMap<i64, i64> = BTreeMap::new();
        for lease in
            read::<LeaseLeasesResponse>(&mut source, "Lease/LeaseLeases", &Empty {})?.leases
        {
            let request = LeaseTimeToLiveRequest { id: lease.id, keys: false };
            let LeaseTimeToLiveResponse { granted_ttl, .. } =
                read(&mut source, "Lease/LeaseTimeToLive", &request)?;
            leases.extend((granted_ttl > 0).then_some((lease.id, granted_ttl)));
        }
        Permissions::fetch(session)?.check_new_keyspace()?;
        let view = session.client.access()?;
        let name: &str = args
            .lease_owner
            .as_deref()
            .or(view.caller.as_deref())
            .unwrap_or(kv_types::access::ANONYMOUS);
        let unknown = || {
            Failure::Usage(format!(
                "there is no user {}; add it with 'kv user add'",
                quoted(name.as_bytes())
            ))
        };
        let owner: UserId = view.access.named(name).ok_or_else(unknown)?.0;
        if args.compare {
            // Opening the keyspace would create it.
            session.client.keyspace(kv_types::revision::KEYSPACE)?;
        }
        let store: Client = session.client.store().paced();
        let etcd = session.client.wait(Etcd::open(store.clone(), 0, Memory::new(usize::MAX)))?;
        let target = etcd.session(store, owner, Arc::new(|_, _| Ok(())));
        let RangeResponse { header, count, .. } =
            session.client.wait(target.range(RangeRequest { count_only: true, ..all_keys() }))?;
        let is_counted: bool = etcd.counts_writes();
        let (what, next): (String, &str) = match header.unwrap_or_default() {
            own if own.cluster_id == cluster_id => {
                ("the source is this cluster".into(), "Check the URL and --endpoints.")
            }
            own if own.revision <= revision && !is_counted => (
                format!(
                    "the source's revision {revision} is above this cluster's {}",
                    own.revision
                ),
                "Revisions follow the clock here, and must not go backwards. Check the clocks.",
            ),
            _ if count > 0 && is_source_empty && !args.compare => (
                format!(
                    "the source is empty, and this cluster has {}",
                    counted(count.cast_unsigned(), "etcd key")
                ),
                "Check the URL. To delete all keys here, use 'etcdctl del --prefix \"\"'.",
            ),
            _ if count > 0 && !(args.compare || args.again || args.delete_extra) => (
                format!("this cluster already has {}", counted(count.cast_unsigned(), "etcd key")),
                "Add --again to overwrite them, or --delete-extra to also delete those that the source lacks.",
            ),
            _ if !leases.is_empty()
                && args.lease_owner.is_none()
                && !view.access.ignores_logins() =>
            {
                (
                    "the source has leases, and here each lease has an owner".into(),
                    "Name the user of your etcd clients with --lease-owner.",
                )
            }
            _ => {
                return Ok(Self {
                    session,
                    args,
                    source,
                    etcd,
                    target,
                    revision,
                    leases,
                    deleted_count: 0,
                });
            }
        };
        Err(Failure::Mistyped { what, next: Some(next.into()) })
    }

    /// Rejects a source that does not fit, before anything is copied.
    fn check_limits(&mut self) -> Result<(), Failure> {
        let mut key_counts: BTreeMap<i64, usize> = BTreeMap::new();
        let mut request =
            RangeRequest { revision: self.revision, limit: 2_000, keys_only: true, ..all_keys() };
        loop {
            let page: RangeResponse = read(&mut self.source, "KV/Range", &request)?;
            for kv in &page.kvs {
                let count: usize =
                    *key_counts.entry(kv.lease).and_modify(|count| *count += 1).or_insert(1);
                kv_etcd::check_import(kv, count, self.leases.get(&kv.lease).copied()).map_err(
                    |why| Failure::Mistyped {
                        what: format!(
                            "cannot copy the key {}: {why}",
                            quoted(&kv.key[..kv.key.len().min(100)])
                        ),
                        next: Some("Delete or change it at the source.".into()),
                    },
                )?;
            }
            let Some(key) = next_key(&page) else { return Ok(()) };
            request.key = key;
        }
    }

    fn copy(&mut self) -> Result<Comparison, Failure> {
        let client = &self.session.client;
        // Clients that have seen the source's revisions must not see lower ones, nor resume a watch at the next one.
        client.wait(self.etcd.raise_revision(self.revision + 2))?;
        self.leases
            .keys()
            .try_for_each(|id| client.wait(self.target.import_lease(*id, COPYING_TTL)))?;
        self.walk(true)?;
        // After the walk, which counts the keys that it deletes.
        for lease in client.wait(self.target.lease_leases())?.leases {
            let request = LeaseTimeToLiveRequest { id: lease.id, keys: false };
            if !self.leases.contains_key(&lease.id)
                && (self.args.delete_extra
                    || client.wait(self.target.lease_time_to_live(request))?.granted_ttl
                        == COPYING_TTL)
            {
                client.wait(self.target.lease_revoke(lease))?;
            }
        }
        let comparison: Comparison = self.compare()?;
        self.leases
            .iter()
            .try_for_each(|(id, ttl)| client.wait(self.target.import_lease(*id, *ttl)))?;
        // The revisions during the copy are no states of the source.
        let revision: i64 = self.target_revision()?;
        match client.wait(self.target.compact(CompactionRequest { revision })) {
            // Nothing was written since the last compaction.
            Err(status) if status != Status::COMPACTED => Err(status.into()),
            Ok(_) | Err(_) => Ok(comparison),
        }
    }

    fn target_revision(&self) -> Result<i64, Failure> {
        let probe = self.target.range(RangeRequest {
            key: ZERO,
            count_only: true,
            ..RangeRequest::default()
        });
        Ok(self.session.client.wait(probe)?.header.unwrap_or_default().revision)
    }

    fn compare(&mut self) -> Result<Comparison, Failure> {
        let mut comparison: Comparison = self.walk(false)?;
        let mut missing: BTreeMap<i64, i64> = self.leases.clone();
        self.session
            .client
            .wait(self.target.lease_leases())?
            .leases
            .iter()
            .for_each(|lease| _ = missing.remove(&lease.id));
        missing
            .into_keys()
            .for_each(|id| comparison.differs(format!("lease {id:016x} is missing here")));
        Ok(comparison)
    }

    /// Finds the differences, and fixes them if `writes` is set.
    fn walk(&mut self, writes: bool) -> Result<Comparison, Failure> {
        let bar = progress::bar(
            self.session.style.format,
            if writes { "keys copied" } else { "keys compared" },
            None,
        );
        let (mut comparison, own_revision) = (Comparison::default(), self.target_revision()?);
        let mut request = RangeRequest { revision: self.revision, limit: 16, ..all_keys() };
        loop {
            let page: RangeResponse = read(&mut self.source, "KV/Range", &request)?;
            let (next, page_bytes): (Option<Bytes>, usize) = (next_key(&page), page.encoded_len());
            let mut wanted: BTreeMap<Bytes, KeyValue> = BTreeMap::new();
            for kv in page.kvs {
                if kv.lease == 0 || self.leases.contains_key(&kv.lease) {
                    wanted.insert(kv.key.clone(), kv);
                } else if !writes && self.still_has(&kv)? {
                    comparison.differs(format!(
                        "{} has a lease that the source does not list",
                        quoted(&kv.key)
                    ));
                }
            }
            comparison.key_count += wanted.len() as u64;
            let own = RangeRequest {
                range_end: next.clone().unwrap_or(ZERO),
                revision: own_revision,
                ..request.clone()
            };
            self.remove_equal(own, &mut wanted, writes, &mut comparison)?;
            wanted.keys().for_each(|key| {
                comparison.differs(format!("{} is missing or different here", quoted(key)))
            });
            if writes {
                self.import(&Vec::from_iter(wanted.into_values()))?;
            }
            bar.set_position(comparison.key_count);
            let Some(key) = next else { return Ok(comparison) };
            let limit: usize =
                (request.limit as usize * PAGE_BYTES / page_bytes.max(1)).clamp(1, PAGE_KEYS_MAX);
            request = RangeRequest { key, limit: limit as i64, ..request };
        }
    }

    /// Returns false if the key has gone since the revision, as it does when its lease has just ended.
    fn still_has(&mut self, kv: &KeyValue) -> Result<bool, Failure> {
        let now: RangeResponse = read(
            &mut self.source,
            "KV/Range",
            &RangeRequest { key: kv.key.clone(), ..Default::default() },
        )?;
        Ok(now.kvs.contains(kv))
    }

    /// Takes the keys that this cluster has out of `wanted`, and handles its other keys in the range.
    fn remove_equal(
        &mut self,
        mut request: RangeRequest,
        wanted: &mut BTreeMap<Bytes, KeyValue>,
        writes: bool,
        comparison: &mut Comparison,
    ) -> Result<(), Failure> {
        loop {
            let page: RangeResponse =
                self.session.client.wait(self.target.fork().range(request.clone()))?;
            for own in &page.kvs {
                match wanted.get(&own.key) {
                    Some(kv)
                        if *own == (KeyValue { mod_revision: own.mod_revision, ..kv.clone() }) =>
                    {
                        _ = wanted.remove(&own.key)
                    }
                    Some(_) => {}
                    None if writes && self.args.delete_extra => {
                        let delete = DeleteRangeRequest {
                            key: own.key.clone(),
                            ..DeleteRangeRequest::default()
                        };
                        self.session.client.wait(self.target.delete_range(delete))?;
                        self.deleted_count += 1;
                    }
                    None => comparison.differs(format!("{} exists only here", quoted(&own.key))),
                }
            }
            let Some(key) = next_key(&page) else { return Ok(()) };
            request.key = key;
        }
    }

    fn import(&self, kvs: &[KeyValue]) -> Result<(), Failure> {
        if kvs.len() > 1 && kvs.iter().map(KeyValue::encoded_len).sum::<usize>() > PAGE_BYTES {
            return kvs.chunks(kvs.len() / 2).try_for_each(|half| self.import(half));
        }
        Ok(self.session.client.wait(self.target.import(kvs))?)
    }
}
