//! Clients that each have a user, with its roles, secrets, limits and keyspace.
//!
//! Nobody else changes these, and a client waits until each change is done. So its [`book`] knows the one right answer
//! to every change and to every one of the [`probes`]. After a change whose outcome is unknown it takes a new user.

mod book;
mod probes;

use std::time::Duration;

use kv_router::{Answer, Call, CallError, TxnOp};
use kv_task::{CallResult, Store as _, StoreError as _};
use kv_types::access::{
    ANONYMOUS, Access, AccessChange, AccessView, Caller, Login, Right, User, UserId, UserLimits,
};
use kv_types::id::{Epoch, ShardId};
use kv_types::keyspace::{Catalog, KeyspaceChange, Setting};
use kv_types::op::KEY_BYTES_MAX;
use kv_types::txn::{Age, TxnId};
use kv_types::wire::{ClientReply, ClientRequest, Refusal, TxnRequest};

use super::{close, until_stored};
use crate::engine::{Boot, Draw as _, FaultKind, ProcessId, Rng};
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload, crashing};
use crate::kv::cluster::replica::address_of;
use crate::kv::workloads::tasks::{self, Proof, Recorder, Store};
use crate::scenario::{Scenario, WorkloadKind};
use book::{Book, EVENTUAL, Secret};
use probes::Probe;

const CHECK: &str = "rights";
/// The probes after each change.
const PROBE_COUNT: u32 = 24;

/// An error ends the work with one user.
type Result<T = ()> = std::result::Result<T, CallError>;

/// The workload `tenants`.
#[derive(Debug)]
pub(in crate::kv::workloads) struct Tenants;

impl Workload for Tenants {
    fn kind(&self) -> WorkloadKind {
        crashing("tenants", 1)
    }

    fn has_users(&self) -> bool {
        true
    }

    fn client(
        &self,
        scenario: &Scenario,
        boot: Boot,
    ) -> Box<dyn crate::kv::clients::caller::Caller> {
        let (rng, share) = (Rng::fork(boot.seed, "operations", 0), Share::new(scenario, &boot));
        let own: Scenario = scenario.clone();
        tasks::client(scenario, &boot, |store| async move {
            close(&store).await;
            let keeps_meters: bool = own.faults.iter().all(|it| it.kind() == FaultKind::Loss);
            let mut tenant = Tenant {
                store,
                rng,
                book: Book::default(),
                keeps_meters,
                is_calm: own.faults.is_empty(),
                has_leavers: own.membership().is_some(),
                version: 0,
            };
            for life in 0.. {
                tenant.book = Book::new(format!("tenant{}.{life}", share.client));
                if let Some(Ok(())) = tenant.store.clone().until_crash(tenant.live()).await {
                    break;
                }
            }
            tenant.store.with(|process| process.caller = Some(Caller::Port(Login::ANONYMOUS, 0)));
            tasks::finish(&tenant.store, &own, share).await;
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(CHECK, &[Proof::Allowed, Proof::Denied])])
    }
}

struct Tenant {
    store: Store,
    rng: Rng,
    book: Book,
    /// True if no fault restarts a server or bends its clock.
    keeps_meters: bool,
    /// True if there is no fault at all, so that each call gets its answer.
    is_calm: bool,
    /// True if members leave. Until a node hears of its removal, it judges by the rights that it had.
    has_leavers: bool,
    /// The last version of the rights that all members had.
    version: u64,
}

/// Whether a result shows that the caller has passed the check of rights; none if it shows nothing.
pub(super) fn has_passed(result: &CallResult) -> Option<bool> {
    match result {
        Err(CallError::Refused(refusal)) if refusal.is_denial() => Some(false),
        Err(error) => error.kind().map(|_| true),
        Ok(_) => Some(true),
    }
}

impl Tenant {
    fn act_as(&self, caller: Caller) {
        self.store.with(|process| process.caller = Some(caller));
    }

    /// A port names its version of the rights, so that no older copy denies a grant. Members must not need that.
    fn act_for(&self, login: Login) {
        self.act_as(Caller::Port(login, if self.has_leavers { self.version } else { 0 }));
    }

    fn require(&self, holds: bool, mistake: impl FnOnce() -> String) {
        let mistake = (!holds).then(|| format!("{}; {:?}", mistake(), self.book));
        tasks::judge(&self.store, CHECK, None, mistake);
    }

    fn judge(&self, what: &impl std::fmt::Debug, may: bool, result: &CallResult) {
        let Some(has_passed) = has_passed(result) else {
            let is_excused: bool = !self.is_calm
                || matches!(result, Err(CallError::Refused(_) | CallError::Aborted(_)));
            return self.require(is_excused, || format!("{what:?} gets {result:?}"));
        };
        let caller: Option<Caller> = self.store.with(|process| process.caller);
        self.require(has_passed == may, || format!("{what:?} of {caller:?} gets {result:?}"));
        tasks::judge(
            &self.store,
            CHECK,
            Some(if may { Proof::Allowed } else { Proof::Denied }),
            None,
        );
    }

    /// Works with one user until the faults end.
    async fn live(&mut self) -> Result {
        self.act_as(Caller::Node);
        let settings: Vec<Setting> = vec![Setting::Replicas(Some(3))];
        self.store
            .call(Call::ChangeKeyspace(KeyspaceChange::Create(EVENTUAL.into(), settings)))
            .await?;
        self.renew_keyspace().await?;
        while self.store.next_operation(0, &mut self.rng).await {
            match self.rng.below(25) {
                0 => self.renew_keyspace().await?,
                1 if self.keeps_meters => self.exceed_limit().await?,
                2 => self.restore().await?,
                3 => self.refuse_nonsense().await?,
                4 => self.borrow_session().await,
                5 => self.replace_keyspace().await?,
                _ => self.change().await?,
            }
            self.act_as(Caller::Node);
            self.log_in(until_stored(&self.store).await);
            self.probe().await?;
            self.act_as(Caller::Node);
        }
        Ok(())
    }

    async fn renew_keyspace(&mut self) -> Result {
        let name: &String = &self.book.name;
        for change in
            [KeyspaceChange::Purge(name.clone()), KeyspaceChange::Create(name.clone(), Vec::new())]
        {
            self.store.call(Call::ChangeKeyspace(change)).await?;
        }
        self.book.on_keyspace_dropped();
        Ok(())
    }

    /// Unlike a purge, this keeps the grants.
    async fn replace_keyspace(&self) -> Result {
        let change = KeyspaceChange::Replace(self.book.name.clone(), Vec::new());
        self.store.call(Call::ChangeKeyspace(change)).await.map(drop)
    }

    /// Removes the user and one of its roles, and brings them back as from a backup.
    async fn restore(&mut self) -> Result {
        let role: u64 = self.rng.below(2);
        let (name, mut saved) =
            (&self.book.name, Access::clone(&until_stored(&self.store).await.access));
        saved.users.retain(|_, user| user.name == *name);
        saved.roles.retain(|role, _| role.starts_with(&format!("{name}-")));
        self.ask(AccessChange::RemoveUser(name.clone())).await?;
        self.ask(AccessChange::RemoveRole(format!("{name}-{role}"))).await?;
        self.ask(AccessChange::Adopt(saved.into())).await?;
        self.book.logins.iter_mut().for_each(|(_, secret)| *secret = None);
        Ok(())
    }

    async fn refuse_nonsense(&mut self) -> Result {
        let (user, role): (String, String) =
            (self.book.name.clone(), format!("{}-0", self.book.name));
        let limits = |requests: Option<u64>| UserLimits {
            requests,
            connections: Some(9),
            ..UserLimits::default()
        };
        for change in [
            AccessChange::AddUser(format!("{user}:"), Vec::new(), None),
            AccessChange::AddRole(String::new()),
            AccessChange::AddRole("r".repeat(65)),
            AccessChange::AddToken(user.clone(), "a token".into(), [1; 32]),
            AccessChange::SetLimits(user.clone(), limits(Some(0))),
            AccessChange::SetLimits(ANONYMOUS.into(), limits(None)),
            AccessChange::RemoveUser(ANONYMOUS.into()),
            AccessChange::RemoveRole(ANONYMOUS.into()),
            AccessChange::SetRight(role.clone(), Some(Right::Read), "missing".into(), "".into()),
            AccessChange::SetRight(
                role,
                Some(Right::Read),
                "*".into(),
                vec![0; KEY_BYTES_MAX + 1].into(),
            ),
            AccessChange::SetLimits(user.clone(), limits(None)),
        ] {
            let is_sound: bool = change == AccessChange::SetLimits(user.clone(), limits(None))
                && !self.book.secrets.is_empty();
            let answer: Answer = self.ask(change.clone()).await?;
            self.require(
                matches!(&answer, Answer::Done(done) if done.result.is_ok() == is_sound),
                || format!("{change} gets {answer:?}"),
            );
        }
        Ok(())
    }

    /// A user on a connection of its own may use its sessions, and not those of its neighbour.
    async fn borrow_session(&mut self) {
        let Some((login, Some(_))) = self.login().filter(|_| !self.has_leavers) else { return };
        let ask = async |login: Login, request: ClientRequest| {
            self.act_as(Caller::User(login));
            let number: u64 = tasks::send(&self.store, ProcessId::Server(0), request);
            self.act_as(Caller::Node);
            self.store.sleep(Duration::from_millis(100)).await;
            tasks::reply(&self.store, number)
        };
        for owner in [login, Login { user: UserId(login.user.0 ^ 1), credential: Login::NO_SECRET }]
        {
            let opened: Option<ClientReply> =
                ask(owner, ClientRequest::OpenSession { nonce: u64::MAX }).await;
            let Some(ClientReply::SessionOpened(session) | ClientReply::SessionWith(session, _)) =
                opened
            else {
                continue;
            };
            let (shard, epoch, txn) = (ShardId(1), Epoch(1), TxnId { session, number: 1 });
            let beat =
                kv_types::wire::TxnStep::new(shard, epoch, txn, Age(0), None, TxnRequest::Beat)
                    .into();
            let is_refused: bool = match ask(login, beat).await {
                Some(ClientReply::Refused(Refusal::SessionExpired)) => true,
                Some(ClientReply::Txn(_) | ClientReply::Refused(Refusal::NotLeader { .. })) => {
                    false
                }
                _ => continue,
            };
            self.require(is_refused == (owner != login && !self.book.is_admin()), || {
                format!("{login:?} is refused the session of {owner:?}: {is_refused}")
            });
        }
    }

    async fn ask(&self, change: AccessChange) -> CallResult {
        let change = KeyspaceChange::Access { change: change.into(), was_open: false };
        self.store.call(Call::ChangeKeyspace(change)).await
    }

    /// One of the user's last logins, which may have ended.
    fn login(&mut self) -> Option<(Login, Option<Secret>)> {
        let last = self.book.logins.iter().rev().take(4);
        last.clone().nth(self.rng.index(last.len().max(1))).cloned()
    }

    /// A change by a node, or by the user itself.
    async fn change(&mut self) -> Result {
        let change: AccessChange = self.book.draw(&mut self.rng);
        let mut may: bool = true;
        if let Some((login, secret)) = self.login().filter(|_| self.rng.chance(300_000)) {
            self.act_for(login);
            may = match (&change, secret) {
                (_, None) => false,
                (AccessChange::RemoveToken(..), _)
                | (
                    AccessChange::SetPassword(..) | AccessChange::AddToken(..),
                    Some(Secret::Certificate | Secret::Password),
                ) => true,
                _ => self.book.is_admin(),
            };
        }
        let result: CallResult = self.ask(change.clone()).await;
        self.judge(&change, may, &result);
        match result {
            Ok(Answer::Done(done)) => {
                let is_sound: bool = self.book.change(&change).is_some();
                self.require(is_sound == done.result.is_ok(), || format!("{change} gets {done:?}"));
            }
            Err(CallError::Refused(_)) => {}
            other => _ = other?,
        }
        Ok(())
    }

    /// Logs in with each secret that is new, as a port does.
    fn log_in(&mut self, view: AccessView) {
        self.version = view.access.version;
        for secret in self.book.secrets.clone() {
            let credential = |user: &User| match &secret {
                Secret::Certificate => Some(Login::NO_SECRET),
                Secret::Password => user.password.map(|(number, _)| number),
                Secret::Token(name) => user.tokens.get(name).map(|(number, _)| *number),
            };
            let login: Option<Login> = (view.access.named(&self.book.name))
                .and_then(|(user, entry)| Some(Login { user, credential: credential(entry)? }));
            self.require(login.is_some(), || format!("{secret:?} is unknown"));
            let new = login.map(|login| (login, Some(secret)));
            self.book.logins.extend(new.filter(|new| !self.book.logins.contains(new)));
        }
    }

    async fn probe(&mut self) -> Result {
        let catalog: Catalog = kv_task::catalog::keyspaces(&self.store).await?.catalog;
        for _ in 0..PROBE_COUNT {
            let Some((login, secret)) = self.login() else { break };
            self.act_as(Caller::Node);
            let Ok(at) = tasks::timestamp(&self.store).await else { continue };
            let (probe, may) = probes::draw(&self.book, login, (&catalog, at), &mut self.rng);
            self.act_for(login);
            let result: CallResult = match probe.clone() {
                Probe::Call(Call::Report { .. } | Call::Holdings(..)) if self.has_leavers => {
                    continue;
                }
                Probe::Call(call) => self.store.call(call).await,
                Probe::Txn(op) => self.transact(op).await,
            };
            self.judge(&probe, secret.is_some() && (may || self.book.is_admin()), &result);
        }
        let Some((login, secret)) = self.login() else { return Ok(()) };
        self.act_for(login);
        if let Ok(Answer::Access(view)) = self.store.call(Call::Access).await {
            self.judge_view(&view, secret.is_some());
        }
        Ok(())
    }

    async fn transact(&self, op: TxnOp) -> CallResult {
        let txn = self.store.begin(Age(self.store.now().as_nanos())).await?;
        match self.store.call(Call::Txn { txn, op }).await {
            Ok(_) => self.store.call(Call::Txn { txn, op: TxnOp::Commit }).await,
            error => error.inspect_err(|_| self.store.abandon(txn)),
        }
    }

    /// Only an administrator sees other users, or any hash.
    fn judge_view(&self, view: &AccessView, is_logged_in: bool) {
        let users = || view.access.users.values();
        let is_bare = |user: &User| {
            let hashes = user.password.iter().map(|(_, hash)| hash.digest);
            hashes.chain(user.tokens.values().map(|(_, digest)| *digest)).all(|it| it == [0; 32])
        };
        let is_cut: bool = users().len() == usize::from(is_logged_in) && users().all(is_bare);
        let is_named: bool = view.caller.as_ref() == is_logged_in.then_some(&self.book.name);
        let is_admin: bool = is_logged_in && self.book.is_admin();
        self.require(is_named && is_cut != is_admin, || format!("the user sees {view:?}"));
    }

    /// Under a limit a server takes one second's allowance at once, and then its rate.
    async fn exceed_limit(&mut self) -> Result {
        const RATE: u64 = 5;
        /// Less than the size of a status.
        const REPLY_BYTES: u64 = 40;
        let Some((login, Some(_))) = self.login() else { return Ok(()) };
        let limits: UserLimits = match self.rng.chance(500_000) {
            true => UserLimits { requests: Some(RATE), ..UserLimits::default() },
            false => UserLimits { bytes: Some(RATE * REPLY_BYTES), ..UserLimits::default() },
        };
        self.ask(AccessChange::SetLimits(self.book.name.clone(), limits)).await?;
        until_stored(&self.store).await;
        self.act_for(login);
        let (began, mut served, mut limited) = (self.store.now(), 0_u64, 0_u64);
        for _ in 0..6 * RATE {
            match self.store.call(Call::Status { address: address_of(ProcessId::Server(0)) }).await
            {
                Err(CallError::Refused(Refusal::Other { code: Refusal::LIMITED, .. })) => {
                    limited += 1
                }
                result => served += u64::from(result.is_ok()),
            }
        }
        let time: Duration = self.store.now().saturating_since(began);
        let is_kept: bool = served <= RATE * (time.as_millis() as u64 + 1_200) / 1_000;
        let is_starved: bool = served == 0 && limited > 0 && limits.requests.is_some();
        self.require(is_kept && !is_starved, || {
            format!("{served} calls in {time:?} under {limits:?}")
        });
        // A client that has used up its allowance must still find the nodes.
        for _ in 0..RATE {
            let found = self.store.call(Call::Map).await;
            let is_limited: bool = matches!(
                found,
                Err(CallError::Refused(Refusal::Other { code: Refusal::LIMITED, .. }))
            );
            self.require(!is_limited, || format!("the map is refused under {limits:?}"));
        }
        self.act_as(Caller::Node);
        self.ask(AccessChange::SetLimits(self.book.name.clone(), UserLimits::default()))
            .await
            .map(drop)
    }
}
