//! Connections between the processes: retries, ends and news.

use super::super::connection::{CLIENT_LIFE, News, Receiver};
use super::*;

impl<S: System> Driver<'_, S> {
    /// All processes but one.
    pub(super) fn others(&self, process: ProcessId) -> impl Iterator<Item = ProcessId> + use<S> {
        self.config.processes().filter(move |other| *other != process)
    }

    /// Returns true if a message that arrives finds the process that it was sent to. If not, a
    /// connection is half open, and its sender will learn that.
    pub(super) fn gets_through(&mut self, from: ProcessId, to: ProcessId) -> bool {
        if !self.network.has_connections {
            return self.network.is_open(from, to);
        }
        let receiver = self.receiver(to);
        let Some(connection) = self.network.connection(from, to) else { return false };
        if let Receiver::Runs(life) | Receiver::Paused(life) = receiver
            && connection.is_with(life)
        {
            return true;
        }
        let at = connection.stall(self.now);
        self.look_at(at, from, to);
        false
    }

    /// The answering side at a process's address.
    fn receiver(&self, process: ProcessId) -> Receiver {
        let ProcessId::Server(index) = process else { return Receiver::Runs(CLIENT_LIFE) };
        match self.servers[usize::from(index)] {
            ServerState { up: true, paused: false, life_count, .. } => Receiver::Runs(life_count),
            ServerState { up: true, paused: true, life_count, .. } => Receiver::Paused(life_count),
            ServerState { up: false, has_power: true, .. } => Receiver::Refuses,
            ServerState { up: false, has_power: false, .. } => Receiver::Silent,
        }
    }

    /// Plans to look at a connection, if there is anything to plan.
    pub(super) fn look_at(&mut self, at: Option<u64>, from: ProcessId, to: ProcessId) {
        if let Some(at) = at {
            self.queue.push(at, Event::Look { from, to });
        }
    }

    /// Makes a connection connect, or send its waiting messages again.
    pub(super) fn look(&mut self, from: ProcessId, to: ProcessId) {
        let receiver = self.receiver(to);
        let (looked, arrival) = self.network.look(self.now, (from, to), receiver);
        self.look_at(looked.again, from, to);
        if let Some(news) = looked.news {
            self.on_news(from, to, news);
        }
        for bytes in looked.freed {
            self.queue.push(arrival, Event::Deliver { from, to, bytes });
        }
    }

    fn on_news(&mut self, from: ProcessId, to: ProcessId, news: News) {
        let is_up = match (news, from) {
            (News::Opened, _) => true,
            // A client asks elsewhere, whatever has ended its connection.
            (News::Reset, _) | (News::GivenUp, ProcessId::Client(_)) => false,
            // The sender cannot know that the other server has ended.
            (News::GivenUp, ProcessId::Server(_)) => {
                let who = Who { process: Some(from), peer: Some(to) };
                self.outbox.tracer.event(self.now, who, Kind::Link, &[2], || {
                    format!("the connection to {to} delivers nothing and is given up")
                });
                return;
            }
        };
        self.queue.push(self.now, Event::Link { to: from, peer: to, is_up });
    }

    /// A server begins to connect to all others.
    pub(super) fn connect(&mut self, server: ProcessId) {
        for to in self.others(server) {
            let at = self.network.connection(server, to).and_then(|it| it.begin(self.now));
            self.look_at(at, server, to);
        }
    }

    /// Ends the connections of a server whose process has ended. If its machine has power, it
    /// informs every process that it can reach; all others keep half-open connections.
    /// After a clean exit, the news does not overtake the last messages.
    pub(super) fn end_connections(&mut self, server: ProcessId, is_clean: bool) {
        let has_power = self.receiver(server) == Receiver::Refuses;
        for other in self.others(server) {
            if let Some(own) = self.network.connection(server, other) {
                own.close();
            }
            let notice = self.network.notice(self.now, server, other).filter(|_| has_power);
            let earliest: u64 = if is_clean { self.network.last_arrival(server, other) } else { 0 };
            let notice: Option<u64> = notice.map(|at| at.max(earliest));
            let (Some(at), Some(theirs)) = (notice, self.network.connection(other, server)) else {
                continue;
            };
            let is_news = theirs.finish();
            let again = theirs.begin(at);
            self.look_at(again, other, server);
            if is_news {
                self.queue.push(at, Event::Link { to: other, peer: server, is_up: false });
            }
        }
    }
}
