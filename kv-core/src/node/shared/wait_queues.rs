//! The wait queues of blocked clients.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bytes::Bytes;
use kv_types::id::{RequestHandle, ShardId, Term, Timestamp};
use kv_types::meeting::{Line, Reply, Serial};
use kv_types::op::Key;
use kv_types::time::Instant;
use kv_types::wire::Refusal;

use super::held::{Answers, Held, SILENCE_MAX, release_old};

/// The most memory of all queues of a node, about.
const BYTES_MAX: usize = 32 * 1024 * 1024;
/// An allowance for a line beside its name, and for a place or a newcomer.
const LINE_BYTES: usize = 1_024;
const PLACE_BYTES: usize = 64;

/// This node's leadership of a shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Leadership {
    pub(crate) shard: ShardId,
    pub(crate) term: Term,
    /// The time from which all gates are taken to be back.
    pub(crate) serves_from: Instant,
}

impl Leadership {
    /// A number above all that earlier leaders have counted to from theirs.
    pub(crate) fn first_mark(self) -> u64 {
        self.term.0 << 40
    }
}

/// The place of one gate.
#[derive(Debug)]
struct Place {
    number: u64,
    /// None after the gate has left. The place stays for a while, so that no late request brings it back.
    since: Option<Timestamp>,
    turn: u64,
    heard_at: Instant,
    held: Option<Held>,
}

#[derive(Debug)]
struct Waiting {
    leadership: Leadership,
    /// The number of the next turn. It changes with each write that may add to the key or delete it.
    mark: u64,
    places: BTreeMap<u64, Place>,
    newcomers: Vec<Held>,
}

impl Waiting {
    /// Gives the first client a turn if it has not had this one, and tells newcomers whether there is one.
    fn serve(&mut self, now: Instant, answers: &mut Answers) {
        if now < self.leadership.serves_from {
            return;
        }
        let places = self.places.values_mut().filter(|place| place.since.is_some());
        let first = match planted!(LineOutOfOrder) {
            true => places.max_by_key(|place| place.since),
            false => places.min_by_key(|place| place.since),
        };
        let verdict = if first.is_some() { Reply::Taken } else { Reply::Done };
        if let Some(first) = first.filter(|first| first.turn != self.mark) {
            answers.extend(first.held.take().map(|it| (it.handle, Reply::Turn(self.mark))));
        }
        answers.extend(self.newcomers.drain(..).map(|it| (it.handle, verdict.clone())));
    }

    fn size(&self, line: &Line) -> usize {
        line_size(line) + (self.places.len() + self.newcomers.len()) * PLACE_BYTES
    }
}

fn line_size(line: &Line) -> usize {
    LINE_BYTES + line.key.bytes.len() + line.lane.len()
}

/// All queues of a node.
#[derive(Debug, Default)]
pub(crate) struct WaitQueues {
    all: BTreeMap<Line, Waiting>,
    /// The number of marks so far, so that a line that is made again repeats none.
    mark_count: u64,
    /// The memory at the last tick, and all that was added since.
    bytes: usize,
}

impl WaitQueues {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn shards(&self) -> BTreeSet<ShardId> {
        self.all.values().map(|waiting| waiting.leadership.shard).collect()
    }

    fn open(&mut self, leadership: Leadership, line: Line) -> Result<&mut Waiting, Refusal> {
        if self.bytes > BYTES_MAX && !self.all.contains_key(&line) {
            return Err(Refusal::Overloaded);
        }
        Ok(self.all.entry(line).or_insert_with_key(|line| {
            self.bytes += line_size(line);
            self.mark_count += 1;
            let mark = leadership.first_mark() + self.mark_count;
            Waiting { leadership, mark, places: BTreeMap::new(), newcomers: Vec::new() }
        }))
    }

    pub(crate) fn pass(
        &mut self,
        leadership: Leadership,
        line: Line,
        held: Held,
        answers: &mut Answers,
    ) -> Result<(), Refusal> {
        if held.since >= leadership.serves_from && !self.all.contains_key(&line) {
            answers.push((held.handle, Reply::Done));
            return Ok(());
        }
        let waiting = self.open(leadership, line)?;
        waiting.newcomers.push(held);
        waiting.serve(held.since, answers);
        Ok(())
    }

    pub(crate) fn wait(
        &mut self,
        leadership: Leadership,
        line: Line,
        (Serial { gate, number }, since, turn): (Serial, Option<Timestamp>, u64),
        held: Held,
        answers: &mut Answers,
    ) -> Result<(), Refusal> {
        let waiting = self.open(leadership, line)?;
        if waiting.places.get(&gate).is_some_and(|place| place.number > number) {
            answers.push((held.handle, Reply::Later));
            return Ok(());
        }
        let place =
            Place { number, since, turn, heard_at: held.since, held: since.and(Some(held)) };
        let replaced = waiting.places.insert(gate, place);
        let is_new = replaced.as_ref().is_none_or(|place| place.since.is_none());
        answers.extend(replaced.and_then(|place| place.held).map(|it| (it.handle, Reply::Later)));
        answers.extend(since.is_none().then_some((held.handle, Reply::Done)));
        waiting.serve(held.since, answers);
        let unanswered = waiting.places.get_mut(&gate).and_then(|it| it.held.take_if(|_| is_new));
        answers.extend(unanswered.map(|it| (it.handle, Reply::Later)));
        Ok(())
    }

    pub(crate) fn wake(&mut self, now: Instant, key: &Key, answers: &mut Answers) {
        let queues = self.all.range_mut(Line { key: key.clone(), lane: Bytes::new() }..);
        for (_, waiting) in queues.take_while(|(line, _)| line.key == *key) {
            self.mark_count += 1;
            waiting.mark = waiting.leadership.first_mark() + self.mark_count;
            if !planted!(TurnWaitsForTick) {
                waiting.serve(now, answers);
            }
        }
    }

    pub(crate) fn tick(&mut self, now: Instant, answers: &mut Answers) {
        self.all.retain(|_, waiting| {
            waiting
                .places
                .retain(|_, place| place.held.is_some() || now < place.heard_at + SILENCE_MAX);
            waiting.serve(now, answers);
            waiting
                .places
                .values_mut()
                .for_each(|place| release_old(&mut place.held, now, answers));
            waiting.newcomers.retain(|held| {
                let mut held = Some(*held);
                release_old(&mut held, now, answers);
                held.is_some()
            });
            !waiting.places.is_empty() || !waiting.newcomers.is_empty()
        });
        self.bytes = self.all.iter().map(|(line, waiting)| waiting.size(line)).sum();
    }

    /// Forgets the queues of a shard, and returns the requests that wait there.
    pub(crate) fn close(&mut self, shard: ShardId) -> Vec<RequestHandle> {
        let mut handles: Vec<RequestHandle> = Vec::new();
        self.all.retain(|_, waiting| {
            let stays = waiting.leadership.shard != shard;
            let held =
                waiting.places.values().flat_map(|place| &place.held).chain(&waiting.newcomers);
            handles.extend(held.take_while(|_| !stays).map(|held| held.handle));
            stays
        });
        handles
    }
}
