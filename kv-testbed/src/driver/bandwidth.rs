//! Bandwidth limits: a send queue in front of each limited link.
//!
//! A message enters the network when its last byte is transmitted. Only the first message of a queue has an event, so
//! a new limit applies to the backlog at once.

use super::*;
use crate::connection::WAITING_BYTES_MAX;

type Link = (ProcessId, ProcessId);

#[derive(Default)]
pub(super) struct SendQueue {
    /// The limits of active faults, in bytes per second.
    limits: Vec<u64>,
    messages: VecDeque<Bytes>,
    bytes: usize,
    /// When the first message will be transmitted, and at which rate.
    sending: Option<(u64, u64)>,
}

impl<S: System> Driver<'_, S> {
    /// The lowest limit of a link, if it has any.
    fn rate(&self, link: Link) -> Option<u64> {
        let normal: Option<u64> =
            self.conditions.link_bandwidths.get(&link).copied().or(self.conditions.bandwidth);
        let faults = self.send_queues.get(&link).into_iter().flat_map(|queue| &queue.limits);
        faults.copied().chain(normal).min().map(|rate| rate.max(1))
    }

    pub(super) fn send_limited(&mut self, link: Link, bytes: Bytes) {
        let queue: &mut SendQueue = self.send_queues.entry(link).or_default();
        if queue.bytes >= WAITING_BYTES_MAX {
            let who = Who { process: Some(link.1), peer: Some(link.0) };
            let describe = || format!("from {}: the send queue is full", link.0);
            return self.outbox.tracer.event(self.now, who, Kind::Lose, &[], describe);
        }
        queue.bytes += bytes.len();
        queue.messages.push_back(bytes);
        if queue.sending.is_none() {
            self.transmit(link);
        }
    }

    /// Schedules the rest of the first message at the current rate, or sends everything if there is no limit.
    fn transmit(&mut self, link: Link) {
        let Some(rate) = self.rate(link) else { return self.empty_send_queue(link, true) };
        let queue: &mut SendQueue = self.send_queues.entry(link).or_default();
        let Some(first) = queue.messages.front() else { return };
        let nanobytes: u64 = match queue.sending {
            Some((done_at, old_rate)) => (done_at - self.now).saturating_mul(old_rate),
            None => first.len() as u64 * 1_000_000_000,
        };
        let done_at: u64 = self.now + nanobytes.div_ceil(rate);
        queue.sending = Some((done_at, rate));
        self.queue.push(done_at, Event::Transmitted(link));
    }

    pub(super) fn on_transmitted(&mut self, link: Link) {
        let queue: &mut SendQueue = self.send_queues.entry(link).or_default();
        if queue.sending.take_if(|(done_at, _)| *done_at == self.now).is_some()
            && let Some(bytes) = queue.messages.pop_front()
        {
            queue.bytes -= bytes.len();
            self.send(link.0, link.1, bytes);
            self.transmit(link);
        }
    }

    fn empty_send_queue(&mut self, link: Link, sends: bool) {
        let queue: &mut SendQueue = self.send_queues.entry(link).or_default();
        (queue.bytes, queue.sending) = (0, None);
        let messages: VecDeque<Bytes> = std::mem::take(&mut queue.messages);
        if sends {
            messages.into_iter().for_each(|bytes| self.send(link.0, link.1, bytes));
        }
    }

    /// Adds or removes the limit of a fault.
    pub(super) fn limit_bandwidth(&mut self, link: Link, rate: u64, begins: bool) {
        self.limits_bandwidth = true;
        let limits: &mut Vec<u64> = &mut self.send_queues.entry(link).or_default().limits;
        if begins {
            limits.push(rate);
        } else if let Some(index) = limits.iter().position(|limit| *limit == rate) {
            limits.remove(index);
        }
        self.transmit(link);
    }

    /// Drops what waits to be sent to or by a server that has ended. After a clean exit, its own messages still leave.
    pub(super) fn close_send_queues(&mut self, server: ProcessId, is_clean: bool) {
        if self.limits_bandwidth {
            for other in self.others(server) {
                self.empty_send_queue((server, other), is_clean);
                self.empty_send_queue((other, server), false);
            }
        }
    }

    pub(super) fn heal_bandwidth(&mut self) {
        self.send_queues.values_mut().for_each(|queue| queue.limits.clear());
        let links: Vec<Link> = self.send_queues.keys().copied().collect();
        links.into_iter().for_each(|link| self.transmit(link));
    }
}
