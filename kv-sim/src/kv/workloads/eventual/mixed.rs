//! All that an eventual keyspace offers or refuses, while its settings change and it is dropped and made again.
//!
//! The clients expect nothing: the [observer](crate::kv::checks::cells) judges each answer at its node.

use std::time::Duration;

use kv_router::{Answer, Call, CallError};
use kv_task::Store as _;
use kv_types::eventual::{Action, CELL_BYTES_MAX, Reply, Subject, Token};
use kv_types::id::{Address, KeyspaceId, Timestamp};
use kv_types::keyspace::{Keyspace, KeyspaceChange, Setting};
use kv_types::op::{Direction, KEY_BYTES_MAX, Key, KeyRange, PageLimit};
use kv_types::values::{End, HashOp, Kind, Lifetime, ListOp, Only, Op, SetOp, StringOp};

use crate::engine::{Boot, Draw as _, FaultKind, ProcessId, Rng};
use crate::kv::checks::plain::{self, KINDS};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload, crashing};
use crate::kv::cluster::replica::address_of;
use crate::kv::workloads::tasks::{self, Recorder, Store};
use crate::scenario::{Scenario, WorkloadKind};

/// The keyspaces. The second keeps siblings, and only the last is ever dropped.
const NAMES: [&str; 3] = ["plain", "siblings", "passing"];
/// The time after which other keys are busy, so that the old ones come to rest.
const GENERATION_NANOS: u64 = 6_000_000_000;

type Result<T = ()> = std::result::Result<T, CallError>;

/// The workload `eventual-mixed`.
#[derive(Debug)]
pub(crate) struct Mixed;

impl Workload for Mixed {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { rate_per_client: Some(10.0), ..crashing("eventual-mixed", 8) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (rng, share) = (Rng::fork(boot.seed, "operations", 0), Share::new(scenario, &boot));
        tasks::client(scenario, &boot, |store| {
            Program { store, rng, scenario: scenario.clone(), keyspaces: Vec::new(), read: None }
                .run(share)
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[])
    }
}

struct Program {
    store: Store,
    rng: Rng,
    scenario: Scenario,
    /// The keyspaces as some node knew them a while ago.
    keyspaces: Vec<Keyspace>,
    /// The last read of siblings.
    read: Option<(Key, Token)>,
}

impl Program {
    async fn run(mut self, share: Share) {
        let mean: u64 = (1e9 / self.scenario.workload.rate_per_client.unwrap_or(100.0)) as u64;
        let (store, mut pause): (Store, u64) = (self.store.clone(), 0);
        while store.next_operation(pause, &mut self.rng).await {
            let operation = async {
                match self.rng.below(40) {
                    _ if share.client == 0 => self.manage().await,
                    draw if draw == 0 || self.keyspaces.is_empty() => self.look().await,
                    1 => self.list().await,
                    _ => self.act().await,
                }
            };
            store.until_crash(operation).await;
            pause = self.rng.exponential(mean);
        }
        tasks::finish(&self.store, &self.scenario, share).await;
    }

    fn any_server(&mut self) -> Address {
        let count: u16 = self.scenario.cluster.nodes + self.scenario.cluster.spares;
        address_of(ProcessId::Server(self.rng.below(count.into()) as u16))
    }

    async fn look(&mut self) -> Result {
        if let Answer::Eventual(reply) = self.store.call(Call::LocalCatalog).await?
            && let Reply::Catalog(catalog) = *reply
        {
            self.keyspaces = catalog.eventual().cloned().collect();
        }
        Ok(())
    }

    async fn manage(&mut self) -> Result {
        let Answer::Keyspaces(view) = self.store.call(Call::Keyspaces).await? else {
            unreachable!("it was asked for")
        };
        let (rng, passing): (&mut Rng, String) = (&mut self.rng, NAMES[2].into());
        // A node does not give up the only copy of a keyspace to repair damage.
        let may_rot: bool =
            self.scenario.faults.iter().any(|fault| fault.kind() == FaultKind::BitRot);
        let count: u64 = [1 + u64::from(may_rot), 2, 2, 3, 3, 4][rng.index(6)];
        // Larger quorums would keep all clients waiting through each fault, so only single requests ask for them.
        let mut quorum = || rng.chance(700_000).then(|| rng.between(1, count.min(2)));
        let mut settings: Vec<Setting> =
            vec![Setting::Replicas(Some(count)), Setting::Write(quorum()), Setting::Read(quorum())];
        settings.push(Setting::DefaultTtlMs(rng.chance(300_000).then(|| rng.between(500, 5_000))));
        let change: KeyspaceChange =
            match NAMES.into_iter().find(|name| view.catalog.named(name).is_err()) {
                Some(name) if name == passing && rng.chance(500_000) => {
                    KeyspaceChange::Undrop { name: name.into(), new_name: passing }
                }
                Some(name) => {
                    settings.extend((name == NAMES[1]).then_some(Setting::Siblings));
                    KeyspaceChange::Create(name.into(), settings)
                }
                None => {
                    // Each change holds up the rounds, without which no tombstone goes.
                    self.store.sleep(Duration::from_millis(rng.below(10_000))).await;
                    match rng.below(6) {
                        0 => KeyspaceChange::Drop(passing),
                        1 => KeyspaceChange::Purge(passing),
                        _ => KeyspaceChange::Alter(NAMES[rng.index(NAMES.len())].into(), settings),
                    }
                }
            };
        self.store.call(Call::ChangeKeyspace(change)).await.map(drop)
    }

    /// A key, and the type that it mostly has.
    fn draw_key(&mut self, keyspace: KeyspaceId) -> (Key, Kind) {
        let newest: u64 = self.store.now().as_nanos() / GENERATION_NANOS;
        let generation: u64 =
            if self.rng.chance(800_000) { newest } else { self.rng.between(0, newest) };
        let number: u64 = self.rng.below(self.scenario.workload.keys);
        let kind: usize = if self.rng.chance(50_000) {
            self.rng.index(KINDS.len())
        } else {
            number as usize % KINDS.len()
        };
        (Key { keyspace, ..Key::new(format!("{generation:02}/{number}")) }, KINDS[kind])
    }

    async fn act(&mut self) -> Result {
        let keyspace: Keyspace = self.keyspaces[self.rng.index(self.keyspaces.len())].clone();
        let ((mut key, kind), server) = (self.draw_key(keyspace.id), self.any_server());
        let (rng, kind): (&mut Rng, Kind) =
            (&mut self.rng, if keyspace.has_siblings() { Kind::String } else { kind });
        let action: Action = match (rng.below(50), self.read.take_if(|_| rng.chance(300_000))) {
            (draw, Some((read, token))) => {
                key = if draw < 3 { key } else { read };
                Action::Resolve(
                    token,
                    rng.chance(700_000).then(|| rng.next_u64().to_string().into()),
                )
            }
            (0, _) => draw_unusual(rng, &mut key),
            (1..14, _) if keyspace.has_siblings() => Action::Siblings,
            (1..22, _) => Action::Run(plain::draw_read(rng, kind)),
            // A counter that is never replaced gets old enough to be folded.
            (22..25, _) => {
                key.bytes = "total".into();
                Action::Run(Op::String(StringOp::Add(1)))
            }
            _ => Action::Run(plain::draw_update(rng, kind)),
        };
        let quorum: Option<u32> = match rng.below(40) {
            0 => Some(rng.below(4) as u32),
            1..12 => Some(keyspace.count(Setting::Replicas).min(2)),
            _ => None,
        };
        let call = Call::Eventual(
            Subject::Key { key: key.clone(), action, quorum }.into(),
            rng.chance(700_000).then_some(server),
        );
        if let Answer::Eventual(reply) = self.store.call(call).await?
            && let Reply::Served(served) = *reply
            && let Some(token) = served.effect.token
        {
            self.read = Some((key, token));
        }
        Ok(())
    }

    async fn list(&mut self) -> Result {
        let id: KeyspaceId = self.keyspaces[self.rng.index(self.keyspaces.len())].id;
        let (key, server): (Key, Address) = (self.draw_key(id).0, self.any_server());
        let range: KeyRange = match self.rng.chance(500_000) {
            true => KeyRange::prefix(key.bytes.slice(..3)).within(id),
            false => KeyRange { start: key, end: None },
        };
        // The router keeps rows for a further page at the same timestamp, which means nothing else here.
        let at = Timestamp(self.store.now().as_nanos());
        let limit = PageLimit { rows: self.rng.between(1, 12) as u32, ..PageLimit::MAX };
        let direction: Direction = [Direction::Forward, Direction::Backward][self.rng.index(2)];
        let call: Call = match self.rng.below(8) {
            0 => Call::Holdings(server, id),
            1..3 => Call::ScanAt { range, at, limit },
            _ => Call::ListAt {
                range,
                at,
                limit,
                string_bytes_max: self.rng.between(7, 16) as u32,
                direction,
            },
        };
        self.store.call(call).await.map(drop)
    }
}

/// An action that cannot merge, or one at a limit.
fn draw_unusual(rng: &mut Rng, key: &mut Key) -> Action {
    Action::Run(match rng.below(30) {
        // The request is within the limit, and its cell is not.
        0 => plain::put(vec![b'v'; CELL_BYTES_MAX - 12], Lifetime::Default),
        1..5 => {
            key.bytes = vec![b'k'; KEY_BYTES_MAX + rng.index(2)].into();
            plain::put("long", Lifetime::Default)
        }
        5..9 => Op::String(StringOp::Set("new".into(), Only::Absent, Lifetime::Default)),
        9..13 => Op::String(StringOp::Append("more".into())),
        13..17 => Op::List(ListOp::Push(End::Back, vec!["last".into()])),
        17..21 => Op::Hash(HashOp::Set(vec![("e0".into(), "new".into())], Only::Absent)),
        21..25 => Op::Set(SetOp::Pop(1)),
        _ => return Action::Siblings,
    })
}
