//! Descriptions of administrative requests for the audit log.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Access;
use super::needs::TABLES;
use crate::id::KeyspaceId;
use crate::index::{Schema, SchemaChange};
use crate::keyspace::{Catalog, DEFAULT_NAME, KeyspaceChange, Setting};
use crate::lease;
use crate::op::WriteOp;
use crate::wire::{AdminRequest, ClientRequest};
use crate::zones::ZoneChange;

/// An administrative act, or a refused request, for the audit. It has no values and no secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Act {
    /// The name of the user; none for a node, or for a login that has ended.
    pub user: Option<String>,
    /// The change in words; none if the request was no administrative act.
    pub change: Option<String>,
    /// True if the caller was not allowed to.
    pub is_refused: bool,
    /// The reason for which nothing came of it.
    pub error: Option<String>,
}

/// The node's catalog, if it has one. It is looked up only when the name of a keyspace is needed.
pub(super) type Names<'a> = &'a dyn Fn() -> Option<&'a Catalog>;

/// The quoted name of a keyspace, or its number if the node does not know the name.
pub(super) fn keyspace_name(names: Names<'_>, id: KeyspaceId) -> String {
    match names().and_then(|catalog| catalog.get(id)) {
        Some(keyspace) => format!("'{}'", keyspace.name),
        None if id == KeyspaceId::DEFAULT => format!("'{DEFAULT_NAME}'"),
        None => format!("number {}", id.0),
    }
}

impl ClientRequest {
    /// A description of the request, if it changes the cluster itself or the definition of a table.
    #[doc(hidden)]
    pub fn administrative_act(
        &self,
        access: Option<&Access>,
        schema: &Schema,
        names: Names<'_>,
    ) -> Option<String> {
        if let Self::Write { op, .. } = self {
            // SQL runs in its client, so a node sees only the write to the catalog of tables.
            let table: &[u8] = op.key().bytes.strip_prefix(b"table/")?;
            // A node that has just started knows the users before it knows the keyspaces.
            let known: Option<KeyspaceId> =
                access.and_then(|access| access.system.get(TABLES).copied());
            known
                .or_else(|| Some(names()?.named(lease::KEYSPACE).ok()?.id))
                .filter(|id| *id == op.key().keyspace)?;
            let verb: &str = if matches!(op, WriteOp::Delete { .. }) { "DROP" } else { "CREATE" };
            Some(format!("{verb} TABLE {}", table.escape_ascii()))
        } else if let Self::ChangeKeyspace { change, .. } = self {
            of_keyspace(change, schema, names)
        } else if let Self::AddMember { address, .. } = self {
            Some(format!("add the member at {address}"))
        } else if let Self::Admin(request) = self {
            of_cluster(request)
        } else {
            None
        }
    }
}

fn of_cluster(request: &AdminRequest) -> Option<String> {
    let forced = |force: &bool| if *force { " by force" } else { "" };
    Some(match request {
        AdminRequest::Plan { .. } => return None,
        AdminRequest::AddNode { address, .. } => format!("add the member at {address}"),
        AdminRequest::RemoveNode { id, force } => format!("remove node {id}{}", forced(force)),
        AdminRequest::ReplaceNode { old, new, force } => {
            format!("replace node {old} with {new}{}", forced(force))
        }
        AdminRequest::TransferLeader { shard, to } => {
            format!("transfer the leadership of {shard} to {to}")
        }
        AdminRequest::Join { seeds } => {
            let seeds: Vec<&str> = seeds.iter().map(|seed| seed.0.as_str()).collect();
            format!("join the cluster at {}", seeds.join(", "))
        }
        AdminRequest::Compact => "compact the node's data".into(),
        AdminRequest::AcceptLoss { shard } => format!("accept the loss of keys of {shard}"),
        AdminRequest::StepTime => "step cluster time to the clocks".into(),
        AdminRequest::AdvanceTime { past, force } => {
            format!("advance cluster time past version {past}{}", forced(force))
        }
        AdminRequest::Upgrade => "finalize the upgrade".into(),
        AdminRequest::Zones(ZoneChange::Assign(node, zone)) => {
            format!("set the zone of {node} to {zone:.64}")
        }
        AdminRequest::Zones(ZoneChange::Prefer(Some(zone))) => format!("prefer zone {zone:.64}"),
        AdminRequest::Zones(ZoneChange::Prefer(None)) => "prefer no zone".into(),
        AdminRequest::SetReplicas { count } => format!("set the replication factor to {count}"),
    })
}

fn of_keyspace(change: &KeyspaceChange, schema: &Schema, names: Names<'_>) -> Option<String> {
    let listed = |settings: &[Setting]| settings.iter().map(of_setting).collect::<String>();
    Some(match change {
        KeyspaceChange::Release(_) => return None,
        KeyspaceChange::Hold(_) => "hold old versions, as for a backup".into(),
        KeyspaceChange::Access { change, .. } => format!("{change}"),
        KeyspaceChange::Schema(change) => of_schema(change, schema, names),
        KeyspaceChange::Create(name, settings) => {
            format!("create keyspace '{name}'{}", listed(settings))
        }
        KeyspaceChange::Alter(name, settings) => {
            format!("alter keyspace '{name}'{}", listed(settings))
        }
        KeyspaceChange::Drop(name) | KeyspaceChange::Retire(name) => {
            format!("drop keyspace '{name}'")
        }
        KeyspaceChange::Undrop { name, new_name } => {
            format!("undrop keyspace '{name}' as '{new_name}'")
        }
        KeyspaceChange::Purge(name) => format!("purge keyspace '{name}'"),
        KeyspaceChange::Replace(name, settings) => {
            format!("purge and create keyspace '{name}'{}", listed(settings))
        }
    })
}

fn of_setting(setting: &Setting) -> String {
    let (name, value, unit): (&str, Option<u64>, &str) = match *setting {
        Setting::RetentionMs(value) => ("retention", value, " ms"),
        Setting::DefaultTtlMs(value) => ("default TTL", value, " ms"),
        Setting::BytesMax(value) => ("size limit", value, " bytes"),
        Setting::Replicas(value) => ("replication factor", value, ""),
        Setting::Write(value) => ("write quorum", value, ""),
        Setting::Read(value) => ("read quorum", value, ""),
        Setting::Sealed(Some(_)) => return ", sealed for a restore".into(),
        Setting::Sealed(None) => return ", unsealed".into(),
        Setting::Siblings => return ", with siblings".into(),
    };
    value.map_or_else(|| format!(", {name} unset"), |value| format!(", {name} {value}{unit}"))
}

fn of_schema(change: &SchemaChange, schema: &Schema, names: Names<'_>) -> String {
    let named = |name: &str, keyspace: KeyspaceId| {
        format!("index '{name}' in keyspace {}", keyspace_name(names, keyspace))
    };
    let index = |id: &u32| match schema.get(*id) {
        Ok(index) => named(&index.name, index.shape.prefix.keyspace),
        Err(_) => format!("index number {id}"),
    };
    match change {
        SchemaChange::Create { name, shape, is_unique } => {
            let kind: &str = if *is_unique { "unique " } else { "" };
            format!("create {kind}{}", named(name, shape.prefix.keyspace))
        }
        SchemaChange::Rebuild(id) => format!("rebuild {}", index(id)),
        SchemaChange::Enforce(id) => format!("enforce the uniqueness of {}", index(id)),
        SchemaChange::Finish(id) => format!("finish building {}", index(id)),
        SchemaChange::Abandon(id) => format!("abandon {}", index(id)),
        SchemaChange::Drop(keyspace, name) => format!("drop {}", named(name, *keyspace)),
        SchemaChange::BackupFeed(keyspace) => {
            format!("enable the backup feed of keyspace {}", keyspace_name(names, *keyspace))
        }
        SchemaChange::Feed(keyspace, None) => {
            format!("disable the change feed of keyspace {}", keyspace_name(names, *keyspace))
        }
        SchemaChange::Feed(keyspace, Some(feed)) => format!(
            "enable the change feed of keyspace {}, retention {} ms{}",
            keyspace_name(names, *keyspace),
            feed.retention_ms,
            if feed.has_values { "" } else { ", keys only" }
        ),
    }
}
