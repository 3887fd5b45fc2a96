//! All features on the same keys: TTLs, leases, indexes, SQL, change feeds, permissions, keyspace drops and backups.
//!
//! Each client is a *tenant* with its own keyspace and user, and is the only writer there. It runs one operation at a
//! time and then reads the whole keyspace, which must equal what the [`model`] predicts ([`step`]). So a write is
//! checked for all that it must leave untouched too. Watches, lease expiry, garbage collection, index builds and
//! backups run concurrently. All tenants use the same key names, so a write that leaks into another keyspace shows.
//!
//! The model stays exact under faults because calls wait for their outcome ([`connection`]). If a tenant cannot know
//! its state after all, or its client crashes, it starts over in a new keyspace that late writes cannot reach.

mod backups;
mod connection;
mod feeds;
mod indexes;
mod keyspaces;
mod model;
mod permissions;
mod sql;
mod step;
mod tables;
mod writes;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use kv_router::CallError;
use kv_sql::Engine;
use kv_task::{Store as _, StoreError as _, catalog, race};
use kv_types::id::KeyspaceId;
use kv_types::keyspace::KeyspaceChange;
use kv_types::op::Key;
use kv_types::values::ErrorKind;
use kv_watch::Leases;

use crate::engine::{Boot, Draw as _, FaultKind, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::tasks::{self, Proof, Recorder, Store};
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};
use connection::Connection;
use feeds::Follower;
use model::{Definitions, State};
use permissions::User;
use writes::Lease;

const NAME: &str = "features";
/// The pause between two polls.
const PAUSE: Duration = Duration::from_millis(50);

/// The workload `features`.
#[derive(Debug)]
pub(super) struct Features;

impl Workload for Features {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind {
            uses: &["keys", "abandon_rate"],
            rate_per_client: Some(20.0),
            // With single digits, primary keys and keys sort alike.
            wrong_keys: |count| (count > 10).then_some("must be at most 10, the rows of a table"),
            ..WorkloadKind::new(NAME, 5)
        }
    }

    fn check(&self, scenario: &Scenario) -> Result<(), String> {
        let conflicts: [(bool, &str); 2] = [
            (!scenario.beside.is_empty(), "other workloads in `beside`"),
            (scenario.cluster.is_born_closed, "`cluster.first_rights`"),
        ];
        match conflicts.into_iter().find(|(is_set, _)| *is_set) {
            Some((_, what)) => Err(format!("\"{NAME}\" cannot be combined with {what}")),
            None => Ok(()),
        }
    }

    fn has_users(&self) -> bool {
        true
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (own, share, seed) = (scenario.clone(), Share::new(scenario, &boot), boot.seed);
        tasks::client(scenario, &boot, |store| async move {
            let mut streams = ["operations", "setup"].map(|label| Rng::fork(seed, label, 0));
            while store.until_crash(run(&store, &own, share.client, &mut streams)).await.is_none() {
            }
            Connection::admin(&store).select_caller();
            tasks::finish(&store, &own, share).await;
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        // Every tenant ends with a checked write, so even a short run is valid.
        Recorder::of(&[(NAME, &[Proof::OwnCommit])])
    }
}

/// The reason why a tenant cannot continue.
#[derive(Debug)]
enum Stop {
    /// The store has broken a guarantee.
    Violation(String),
    /// A call has failed, which is a violation unless faults explain it.
    Failed(CallError),
    /// The model cannot tell which of several states is right.
    Undecidable,
}

type Result<T = (), E = Stop> = std::result::Result<T, E>;

impl From<CallError> for Stop {
    fn from(error: CallError) -> Self {
        Self::Failed(error)
    }
}

impl From<kv_sql::Error<CallError>> for Stop {
    fn from(error: kv_sql::Error<CallError>) -> Self {
        error.call_error().cloned().map_or_else(|| Self::Violation(error.to_string()), Self::Failed)
    }
}

fn ensure_eq<T: PartialEq + std::fmt::Debug>(what: &str, found: T, expected: T) -> Result {
    if found == expected {
        return Ok(());
    }
    Err(Stop::Violation(format!("{what}: found {found:?}, expected {expected:?}")))
}

fn error_kind<T>(result: Result<T>) -> Result<Option<ErrorKind>> {
    match result {
        Err(Stop::Failed(error)) if error.kind().is_some() => Ok(error.kind()),
        result => result.map(|_| None),
    }
}

fn is_denial(error: &CallError) -> bool {
    matches!(error, CallError::Refused(refusal) if refusal.is_denial())
}

/// A deposed leader may reject requests by an outdated catalog or schema until it steps down.
fn may_be_outdated(error: &CallError) -> bool {
    use ErrorKind::{KeyspaceFull, NoFeed, NoIndex, NoKeyspace};
    matches!(error.kind(), Some(NoKeyspace | KeyspaceFull | NoIndex | NoFeed))
}

fn pick<T: Clone>(rng: &mut Rng, options: &[T]) -> T {
    options[rng.index(options.len())].clone()
}

/// Runs tenants until one completes its final checks. Every client runs a reaper, so none depends on another client.
async fn run(store: &Store, scenario: &Scenario, client: u64, streams: &mut [Rng; 2]) {
    let leases: Leases<Connection> = loop {
        match Leases::open(Connection::admin(store)).await {
            Ok(leases) => break leases,
            Err(_) => store.sleep(PAUSE).await,
        }
    };
    let tenants = async {
        while let Err(stop) = Tenant::new(&leases, scenario, client).live(scenario, streams).await {
            let mistake: Option<String> = match stop {
                Stop::Violation(mistake) => Some(mistake),
                Stop::Failed(error) if may_be_outdated(&error) && !scenario.faults.is_empty() => {
                    None
                }
                // Many tenants together can reach the cluster's limit on indexes.
                Stop::Failed(error) if error.kind() == Some(ErrorKind::TooMany) => None,
                Stop::Failed(error) if error.kind().is_some() || is_denial(&error) => {
                    Some(format!("a valid request was rejected: {error}"))
                }
                Stop::Failed(_) | Stop::Undecidable => None,
            };
            tasks::judge(store, NAME, None, mistake);
            store.sleep(PAUSE).await;
        }
    };
    race(tenants, async { leases.reap().await }).await;
}

/// A keyspace and a user, and all that the model knows about them.
struct Tenant {
    admin: Connection,
    lease_service: Leases<Connection>,
    engine: Engine,
    has_faults: bool,
    has_duplicates: bool,
    row_count: u64,
    /// The prefix of the names of this client's keyspaces and users.
    name_prefix: String,
    name: String,
    keyspace: KeyspaceId,
    user: User,
    definitions: Definitions,
    /// The keyspace as it was last read and verified.
    state: State,
    /// A lease that may expire at any time, and one that outlasts the run.
    leases: [Lease; 2],
    follower: Option<Follower>,
    backups: BTreeMap<PathBuf, Bytes>,
}

impl Tenant {
    fn new(leases: &Leases<Connection>, scenario: &Scenario, client: u64) -> Self {
        Self {
            admin: leases.store.clone(),
            lease_service: leases.clone(),
            engine: Engine::default(),
            has_faults: !scenario.faults.is_empty(),
            has_duplicates: scenario
                .faults
                .iter()
                .any(|fault| fault.kind() == FaultKind::Duplicate),
            row_count: scenario.workload.keys,
            name_prefix: format!("tenant{client}-"),
            name: String::new(),
            keyspace: KeyspaceId::DEFAULT,
            user: User::default(),
            definitions: Definitions::default(),
            state: State::default(),
            leases: [Duration::from_secs(1), Duration::from_secs(3_600)].map(Lease::never_granted),
            follower: None,
            backups: BTreeMap::new(),
        }
    }

    async fn live(mut self, scenario: &Scenario, [rng, setup]: &mut [Rng; 2]) -> Result {
        self.set_up(setup).await?;
        let pause: u64 = (1e9 / scenario.workload.rate_per_client.unwrap_or(100.0)) as u64;
        while self.admin.store.next_operation(setup.exponential(pause), rng).await {
            self.operate(rng).await?;
        }
        self.write(setup).await?;
        self.catch_up().await?;
        self.check_size().await
    }

    /// Starts with most features in use, because a short run has few administrative operations.
    async fn set_up(&mut self, rng: &mut Rng) -> Result {
        for old in catalog::keyspaces(&self.admin).await?.catalog.keyspaces {
            if old.name.starts_with(&self.name_prefix) {
                // The purge of an earlier tenant may arrive first.
                error_kind(self.change(KeyspaceChange::Purge(old.name)).await)?;
            }
        }
        self.create_keyspace(rng).await?;
        self.create_user().await?;
        for _ in 0..2 {
            self.manage_index(rng).await?;
        }
        self.configure_feed(rng).await
    }

    async fn operate(&mut self, rng: &mut Rng) -> Result {
        match rng.below(200) {
            0..139 => self.write(rng).await,
            139..157 => self.select(rng).await,
            157..167 => self.look_up(rng).await,
            167..175 => self.change_permission(rng).await,
            175..180 => self.probe_watch_permission(rng).await,
            180..185 => self.manage_index(rng).await,
            185..189 => self.resume_watch(rng).await,
            189..191 => self.configure_feed(rng).await,
            191..194 => self.alter_keyspace(rng).await,
            194 => self.fill_keyspace(rng).await,
            195 => self.recreate_table(rng).await,
            196..198 => self.drop_and_undrop(rng).await,
            _ => self.back_up(rng).await,
        }
    }

    fn key(&self, bytes: &Bytes) -> Key {
        Key { keyspace: self.keyspace, bytes: bytes.clone() }
    }

    /// A name that this client has not used before, even before a crash.
    fn new_name(&self) -> String {
        format!("{}{}", self.name_prefix, tasks::true_time(&self.admin.store).as_micros())
    }
}
