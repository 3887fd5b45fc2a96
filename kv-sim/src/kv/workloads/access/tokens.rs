//! Expiring tokens, login tokens and the backup permission.
//!
//! In each round a client creates a user, and probes every node until the user's token has expired. The token must work
//! until its TTL has passed since it was requested, and must not once the TTL has passed since it was issued.

use std::time::Duration;

use kv_router::{Answer, Call};
use kv_task::{CallResult, Store as _};
use kv_types::access::{AccessChange, AccessView, Caller, Login, PasswordHash, login_token_name};
use kv_types::cluster::ClusterMap;
use kv_types::op::{Key, Value, WriteOp};
use kv_types::time::Instant;

use super::tenants::has_passed;
use super::{close, decide, until_stored};
use crate::engine::{Boot, Draw as _, ProcessId, Rng};
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload, crashing};
use crate::kv::cluster::replica::address_of;
use crate::kv::workloads::tasks::{self, Proof, Recorder, Store};
use crate::scenario::{Scenario, WorkloadKind};

const CHECK: &str = "rights";
const TTL: Duration = Duration::from_secs(2);
/// The model assumes that the nodes' clocks differ by less than this.
const SKEW: Duration = Duration::from_millis(100);

/// The workload `tokens`.
#[derive(Debug)]
pub(in crate::kv::workloads) struct Tokens;

impl Workload for Tokens {
    fn kind(&self) -> WorkloadKind {
        crashing("tokens", 1)
    }

    fn has_users(&self) -> bool {
        true
    }

    fn client(
        &self,
        scenario: &Scenario,
        boot: Boot,
    ) -> Box<dyn crate::kv::clients::caller::Caller> {
        let (mut rng, mut share) =
            (Rng::fork(boot.seed, "operations", 0), Share::new(scenario, &boot));
        let own: Scenario = scenario.clone();
        tasks::client(scenario, &boot, |store| async move {
            close(&store).await;
            while store.next_operation(0, &mut rng).await {
                store.with(|process| process.caller = Some(Caller::Node));
                let name: String = format!("holder{}", share.value());
                store.until_crash(round(&store, name, &own, &mut rng)).await;
            }
            store.with(|process| process.caller = Some(Caller::Port(Login::ANONYMOUS, 0)));
            tasks::finish(&store, &own, share).await;
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(CHECK, &[Proof::Allowed, Proof::Denied])])
    }
}

async fn round(store: &Store, name: String, scenario: &Scenario, rng: &mut Rng) {
    let (requested, backs_up): (Instant, bool) = (store.now(), rng.chance(700_000));
    let members: Option<ClusterMap> = newest_map(store, scenario).await;
    let (saved, ttl_ms): (String, u64) = (login_token_name(&[1; 32]), TTL.as_millis() as u64);
    for change in [
        AccessChange::AddRole(name.clone()),
        AccessChange::SetBackup(name.clone(), backs_up),
        AccessChange::AddUser(name.clone(), vec![name.clone()], None),
        AccessChange::AddToken(name.clone(), saved.clone(), [1; 32]),
        AccessChange::AddExpiringToken {
            user: name.clone(),
            name: "job".into(),
            digest: [2; 32],
            ttl_ms,
            issued_ms: 0,
        },
    ] {
        decide(store, change).await;
    }
    let view: AccessView = until_stored(store).await;
    let (issued, (user, entry)) = (store.now(), view.access.named(&name).expect("it was added"));
    let [expiring, saved] =
        ["job", &saved].map(|token| Login { user, credential: entry.tokens[token].0 });
    let status = |rng: &mut Rng| Call::Status {
        address: address_of(ProcessId::Server(rng.below(scenario.cluster.nodes.into()) as _)),
    };
    while store.now() < issued + TTL + 5 * SKEW {
        let Ok(at) = tasks::timestamp(store).await else { continue };
        let key = Key::new("secret");
        let (call, may): (Call, bool) = match rng.below(4) {
            0 => (Call::GetAt { key, at }, backs_up),
            1 => (Call::Write(WriteOp::Put { key, value: Value::string("forged") }), false),
            _ => (status(rng), true),
        };
        let has_expired: bool = store.now() > issued + TTL + SKEW;
        let result: CallResult = call_as(store, expiring, call.clone()).await;
        if has_expired || store.now() + SKEW < requested + TTL {
            judge(
                store,
                (scenario, &members),
                ("an expiring token", &call),
                may && !has_expired,
                result,
            )
            .await;
        }
        store.sleep(Duration::from_millis(30)).await;
    }
    for (what, may) in [("a login token", true), ("a login token of an old password", false)] {
        if !may {
            decide(store, AccessChange::SetPassword(name.clone(), Some(PasswordHash::default())))
                .await;
            until_stored(store).await;
        }
        let call: Call = status(rng);
        let result: CallResult = call_as(store, saved, call.clone()).await;
        judge(store, (scenario, &members), (what, &call), may, result).await;
    }
}

/// The newest map, if the scenario changes the members. It asks several times, since a node may be behind.
async fn newest_map(store: &Store, scenario: &Scenario) -> Option<ClusterMap> {
    scenario.membership()?;
    let mut maps: Vec<ClusterMap> = Vec::new();
    while maps.len() < 3 {
        match store.call(Call::Map).await {
            Ok(Answer::Map(view)) => maps.push(view.map),
            _ => store.sleep(Duration::from_millis(100)).await,
        }
    }
    maps.into_iter().max_by_key(|map| map.version)
}

async fn call_as(store: &Store, login: Login, call: Call) -> CallResult {
    store.with(|process| process.caller = Some(Caller::Port(login, 0)));
    let result: CallResult = store.call(call).await;
    store.with(|process| process.caller = Some(Caller::Node));
    result
}

/// A removed node keeps the permissions that it had, so it may allow or deny anything that it still answers.
async fn judge(
    store: &Store,
    (scenario, before): (&Scenario, &Option<ClusterMap>),
    (what, call): (&str, &Call),
    may: bool,
    result: CallResult,
) {
    let Some(has_passed) = has_passed(&result) else { return };
    if has_passed != may
        && let Some(before) = before
        && let Some(after) = newest_map(store, scenario).await
    {
        let is_excused: bool = match call {
            Call::Status { address } => {
                let mut nodes = before.members.iter().filter(|it| it.address == *address);
                !nodes.any(|member| after.is_active(member.id))
            }
            // The router may have asked any node, but only a member can serve the call.
            _ => may,
        };
        if is_excused {
            return;
        }
    }
    let (proof, verb) = if may { (Proof::Allowed, "allowed") } else { (Proof::Denied, "denied") };
    let mistake =
        (has_passed != may).then(|| format!("a call with {what} must be {verb}, but was not"));
    tasks::judge(store, CHECK, Some(proof), mistake);
}
