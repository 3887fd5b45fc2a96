//! The client that changes keyspaces. It judges each result, and the catalog after it.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_task::{Store as _, StoreError as _};
use kv_types::id::KeyspaceId;
use kv_types::keyspace::{Keyspace, KeyspaceChange, Setting};
use kv_types::time::Instant;
use kv_types::values::ErrorKind;

use super::model::{Fact, Settings};
use super::{Client, SHARED, has_any};
use crate::engine::{Draw as _, FaultKind, Rng};

/// The longest retention of a keyspace. It ends while the clients are quiet.
const RETENTION_MS_MAX: u64 = 5_000;

type Space = (KeyspaceId, Settings);
type Names = BTreeMap<String, Space>;

struct Owner<'a> {
    client: &'a mut Client,
    names: [String; 2],
    live: Names,
    /// The dropped keyspaces that may still be there, in order, each with a time up to which it must be.
    retired: Vec<(String, Space, Instant)>,
    last_id: KeyspaceId,
}

pub(super) async fn run(client: &mut Client) {
    let names: [String; 2] = ["a", "b"].map(|end| format!("{SHARED}{}{end}", client.number));
    let mut owner = Owner {
        client,
        names,
        live: Names::new(),
        retired: Vec::new(),
        last_id: KeyspaceId::DEFAULT,
    };
    let mut count: u64 = 0;
    while owner.client.next_operation(count).await {
        let change: KeyspaceChange = owner.draw();
        owner.change(change).await;
        // Some changes overtake each other on their way to the shards.
        count = [1, 12][owner.client.rng.index(2)];
    }
    // All space must return, and by itself where there is time for that.
    for name in owner.names.clone() {
        owner.change(KeyspaceChange::Drop(name.clone())).await;
        if owner.client.scenario.cluster.retention / 1_000_000 > RETENTION_MS_MAX {
            owner.change(KeyspaceChange::Purge(name)).await;
        }
    }
}

fn draw_setting(rng: &mut Rng) -> Setting {
    match rng.below(30) {
        0 => [
            Setting::RetentionMs(Some(999)),
            Setting::DefaultTtlMs(Some(0)),
            Setting::BytesMax(Some(0)),
        ][rng.index(3)],
        1 => [Setting::Write(Some(1)), Setting::Read(Some(1)), Setting::Siblings][rng.index(3)],
        2..12 => Setting::RetentionMs(
            rng.chance(850_000).then(|| rng.between(1, RETENTION_MS_MAX / 1_000) * 1_000),
        ),
        12..24 => Setting::DefaultTtlMs(rng.chance(600_000).then(|| rng.between(1, 6_000))),
        _ => Setting::BytesMax(rng.chance(400_000).then(|| rng.between(1, 200))),
    }
}

/// The settings after a change, which adds its mistakes to `errors`.
fn altered(mut all: Settings, settings: &[Setting], errors: &mut Vec<ErrorKind>) -> Settings {
    for setting in settings {
        match *setting {
            Setting::RetentionMs(Some(..1_000))
            | Setting::DefaultTtlMs(Some(0))
            | Setting::BytesMax(Some(0)) => errors.push(ErrorKind::OutOfRange),
            Setting::RetentionMs(ms) => all.retention_ms = ms,
            Setting::DefaultTtlMs(ms) => all.ttl_ms = ms,
            Setting::BytesMax(bytes) => all.bytes_max = bytes,
            _ => errors.push(ErrorKind::Invalid),
        }
    }
    all
}

impl Owner<'_> {
    fn draw(&mut self) -> KeyspaceChange {
        let rng: &mut Rng = &mut self.client.rng;
        let [name, other]: [String; 2] = [(); 2].map(|()| self.names[rng.index(2)].clone());
        let settings: Vec<Setting> = (0..rng.between(1, 3)).map(|_| draw_setting(rng)).collect();
        // Now and then the change does not fit the name.
        match (self.live.contains_key(&name) != rng.chance(100_000), rng.below(20)) {
            (_, 0) => KeyspaceChange::Purge(name),
            (true, ..8) => KeyspaceChange::Drop(name),
            (true, _) => KeyspaceChange::Alter(name, settings),
            (false, ..13) => KeyspaceChange::Undrop { name: other, new_name: name },
            (false, _) => KeyspaceChange::Create(name, settings),
        }
    }

    async fn change(&mut self, change: KeyspaceChange) {
        self.client.begin(true);
        let begun: Instant = self.client.store.now();
        let result = self.client.change(change.clone()).await;
        let keyspaces: Vec<Keyspace> = self.client.view().await.catalog.keyspaces;
        let space = |keyspace: &Keyspace| {
            (keyspace.id, altered(Settings::default(), &keyspace.settings(), &mut Vec::new()))
        };
        let own = keyspaces
            .iter()
            .filter(|keyspace| self.names.iter().any(|name| keyspace.name.starts_with(name)));
        let seen: Names = own.map(|keyspace| (keyspace.name.clone(), space(keyspace))).collect();
        let (expected, errors) = self.expect(&change, &seen, result.is_ok());
        let holds: bool = match &result {
            Ok(_) => errors.is_empty() && seen == expected,
            Err(error) => {
                error.kind().is_none_or(|kind| errors.contains(&kind)) && seen == self.live
            }
        };
        self.client.judge("catalog", holds, || {
            format!(
                "{change:?} gives {result:?} and makes {seen:?} of {:?}; dropped: {:?}",
                self.live, self.retired
            )
        });

        match (change, &result) {
            (KeyspaceChange::Drop(name), Ok(_)) => {
                let dropped = self
                    .live
                    .get(&name)
                    .map(|space| (name, *space, begun + self.kept_for(space.1)));
                self.retired.extend(dropped);
            }
            (KeyspaceChange::Purge(name), Ok(_)) if !self.live.contains_key(&name) => {
                self.retired.retain(|(old, ..)| *old != name)
            }
            _ => self.retired.retain(|(_, space, _)| seen.values().all(|live| live != space)),
        }
        let gone = self.live.values().map(|(id, _)| (*id, None));
        let states =
            gone.chain(seen.values().map(|(id, settings)| (*id, Some(*settings)))).collect();
        self.client.tell(Fact::Changed { version: result.unwrap_or(u64::MAX), states });
        self.last_id = seen.values().map(|(id, _)| *id).fold(self.last_id, Ord::max);
        self.live = seen;
    }

    /// The time for which a drop can certainly be taken back. A server measures it, and needs room and level 2.
    fn kept_for(&self, settings: Settings) -> Duration {
        let scenario = &self.client.scenario;
        if has_any(
            scenario,
            &[
                FaultKind::ClockDrift,
                FaultKind::ClockFreeze,
                FaultKind::ClockJump,
                FaultKind::DiskFull,
                FaultKind::Exchange,
            ],
        ) {
            return Duration::ZERO;
        }
        Duration::from_millis(
            settings.retention_ms.unwrap_or(scenario.cluster.retention / 1_000_000),
        )
    }

    /// The keyspaces after a change, and the reasons against it. The outcome decides what the guide leaves open: new
    /// ids, and whether a keyspace has outlasted its retention.
    fn expect(
        &self,
        change: &KeyspaceChange,
        seen: &Names,
        is_done: bool,
    ) -> (Names, Vec<ErrorKind>) {
        let (mut next, mut errors): (Names, Vec<ErrorKind>) = (self.live.clone(), Vec::new());
        let now: Instant = self.client.store.now();
        let dropped = |name: &str| {
            self.retired.iter().rev().filter(|(old, ..)| old == name).collect::<Vec<_>>()
        };
        let (is_found, new): (bool, Option<(&String, Space)>) = match change {
            KeyspaceChange::Create(name, settings) => {
                let id: Option<KeyspaceId> =
                    seen.get(name).map(|(id, _)| *id).filter(|id| *id > self.last_id);
                (
                    true,
                    Some((
                        name,
                        (
                            id.unwrap_or(KeyspaceId::DEFAULT),
                            altered(Settings::default(), settings, &mut errors),
                        ),
                    )),
                )
            }
            KeyspaceChange::Alter(name, settings) => {
                let (id, old) = next.remove(name).unzip();
                let settings: Settings = altered(old.unwrap_or_default(), settings, &mut errors);
                (id.is_some(), id.map(|id| (name, (id, settings))))
            }
            KeyspaceChange::Drop(name) => (next.remove(name).is_some(), None),
            KeyspaceChange::Purge(name) => (
                next.remove(name).is_some()
                    || dropped(name).iter().any(|(.., until)| is_done || now < *until),
                None,
            ),
            KeyspaceChange::Undrop { name, new_name } => {
                let last = dropped(name)
                    .into_iter()
                    .find(|(_, space, until)| now < *until || seen.get(new_name) == Some(space));
                errors.extend(next.contains_key(new_name).then_some(ErrorKind::KeyspaceExists));
                (last.is_some(), last.map(|(_, space, _)| (new_name, *space)))
            }
            other => unreachable!("no owner asks for {other:?}"),
        };
        errors.extend((!is_found).then_some(ErrorKind::NoKeyspace));
        errors.extend(
            new.and_then(|(name, space)| next.insert(name.clone(), space))
                .map(|_| ErrorKind::KeyspaceExists),
        );
        (next, errors)
    }
}
