//! Users who share ports, while an administrator grants and revokes their rights.
//!
//! The first client is the administrator. Of the others, every second one is a port like that for HTTP, with one router
//! for all users ([`port`]), and the rest are gates for Redis ([`gate`]). The [`model`] judges each answer when it is
//! given. The servers keep the rights in their files, as `kv-node` does.

mod gate;
mod model;
mod port;
mod tenants;
mod tokens;

use std::time::Duration;

use kv_router::{Answer, Call};
use kv_task::{CallResult, Store as _};
use kv_types::access::{ANONYMOUS, AccessChange, AccessView, Caller, Login, Right, UserId};
use kv_types::keyspace::{DEFAULT_NAME, KeyspaceChange};
use kv_types::op::Key;

use super::tasks::{self, Store};
use crate::engine::{Boot, Draw as _, Rng};
use crate::kv::clients::client::Share;
use crate::kv::clients::process::Setup;
use crate::kv::clients::workload::{History, Workload, crashing};
use crate::scenario::{Scenario, WorkloadKind};
use model::{Asked, Event, Model};
pub(super) use tenants::Tenants;
pub(super) use tokens::Tokens;

/// The users, from 1 on, and the prefixes on which their rights change. Behind them is the administrator.
const USER_COUNT: u32 = 3;
const AREA_COUNT: u32 = 2;
/// The calls of a client per second, unless the scenario says otherwise.
const RATE: f64 = 30.0;

fn login(user: u32) -> Login {
    Login { user: UserId(user), credential: Login::NO_SECRET }
}

fn prefix(area: u32) -> String {
    format!("area{area}/")
}

/// The changes that close the cluster. All users begin without rights, and anybody may make the last writes.
fn first_changes() -> Vec<AccessChange> {
    let user = |number: u32| {
        let name: String = format!("user{number}");
        [AccessChange::AddRole(name.clone()), AccessChange::AddUser(name.clone(), vec![name], None)]
    };
    let rest = [
        AccessChange::AddUser("root".into(), vec!["admin".into()], None),
        AccessChange::SetRight(
            ANONYMOUS.into(),
            Some(Right::Write),
            DEFAULT_NAME.into(),
            "final".into(),
        ),
        AccessChange::SetRight(ANONYMOUS.into(), None, "*".into(), "".into()),
    ];
    (1..=USER_COUNT).flat_map(user).chain(rest).collect()
}

/// The workload `access`.
#[derive(Debug)]
pub(super) struct Access;

impl Workload for Access {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { rate_per_client: Some(RATE), ..crashing("access", 6) }
    }

    fn has_users(&self) -> bool {
        true
    }

    fn client(
        &self,
        scenario: &Scenario,
        boot: Boot,
    ) -> Box<dyn crate::kv::clients::caller::Caller> {
        let (mut rng, mut share, own) =
            (Rng::fork(boot.seed, "operations", 0), Share::new(scenario, &boot), scenario.clone());
        if share.client > 0 && share.client.is_multiple_of(2) {
            return gate::client(scenario, &boot, rng);
        }
        // The model must know when each change of the administrator is complete.
        let crash_rate: u32 = if share.client == 0 { 0 } else { scenario.workload.abandon_rate };
        Setup { crash_rate, ..Setup::new(scenario) }.spawn(scenario, &boot, |store| async move {
            match share.client {
                0 if own.cluster.is_born_closed => {
                    intrude(&store, &mut share).await;
                    administer(&store, rng).await;
                }
                0 => administer(&store, rng).await,
                _ => {
                    while store
                        .until_crash(port::serve(&store, &mut rng, &mut share, &own))
                        .await
                        .is_none()
                    {}
                }
            }
            store.with(|process| process.caller = Some(Caller::Port(Login::ANONYMOUS, 0)));
            tasks::finish(&store, &own, share).await;
        })
    }

    fn history(&self, scenario: &Scenario) -> Box<dyn History> {
        Box::new(Model::new(scenario))
    }
}

/// Reads without a login from a cluster that was born closed: before it has any rights in its log, and with the first.
async fn intrude(store: &Store, share: &mut Share) {
    tasks::tell(store, Event::Closed);
    for change in first_changes().into_iter().take(2) {
        store.with(|process| process.caller = Some(Caller::ANONYMOUS));
        for area in 0..20 {
            let number: u64 = share.value();
            tasks::tell(
                store,
                Event::Began(Asked { number, user: 0, area: None, needs: Right::Read }),
            );
            let result: CallResult = store.call(Call::Get { key: Key::new(prefix(area)) }).await;
            tasks::tell(store, Event::Ended(number, port::end_of(result)));
            store.sleep(Duration::from_millis(100)).await;
        }
        store.with(|process| process.caller = Some(Caller::Node));
        decide(store, change).await;
    }
}

async fn close(store: &Store) {
    store.with(|process| process.caller = Some(Caller::Node));
    for change in first_changes() {
        decide(store, change).await;
    }
    until_stored(store).await;
}

async fn administer(store: &Store, mut rng: Rng) {
    close(store).await;
    tasks::tell(store, Event::Closed);
    decide(store, AccessChange::Unassign("root".into(), "admin".into())).await;
    assert!(
        until_stored(store).await.access.is_admin(login(USER_COUNT + 1)),
        "the last administrator stays"
    );
    let mut pause_ms: u64 = 0;
    while store.next_operation(pause_ms * 1_000_000, &mut rng).await {
        let (user, area) =
            (1 + rng.below(USER_COUNT.into()) as u32, rng.below(AREA_COUNT.into()) as u32);
        let right: Option<Right> =
            [None, Some(Right::Read), Some(Right::Write), Some(Right::Write)]
                [rng.below(4) as usize];
        tasks::tell(store, Event::Changing { user, area, right });
        decide(
            store,
            AccessChange::SetRight(
                format!("user{user}"),
                right,
                DEFAULT_NAME.into(),
                prefix(area).into(),
            ),
        )
        .await;
        // Some changes follow each other while a server is away, and are done together.
        if rng.below(3) > 0 {
            until_stored(store).await;
            tasks::tell(store, Event::Stored);
        }
        pause_ms = rng.below(300);
    }
}

/// Repeats a change until the meta group has applied it. Its error then only says that an earlier attempt has run.
async fn decide(store: &Store, change: AccessChange) {
    let call =
        Call::ChangeKeyspace(KeyspaceChange::Access { change: change.into(), was_open: false });
    while store.call(call.clone()).await.is_err() {
        store.sleep(Duration::from_millis(100)).await;
    }
}

async fn until_stored(store: &Store) -> AccessView {
    loop {
        match store.call(Call::Access).await {
            Ok(Answer::Access(view)) if view.behind.is_empty() => return *view,
            _ => store.sleep(Duration::from_millis(20)).await,
        }
    }
}
