//! Blocking reads and publications of Redis' clients, in the memory of leaders ([`meeting`](kv_types::meeting) has the
//! protocol): the wait queues of keys at the leaders of their shards, and the [`broker`] at the meta leader. The
//! questions of watches wait here too, in [`feeds`] and [`revisions`].
//!
//! **May touch:** the wait queues; reads of the store, for feeds. No log.

pub(super) mod broker;
pub(super) mod feeds;
pub(super) mod revisions;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::feed::Question;
use kv_types::id::{Epoch, RequestHandle, ShardId};
use kv_types::machine::Query;
use kv_types::meeting::{BYTES_MAX, Reply, Request};
use kv_types::op::KEY_BYTES_MAX;
use kv_types::time::Instant;
use kv_types::wire::{ClientReply, Refusal};

use super::shared::Core;
use super::shared::checks::check_size;
use super::shared::held::{Answers, Held};
use super::shared::wait_queues::Leadership;
use broker::Broker;
use feeds::Feeds;
use revisions::Revisions;

/// The time between two looks at all that waits.
const TICK: Duration = Duration::from_millis(200);
/// The time for gates to find a new leader: an attempt at the old one, a pause, and some room.
const GRACE: Duration = Duration::from_secs(2);

/// The broker, and the timer of all requests that are held.
///
/// - They are of shards that the node leads, or has led until the last tick.
#[derive(Debug, Default)]
pub(super) struct Blocking {
    broker: Broker,
    pub(super) feeds: Feeds,
    pub(super) revisions: Revisions,
    /// None while no request is held.
    pub(super) tick_at: Option<Instant>,
}

impl Blocking {
    pub(super) fn on_request(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        (shard, epoch): (ShardId, Epoch),
        request: Request,
    ) -> Result<(), Refusal> {
        match request.key() {
            Some(key) => core.check_placement(shard, epoch, key)?,
            None if shard == ShardId::META => {}
            None => return Err(Refusal::WrongShard { expected: ShardId::META, named: shard }),
        }
        let leadership = leadership(core, shard).ok_or_else(|| core.refusal(shard))?;
        let (held, mut answers) = (Held { handle, since: core.now }, Answers::new());
        let (queues, broker) = (&mut core.wait_queues, &mut self.broker);
        self.tick_at.get_or_insert(core.now + TICK);
        match request {
            Request::Pass(line) | Request::Wait { line, .. } if line.lane.len() > KEY_BYTES_MAX => {
                check_size("the name of a lane", line.lane.len(), KEY_BYTES_MAX)?;
            }
            Request::Pass(line) => queues.pass(leadership, line, held, &mut answers)?,
            Request::Wait { line, serial, since, turn } => {
                queues.wait(leadership, line, (serial, since, turn), held, &mut answers)?;
            }
            Request::Publish(message) => {
                check_size("a message", message.size(), BYTES_MAX)?;
                broker.publish(handle, &message, &mut answers);
            }
            Request::Listen { serial, topics, taken } => {
                check_size("topics", topics.as_ref().map_or(0, |it| it.size()), BYTES_MAX)?;
                broker.listen(
                    leadership.first_mark(),
                    (serial, topics, taken),
                    held,
                    &mut answers,
                )?;
            }
            Request::Topics => answers.push((handle, Reply::Topics(broker.topics()))),
        }
        core.answer_held(answers);
        Ok(())
    }

    /// Takes a question for changes.
    pub(super) fn on_question(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        (shard, epoch): (ShardId, Epoch),
        mut question: Box<Question>,
    ) -> Result<(), Refusal> {
        core.check_range(shard, epoch, &question.range)?;
        check_size("key", question.from.key.len(), KEY_BYTES_MAX)?;
        question.range = question.range.closed();
        check_leader(core, shard)?;
        if let Some(until) = question.until.filter(|_| !planted!(MarkNotAwaited)) {
            return core.start_issued_read(shard, handle, Query::Changes(question), until);
        }
        self.tick_at.get_or_insert(core.now + TICK);
        self.feeds.begin(core, handle, shard, question);
        Ok(())
    }

    /// Takes a read of the etcd API that waits for a revision after `seen`.
    pub(super) fn await_revision(
        &mut self,
        core: &mut Core,
        (shard, handle): (ShardId, RequestHandle),
        seen: i64,
        query: Query,
    ) -> Result<(), Refusal> {
        check_leader(core, shard)?;
        self.tick_at.get_or_insert(core.now + TICK);
        self.revisions.begin(core, (shard, handle), seen, query);
        Ok(())
    }

    /// Ends the meetings of a shard that this node does not lead any longer.
    pub(super) fn refuse_waiting(&mut self, core: &mut Core, shard: ShardId) {
        let mut handles: Vec<RequestHandle> = core.wait_queues.close(shard);
        handles.extend(self.feeds.close(shard));
        handles.extend(self.revisions.close(shard));
        if shard == ShardId::META {
            handles.extend(self.broker.close());
        }
        for handle in handles {
            core.reply(handle, ClientReply::Refused(core.refusal(shard)));
        }
    }

    pub(super) fn tick(&mut self, core: &mut Core) {
        if self.tick_at.take_if(|at| *at <= core.now).is_none() {
            return;
        }
        // A replica may have been removed or given up, with no change of its role.
        for shard in core.wait_queues.shards().into_iter().chain([ShardId::META]) {
            if leadership(core, shard).is_none() {
                self.refuse_waiting(core, shard);
            }
        }
        let mut answers = Answers::new();
        core.wait_queues.tick(core.now, &mut answers);
        self.broker.tick(core.now, &mut answers);
        self.feeds.tick(core);
        self.revisions.tick(core);
        let is_idle: bool = core.wait_queues.is_empty()
            && self.broker.is_empty()
            && self.feeds.count() == 0
            && self.revisions.is_empty();
        self.tick_at = (!is_idle).then_some(core.now + TICK);
        core.answer_held(answers);
    }
}

/// A new leader may not have applied the schema or the activation, and would say that there is no feed or history.
fn check_leader(core: &Core, shard: ShardId) -> Result<(), Refusal> {
    match core.replicas.get(&shard).filter(|replica| replica.is_leader()) {
        Some(replica) if replica.knows_its_past() => core.check_states(shard),
        Some(_) => Err(Refusal::Overloaded),
        None => Err(core.refusal(shard)),
    }
}

fn leadership(core: &Core, shard: ShardId) -> Option<Leadership> {
    let replica = core.replicas.get(&shard).filter(|replica| replica.is_leader())?;
    let grace = if planted!(LineWithoutGrace) { Duration::ZERO } else { GRACE };
    Some(Leadership { shard, term: replica.group.term(), serves_from: replica.role_since + grace })
}
