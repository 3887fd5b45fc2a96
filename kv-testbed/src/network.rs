//! The network: arrival and loss of messages.
//!
//! Each ordered pair of processes is a link with a random stream of its own. A link delivers in
//! order: a message never arrives before one that was sent earlier on the same link. The effect of
//! faults depends on the [`Transport`].
//!
//! Over *connections*, messages travel as they do over TCP ([`connection`](super::connection)):
//!
//! - what is sent into a *cut* link waits, and is sent again after longer and longer waits. Cuts
//!   are counted, so partitions may overlap, and each direction has its own;
//! - *loss* holds a message up until it is sent again, and those behind it.
//!
//! As *datagrams* messages get lost one by one, which is harder for a protocol than TCP:
//!
//! - *loss* drops a message, *duplication* delivers a copy a little later, *reordering* lets a
//!   message arrive late without holding back those behind it;
//! - a cut link drops what is sent into it and what is on its way when the cut begins.
//!
//! A *delay* adds to the latency of a link, and order is kept. Datagrams to a process that is down
//! are lost; those that arrive at its next life are delivered, however old they are.
//!
//! **What this leaves out**: corrupted bytes. The driver limits bandwidth before a message gets here.

use bytes::Bytes;

use super::connection::{Connection, Looked, News, Patience, RETRY_MIN, Receiver};
use super::fault::{FaultKind, Hit};
use super::process::ProcessId;
use super::rng::{Draw as _, Latency, LinkRng, fork_seed};

/// Number of seeds of which one has connections, where a scenario leaves that open.
const CONNECTIONS_ONE_IN: u64 = 4;

/// Ways in which messages travel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Transport {
    /// Either way, drawn from the seed.
    #[default]
    Either,
    /// Over connections that behave like TCP.
    Connections,
    /// Each for itself.
    Datagrams,
}

impl Transport {
    fn has_connections(self, seed: u64) -> bool {
        match self {
            Self::Either => fork_seed(seed, "transport", 0).is_multiple_of(CONNECTIONS_ONE_IN),
            Self::Connections => true,
            Self::Datagrams => false,
        }
    }
}

/// The latencies of a network without faults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkProfile {
    /// Latency of each link without a profile of its own.
    pub latency: Latency,
    /// Exceptions.
    pub links: Vec<LinkProfile>,
    /// Transport of the messages.
    pub transport: Transport,
}

impl Default for NetworkProfile {
    /// A local network: half a millisecond to two milliseconds.
    fn default() -> Self {
        Self {
            latency: Latency { min: 500_000, mean: None, max: 2_000_000 },
            links: Vec::new(),
            transport: Transport::default(),
        }
    }
}

/// The latency of one link, in one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkProfile {
    /// Sender.
    pub from: ProcessId,
    /// Receiver.
    pub to: ProcessId,
    /// Latency.
    pub latency: Latency,
}

/// A fault that strikes single messages at a rate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MessageFault {
    /// Rate in a million.
    pub(crate) rate: u32,
    /// Longest extra delay of the message or its copy.
    pub(crate) delay_max: u64,
    /// Number of times that the fault struck.
    pub(crate) count: u64,
}

/// The source of the faults of messages.
#[derive(Debug, Default)]
pub(crate) enum Hits {
    /// The streams of the links decide.
    #[default]
    Drawn,
    /// They decide, and these are the hits with their times, and all that was decided at the latest time.
    Recording(Vec<(u64, Hit)>, Vec<(u64, Hit)>),
    /// These wait for their messages.
    Scripted(Vec<Hit>),
}

impl Hits {
    /// The delay of a message that is struck. Its link has drawn in any case, so that its latencies stay the same.
    #[inline(never)]
    fn decide(
        &mut self,
        now: u64,
        kind: FaultKind,
        link: (ProcessId, ProcessId),
        drawn: Option<u64>,
    ) -> Option<u64> {
        let is_alike = |hit: &Hit| (hit.kind, hit.link) == (kind, link);
        match self {
            Self::Drawn => drawn,
            Self::Recording(hits, latest) => {
                latest.retain(|(at, _)| *at == now);
                let nth: u64 = 1 + latest.iter().filter(|(_, hit)| is_alike(hit)).count() as u64;
                let hit = Hit {
                    kind,
                    link,
                    nth,
                    delay: drawn.filter(|_| kind != FaultKind::Loss).unwrap_or(0),
                };
                latest.push((now, hit));
                hits.extend(drawn.map(|_| (now, hit)));
                drawn
            }
            Self::Scripted(waiting) => {
                waiting
                    .iter_mut()
                    .filter(|hit| is_alike(hit))
                    .for_each(|hit| hit.nth = hit.nth.saturating_sub(1));
                let due: usize = waiting.iter().position(|hit| is_alike(hit) && hit.nth == 0)?;
                Some(waiting.remove(due).delay)
            }
        }
    }
}

struct Link {
    rng: LinkRng,
    /// Arrival of the last message that kept the order.
    last: u64,
    cut_count: u32,
    delay: u64,
    /// The highest that `delay` has been.
    delay_max: u64,
    /// Messages in a million that timeline steps drop.
    loss_rate: u32,
    /// The rate and the delay of the copies and the late messages that a timeline causes.
    duplication: (u32, u64),
    reordering: (u32, u64),
    latency: Latency,
    connection: Connection,
}

impl Link {
    /// Arrival of a message that could arrive `at`, behind those before it.
    fn in_order(&mut self, at: u64) -> u64 {
        self.last = self.last.max(at);
        self.last
    }
}

/// Fate of a sent message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Lost,
    /// The message waits, and goes to [`Network::keep`].
    Waits,
    Arrives {
        at: u64,
        copy: Option<u64>,
    },
}

pub(crate) struct Network {
    servers: usize,
    clients: usize,
    /// True if messages travel over connections.
    pub(crate) has_connections: bool,
    patience: Patience,
    links: Vec<Link>,
    pub(crate) loss: MessageFault,
    pub(crate) duplication: MessageFault,
    pub(crate) reordering: MessageFault,
    pub(crate) hits: Hits,
    /// The single messages that a timeline hits.
    timed_hits: Hits,
}

impl Network {
    pub(crate) fn new(
        seed: u64,
        (servers, clients): (usize, usize),
        profile: &NetworkProfile,
        patience: Patience,
    ) -> Self {
        let mut network = Self {
            servers,
            clients,
            has_connections: profile.transport.has_connections(seed),
            patience,
            links: Vec::new(),
            loss: MessageFault::default(),
            duplication: MessageFault::default(),
            reordering: MessageFault::default(),
            hits: Hits::Drawn,
            timed_hits: Hits::Drawn,
        };
        for (from, to) in network.pairs() {
            let stream = u64::from(from.code()) << 32 | u64::from(to.code());
            let rng = LinkRng::new(seed, stream);
            let is_between_servers =
                matches!((from, to), (ProcessId::Server(_), ProcessId::Server(_)));
            network.links.push(Link {
                connection: Connection::new(!is_between_servers),
                rng,
                last: 0,
                cut_count: 0,
                delay: 0,
                delay_max: 0,
                loss_rate: 0,
                duplication: (0, 0),
                reordering: (0, 0),
                latency: profile.latency,
            });
        }
        for link in &profile.links {
            if let Some(index) = network.link_index(link.from, link.to) {
                network.links[index].latency = link.latency;
            }
        }
        network
    }

    /// Every link, in the order of their indexes: from each server to every process, then from each
    /// client to each server.
    fn pairs(&self) -> Vec<(ProcessId, ProcessId)> {
        let servers = || (0..self.servers).map(|index| ProcessId::Server(index as u16));
        let clients = || (0..self.clients).map(|index| ProcessId::Client(index as u16));
        let outgoing =
            servers().flat_map(|from| servers().chain(clients()).map(move |to| (from, to)));
        let incoming = clients().flat_map(|from| servers().map(move |to| (from, to)));
        outgoing.chain(incoming).collect()
    }

    /// None between two clients, and for processes that do not exist.
    #[inline]
    fn link_index(&self, from: ProcessId, to: ProcessId) -> Option<usize> {
        let width = self.servers + self.clients;
        let column = |process| match process {
            ProcessId::Server(index) => {
                (usize::from(index) < self.servers).then_some(usize::from(index))
            }
            ProcessId::Client(index) => {
                (usize::from(index) < self.clients).then_some(self.servers + usize::from(index))
            }
        };
        let (row, column) = (column(from)?, column(to)?);
        match (row < self.servers, column < self.servers) {
            (true, _) => Some(row * width + column),
            (false, true) => {
                Some(self.servers * width + (row - self.servers) * self.servers + column)
            }
            (false, false) => None,
        }
    }

    /// A message is sent at `now`.
    #[inline]
    pub(crate) fn send(&mut self, now: u64, from: ProcessId, to: ProcessId) -> Fate {
        let Some(index) = self.link_index(from, to) else { return Fate::Lost };
        let link = &mut self.links[index];
        let latency = link.latency.draw(&mut link.rng) + link.delay;
        if self.has_connections {
            if link.connection.drops() {
                return Fate::Lost;
            }
            if link.cut_count > 0 || !link.connection.is_open() {
                return Fate::Waits;
            }
        } else if link.cut_count > 0 {
            return Fate::Lost;
        }
        let mut strikes = |kind: FaultKind, fault: &mut MessageFault, (rate, delay): (u32, u64)| {
            let mut timed: Option<u64> = (rate > 0 && link.rng.chance(rate)).then_some(delay);
            if matches!(self.timed_hits, Hits::Scripted(_)) {
                let hit = self.timed_hits.decide(now, kind, (from, to), None);
                timed = timed.or(hit);
            }
            if fault.rate == 0 {
                return timed;
            }
            let drawn: Option<u64> =
                link.rng.chance(fault.rate).then(|| link.rng.between(1, fault.delay_max.max(1)));
            self.hits.decide(now, kind, (from, to), drawn).inspect(|_| fault.count += 1).or(timed)
        };
        let is_lost = strikes(FaultKind::Loss, &mut self.loss, (link.loss_rate, 0)).is_some();
        if self.has_connections {
            let held_up = if is_lost { RETRY_MIN } else { 0 };
            return Fate::Arrives { at: link.in_order(now + latency + held_up), copy: None };
        }
        if is_lost {
            return Fate::Lost;
        }
        let overtaken = strikes(FaultKind::Reorder, &mut self.reordering, link.reordering);
        let copy = strikes(FaultKind::Duplicate, &mut self.duplication, link.duplication);
        let at = match overtaken {
            Some(delay) => now + latency + delay,
            None => link.in_order(now + latency),
        };
        Fate::Arrives { at, copy: copy.map(|delay| at + delay) }
    }

    /// Returns true if a message that arrives at the end of its latency gets through.
    #[inline]
    pub(crate) fn is_open(&self, from: ProcessId, to: ProcessId) -> bool {
        self.link_index(from, to).is_some_and(|index| self.links[index].cut_count == 0)
    }

    /// Returns true if a fault delays the messages of this link in particular, or drops some of them.
    pub(crate) fn is_impaired(&self, from: ProcessId, to: ProcessId) -> bool {
        let link: Option<&Link> = self.link_index(from, to).map(|index| &self.links[index]);
        link.is_some_and(|link| link.delay > 0 || link.loss_rate > 0 || link.reordering.0 > 0)
    }

    /// Keeps a message that cannot arrive now. Returns when to look at the link, if that is news.
    pub(crate) fn keep(
        &mut self,
        now: u64,
        (from, to): (ProcessId, ProcessId),
        bytes: Bytes,
    ) -> Option<u64> {
        self.connection(from, to)?.keep(now, bytes)
    }

    /// The connection of a link; none where there are no connections.
    pub(crate) fn connection(&mut self, from: ProcessId, to: ProcessId) -> Option<&mut Connection> {
        let index = self.link_index(from, to).filter(|_| self.has_connections)?;
        Some(&mut self.links[index].connection)
    }

    /// Time at which the receiver learns that a connection to the sender has ended; none behind a
    /// cut.
    pub(crate) fn notice(&mut self, now: u64, from: ProcessId, to: ProcessId) -> Option<u64> {
        let index = self.link_index(from, to)?;
        let link = &mut self.links[index];
        let latency = link.latency.draw(&mut link.rng) + link.delay;
        (link.cut_count == 0).then_some(now + latency)
    }

    /// Sends waiting messages of a link again, or tries to connect, if it is time to. Returns the
    /// result, and the arrival of the messages that are free now.
    pub(crate) fn look(
        &mut self,
        now: u64,
        (from, to): (ProcessId, ProcessId),
        receiver: Receiver,
    ) -> (Looked, u64) {
        let Some(index) = self.link_index(from, to) else { return (Looked::default(), now) };
        let link = &mut self.links[index];
        let latency = link.latency.draw(&mut link.rng) + link.delay;
        let way = (link.cut_count == 0).then_some(receiver);
        let looked = link.connection.look(now, way, 2 * latency, &self.patience);
        // A client's connection carries the replies, too.
        if looked.news == Some(News::Opened)
            && matches!(from, ProcessId::Client(_))
            && let Some(back) = self.connection(to, from)
        {
            back.accept();
        }
        let arrival = match looked.freed.is_empty() {
            true => now,
            false => self.links[index].in_order(now + latency),
        };
        (looked, arrival)
    }

    /// Cuts links, each in one direction.
    pub(crate) fn cut(&mut self, links: &[(ProcessId, ProcessId)]) {
        self.for_each(links, |link| link.cut_count += 1);
    }

    /// Takes one cut of each of the links away.
    pub(crate) fn mend(&mut self, links: &[(ProcessId, ProcessId)]) {
        self.for_each(links, |link| link.cut_count = link.cut_count.saturating_sub(1));
    }

    /// Delays links.
    pub(crate) fn delay(&mut self, links: &[(ProcessId, ProcessId)], extra: u64) {
        self.for_each(links, |link| {
            link.delay += extra;
            link.delay_max = link.delay_max.max(link.delay);
        });
    }

    /// Takes a delay away again.
    pub(crate) fn hasten(&mut self, links: &[(ProcessId, ProcessId)], extra: u64) {
        self.for_each(links, |link| link.delay = link.delay.saturating_sub(extra));
    }

    /// Begins or ends the loss, duplication or reordering of messages at a rate. Overlapping rates add up.
    pub(crate) fn impair(
        &mut self,
        links: &[(ProcessId, ProcessId)],
        (kind, rate, delay): (FaultKind, u32, u64),
        begins: bool,
    ) {
        let changed =
            |it: u32| if begins { it.saturating_add(rate) } else { it.saturating_sub(rate) };
        self.for_each(links, |link| match kind {
            FaultKind::Duplicate => link.duplication = (changed(link.duplication.0), delay),
            FaultKind::Reorder => link.reordering = (changed(link.reordering.0), delay),
            _ => link.loss_rate = changed(link.loss_rate),
        });
    }

    /// Hits a message that is yet to be sent.
    pub(crate) fn hit_once(&mut self, hit: Hit) {
        match &mut self.timed_hits {
            Hits::Scripted(waiting) => waiting.push(hit),
            hits => *hits = Hits::Scripted(vec![hit]),
        }
    }

    /// When the last message that is in order on a link arrives.
    pub(crate) fn last_arrival(&self, from: ProcessId, to: ProcessId) -> u64 {
        self.link_index(from, to).map_or(0, |index| self.links[index].last)
    }

    /// Returns the links that were ever delayed by more than `time`, and frees them within that time from `now`.
    pub(crate) fn recover_within(&mut self, now: u64, time: u64) -> Vec<(ProcessId, ProcessId)> {
        let mut delayed: Vec<(ProcessId, ProcessId)> = Vec::new();
        for (pair, link) in self.pairs().into_iter().zip(&mut self.links) {
            if link.delay_max > time {
                link.last = link.last.min(now + time);
                delayed.push(pair);
            }
        }
        delayed
    }

    fn for_each(&mut self, links: &[(ProcessId, ProcessId)], change: impl Fn(&mut Link)) {
        for (from, to) in links {
            if let Some(index) = self.link_index(*from, *to) {
                change(&mut self.links[index]);
            }
        }
    }

    /// Ends every fault. Earlier strikes stay counted.
    pub(crate) fn heal(&mut self) {
        for link in &mut self.links {
            link.cut_count = 0;
            link.delay = 0;
            (link.loss_rate, link.duplication.0, link.reordering.0) = (0, 0, 0);
        }
        self.timed_hits = Hits::Drawn;
        for fault in [&mut self.loss, &mut self.duplication, &mut self.reordering] {
            fault.rate = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ProcessId = ProcessId::Server(0);
    const B: ProcessId = ProcessId::Server(1);
    const C: ProcessId = ProcessId::Client(0);

    fn network_of(clients: usize, transport: Transport) -> Network {
        let profile = NetworkProfile { transport, ..NetworkProfile::default() };
        Network::new(1, (3, clients), &profile, Patience::default())
    }

    fn network() -> Network {
        network_of(2, Transport::Datagrams)
    }

    fn arrivals(network: &mut Network, count: u64) -> Vec<u64> {
        (0..count)
            .filter_map(|index| match network.send(index * 10_000, A, B) {
                Fate::Arrives { at, .. } => Some(at),
                Fate::Lost | Fate::Waits => None,
            })
            .collect()
    }

    #[test]
    fn every_pair_with_a_server_is_a_link_of_its_own() {
        let network = network();
        let mut seen: Vec<_> = network
            .pairs()
            .iter()
            .map(|(from, to)| network.link_index(*from, *to).unwrap())
            .collect();
        assert_eq!(seen.len(), 3 * 5 + 2 * 3);
        let in_order = seen.clone();
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen, in_order);
        assert_eq!(network.link_index(C, ProcessId::Client(1)), None);
        assert_eq!(network.link_index(A, ProcessId::Server(3)), None);
    }

    #[test]
    fn a_link_keeps_the_order_and_the_latency() {
        let mut network = network();
        let arrivals = arrivals(&mut network, 1_000);
        assert!(arrivals.is_sorted());
        for (index, at) in arrivals.iter().enumerate() {
            let sent = index as u64 * 10_000;
            assert!(*at >= sent + 500_000 && *at <= sent + 2_000_000);
        }
    }

    #[test]
    fn links_have_streams_of_their_own() {
        let mut few = network();
        let mut many = network_of(50, Transport::Datagrams);
        many.send(0, C, A);
        assert_eq!(arrivals(&mut few, 100), arrivals(&mut many, 100));
    }

    #[test]
    fn loss_strikes_at_its_rate() {
        let mut network = network();
        network.loss.rate = 100_000;
        let arrived = arrivals(&mut network, 10_000).len() as u64;
        assert_eq!(network.loss.count, 10_000 - arrived);
        assert!((900..1_100).contains(&network.loss.count), "{}", network.loss.count);
        network.heal();
        assert_eq!(arrivals(&mut network, 1_000).len(), 1_000);
    }

    #[test]
    fn reordering_lets_messages_overtake() {
        let mut network = network();
        network.reordering = MessageFault { rate: 100_000, delay_max: 5_000_000, count: 0 };
        assert!(!arrivals(&mut network, 1_000).is_sorted());
        assert!((50..150).contains(&network.reordering.count), "{}", network.reordering.count);
    }

    #[test]
    fn a_duplicate_arrives_after_the_original() {
        let mut network = network();
        network.duplication = MessageFault { rate: 500_000, delay_max: 1_000_000, count: 0 };
        let mut copies = 0;
        for index in 0..1_000 {
            let Fate::Arrives { at, copy } = network.send(index, A, B) else {
                panic!("nothing is lost")
            };
            if let Some(copy) = copy {
                copies += 1;
                assert!(copy > at);
            }
        }
        assert_eq!(copies, network.duplication.count);
        assert!((400..600).contains(&copies), "{copies}");
    }

    #[test]
    fn cuts_are_directed_and_counted() {
        let mut network = network();
        network.cut(&[(A, B)]);
        network.cut(&[(A, B)]);
        assert_eq!(network.send(0, A, B), Fate::Lost);
        assert!(!network.is_open(A, B) && network.is_open(B, A));
        network.mend(&[(A, B)]);
        assert_eq!(network.send(0, A, B), Fate::Lost);
        network.mend(&[(A, B)]);
        assert!(matches!(network.send(0, A, B), Fate::Arrives { .. }));
    }

    #[test]
    fn a_delay_ends_and_keeps_the_order() {
        let mut network = network();
        network.delay(&[(A, B)], 1_000_000_000);
        let Fate::Arrives { at: slow, .. } = network.send(0, A, B) else {
            panic!("nothing is lost")
        };
        assert!(slow >= 1_000_000_000);
        network.hasten(&[(A, B)], 1_000_000_000);
        let Fate::Arrives { at: next, .. } = network.send(1, A, B) else {
            panic!("nothing is lost")
        };
        assert!(next >= slow);
        let Fate::Arrives { at, .. } = network.send(1, B, A) else { panic!("nothing is lost") };
        assert!(at < 3_000_000);
    }

    #[test]
    fn a_link_may_have_a_profile_of_its_own() {
        let latency = Latency { min: 7, mean: None, max: 7 };
        let profile = NetworkProfile {
            links: vec![LinkProfile { from: A, to: C, latency }],
            transport: Transport::Datagrams,
            ..NetworkProfile::default()
        };
        let mut network = Network::new(1, (3, 2), &profile, Patience::default());
        assert_eq!(network.send(0, A, C), Fate::Arrives { at: 7, copy: None });
        assert!(matches!(network.send(0, C, A), Fate::Arrives { at, .. } if at >= 500_000));
    }
}
