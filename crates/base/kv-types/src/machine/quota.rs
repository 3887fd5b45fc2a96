//! The size limits of keyspaces for transactions, and the limit on what one copies into change feeds.
//!
//! A single write is charged by its effect in apply. A committed transaction cannot fail there, so its leader decides
//! before, by the same measure: it has the writes tried on the stored values.

use alloc::collections::BTreeMap;
use alloc::format;

use super::Machine;
use super::view::{ReadView, with_rows};
use crate::id::{KeyspaceId, Timestamp};
use crate::keyspace::Setting;
use crate::op::Key;
use crate::read::Answer;
use crate::txn::TxnWrite;
use crate::values::{ErrorKind, Kind, Moment, Script, Slot, ValueError, WORK_MAX};

/// The most bytes of strings that a transaction copies into the feeds of one shard. Strings that it writes whole count
/// as work, and so never exceed this. But a feed also gets all of a large string of which one bit has changed.
pub const FEED_BYTES_MAX: u64 = WORK_MAX;

/// What the writes of a transaction do to the size of a keyspace on one shard.
#[derive(Default)]
struct Growth {
    /// The net bytes of everything else.
    bytes: i64,
    /// The net bytes of consumer groups.
    group_bytes: i64,
}

impl Machine {
    /// Answers with the error of a keyspace that has no room for the writes, or else with nothing.
    pub(super) fn check_quotas<V: ReadView>(
        &self,
        view: &V,
        writes: &[TxnWrite],
    ) -> Result<Answer, V::Error> {
        let mut growths: BTreeMap<KeyspaceId, Growth> = BTreeMap::new();
        let mut work_left = 4 * WORK_MAX;
        let mut feed_bytes: u64 = 0;
        // As in apply, the last write of a key counts.
        let writes: BTreeMap<Key, &TxnWrite> =
            writes.iter().map(|write| (write.target(), write)).collect();
        for (key, write) in writes {
            let growth = growths.entry(key.keyspace).or_default();
            let (_, head) = view.newest(&key, Timestamp::MAX)?.unwrap_or_default();
            let is_stream = head.as_ref().is_some_and(|head| head.kind() == Kind::Stream);
            let script: Option<Script> = write.script();
            let first = script.as_ref().and_then(|script| script.steps.first());
            let moment: Moment = first.map_or_else(|| self.newest.into(), |(moment, _)| *moment);
            let sizes = with_rows(view, Timestamp::MAX, |fetch| {
                let mut slot = Slot::open((key.keyspace, head), fetch, moment, work_left)?;
                slot.commit(write.value.clone(), script.as_ref())?;
                work_left = slot.work_left();
                if slot.is_changed() && self.ledger.derived.has_feed_with_values(key.keyspace) {
                    feed_bytes += slot.string_bytes();
                }
                Ok::<_, ValueError>(slot.sizes_with(&key))
            })?;
            let [old, new] = match sizes {
                Ok(sizes) => sizes.map(u64::cast_signed),
                Err(error) => return Ok(Answer::Refused(error)),
            };
            if is_stream && script.is_some_and(|script| script.only_tracks_consumers()) {
                growth.group_bytes += new - old;
            } else {
                growth.bytes += new - old;
            }
        }
        if feed_bytes > FEED_BYTES_MAX {
            return Ok(Answer::Refused(ErrorKind::TooMuchWork.because(format!(
                "the transaction would copy more than {} MiB of changed strings into the change feed; split it up, or \
                 use a feed without values",
                FEED_BYTES_MAX >> 20
            ))));
        }
        let checked = growths.iter().try_for_each(|(id, growth)| self.check_growth(*id, growth));
        Ok(checked.map_or_else(Answer::Refused, |()| Answer::Found(None)))
    }

    fn check_growth(&self, id: KeyspaceId, growth: &Growth) -> Result<(), ValueError> {
        let Some(keyspace) = self.ledger.catalog.get(id) else { return Ok(()) };
        let used = self.ledger.usage.get(&id).copied().unwrap_or(0);
        let mut net = growth.bytes + growth.group_bytes;
        planted!(ShrinkingTransactionRefused, net = net.max(1));
        let total = used.saturating_add_signed(net);
        // Consumers must be able to drain a stream, although reading from it adds pending entries.
        let limit = keyspace.setting(Setting::BytesMax).unwrap_or(u64::MAX);
        let is_exempt =
            growth.group_bytes > 0 && growth.bytes <= 0 && total <= limit.saturating_mul(2);
        if net <= 0 || is_exempt { Ok(()) } else { keyspace.check_room(total) }
    }
}
