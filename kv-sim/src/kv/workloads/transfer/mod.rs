//! Backups, restores and imports by the code of `kv` ([`kv_transfer`]), with files in memory.
//!
//! The first client takes turns at [`imports`] and [`backups`], each time as a new [`tool`] that may die on the way.
//! The others are [`writers`]. Results are judged by plain reads of whole values ([`model`]). All keys lie in keyspaces
//! of their own, but a backup also walks over those of other workloads.

mod backups;
mod bucket;
mod careless;
mod etcd;
mod imports;
mod model;
mod recovery;
mod tool;
mod writers;

use std::time::Duration;

use kv_router::{Call, CallError};
use kv_task::{Store as _, StoreError as _, catalog};
use kv_transfer::Error;
use kv_types::id::KeyspaceId;
use kv_types::index::{Column, ColumnType, Shape, Source};
use kv_types::keyspace::{KeyspaceChange, Setting};
use kv_types::op::Key;
use kv_types::values::ErrorKind;

use self::backups::Archive;
use self::model::Reader;
use super::tasks::{self, Proof, Recorder, Store};
use crate::engine::{Boot, Draw as _, FaultKind, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload, crashing};
use crate::scenario::{Scenario, WorkloadKind};

/// The keyspace of the writers.
const BUSY: &str = "busy";
/// The keyspace of accounts whose balances add up to zero.
const BANK: &str = "bank";
/// The keyspace that only the operator of [`recovery`] writes, so that it can be rolled back.
const LEDGER: &str = "ledger";
/// A lifetime that outlasts the run.
const LONG_MS: u64 = 100_000_000;
/// The pause before another try.
const PAUSE: Duration = Duration::from_millis(100);

type Result<T = (), E = CallError> = std::result::Result<T, E>;
type Failure = Error<CallError>;

/// The workloads `transfer`, [`recovery`] and [`etcd-restores`](etcd).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transfer {
    Manual,
    Recovery,
    Etcd,
}

impl Workload for Transfer {
    fn kind(&self) -> WorkloadKind {
        let name: &str = match self {
            Self::Manual => "transfer",
            Self::Recovery => "recovery",
            Self::Etcd => "etcd-restores",
        };
        WorkloadKind { rate_per_client: Some(5.0), ..crashing(name, 12) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (mut rng, share) = (Rng::fork(boot.seed, "operations", 0), Share::new(scenario, &boot));
        // An eventual keyspace shows exactly what was written only if each node has every write, and keeps it.
        let losses =
            [FaultKind::Membership, FaultKind::BitRot, FaultKind::Copy, FaultKind::Exchange];
        let is_exact: bool = !scenario.faults.iter().any(|fault| losses.contains(&fault.kind()));
        let quorum: Option<u32> = (is_exact && *self == Self::Manual && rng.chance(500_000))
            .then_some(scenario.cluster.nodes.into());
        tasks::client(scenario, &boot, |store| {
            let reader = Reader { store: store.clone(), key_count: scenario.workload.keys, quorum };
            Program { store, reader, rng, scenario: scenario.clone(), has_undeleted: false }
                .run(*self, share)
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        if *self == Self::Etcd {
            return Recorder::of(&[(etcd::CHECK, &[Proof::Restore])]);
        } else if *self == Self::Recovery {
            return Recorder::of(&[
                (recovery::CHECK, &[Proof::Restore]),
                (recovery::UNDELETE_CHECK, &[Proof::Undelete]),
            ]);
        }
        Recorder::of(&[("restores", &[Proof::Restore]), ("imports", &[Proof::Import])])
    }
}

/// The state of a client.
struct Program {
    store: Store,
    reader: Reader,
    rng: Rng,
    scenario: Scenario,
    /// True once an undelete was judged, which each run of [`recovery`] must reach.
    has_undeleted: bool,
}

impl Program {
    async fn run(mut self, kind: Transfer, share: Share) {
        _ = match (kind, share.client) {
            (Transfer::Manual, 0) => self.operate().await,
            (Transfer::Etcd, 0) => self.restore_etcd_repeatedly().await,
            (Transfer::Recovery, 0) => self.recover().await,
            (Transfer::Recovery, client) if client % 2 == 0 => self.write(BANK).await,
            _ => self.write(BUSY).await,
        };
        tasks::finish(&self.store, &self.scenario, share).await;
    }

    async fn operate(&mut self) -> Result {
        self.insist(|| self.prepare()).await?;
        let mut archive = Archive::default();
        while self.store.next_operation(0, &mut self.rng).await {
            // Its tools crash one by one instead, so that it can check what the next one makes of their remains.
            self.store.cancel_crash();
            for (name, _) in self.sources().into_iter().skip(1) {
                self.import(name).await?;
            }
            for _ in 0..self.rng.between(1, 2) {
                let result = self.back_up(&mut archive).await;
                self.has_succeeded("restores", result).await;
            }
            self.restore(&archive).await?;
        }
        Ok(())
    }

    /// The keyspaces whose backups are judged. Imports fill all but the first.
    fn sources(&self) -> Vec<(&'static str, Vec<Setting>)> {
        let limits = vec![Setting::DefaultTtlMs(Some(LONG_MS)), Setting::BytesMax(Some(1 << 30))];
        let mut all = vec![(BUSY, limits), ("imported", Vec::new())];
        if let Some(count) = self.reader.quorum {
            let replicas = Setting::Replicas(Some(count.into()));
            all.extend([("merged", vec![replicas]), ("apart", vec![replicas, Setting::Siblings])]);
        }
        all
    }

    async fn prepare(&self) -> Result {
        for (name, settings) in self.sources() {
            self.change(KeyspaceChange::Create(name.into(), settings)).await?;
        }
        let prefix = Key { keyspace: self.id_of(BUSY).await?, bytes: "t".into() };
        let columns = vec![Column { place: "1".into(), kind: ColumnType::Text }];
        let shape = Shape { prefix, source: Source::Fields, columns };
        match kv_index::create(&self.store, ("by-1", shape.into(), false), |_| {}).await {
            Err(error) if error.kind() != Some(ErrorKind::IndexExists) => Err(error),
            _ => Ok(()),
        }
    }

    /// Changes the catalog, unless an earlier try has done so.
    async fn change(&self, change: KeyspaceChange) -> Result {
        self.insist(|| self.store.call(Call::ChangeKeyspace(change.clone()))).await.map(drop)
    }

    async fn id_of(&self, name: &str) -> Result<KeyspaceId> {
        Ok(catalog::keyspaces(&self.store).await?.catalog.named(name)?.id)
    }

    /// Repeats work until it succeeds, or the safety phase ends.
    async fn insist<T, F: Future<Output = Result<T>>>(&self, work: impl Fn() -> F) -> Result<T> {
        loop {
            self.check_time()?;
            match work().await {
                Ok(result) => return Ok(result),
                Err(_) => self.store.sleep(PAUSE).await,
            }
        }
    }

    fn check_time(&self) -> Result {
        if self.store.is_final() { Err(CallError::Unavailable { last: None }) } else { Ok(()) }
    }

    fn expect(&self, check: &'static str, is_right: bool, mistake: &str) {
        tasks::judge(&self.store, check, None, (!is_right).then(|| mistake.into()));
    }

    /// Returns whether a command has succeeded. A failure that faults do not explain is a mistake.
    async fn has_succeeded(&self, check: &'static str, result: Result<(), Failure>) -> bool {
        use ErrorKind::{IndexExists, KeyspaceExists};
        let Err(failure) = result else { return true };
        let is_explained: bool = match &failure {
            // The change of a tool that has died may arrive after the next one has looked.
            Error::Store(error) | Error::Key(_, error) => {
                matches!(error.kind(), None | Some(KeyspaceExists | IndexExists))
            }
            Error::NotFollowed => true,
            Error::Fenced | Error::Flaw(_) | Error::Output(_) | Error::Refused(..) => false,
        };
        self.expect(check, is_explained, &format!("a command has failed: {failure:?}"));
        self.store.sleep(PAUSE).await;
        false
    }
}
