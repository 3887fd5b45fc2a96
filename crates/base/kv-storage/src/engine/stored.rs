//! The metadata of the tree: the engine's state beside keys and values.
//!
//! ```text
//! empty, or
//!    1  version, 6 or 7
//!    4  in version 7: size of the ages of the tables, then those
//!    4  next local id
//!    4  how many local ids are staged, then 4 for each
//!    4  how many shards were removed, then 4 for each
//! then for each shard
//!    4  shard
//!    4  its local id
//!   16  term and index of the entry at which its state was installed
//!    8  the timestamp from which on it can be read because of that
//!    4  size of the machine
//!    *  the machine
//! ```
//!
//! All numbers are little endian. Staging does not survive a restart, so the staged keys are
//! deleted when the tree is opened. Release 0.5.0 reads only version 6, which stays until the upgrade is finalized.

use std::collections::{BTreeMap, BTreeSet};

use kv_types::codec;
use kv_types::id::{LogId, ShardId, Timestamp};
use kv_types::level::FormatLevel;
use kv_types::machine::{LocalShardId, Machine, UnknownFormat};
use kv_types::tables::ShardMap;

use crate::lsm::AgeGroup;

const WITHOUT_AGES: u8 = 6;
const VERSION: u8 = 7;

/// One shard's state, beside its keys and values.
#[derive(Debug)]
pub(super) struct Shard {
    /// Its number in the tree.
    pub(super) local_id: LocalShardId,
    pub(super) machine: Machine,
    /// The entry at which its state came from elsewhere; [`LogId::default`] if it never did.
    pub(super) installed: LogId,
    /// Below this the shard cannot be read, whatever its watermark: the snapshot that brought the
    /// state here left something older out. Zero if it did not, or none did. It is this replica's
    /// alone, so that a read can be refused here that another replica answers. The highest timestamp
    /// marks a shard that was [evicted](super::eviction).
    pub(super) readable_from: Timestamp,
}

/// Record of a shard in the applied state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Held {
    /// The last applied entry.
    pub(crate) applied: LogId,
    /// The entry at which the state came from elsewhere; zero if it never did.
    pub(crate) installed: LogId,
    /// True if the shard was here and was removed. Then nothing is applied.
    pub(crate) is_removed: bool,
}

/// Contents of the metadata.
#[derive(Debug, Default)]
pub(super) struct State {
    /// Above every local id that was ever given to a shard.
    pub(super) next_local_id: u32,
    /// A shard is here from its first applied entry, or from an installed snapshot on.
    pub(super) shards: ShardMap<Shard>,
    /// Shards that were here earlier. Log entries of them may date from that time.
    pub(super) removed: BTreeSet<ShardId>,
}

impl State {
    /// A local id that was never used.
    pub(super) fn draw_local_id(&mut self) -> LocalShardId {
        self.next_local_id += 1;
        LocalShardId(self.next_local_id - 1)
    }

    /// A shard, which is made if it is not here.
    pub(super) fn shard_or_new(&mut self, shard: ShardId) -> &mut Shard {
        let Self { next_local_id, shards, removed } = self;
        shards.get_or_insert_with(shard, || {
            removed.remove(&shard);
            let local_id = LocalShardId(*next_local_id);
            *next_local_id += 1;
            let (machine, installed) = (Machine::new(), LogId::default());
            Shard { local_id, machine, installed, readable_from: Timestamp(0) }
        })
    }

    /// State of each shard that is or was here.
    pub(super) fn held(&self) -> BTreeMap<ShardId, Held> {
        let removed = self.removed.iter();
        let removed = removed.map(|shard| (*shard, Held { is_removed: true, ..Held::default() }));
        let held = |(shard, state): (&ShardId, &Shard)| {
            let (applied, installed) = (state.machine.applied(), state.installed);
            (*shard, Held { applied, installed, is_removed: false })
        };
        removed.chain(self.shards.iter().map(held)).collect()
    }

    /// The metadata, with the local ids that are staged and the ages of the tables.
    pub(super) fn encode(&self, staged: &[LocalShardId], ages: &[AgeGroup]) -> Vec<u8> {
        let mut out = vec![WITHOUT_AGES];
        if self.shards.values().any(|shard| shard.machine.level() >= FormatLevel::LOST_RANGES) {
            let ages: Vec<u8> = codec::encode(&ages);
            out = [&[VERSION][..], &count(ages.len()).to_le_bytes(), &ages].concat();
        }
        let mut push = |number: u32| out.extend_from_slice(&number.to_le_bytes());
        push(self.next_local_id);
        push(count(staged.len()));
        staged.iter().for_each(|id| push(id.0));
        push(count(self.removed.len()));
        self.removed.iter().for_each(|shard| push(shard.0));
        for (shard, Shard { local_id, machine, installed, readable_from }) in self.shards.iter() {
            let machine = machine.encode();
            out.extend_from_slice(&shard.0.to_le_bytes());
            out.extend_from_slice(&local_id.0.to_le_bytes());
            out.extend_from_slice(&installed.term.0.to_le_bytes());
            out.extend_from_slice(&installed.index.0.to_le_bytes());
            out.extend_from_slice(&readable_from.0.to_le_bytes());
            out.extend_from_slice(&count(machine.len()).to_le_bytes());
            out.extend_from_slice(&machine);
        }
        out
    }
}

fn count(number: usize) -> u32 {
    u32::try_from(number).expect("metadata are far smaller than 4 GiB")
}

/// Reason why metadata with a correct checksum cannot be read.
#[derive(Debug)]
pub(super) enum Flaw {
    /// No program can have written them.
    Malformed,
    /// A later version of this one has.
    Unknown(UnknownFormat),
}

/// The state in metadata, the local ids that were staged, and the ages of the tables. Empty metadata belong to a tree
/// that was never flushed.
pub(super) fn decode(bytes: &[u8]) -> Result<(State, Vec<LocalShardId>, Vec<AgeGroup>), Flaw> {
    let (mut rest, ages) = match bytes {
        [] => return Ok(Default::default()),
        [WITHOUT_AGES, rest @ ..] => (rest, Vec::new()),
        [VERSION, rest @ ..] => {
            let mut rest: &[u8] = rest;
            let ages: &[u8] = sized(&mut rest)?;
            (rest, codec::decode(ages).map_err(|_| Flaw::Malformed)?)
        }
        [version, ..] => {
            let format = UnknownFormat::version("metadata", (*version).into(), VERSION.into());
            return Err(Flaw::Unknown(format));
        }
    };
    let mut state = State { next_local_id: number(&mut rest)?, ..State::default() };
    let mut staged = Vec::new();
    for _ in 0..number(&mut rest)? {
        staged.push(LocalShardId(number(&mut rest)?));
    }
    for _ in 0..number(&mut rest)? {
        state.removed.insert(ShardId(number(&mut rest)?));
    }
    while !rest.is_empty() {
        let shard = ShardId(number(&mut rest)?);
        state.shards.insert(shard, decode_shard(&mut rest)?);
    }
    Ok((state, staged, ages))
}

fn decode_shard(rest: &mut &[u8]) -> Result<Shard, Flaw> {
    let local_id = LocalShardId(number(rest)?);
    let installed = LogId::new(long(rest)?, long(rest)?);
    let readable_from = Timestamp(long(rest)?);
    let machine: &[u8] = sized(rest)?;
    let machine = Machine::decode(machine)
        .map_err(|_| Machine::unknown_format(machine).map_or(Flaw::Malformed, Flaw::Unknown))?;
    Ok(Shard { local_id, machine, installed, readable_from })
}

fn sized<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], Flaw> {
    let size: usize = number(rest)? as usize;
    rest.split_off(..size).ok_or(Flaw::Malformed)
}

fn number(rest: &mut &[u8]) -> Result<u32, Flaw> {
    let (number, behind) = rest.split_first_chunk().ok_or(Flaw::Malformed)?;
    *rest = behind;
    Ok(u32::from_le_bytes(*number))
}

fn long(rest: &mut &[u8]) -> Result<u64, Flaw> {
    let (number, behind) = rest.split_first_chunk().ok_or(Flaw::Malformed)?;
    *rest = behind;
    Ok(u64::from_le_bytes(*number))
}
