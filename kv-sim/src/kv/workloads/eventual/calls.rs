//! The calls of one client.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_router::{Answer, Call};
use kv_task::{CallResult, Store as _};
use kv_types::eventual::{Action, Effect, Reply, Served, Subject, Token};
use kv_types::id::KeyspaceId;
use kv_types::keyspace::{KeyspaceChange, Setting};
use kv_types::op::Key;
use kv_types::values::{Expiry, KeyOp, Lifetime, Only, Op, Output, SetOp, StringOp};

use super::{Ended, Event, Intent};
use crate::engine::{Boot, Draw as _, ProcessId};
use crate::kv::clients::client::{Pace, Share};
use crate::kv::clients::tasks::{self, Store};
use crate::kv::cluster::replica::address_of;
use crate::scenario::Scenario;

/// The keyspaces: the last writer wins in the first, and the second keeps siblings.
const NAMES: [&str; 2] = ["plain", "siblings"];
/// The time after which new keys are used.
const GENERATION_NANOS: u64 = 2_000_000_000;
/// The clients of one counter, and the increments of each: together they fill an integer.
const COUNTING_CLIENTS: u64 = 10;
const INCREMENTS: u64 = 3;

pub(super) struct Calls {
    store: Store,
    pace: Pace,
    share: Share,
    scenario: Scenario,
    keyspaces: Vec<KeyspaceId>,
    /// True if the last look has missed a keyspace.
    must_create: bool,
    counted: BTreeMap<Key, u64>,
    /// The siblings that were just read.
    read: Option<(Key, Vec<Bytes>, Token)>,
}

impl Calls {
    pub(super) fn new(store: Store, scenario: &Scenario, boot: &Boot) -> Self {
        let pace = Pace::new(scenario, boot, "pace");
        let (share, scenario) = (Share::new(scenario, boot), scenario.clone());
        Self {
            store,
            pace,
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

    fn draw(&mut self) -> (Key, Intent, Action) {
        let (rng, value): (_, Bytes) =
            (&mut self.pace.rng, format!("{:040}", self.share.value()).into());
        if let Some((key, seen, token)) = self.read.take() {
            let value = rng.chance(700_000).then_some(value);
            return (key, Intent::Resolve(seen, value.clone()), Action::Resolve(token, value));
        }
        let generation =
            (self.store.now().as_nanos() / GENERATION_NANOS).saturating_sub(rng.below(3));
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

    pub(super) async fn run(mut self) {
        while self.store.next_operation(self.pace.pause(), &mut self.pace.rng).await {
            match NAMES.get(self.keyspaces.len()) {
                Some(name) => self.prepare(name).await,
                None => self.use_key().await,
            }
        }
    }

    /// Alternates between looking for the keyspaces and creating the one that is missing.
    async fn prepare(&mut self, name: &str) {
        self.store.cancel_crash();
        if std::mem::take(&mut self.must_create) {
            let settings = [Setting::Replicas(Some(self.replicas())), Setting::Siblings];
            let create =
                KeyspaceChange::Create(name.into(), settings[..=self.keyspaces.len()].into());
            _ = self.store.call(Call::ChangeKeyspace(create)).await;
        } else if let Ok(Answer::Keyspaces(view)) = self.store.call(Call::Keyspaces).await {
            self.must_create = true;
            self.keyspaces =
                NAMES.iter().map_while(|name| Some(view.catalog.named(name).ok()?.id)).collect();
        }
    }

    async fn use_key(&mut self) {
        let (key, intent, action) = self.draw();
        // A quorum of all nodes would keep the clients waiting through each fault.
        let most: u64 = self.replicas().min(u64::from(self.scenario.cluster.nodes) / 2 + 1);
        let (store, rng, cluster) = (&self.store, &mut self.pace.rng, &self.scenario.cluster);
        let quorum: Option<u32> = rng.chance(400_000).then(|| rng.between(1, most) as u32);
        let server = ProcessId::Server(rng.below((cluster.nodes + cluster.spares).into()) as u16);
        let first = rng.chance(700_000).then(|| address_of(server));
        let call = Call::Eventual(Subject::Key { key: key.clone(), action, quorum }.into(), first);

        tasks::tell(store, Event(self.share.client, None));
        let attempts = || store.with(|process| process.line.attempt_count);
        let before: u64 = attempts();
        let result: Option<CallResult> = store.until_crash(store.call(call)).await;
        let has_crashed: bool = result.is_none();
        let served: Option<Served> = if let Some(Ok(Answer::Eventual(reply))) = result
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
        let ended =
            Ended { key, intent, served, is_repeated: attempts() > before + 1, has_crashed };
        tasks::tell(store, Event(self.share.client, Some(ended)));
    }
}
