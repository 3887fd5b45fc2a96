//! The topics of all gates, and the messages on their way to them.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::mem;

use kv_types::id::RequestHandle;
use kv_types::meeting::{BYTES_MAX, Message, Reply, Serial, Topics};
use kv_types::time::Instant;
use kv_types::wire::Refusal;

use crate::node::shared::held::{Answers, Held, SILENCE_MAX, release_old};

/// The most bytes of messages that wait for one gate. Beyond them the oldest are lost.
const QUEUE_BYTES_MAX: usize = 2 * BYTES_MAX;
/// The most gates: a node has one, and its last life may not be forgotten yet.
const LISTENERS_MAX: usize = 2 * kv_types::cluster::MEMBERS_MAX;
/// The number of messages of which a copy is recognised.
const REMEMBERED_MAX: usize = 16 * 1024;

#[derive(Debug)]
struct Listener {
    number: u64,
    topics: Topics,
    /// Messages that the gate is not known to have, each with its end.
    queue: VecDeque<(u64, Message)>,
    bytes: usize,
    heard_at: Instant,
    held: Option<Held>,
}

impl Listener {
    fn drop_oldest(&mut self) {
        self.bytes -= self.queue.pop_front().map_or(0, |(_, message)| message.size());
    }

    fn deliver(&mut self, answers: &mut Answers) {
        let Some(held) = self.held.take() else { return };
        let (mut messages, mut end, mut bytes): (Vec<Message>, u64, usize) = Default::default();
        for (after, message) in &self.queue {
            if bytes > BYTES_MAX {
                break;
            }
            (end, bytes) = (*after, bytes + message.size());
            messages.push(message.clone());
        }
        if planted!(MessagesReversed) {
            messages.reverse();
        }
        answers.push((held.handle, Reply::Messages(messages, end)));
    }
}

/// The listening gates, by their ids.
#[derive(Debug, Default)]
pub(crate) struct Broker {
    listeners: BTreeMap<u64, Listener>,
    /// The end of the last message.
    end: u64,
    /// The last messages in their order, and the number of receivers of each.
    recent: VecDeque<Serial>,
    receiver_counts: BTreeMap<Serial, u64>,
}

impl Broker {
    pub(crate) fn is_empty(&self) -> bool {
        self.listeners.is_empty()
    }

    pub(crate) fn publish(
        &mut self,
        handle: RequestHandle,
        message: &Message,
        answers: &mut Answers,
    ) {
        // A copy must get no second place in the order: a gate that has not had the first one would deliver it there.
        if let Some(count) = self.receiver_counts.get(&message.serial)
            && !planted!(MessageCopyDelivered)
        {
            return answers.push((handle, Reply::Receivers(*count)));
        }
        self.end += 1;
        let mut count: u64 = 0;
        for listener in self.listeners.values_mut() {
            let receivers @ 1.. = listener.topics.receivers(&message.channel) else { continue };
            count = count.saturating_add(receivers);
            listener.queue.push_back((self.end, message.clone()));
            listener.bytes += message.size();
            while listener.bytes > QUEUE_BYTES_MAX {
                listener.drop_oldest();
            }
            listener.deliver(answers);
        }
        if self.recent.len() >= REMEMBERED_MAX
            && let Some(oldest) = self.recent.pop_front()
        {
            self.receiver_counts.remove(&oldest);
        }
        self.recent.push_back(message.serial);
        self.receiver_counts.insert(message.serial, count);
        answers.push((handle, Reply::Receivers(count)));
    }

    /// Takes a request to listen. `first_end` is above the ends that earlier leaders have told.
    pub(crate) fn listen(
        &mut self,
        first_end: u64,
        (Serial { gate, number }, topics, taken): (Serial, Option<Topics>, u64),
        held: Held,
        answers: &mut Answers,
    ) -> Result<(), Refusal> {
        self.end = self.end.max(first_end);
        let known = self.listeners.get(&gate).map(|listener| listener.number);
        if known.is_some_and(|known| known > number) || (known.is_none() && topics.is_none()) {
            answers.push((held.handle, known.map_or(Reply::Stranger, |_| Reply::Later)));
            return Ok(());
        }
        if known.is_none() && self.listeners.len() >= LISTENERS_MAX {
            return Err(Refusal::Overloaded);
        }
        let listener = self.listeners.entry(gate).or_insert_with(|| {
            let (topics, queue) = Default::default();
            Listener { number, topics, queue, bytes: 0, heard_at: held.since, held: None }
        });
        (listener.number, listener.heard_at) = (number, held.since);
        answers.extend(listener.held.replace(held).map(|it| (it.handle, Reply::Later)));
        while listener.queue.front().is_some_and(|(end, _)| *end <= taken) {
            listener.drop_oldest();
        }
        if topics.is_some() || !listener.queue.is_empty() {
            listener.deliver(answers);
        }
        if let Some(topics) = topics {
            listener.topics = topics;
        }
        Ok(())
    }

    /// The sum of the topics of all gates, as far as a reply can hold it.
    pub(crate) fn topics(&self) -> Topics {
        let (mut sum, mut bytes): (Topics, usize) = Default::default();
        for Listener { topics, .. } in self.listeners.values() {
            for (sum, part) in
                [(&mut sum.channels, &topics.channels), (&mut sum.patterns, &topics.patterns)]
            {
                for (name, count) in part {
                    bytes += if sum.contains_key(name) { 0 } else { Topics::size_of(name) };
                    if bytes <= QUEUE_BYTES_MAX {
                        let known: &mut u64 = sum.entry(name.clone()).or_default();
                        *known = known.saturating_add(*count);
                    }
                }
            }
        }
        sum
    }

    pub(crate) fn tick(&mut self, now: Instant, answers: &mut Answers) {
        self.listeners.retain(|_, listener| {
            release_old(&mut listener.held, now, answers);
            now < listener.heard_at + SILENCE_MAX
        });
    }

    /// Forgets all gates, and returns their requests.
    pub(crate) fn close(&mut self) -> impl Iterator<Item = RequestHandle> + use<> {
        mem::take(&mut self.listeners).into_values().filter_map(|it| Some(it.held?.handle))
    }
}
