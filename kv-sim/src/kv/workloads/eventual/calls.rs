//! The calls of one client.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_core::client::{Answer, Call, CallError};
use kv_core::eventual::{Action, Effect, Reply, Served, Subject, Token};
use kv_core::id::KeyspaceId;
use kv_core::keyspace::{KeyspaceChange, Setting};
use kv_core::op::Key;
use kv_core::values::{Expiry, KeyOp, Lifetime, Only, Op, Output, SetOp, StringOp};

use super::{Ended, Event, Intent};
use crate::engine::{Boot, Draw as _, ProcessId};
use crate::kv::clients::client::{Behaviour, Share, Turn};
use crate::kv::cluster::replica::address_of;
use crate::scenario::Scenario;

/// The keyspaces: the last writer wins in the first, and the second keeps siblings.
const NAMES: [&str; 2] = ["plain", "siblings"];
/// The time after which new keys are used.
const GENERATION_NANOS: u64 = 2_000_000_000;
/// The clients of one counter, and the increments of each: together they fill an integer.
const COUNTING_CLIENTS: u64 = 10;
const INCREMENTS: u64 = 3;

#[derive(Debug)]
pub(super) struct Calls {
    share: Share,
    scenario: Scenario,
    keyspaces: Vec<KeyspaceId>,
    /// True if the last look has missed a keyspace.
    must_create: bool,
    counted: BTreeMap<Key, u64>,
    /// The siblings that were just read.
    read: Option<(Key, Vec<Bytes>, Token)>,
}

/// A call on a key, with the number of attempts before it; none for one that prepares the keyspaces.
type Open = Option<(Key, Intent, u64)>;

impl Calls {
    pub(super) fn new(scenario: &Scenario, boot: &Boot) -> Self {
        let (share, scenario) = (Share::new(scenario, boot), scenario.clone());
        Self {
            share,
            scenario,
            keyspaces: Vec::new(),
            must_create: false,
            counted: BTreeMap::new(),
            read: None,
        }
    }

    fn replicas(&self) -> u64 {
        self.scenario.cluster.replicas.unwrap_or(3).min(self.scenario.cluster.nodes.into()).into()
    }

    fn draw(&mut self, turn: &mut Turn<'_, Open>) -> (Key, Intent, Action) {
        let (rng, value): (_, Bytes) =
            (&mut turn.pace.rng, format!("{:040}", self.share.value()).into());
        if let Some((key, seen, token)) = self.read.take() {
            let value = rng.chance(700_000).then_some(value);
            return (key, Intent::Resolve(seen, value.clone()), Action::Resolve(token, value));
        }
        let generation = (turn.now.as_nanos() / GENERATION_NANOS).saturating_sub(rng.below(3));
        let number = rng.below(self.scenario.workload.keys);
        let key = |kind: &str| Key {
            keyspace: self.keyspaces[usize::from(kind == "cart")],
            ..Key::new(format!("{kind}/{generation}/{number}"))
        };
        let put =
            |lifetime: Lifetime| Op::String(StringOp::Set(value.clone(), Only::Always, lifetime));
        let member: Bytes = rng.below(2).to_string().into();
        let counter = key(&format!("counter{}", self.share.client / COUNTING_CLIENTS));
        let count = self.counted.entry(counter.clone()).or_default();
        let (key, intent, op) = match rng.below(20) {
            0..3 => (key("string"), Intent::Put(Some(value.clone())), put(Lifetime::Default)),
            3..5 => (key("string"), Intent::Put(None), Op::Key(KeyOp::Delete)),
            5 => (
                key("string"),
                Intent::Lend(value.clone()),
                put(Lifetime::Until(Expiry::After(rng.between(1, 3_000)))),
            ),
            6..8 => (
                key("set"),
                Intent::Member(member.clone(), true),
                Op::Set(SetOp::Add(vec![member])),
            ),
            8..10 => (
                key("set"),
                Intent::Member(member.clone(), false),
                Op::Set(SetOp::Remove(vec![member])),
            ),
            10 => (
                key("cart"),
                Intent::Resolve(Vec::new(), Some(value.clone())),
                put(Lifetime::Default),
            ),
            11..13 => return (key("cart"), Intent::Siblings, Action::Siblings),
            13..17 if *count < INCREMENTS => {
                let power = self.share.client % COUNTING_CLIENTS * INCREMENTS + *count;
                *count += 1;
                (counter, Intent::Count(power), Op::String(StringOp::Add(1 << (2 * power))))
            }
            _ => (key("string"), Intent::Get, Op::String(StringOp::Get)),
        };
        (key, intent, Action::Run(op))
    }
}

impl Behaviour for Calls {
    type Open = Open;

    fn begin(&mut self, turn: &mut Turn<'_, Open>) {
        let (call, open) = match NAMES.get(self.keyspaces.len()) {
            Some(name) if self.must_create => {
                let settings = [Setting::Replicas(Some(self.replicas())), Setting::Siblings];
                (
                    Call::ChangeKeyspace(KeyspaceChange::Create(
                        (*name).into(),
                        settings[..=self.keyspaces.len()].into(),
                    )),
                    None,
                )
            }
            Some(_) => (Call::Keyspaces, None),
            None => {
                let (key, intent, action) = self.draw(turn);
                let (rng, cluster) = (&mut turn.pace.rng, &self.scenario.cluster);
                // A quorum of all nodes would keep the clients waiting through each fault.
                let most = self.replicas().min(u64::from(cluster.nodes) / 2 + 1);
                let quorum = rng.chance(400_000).then(|| rng.between(1, most) as u32);
                let server =
                    ProcessId::Server(rng.below((cluster.nodes + cluster.spares).into()) as u16);
                let first = rng.chance(700_000).then(|| address_of(server));
                turn.note(Event(self.share.client, None));
                let subject = Subject::Key { key: key.clone(), action, quorum };
                (Call::Eventual(subject.into(), first), Some((key, intent, turn.attempt_count())))
            }
        };
        turn.call_as(&format!("{call:?}"), call, turn.deadline(), open);
    }

    fn on_done(
        &mut self,
        turn: &mut Turn<'_, Open>,
        open: Open,
        result: Result<Answer, CallError>,
    ) {
        turn.pause();
        self.must_create = matches!(result, Ok(Answer::Keyspaces(_)));
        if let Ok(Answer::Keyspaces(view)) = &result {
            self.keyspaces =
                NAMES.iter().map_while(|name| Some(view.catalog.named(name).ok()?.id)).collect();
        }
        let Some((key, intent, count)) = open else { return };
        let served: Option<Served> = if let Ok(Answer::Eventual(reply)) = result
            && let Reply::Served(served) = *reply
        {
            Some(served)
        } else {
            None
        };
        if let Some(Served {
            effect: Effect { output: Output::Items(seen), token: Some(token), .. },
            ..
        }) = &served
        {
            self.read = Some((key.clone(), seen.clone(), token.clone()));
        }
        let is_repeated = turn.attempt_count() > count + 1;
        turn.note(Event(self.share.client, Some(Ended { key, intent, served, is_repeated })));
    }

    fn is_over(&self) -> bool {
        true
    }
}
