//! Findings of an examination, in words.

use kv_types::id::ShardId;
use kv_types::storage::StorageDamage;
use kv_types::wire::repair::CorruptRange;

use crate::causes::chain;
use crate::engine::damage_of;
use crate::identity::{IDENTITY_FILE, IdentityError};
use crate::log::{Damage, DamageKind, RecoveryError};
use crate::lsm::TreeError;

/// Something that is wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The file, below the data directory.
    pub file: String,
    /// Offset in the file.
    pub offset: u64,
    /// Description of the bytes found there.
    pub what: String,
    /// Consequence for the node.
    pub meaning: &'static str,
    /// Advice for the operator.
    pub advice: &'static str,
}

const REPLACE: &str = "Check the drive, keep the directory unchanged, and leave the node stopped. The \
     cluster stays available while the other nodes form a majority. Do not restore an older copy of the \
     directory: it lacks votes and writes that the node has acknowledged since.";
const REPAIR: &str = "Check the drive, then start the node: it moves its data to names that begin with \
     `damaged-` and rebuilds it from the other nodes. It does not count toward quorums until then, so the \
     others must form a majority of every shard. If they do not, use 'kv-node salvage'. Do not \
     restore an older copy of the directory: it lacks votes and writes that the node has acknowledged since.";
const REPAIR_TABLE: &str = "Check the drive, then start the node: it serves its other keys, and fetches these from \
     the other replicas. If none has them, use 'kv-node salvage'. Do not restore an older copy of the directory: it \
     lacks votes and writes that the node has acknowledged since.";
const LOG_LOST: &str =
    "This part of the Raft log held votes and acknowledged entries, which may be committed.";
const LATER: &str = "The data is intact, but a later version of kv-node wrote it. This version refuses to \
     start and changes nothing.";
const USE_LATER: &str = "Use the version of kv-node that wrote it.";
const TREE_LOST: &str = "Part of the applied state is lost, and the log may not reach back far \
    enough to apply it again.";

fn finding(file: &str, offset: u64, what: String, texts: (&'static str, &'static str)) -> Finding {
    let (meaning, advice) = texts;
    Finding { file: file.to_owned(), offset, what, meaning, advice }
}

pub(super) fn identity_missing() -> Finding {
    let what = "the file is missing, but the directory has a log or a tree".to_owned();
    let meaning = "The directory cannot be matched to a node. The node refuses to start, and nothing else \
         could be verified.";
    let advice = "Put the file back if it was moved. If it is lost, leave the node stopped. The cluster \
         stays available while the other nodes form a majority.";
    finding(IDENTITY_FILE, 0, what, (meaning, advice))
}

pub(super) fn identity(error: &IdentityError) -> Finding {
    let meaning = "The directory cannot be matched to a node. The node refuses to start, and nothing else \
         could be verified.";
    let advice = match error {
        IdentityError::UnknownVersion(_) | IdentityError::UnknownLevel { .. } => USE_LATER,
        IdentityError::Damaged | IdentityError::Content(_) | IdentityError::Io(_) => REPLACE,
    };
    finding(IDENTITY_FILE, 0, chain(error), (meaning, advice))
}

pub(super) fn log_missing() -> Finding {
    let what = "the node belongs to a cluster, but the directory has no log".to_owned();
    let meaning = "The node has lost its votes and acknowledged writes. It refuses to start.";
    let advice = "Put the files back if they were moved. If they are lost, leave the node stopped. The \
         cluster stays available while the other nodes form a majority.";
    finding("wal-*.log", 0, what, (meaning, advice))
}

pub(super) fn rebuilding(damage: &StorageDamage) -> Finding {
    let meaning = "The node found this corruption, moved its data to names that begin with `damaged-`, and has not \
         finished its rebuild. The other files may lack any shard.";
    let advice = "Start the node while the others form a majority of every shard. If they cannot, keep the \
         directory unchanged, and recover its data with 'kv-node salvage'.";
    finding(&damage.file, damage.offset, damage.what.clone(), (meaning, advice))
}

pub(super) fn lost(CorruptRange { rows, damage }: &CorruptRange) -> Finding {
    let meaning = "No replica had a copy of this block, so the node has given it up. It serves all other keys.";
    let advice = "Replace the drive. Restore the keyspace from a backup, or use 'kv-node salvage'.";
    let what: String = format!("{}; this has cost {rows}", damage.what);
    finding(&damage.file, damage.offset, what, (meaning, advice))
}

pub(super) fn log(error: &RecoveryError) -> Finding {
    match error {
        RecoveryError::Damaged(damage) => log_damage(damage),
        RecoveryError::Foreign { file, position } => {
            let meaning = "The file comes from another node, or from an earlier data directory of this \
                 node. The node refuses to start.";
            let advice = "Put the original file back, and find out what replaced it.";
            finding(file, *position, chain(error), (meaning, advice))
        }
        RecoveryError::UnknownVersion { file, position, .. }
        | RecoveryError::Record { file, position, .. } => {
            let meaning = "The data is intact, but the binary that wrote it uses another format or has a \
                 bug. The node refuses to start.";
            let advice = "Use the version of kv-node that wrote it. If that is this version, keep the \
                 directory and report a bug.";
            finding(file, *position, chain(error), (meaning, advice))
        }
        RecoveryError::NoSpace { .. } | RecoveryError::Io(_) => {
            let texts = ("The disk returned an I/O error.", "Check the drive.");
            finding("wal-*.log", 0, chain(error), texts)
        }
    }
}

fn log_damage(damage: &Damage) -> Finding {
    let advice = match damage.kind {
        DamageKind::Misplaced { .. } | DamageKind::Missing | DamageKind::Incomplete { .. } => {
            "Put the file back if it was moved. If it is lost, leave the node stopped. The cluster stays \
             available while the other nodes form a majority."
        }
        DamageKind::Corrupt { .. } | DamageKind::Unreadable(_) => REPAIR,
    };
    finding(&damage.file, damage.position, chain(&damage.kind), (LOG_LOST, advice))
}

pub(super) fn tree(error: TreeError) -> Finding {
    let texts = match &error {
        TreeError::UnknownVersion(_) => (LATER, USE_LATER),
        error if error.damage().is_some_and(|it| it.file.ends_with(".kvt")) => {
            (TREE_LOST, REPAIR_TABLE)
        }
        _ => (TREE_LOST, REPAIR),
    };
    let damage = damage_of(error);
    finding(&damage.file, damage.offset, damage.what, texts)
}

pub(super) fn join(file: String, offset: u64, what: String) -> Finding {
    let meaning = "The log and the applied state are both valid, but one of them is truncated.";
    finding(&file, offset, what, (meaning, REPAIR))
}

pub(super) fn reset(shard: ShardId, is_removed: bool) -> Finding {
    let (what, meaning) = match is_removed {
        true => (
            format!("the log of {shard} holds entries, but its applied state was removed"),
            "The replica was removed, and the node crashed before updating its log. The next start discards \
             the entries.",
        ),
        false => (
            format!("the log of {shard} does not hold the entries that were applied"),
            "The node installed a snapshot and crashed before updating its log. The next start discards the \
             entries.",
        ),
    };
    let advice = "Nothing, unless the drive is known to lose data.";
    finding("wal-*.log", 0, what, (meaning, advice))
}
