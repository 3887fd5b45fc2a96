//! Runs one operation, reads the whole keyspace, and checks both against the model.
//!
//! Two things happen without the tenant: values expire, and its short lease ends. So the model tries each time at which
//! the operation may have run, with the lease ending before it and after it. One of them must explain everything.

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Call, CallError};
use kv_task::{Store as _, StoreError as _, answer, catalog, join_all, mismatch, race};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::lease::LeaseId;
use kv_types::op::{Direction, Key, KeyRange, PageLimit, Row};
use kv_types::values::{HashOp, Head, Op, Output};

use super::connection::LOST_RESPONSE;
use super::feeds::Event;
use super::model::{Content, Context, Draft, Entry, Fields, Outcome, State};
use super::permissions::Actor;
use super::{
    NAME, PAUSE, Proof, Result, Stop, Tenant, ensure_eq, is_denial, may_be_outdated, tasks,
};
use crate::engine::Rng;

/// The libraries retry aborted transactions for twice as long.
const RETRY_TIME_MIN: Duration = Duration::from_secs(5);

/// The results of an operation as text, and the timestamp at which it took effect if it tells that.
#[derive(Debug, Default)]
pub(super) struct Response {
    pub(super) results: Vec<String>,
    pub(super) at: Option<Timestamp>,
}

pub(super) fn text(result: impl std::fmt::Debug) -> Vec<String> {
    vec![format!("{result:?}")]
}

/// The first difference between two states, in which versions count unless garbage collection can change them.
pub(super) fn difference(found: &State, expected: &State) -> Option<String> {
    let agrees = |key: &&Bytes| match (found.keys.get(*key), expected.keys.get(*key)) {
        (Some(found), Some(expected)) => {
            (&found.content, found.expires) == (&expected.content, expected.expires)
                && (found.version == expected.version || expected.has_expiring_fields)
        }
        _ => false,
    };
    let Some(key) = found.keys.keys().chain(expected.keys.keys()).find(|key| !agrees(key)) else {
        let (found, expected) = (&found.leases, &expected.leases);
        return (found != expected).then(|| format!("the leases are {found:?}, not {expected:?}"));
    };
    Some(match (found.keys.get(key), expected.keys.get(key)) {
        (Some(found), Some(expected)) if found.content != expected.content => {
            format!("{key:?} holds {:?}, not {:?}", found.content, expected.content)
        }
        (Some(found), Some(expected)) if found.expires != expected.expires => {
            format!("the expiry of {key:?} is {:?}, not {:?}", found.expires, expected.expires)
        }
        (Some(found), Some(expected)) => {
            format!("the version of {key:?} is {}, not {}", found.version, expected.version)
        }
        (Some(found), None) => format!("{key:?} should not exist, but is {found:?}"),
        (None, expected) => format!("{key:?} is missing, but should be {expected:?}"),
    })
}

impl Tenant {
    /// Runs `call`, of which `model` predicts the results and the effect. Returns whether it succeeded.
    pub(super) async fn step(
        &mut self,
        (actor, label): (&Actor, String),
        call: impl Future<Output = Result<Response>>,
        model: impl Fn(&mut Draft<'_>) -> Outcome<Vec<String>>,
    ) -> Result<bool> {
        let mut follower = self.follower.take();
        let work = async {
            let (began, sent_at) = (catalog::timestamp(&self.admin).await?, self.admin.now());
            let response: Result<Response, CallError> = match call.await {
                Ok(response) => Ok(response),
                Err(Stop::Failed(error)) if !self.is_inconclusive(&error) => Err(error),
                Err(Stop::Violation(mistake)) => {
                    Err(Stop::Violation(format!("{label}: {mistake}")))?
                }
                Err(stop) => Err(stop)?,
            };
            let duration: Duration = self.admin.now().saturating_since(sent_at);
            Ok((began, response, duration, self.observe_now().await?))
        };
        let (began, response, duration, mut observed) = match &mut follower {
            Some(follower) => race(work, async { Err(follower.run().await) }).await?,
            None => work.await?,
        };
        let (definitions, may_lag) = (&self.definitions, self.has_faults);
        let context = Context { definitions, actor, began, observed: &observed, may_lag };
        let explanation = self.explain(&context, (&response, duration), model);
        let (expected, events) = explanation.map_err(|stop| match stop {
            Stop::Violation(mistake) => Stop::Violation(format!(
                "in keyspace {}, {mistake}, after {label} by {actor} returned {response:?}",
                self.name
            )),
            stop => stop,
        })?;
        for (key, entry) in &mut observed.keys {
            (entry.lease, entry.is_sticky) =
                (expected.keys[key].lease, expected.keys[key].is_sticky);
            if entry.version > began {
                tasks::note(&self.admin.store, tasks::Event::Written(self.key(key)));
            }
        }
        for lease in self.leases.iter().filter(|lease| !observed.leases.contains(&lease.id)) {
            let is_early: bool = tasks::true_time(&self.admin.store) < lease.safe_until;
            ensure_eq(&format!("lease {} has expired before its TTL", lease.id), is_early, false)?;
        }
        follower
            .iter_mut()
            .for_each(|follower| follower.expect(began..observed.at, events.clone()));
        (self.state, self.follower) = (observed, follower);
        tasks::judge(&self.admin.store, NAME, Some(Proof::OwnCommit), None);
        Ok(response.is_ok())
    }

    /// Returns true if the request may yet take effect, or was judged by an outdated catalog.
    fn is_inconclusive(&self, error: &CallError) -> bool {
        (matches!(error, CallError::UnknownOutcome { .. }) && *error != LOST_RESPONSE)
            || (self.has_faults && may_be_outdated(error))
    }

    /// The state that explains a step, and each list of feed events that would; none if the events are not known.
    fn explain(
        &self,
        context: &Context<'_>,
        (response, duration): (&Result<Response, CallError>, Duration),
        model: impl Fn(&mut Draft<'_>) -> Outcome<Vec<String>>,
    ) -> Result<(State, Option<Vec<Vec<Event>>>)> {
        let Context { began, observed, .. } = *context;
        let short: LeaseId = self.leases[0].id;
        let has_ended: bool =
            self.state.leases.contains(&short) && !observed.leases.contains(&short);
        let version: Option<Timestamp> = response.as_ref().ok().and_then(|response| response.at);
        let times: Vec<Timestamp> = match version {
            Some(at) if began < at && at <= observed.at => vec![at],
            Some(_) => return Err(Stop::Violation("its timestamp is outside of the call".into())),
            None => [vec![began], self.state.advanced(began).expiries(observed.at)].concat(),
        };
        // A transaction that commits nothing may have read on both sides of an expiry.
        let may_be_torn: bool = version.is_none() && (times.len() > 1 || has_ended);
        // A key that expires around the end of its lease gets either event.
        let mut has_exact_events: bool =
            self.state.leases == observed.leases || self.state.expiries(observed.at).is_empty();
        let (mut matches, mut mistake, mut is_ambiguous) = (Vec::new(), None::<String>, false);
        let orders: &[bool] = if has_ended { &[false, true] } else { &[false] };
        for (at, ends_first) in times.iter().flat_map(|at| orders.iter().map(|first| (*at, *first)))
        {
            let mut draft = Draft::new(context, self.state.advanced(at));
            if ends_first {
                draft.end_lease(short);
            }
            let mut unchanged: Draft<'_> = draft.clone();
            let result =
                model(&mut draft).and_then(|results| draft.commit(version).map(|()| results));
            let is_allowed: bool = !draft.must_be_denied;
            let (is_right, is_applied): (bool, bool) = match response {
                Ok(response) => (is_allowed && result.as_ref() == Ok(&response.results), true),
                Err(error) if *error == LOST_RESPONSE => (is_allowed, result.is_ok()),
                Err(error) if is_denial(error) => (draft.may_be_denied, false),
                Err(CallError::Aborted(_)) => {
                    // A wait for a lock can use up the time of a single call.
                    (!draft.retries_aborts || duration >= RETRY_TIME_MIN, false)
                }
                Err(error) => {
                    let is_expected = |kind| is_allowed && result == Err(kind);
                    (
                        error
                            .kind()
                            .is_none_or(|kind| is_expected(kind) || draft.excuses.contains(&kind)),
                        false,
                    )
                }
            };
            is_ambiguous |= draft.is_ambiguous;
            if !is_right {
                let denial: &str = if is_allowed { "" } else { "a denial instead of " };
                mistake.get_or_insert_with(|| format!("the model expects {denial}{result:?}"));
            }
            let candidates = [
                (is_right && is_applied).then_some(&mut draft),
                (is_right && !is_applied || may_be_torn).then_some(&mut unchanged),
            ];
            for draft in candidates.into_iter().flatten() {
                if has_ended {
                    draft.end_lease(short);
                }
                let expected: State = draft.state.advanced(observed.at);
                match difference(observed, &expected) {
                    Some(difference) => _ = mistake.get_or_insert(difference),
                    None => {
                        has_exact_events &= !draft.has_guessed;
                        matches.push((expected, draft.events.clone()));
                    }
                }
            }
        }
        let (states, events): (Vec<State>, Vec<Vec<Event>>) = matches.into_iter().unzip();
        match states.into_iter().next() {
            Some(state) => Ok((state, (has_exact_events && !is_ambiguous).then_some(events))),
            None if is_ambiguous => Err(Stop::Undecidable),
            None => Err(Stop::Violation(mistake.unwrap_or_default())),
        }
    }

    /// Checks that nothing has changed during an administrative operation, except for these ended leases.
    pub(super) async fn check_unchanged(&mut self, label: &str, ended: &[LeaseId]) -> Result {
        let model = |draft: &mut Draft<'_>| {
            ended.iter().for_each(|id| _ = draft.end_lease(*id));
            Ok(Vec::new())
        };
        let actor: Actor = self.administrator();
        self.step((&actor, label.into()), async { Ok(Response::default()) }, model).await.map(drop)
    }

    /// Keeps writing until `work` is done. A write is never cancelled, because its outcome would be unknown.
    pub(super) async fn write_during<T>(
        &mut self,
        rng: &mut Rng,
        work: impl Future<Output = T>,
    ) -> Result<T> {
        let output: Mutex<Option<T>> = Mutex::new(None);
        let background = async {
            let done: T = work.await;
            *output.lock().expect("no panic") = Some(done);
            std::future::pending().await
        };
        let writes = async {
            loop {
                self.write(rng).await?;
                if let Some(done) = output.lock().expect("no panic").take() {
                    return Ok(done);
                }
                self.admin.sleep(PAUSE / 2).await;
            }
        };
        race(background, writes).await
    }

    pub(super) async fn observe_now(&self) -> Result<State> {
        loop {
            match self.observe(catalog::timestamp(&self.admin).await?).await {
                // An outage can outlast the retention period of `kv.system`.
                Err(Stop::Failed(error)) if error.kind().is_none() => {}
                Err(Stop::Undecidable) => {}
                result => return result,
            }
            self.admin.sleep(PAUSE).await;
        }
    }

    /// Reads all keys and the tenant's leases with plain reads. Which key has which lease is known only to the model.
    pub(super) async fn observe(&self, at: Timestamp) -> Result<State> {
        let mut state = State { at, ..State::default() };
        let rows: Vec<Row> = self.list(self.keyspace, at).await?;
        for entry in join_all(rows.into_iter().map(|row| self.read_entry(row, at)).collect()).await
        {
            state.keys.extend([entry?]);
        }
        for id in
            self.leases.iter().map(|lease| lease.id).filter(|id| self.state.leases.contains(id))
        {
            let range: KeyRange = KeyRange::prefix(id.key()).within(self.lease_service.system);
            for row in answer::page(self.admin.call(Call::ScanTagged(range, at)).await?).rows {
                if row.key.bytes == id.key() {
                    state.leases.insert(id);
                } else if self.has_faults {
                    // A deposed leader has reported the keyspace as dropped, so the reaper deletes the keys later.
                    return Err(Stop::Undecidable);
                }
            }
        }
        Ok(state)
    }

    pub(super) async fn list(&self, keyspace: KeyspaceId, at: Timestamp) -> Result<Vec<Row>> {
        let (mut rows, mut rest) = (Vec::new(), Some(KeyRange::from(..).within(keyspace)));
        while let Some(range) = rest {
            let (limit, direction) = (PageLimit::MAX, Direction::Forward);
            let list = Call::ListAt {
                range: range.clone(),
                at,
                limit,
                string_bytes_max: u32::MAX,
                direction,
            };
            let page = answer::page(self.admin.call(list).await?);
            rows.extend(page.rows);
            rest = page.next.map(|start| KeyRange { start, ..range });
        }
        Ok(rows)
    }

    async fn read_entry(&self, Row { key, found }: Row, at: Timestamp) -> Result<(Bytes, Entry)> {
        let head: Head = Head::from_value(&found.value).map_err(CallError::from)?;
        let mut fields = Fields::new();
        if head.string.is_none() {
            let all = HashOp::Fields(Bytes::new(), 100);
            let Output::Fields(pairs, _) = self.read_hash(&key, all, at).await? else { mismatch() };
            for (name, value) in pairs {
                let mut expires: Option<u64> = None;
                if head.has_expiring_fields
                    && let Output::Int(left @ 0..) =
                        self.read_hash(&key, HashOp::Ttl(name.clone()), at).await?
                {
                    expires = Some(at.millis() + left.unsigned_abs());
                }
                fields.insert(name, (value, expires));
            }
        }
        let mut entry = Entry::new(head.string.map_or(Content::Hash(fields), Content::String));
        (entry.expires, entry.version) = (head.expires, found.version);
        entry.has_expiring_fields = head.has_expiring_fields;
        Ok((key.bytes, entry))
    }

    async fn read_hash(&self, key: &Key, op: HashOp, at: Timestamp) -> Result<Output, CallError> {
        let read = Call::Run { key: key.clone(), op: Op::Hash(op).into(), at: Some(at) };
        Ok(answer::done(self.admin.call(read).await?).result?)
    }
}
