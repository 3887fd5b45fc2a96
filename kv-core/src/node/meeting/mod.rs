//! The leader's side of [meetings](crate::meeting).

mod hub;
mod lines;

use alloc::vec::Vec;
use core::time::Duration;

use super::Node;
use super::requests::check_size;
use crate::id::{Epoch, RequestHandle, ShardId};
use crate::meeting::{BYTES_MAX, Reply, Request};
use crate::op::{KEY_BYTES_MAX, Key};
use crate::time::Instant;
use crate::txn::TxnWrite;
use crate::wire::{ClientReply, Refusal};
use hub::Hub;
use lines::{Leadership, Lines};

/// The time between two looks at all that waits.
const TICK: Duration = Duration::from_millis(200);
/// The least time for which a request without an answer is held. With a tick it is below the time of an
/// attempt.
const HOLD: Duration = Duration::from_millis(400);
/// The silence after which a gate is forgotten.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// The time for gates to find a new leader: an attempt at the old one, a pause, and some room.
const GRACE: Duration = Duration::from_secs(2);

/// Answers that are ready.
type Answers = Vec<(RequestHandle, Reply)>;

/// A request that waits for its answer.
#[derive(Clone, Copy, Debug)]
struct Held {
    handle: RequestHandle,
    since: Instant,
}

/// All meetings at this node.
///
/// - They are of shards that the node leads, or has led until the last tick.
#[derive(Debug, Default)]
pub(super) struct Meetings {
    lines: Lines,
    hub: Hub,
    /// None while there are no meetings.
    pub(super) tick_at: Option<Instant>,
}

/// Answers a request that has been held for long enough.
fn release_old(held: &mut Option<Held>, now: Instant, answers: &mut Answers) {
    answers.extend(held.take_if(|it| now >= it.since + HOLD).map(|it| (it.handle, Reply::Later)));
}

impl Node {
    pub(super) fn on_meeting(
        &mut self,
        handle: RequestHandle,
        (shard, epoch): (ShardId, Epoch),
        request: Request,
    ) -> Result<(), Refusal> {
        match request.key() {
            Some(key) => self.check_placement(shard, epoch, key)?,
            None if shard == ShardId::META => {}
            None => return Err(Refusal::WrongShard { expected: ShardId::META, named: shard }),
        }
        let leadership = self.leadership(shard).ok_or_else(|| self.refusal(shard))?;
        let (held, mut answers) = (Held { handle, since: self.now }, Answers::new());
        let Meetings { lines, hub, tick_at } = &mut self.meetings;
        tick_at.get_or_insert(self.now + TICK);
        match request {
            Request::Pass(line) | Request::Wait { line, .. } if line.lane.len() > KEY_BYTES_MAX => {
                check_size("the name of a lane", line.lane.len(), KEY_BYTES_MAX)?;
            }
            Request::Pass(line) => lines.pass(leadership, line, held, &mut answers)?,
            Request::Wait { line, serial, since, turn } => {
                lines.wait(leadership, line, (serial, since, turn), held, &mut answers)?;
            }
            Request::Publish(message) => {
                check_size("a message", message.size(), BYTES_MAX)?;
                hub.publish(handle, &message, &mut answers);
            }
            Request::Listen { serial, topics, taken } => {
                check_size("topics", topics.as_ref().map_or(0, |it| it.size()), BYTES_MAX)?;
                hub.listen(leadership.first_mark(), (serial, topics, taken), held, &mut answers)?;
            }
            Request::Topics => answers.push((handle, Reply::Topics(hub.topics()))),
        }
        self.answer_meetings(answers);
        Ok(())
    }

    fn leadership(&self, shard: ShardId) -> Option<Leadership> {
        let replica = self.replicas.get(&shard).filter(|replica| replica.is_leader())?;
        let grace = if planted!(LineWithoutGrace) { Duration::ZERO } else { GRACE };
        Some(Leadership {
            shard,
            term: replica.group.term(),
            serves_from: replica.role_since + grace,
        })
    }

    fn answer_meetings(&mut self, answers: Answers) {
        for (handle, reply) in answers {
            self.reply(handle, ClientReply::Meeting(reply.into()));
        }
    }

    /// Like [`Node::stir`], for the writes of a transaction.
    pub(super) fn stir_all(&mut self, writes: &[TxnWrite]) {
        if !self.meetings.lines.is_empty() {
            writes.iter().filter(|it| !it.needs_no_room()).for_each(|it| self.stir(&it.target()));
        }
    }

    /// Gives turns for a key whose next write, which may add to it, is being proposed. The operation of
    /// a turn comes behind that write in the log, or waits for its lock.
    pub(super) fn stir(&mut self, key: &Key) {
        if !self.meetings.lines.is_empty() {
            let mut answers = Answers::new();
            self.meetings.lines.stir(self.now, key, &mut answers);
            self.answer_meetings(answers);
        }
    }

    /// Ends the meetings of a shard that this node does not lead any longer.
    pub(super) fn end_meetings(&mut self, shard: ShardId) {
        let mut handles: Vec<RequestHandle> = self.meetings.lines.close(shard);
        if shard == ShardId::META {
            handles.extend(self.meetings.hub.close());
        }
        for handle in handles {
            self.reply(handle, ClientReply::Refused(self.refusal(shard)));
        }
    }

    pub(super) fn tick_meetings(&mut self) {
        if self.meetings.tick_at.take_if(|at| *at <= self.now).is_none() {
            return;
        }
        // A replica may have been removed or given up, with no change of its role.
        for shard in self.meetings.lines.shards().into_iter().chain([ShardId::META]) {
            if self.leadership(shard).is_none() {
                self.end_meetings(shard);
            }
        }
        let (Meetings { lines, hub, tick_at }, mut answers) = (&mut self.meetings, Answers::new());
        lines.tick(self.now, &mut answers);
        hub.tick(self.now, &mut answers);
        *tick_at = (!lines.is_empty() || !hub.is_empty()).then_some(self.now + TICK);
        self.answer_meetings(answers);
    }
}
