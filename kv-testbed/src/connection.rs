//! Connections that behave like TCP.
//!
//! Messages over a connection arrive in order, or wait until they do. Messages lost in a cut are
//! sent again after [`RETRY_MIN`], then after waits that double up to [`RETRY_MAX`]. So after the
//! end of a cut nothing passes until the next try, and newer messages wait behind the lost ones.
//!
//! Processes are not told of a cut, and not always of the end of another process: a connection may
//! be *half open*, known to one side only. The next try that gets through is then answered with a
//! reset, which informs its sender.
//!
//! A connection carries data in one direction. Its acknowledgements share their fate, so a cut of
//! one direction leaves the connections in the other direction alone, like a firewall that checks
//! which side has connected.
//!
//! The protocol decides how long a sender waits, and how it connects anew: see [`Patience`].
//! Servers connect to each other as soon as they can, and messages sent without a connection are
//! lost. A client connects when it has something to send, and the message waits for the connection.
//!
//! **What this leaves out**: windows, the repetition of single segments.

use std::collections::VecDeque;

use bytes::Bytes;

/// Wait before lost messages are sent again for the first time.
pub(crate) const RETRY_MIN: u64 = 200_000_000;
/// Longest wait until it is sent again.
const RETRY_MAX: u64 = 120_000_000_000;
/// Limit of bytes that wait in a connection; messages beyond it are lost.
pub(crate) const WAITING_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The only life of a client.
pub(crate) const CLIENT_LIFE: u32 = 0;
/// Time of an event that is not planned.
const NEVER: u64 = u64::MAX;

/// Patience of a protocol with connections that deliver nothing. Times are in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patience {
    /// Time for which messages may stay undelivered before their sender gives the connection up and
    /// makes another one; none: for ever.
    pub undelivered_max: Option<u64>,
    /// Interval between two attempts to connect.
    pub attempt_interval: u64,
}

impl Default for Patience {
    fn default() -> Self {
        Self { undelivered_max: None, attempt_interval: 1_000_000_000 }
    }
}

/// The other end of a connection when a message gets there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Receiver {
    /// A process, in this life of it.
    Runs(u32),
    /// A paused process: only its operating system answers.
    Paused(u32),
    /// A machine on which the process has ended.
    Refuses,
    /// A machine without power.
    Silent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Messages arrive.
    Open,
    /// Something got lost `since` then, and is sent again; the next wait is longer than `pause`.
    Stalled { since: u64, pause: u64 },
    /// There is no connection.
    Closed,
    /// The handshake is on its way.
    Opening,
}

/// One direction between two processes.
#[derive(Debug)]
pub(crate) struct Connection {
    state: State,
    /// The life of the receiver that it was made with.
    life: u32,
    /// Time of the next look at the connection; other planned looks are out of date.
    due: u64,
    /// True if it is made only when there is something to send, which waits for it.
    on_demand: bool,
    waiting: VecDeque<Bytes>,
    waiting_bytes: usize,
}

/// Result of a look at a connection.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Looked {
    /// Time of the next look.
    pub(crate) again: Option<u64>,
    /// News for the sender.
    pub(crate) news: Option<News>,
    /// Messages that arrive now, in order.
    pub(crate) freed: VecDeque<Bytes>,
}

/// News of a connection for its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum News {
    /// The connection is open.
    Opened,
    /// The other side has reset it: the process that it was made with is gone.
    Reset,
    /// The sender has given it up.
    GivenUp,
}

impl Connection {
    pub(crate) fn new(on_demand: bool) -> Self {
        Self {
            state: State::Closed,
            life: 0,
            due: NEVER,
            on_demand,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.state == State::Open
    }

    /// Returns true if messages sent now are lost: a server drops messages for which it has no
    /// connection.
    pub(crate) fn drops(&self) -> bool {
        !self.on_demand && matches!(self.state, State::Closed | State::Opening)
    }

    /// Returns true if it was made with this life of the receiver.
    pub(crate) fn is_with(&self, life: u32) -> bool {
        self.life == life || self.state != State::Open
    }

    /// Keeps a message that cannot arrive now. Returns the time of the next look if it has changed.
    pub(crate) fn keep(&mut self, now: u64, bytes: Bytes) -> Option<u64> {
        if self.waiting_bytes + bytes.len() <= WAITING_BYTES_MAX {
            self.waiting_bytes += bytes.len();
            self.waiting.push_back(bytes);
        }
        match self.state {
            State::Open => self.stall(now),
            State::Closed if self.due == NEVER => self.plan(now),
            State::Closed | State::Opening | State::Stalled { .. } => None,
        }
    }

    /// Notes that a message did not arrive. Returns the time of the next look if it has changed.
    pub(crate) fn stall(&mut self, now: u64) -> Option<u64> {
        if self.state != State::Open {
            return None;
        }
        self.state = State::Stalled { since: now, pause: RETRY_MIN };
        self.plan(now + RETRY_MIN)
    }

    /// Completes a handshake in progress by `limit`. Returns the time of the next look if it has changed.
    pub(crate) fn open_by(&mut self, limit: u64) -> Option<u64> {
        (self.state == State::Opening && self.due > limit).then(|| self.plan(limit)).flatten()
    }

    /// Notes that the other side has ended. Returns true if that is news.
    pub(crate) fn finish(&mut self) -> bool {
        let was_there = matches!(self.state, State::Open | State::Stalled { .. });
        self.close();
        was_there
    }

    /// Forgets everything: the sender has ended, or begins.
    pub(crate) fn close(&mut self) {
        self.state = State::Closed;
        self.due = NEVER;
        self.waiting.clear();
        self.waiting_bytes = 0;
    }

    /// Notes that the other side, a client, has connected: from here on this side sends over that
    /// connection, and messages that wait in the previous one are lost.
    pub(crate) fn accept(&mut self) {
        self.close();
        (self.state, self.life) = (State::Open, CLIENT_LIFE);
    }

    /// Begins to connect, unless there is no need yet. Returns when to look at the connection.
    pub(crate) fn begin(&mut self, at: u64) -> Option<u64> {
        (!self.on_demand || !self.waiting.is_empty()).then(|| self.plan(at)).flatten()
    }

    /// Sends again, or tries to connect, if it is time to. `way` is the process at the other end,
    /// none behind a cut; `there_and_back` is the duration of a handshake.
    pub(crate) fn look(
        &mut self,
        now: u64,
        way: Option<Receiver>,
        there_and_back: u64,
        patience: &Patience,
    ) -> Looked {
        if now != self.due {
            return Looked::default();
        }
        self.due = NEVER;
        let attempt_at = now + patience.attempt_interval;
        // A paused machine still acknowledges messages on an open connection, but only a running
        // process accepts a new one.
        let is_answered = match (self.state, way) {
            (State::Stalled { .. }, Some(Receiver::Runs(life) | Receiver::Paused(life)))
            | (State::Opening, Some(Receiver::Runs(life))) => life == self.life,
            _ => false,
        };
        if is_answered {
            let news = (self.state == State::Opening).then_some(News::Opened);
            self.state = State::Open;
            return Looked { news, freed: self.take_waiting(), again: None };
        }
        match (self.state, way) {
            (State::Open, _) => Looked::default(),
            (State::Stalled { .. }, Some(Receiver::Silent) | None) => {
                self.wait_longer(now, patience)
            }
            (State::Stalled { .. }, Some(_)) => self.end(now, News::Reset),
            (State::Closed, Some(Receiver::Runs(life))) => {
                (self.state, self.life) = (State::Opening, life);
                Looked { again: self.plan(now + there_and_back), ..Looked::default() }
            }
            (State::Closed, Some(Receiver::Refuses)) if self.on_demand => {
                self.end(now, News::Reset)
            }
            (State::Closed | State::Opening, _) => {
                self.state = State::Closed;
                Looked { again: self.plan(attempt_at), ..Looked::default() }
            }
        }
    }

    fn wait_longer(&mut self, now: u64, patience: &Patience) -> Looked {
        let State::Stalled { since, pause } = self.state else { return Looked::default() };
        let limit = patience.undelivered_max.map_or(NEVER, |limit| since + limit);
        if now >= limit {
            return self.end(now, News::GivenUp);
        }
        let pause = (pause * 2).min(RETRY_MAX);
        self.state = State::Stalled { since, pause };
        Looked { again: self.plan((now + pause).min(limit)), ..Looked::default() }
    }

    fn end(&mut self, now: u64, news: News) -> Looked {
        self.close();
        Looked { again: self.begin(now), news: Some(news), ..Looked::default() }
    }

    fn plan(&mut self, at: u64) -> Option<u64> {
        self.due = at;
        Some(at)
    }

    fn take_waiting(&mut self) -> VecDeque<Bytes> {
        self.waiting_bytes = 0;
        std::mem::take(&mut self.waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const HANDSHAKE: u64 = 1_000_000;
    const PATIENCE: Patience =
        Patience { undelivered_max: Some(2 * SECOND), attempt_interval: SECOND / 4 };
    const HERE: Option<Receiver> = Some(Receiver::Runs(1));

    fn open() -> Connection {
        let mut connection = Connection::new(false);
        let at = connection.begin(0).unwrap();
        let opening = connection.look(at, HERE, HANDSHAKE, &PATIENCE);
        let opened = connection.look(opening.again.unwrap(), HERE, HANDSHAKE, &PATIENCE);
        assert_eq!(opened.news, Some(News::Opened));
        assert!(connection.is_open());
        connection
    }

    /// Looks whenever it is time to, behind a cut until `healed`. Returns when something arrived or
    /// the sender learned something.
    fn until_news(
        connection: &mut Connection,
        mut at: u64,
        healed: u64,
        receiver: Receiver,
        patience: &Patience,
    ) -> (u64, Looked) {
        loop {
            let way = (at >= healed).then_some(receiver);
            let looked = connection.look(at, way, HANDSHAKE, patience);
            if looked.news.is_some() || !looked.freed.is_empty() {
                return (at, looked);
            }
            at = looked.again.expect("nothing has become of it yet");
        }
    }

    #[test]
    fn what_waits_arrives_in_order_when_it_is_next_sent_again() {
        let forever = Patience::default();
        let mut connection = open();
        let first = connection.keep(10 * SECOND, Bytes::from_static(b"a")).unwrap();
        assert_eq!(connection.keep(11 * SECOND, Bytes::from_static(b"b")), None);
        let receiver = Receiver::Runs(1);
        let (at, looked) = until_news(&mut connection, first, 40 * SECOND, receiver, &forever);
        assert_eq!(looked.freed, [&b"a"[..], b"b"]);
        // 200 ms, 600 ms, 1.4 s and so on after it got lost.
        assert_eq!(at, 10 * SECOND + 51 * SECOND);
        assert!(connection.is_open());
    }

    #[test]
    fn who_is_impatient_connects_soon_after_a_cut() {
        let mut connection = open();
        let first = connection.keep(10 * SECOND, Bytes::from_static(b"a")).unwrap();
        let (receiver, healed) = (Receiver::Runs(1), 40 * SECOND);
        let (at, looked) = until_news(&mut connection, first, healed, receiver, &PATIENCE);
        assert_eq!((at, looked.news), (12 * SECOND, Some(News::GivenUp)));
        assert!(connection.drops());
        let again = looked.again.unwrap();
        let (at, looked) = until_news(&mut connection, again, healed, receiver, &PATIENCE);
        assert_eq!((at, looked.news), (healed + HANDSHAKE, Some(News::Opened)));
        assert!(looked.freed.is_empty(), "what waited was given up with the connection");
    }

    #[test]
    fn half_open_connection_is_reset_when_something_gets_through() {
        for (receiver, patience) in
            [(Receiver::Runs(2), PATIENCE), (Receiver::Refuses, Patience::default())]
        {
            let mut connection = open();
            assert!(!connection.is_with(2));
            let first = connection.stall(10 * SECOND).unwrap();
            let (at, looked) = until_news(&mut connection, first, 0, receiver, &patience);
            assert_eq!((at, looked.news), (first, Some(News::Reset)));
        }
    }

    #[test]
    fn client_connects_when_it_has_something_to_send() {
        let mut connection = Connection::new(true);
        assert_eq!(connection.begin(0), None);
        assert!(!connection.drops());
        let at = connection.keep(5, Bytes::from_static(b"a")).unwrap();
        let receiver = Receiver::Runs(1);
        let (_, looked) = until_news(&mut connection, at, 0, receiver, &PATIENCE);
        assert_eq!((looked.news, looked.freed.len()), (Some(News::Opened), 1));
    }
}
