//! Timestamps on their way from the oracle to the writes and reads that wait for them.

use alloc::vec::Vec;
use core::mem;

use kv_types::id::{NodeId, Timestamp};
use kv_types::read::ReadTime;
use kv_types::values::Moment;
use kv_types::wire::{ClientReply, Issued, Refusal};

use crate::node::reads::at_replica::ReplicaReads;
use crate::node::reads::safe_time;
use crate::node::shared::Core;
use crate::node::shared::batches::BatchQuery;
use crate::node::shared::stamps::Reader;
use crate::node::shared::waiting::Timing;
use crate::node::timestamps::asking;
use crate::node::{Node, writes};

impl Node {
    /// As meta leader: issues the timestamps that are due. Those for this node are used at once.
    pub(super) fn serve_timestamps(&mut self) {
        let replica_reads: &mut ReplicaReads = &mut self.replica_reads;
        self.oracle.serve(&mut self.core, |core, number, issued| {
            hand_out(core, replica_reads, None, number, issued);
        });
    }
}

/// Gives the timestamps of an answer to the writes and readers that wait for them.
pub(super) fn hand_out(
    core: &mut Core,
    replica_reads: &mut ReplicaReads,
    from: Option<NodeId>,
    number: u64,
    issued: Issued,
) {
    let Some((mut asked, first)) = asking::on_issued(core, from, number, issued) else { return };
    if let Some(first) = first {
        let readers: Vec<Reader> = mem::take(&mut asked.readers);
        writes::use_stamps(core, &asked, first.after(u64::from(!readers.is_empty())));
        serve_readers(core, replica_reads, readers, first);
    }
    asking::wait_anew(core, asked);
}

/// Gives the readers their timestamp.
fn serve_readers(
    core: &mut Core,
    replica_reads: &mut ReplicaReads,
    readers: Vec<Reader>,
    timestamp: Timestamp,
) {
    for reader in readers {
        match reader {
            Reader::Client(handle) => core.reply(handle, ClientReply::Timestamp(timestamp)),
            Reader::Check { shard, query } if query.timing == Timing::Wanted => {
                let moment: Moment = core.moment(timestamp);
                core.restart_read(shard, query.timed(moment));
            }
            Reader::Check { shard, query } if query.at < timestamp => {
                core.restart_read(shard, query);
            }
            Reader::Batch(query) => match query.time {
                ReadTime::At(at) if at >= timestamp => {
                    let refusal = Refusal::FutureTimestamp { at, newest: timestamp };
                    core.reply(query.handle, ClientReply::Refused(refusal));
                }
                ReadTime::At(_) => core.restart_batch(query),
                ReadTime::Newest | ReadTime::Fresh => {
                    core.restart_batch(BatchQuery { time: ReadTime::At(timestamp), ..query });
                }
            },
            Reader::SafeTime { shard, question } => {
                safe_time::on_question_stamped(core, replica_reads, shard, question, timestamp);
            }
            Reader::Check { query, .. } => {
                let refusal = Refusal::FutureTimestamp { at: query.at, newest: timestamp };
                core.reply(query.handle, ClientReply::Refused(refusal));
            }
        }
    }
}
