//! Subscriptions: the gate's side of [publications](kv_types::meeting).
//!
//! While any client listens, one task tells the leader of the meta group the topics of all clients, and
//! fetches their messages.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call};
use kv_task::{Host as _, Store as _, TaskId, Tasks, answer};
use kv_types::access::Right;
use kv_types::meeting::{self, BYTES_MAX, Message, Request, Serial, Topics, UNMATCHED};
use kv_types::op::Key;

use crate::api::ClientId;
use crate::error::{Result, ensure};
use crate::mutants::Mutant;
use crate::resp::Reply;
use crate::state::{Shared, State, channels};

/// The number of messages of which a copy is recognised. A publisher repeats one whose answer is lost.
const REMEMBERED_MAX: usize = 16 * 1024;
/// The longest time for which a change of topics waits for the leader to know it.
const PATIENCE: Duration = Duration::from_secs(5);
/// The beginning of the channels of keyspace notifications.
const NOTIFICATIONS: &[u8] = b"__key";
/// The pause after a failed request.
const PAUSE: Duration = Duration::from_millis(200);

/// The way in which a topic names channels. It is the index into arrays of both kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum By {
    Name,
    Pattern,
}

/// The channel that stands for a shard channel. All nodes serve all of these too, but no pattern fits them.
pub(crate) fn shard_channel(name: &[u8]) -> Bytes {
    [UNMATCHED, name].concat().into()
}

/// The name of the shard channel that a channel stands for, if any.
pub(crate) fn shard_name(channel: &Bytes) -> Option<Bytes> {
    channel.starts_with(UNMATCHED).then(|| channel.slice(UNMATCHED.len()..))
}

/// Returns whether a subscription can receive keyspace notifications.
pub(crate) fn may_match_notifications(name: &Bytes, by: By) -> bool {
    name.starts_with(NOTIFICATIONS)
        || (by == By::Pattern && NOTIFICATIONS.starts_with(&channels::literal_prefix(name, by)))
}

/// The clients that listen.
#[derive(Debug, Default)]
pub(crate) struct Listeners {
    clients: [BTreeMap<Bytes, BTreeSet<ClientId>>; 2],
    bytes: usize,
    /// The number of changes, and that which the leader is known to have.
    version: u64,
    told: u64,
    task: Option<TaskId>,
    /// The tasks that wait for the leader to be told.
    waiting: Vec<TaskId>,
}

impl Listeners {
    /// The numbers of channels and of patterns.
    pub(crate) fn counts(&self) -> [usize; 2] {
        self.clients.each_ref().map(BTreeMap::len)
    }

    fn topics(&self) -> Topics {
        let counted = |all: &BTreeMap<Bytes, BTreeSet<ClientId>>| {
            all.iter().map(|(name, clients)| (name.clone(), clients.len() as u64)).collect()
        };
        let [channels, patterns] = self.clients.each_ref().map(counted);
        Topics { channels, patterns }
    }
}

impl State {
    /// Has the messages of topics fetched for a client. They reach it once its session names the topic.
    pub(crate) fn join_topics(
        &mut self,
        shared: &Shared,
        id: ClientId,
        by: By,
        names: &[Bytes],
    ) -> Result<()> {
        let Listeners { clients, bytes, .. } = &mut self.listeners;
        let new = names.iter().filter(|name| !clients[by as usize].contains_key(*name));
        let more: usize = new.map(|name| Topics::size_of(name)).sum();
        ensure(*bytes + more <= BYTES_MAX, "the clients of this node have too many subscriptions")?;
        for name in names {
            let all = clients[by as usize].entry(name.clone());
            all.or_insert_with(|| (*bytes += Topics::size_of(name), BTreeSet::new()).1).insert(id);
        }
        if self.listeners.task.is_none() {
            self.listeners.task = Some(self.runner.spawn(listen(shared.clone())));
        }
        self.on_topics_changed();
        Ok(())
    }

    pub(crate) fn leave_topic(&mut self, id: ClientId, by: By, name: &Bytes) {
        self.clients.get_mut(&id).map(|client| client.session.topics[by as usize].remove(name));
        let all = &mut self.listeners.clients[by as usize];
        if all.get_mut(name).is_some_and(|clients| clients.remove(&id)) {
            if all[name].is_empty() {
                all.remove(name);
                self.listeners.bytes -= Topics::size_of(name);
            }
            self.on_topics_changed();
        }
    }

    /// Ends all subscriptions of a client.
    pub(crate) fn leave_topics(&mut self, id: ClientId) {
        let topics =
            self.clients.get(&id).map(|client| client.session.topics.clone()).unwrap_or_default();
        for (by, names) in [By::Name, By::Pattern].into_iter().zip(topics) {
            names.iter().for_each(|name| self.leave_topic(id, by, name));
        }
    }

    /// Checks that sessions and listeners name each other.
    pub(crate) fn check_topics(&self, tasks: &Tasks) {
        let Listeners { clients, bytes, task, .. } = &self.listeners;
        let sizes = clients.iter().flat_map(BTreeMap::keys).map(|name| Topics::size_of(name));
        assert_eq!(*bytes, sizes.sum::<usize>(), "topics are counted");
        assert!(*bytes == 0 || task.is_some_and(|task| tasks.contains(task)), "topics have a task");
        for (by, topics) in clients.iter().enumerate() {
            let mut named: BTreeSet<(&Bytes, ClientId)> = BTreeSet::new();
            for (id, client) in &self.clients {
                named.extend(client.session.topics[by].iter().map(|name| (name, *id)));
            }
            for (name, ids) in topics {
                // A session names a topic only at the end of its `SUBSCRIBE`.
                let is_wanted =
                    |id: &ClientId| named.remove(&(name, *id)) || tasks.contains(TaskId(id.0));
                assert!(ids.iter().all(is_wanted), "no subscription outlives its client");
            }
            assert!(named.is_empty(), "the topics of all sessions are fetched");
        }
    }

    fn on_topics_changed(&mut self) {
        self.listeners.version += 1;
        self.listeners.task.into_iter().for_each(|task| self.runner.wake(task));
    }

    /// Returns whether a client has a topic that a keyspace notification may fit.
    pub(crate) fn wants_notifications(&self) -> bool {
        let [names, patterns] = &self.listeners.clients;
        let first = names.range(Bytes::from_static(NOTIFICATIONS)..).next();
        first.is_some_and(|(name, _)| name.starts_with(NOTIFICATIONS))
            || patterns.keys().any(|pattern| may_match_notifications(pattern, By::Pattern))
    }

    /// Gives a message to the clients of this gate. One `about` a key reaches only those who may read the key.
    pub(crate) fn deliver(&mut self, channel: &Bytes, payload: &Bytes, about: Option<&Key>) {
        let [names, patterns] = &self.listeners.clients;
        let named = names.get_key_value(channel).map(|topic| (By::Name, topic));
        let shard: Option<Bytes> = shard_name(channel);
        let fitting = patterns.iter().filter(|_| shard.is_none()).filter(|(pattern, _)| {
            meeting::matches(pattern, channel) || kv_types::planted!(Mutant::PatternHearsAll)
        });
        let topics = named.into_iter().chain(fitting.map(|topic| (By::Pattern, topic)));
        let topics: Vec<_> =
            topics.map(|(by, (name, clients))| (by, name.clone(), clients.clone())).collect();
        for (by, name, clients) in topics {
            let head: Vec<Reply> = match by {
                By::Name => vec![if shard.is_some() { "smessage" } else { "message" }.into()],
                By::Pattern => vec!["pmessage".into(), name.clone().into()],
            };
            let push = Reply::Push(
                [
                    head,
                    vec![shard.as_ref().unwrap_or(channel).clone().into(), payload.clone().into()],
                ]
                .concat(),
            );
            for id in clients {
                let topics = self.clients.get(&id).map(|client| &client.session.topics);
                // A subscription to notifications does not imply the permission for each key, or for the channel.
                if topics.is_some_and(|topics| topics[by as usize].contains(&name))
                    && about.map_or_else(
                        || self.hears(id, channel),
                        |key| self.access.allows(self.login_of(id), Right::Read, key),
                    )
                {
                    self.push(id, &push);
                }
            }
        }
    }
}

/// Waits until the leader knows the present topics, so that a later publication on any node counts them.
pub(crate) async fn until_told(shared: &Shared) {
    let (version, deadline) =
        shared.with(|state| (state.listeners.version, state.runner.now + PATIENCE));
    let look = |state: &mut State| {
        let is_told = state.listeners.told >= version;
        state.listeners.waiting.extend((!is_told).then_some(state.runner.current()));
        is_told.then_some(())
    };
    shared.until_at(Some(deadline), look).await;
}

pub(crate) async fn ask(shared: &Shared, request: Request) -> Result<meeting::Reply> {
    Ok(answer::meeting(shared.call(Call::Meeting(request.into())).await?))
}

/// Sends a message, and returns the number of its receivers.
pub(crate) async fn publish(shared: &Shared, message: Message) -> Result<u64> {
    let reply = ask(shared, Request::Publish(message)).await?;
    Ok(if let meeting::Reply::Receivers(count) = reply { count } else { 0 })
}

/// The last messages.
#[derive(Default)]
struct Seen(VecDeque<Serial>, BTreeSet<Serial>);

impl Seen {
    fn is_new(&mut self, serial: Serial) -> bool {
        if self.0.len() >= REMEMBERED_MAX {
            self.0.pop_front().map(|oldest| self.1.remove(&oldest));
        }
        self.1.insert(serial).then(|| self.0.push_back(serial)).is_some()
    }
}

/// Fetches messages until the leader knows that no client listens.
async fn listen(shared: Shared) {
    let (mut taken, mut is_known, mut seen) = (0_u64, false, Seen::default());
    loop {
        let (call, version, has_topics) = shared.with(|state| {
            let Listeners { version, told, .. } = state.listeners;
            let topics = (!is_known || told < version).then(|| state.listeners.topics());
            let (serial, has_topics) = (state.next_serial(), topics.is_some());
            let request = Request::Listen { serial, topics, taken };
            (state.start(Call::Meeting(request.into())), version, has_topics)
        });
        // A request with topics is answered at once; changes gather meanwhile.
        let answer = shared.until(|state| match has_topics || state.listeners.version == version {
            true => state.runner.take(call).map(Some),
            false => Some((state.runner.abandon(call), None).1),
        });
        let (messages, end) = match answer.await {
            Some(Ok(Answer::Meeting(reply))) => match *reply {
                meeting::Reply::Messages(messages, end) => (messages, end),
                other => {
                    is_known &= other != meeting::Reply::Stranger;
                    continue;
                }
            },
            Some(_) => {
                shared.sleep(PAUSE).await;
                continue;
            }
            None => continue,
        };
        (taken, is_known) = (taken.max(end), true);
        let is_over = shared.with(|state| {
            let new = messages.into_iter().filter(|message| {
                seen.is_new(message.serial) || kv_types::planted!(MessageCopyDelivered)
            });
            new.for_each(|message| state.deliver(&message.channel, &message.payload, None));
            state.listeners.told = version;
            state.listeners.waiting.drain(..).for_each(|task| state.runner.wake(task));
            let is_over = state.listeners.bytes == 0 && state.listeners.version == version;
            state.listeners.task.take_if(|_| is_over).is_some()
        });
        if is_over {
            return;
        }
    }
}
