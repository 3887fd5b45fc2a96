//! The `Lock` and `Election` services.
//!
//! Each contender creates the key `NAME/LEASE`, and the one with the lowest create revision holds the lock. Many
//! clients run this recipe themselves, so the store's own locks would not exclude them.

use std::time::Duration;

use bytes::Bytes;
use kv_task::{Store, race};
use kv_types::access::Right;
use kv_types::planted;

use crate::hub::{Hub, Until};
use crate::messages::{
    CampaignRequest, CampaignResponse, Compare, DeleteRangeRequest, Event, HeaderResponse,
    KeyValue, LeaderKey, LeaderRequest, LeaderResponse, LeaseGrantRequest, ProclaimRequest,
    PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
    compare_target, event_type, sort_order, sort_target,
};
use crate::mutants::Mutant;
use crate::session::Session;
use crate::span::Span;
use crate::status::{Code, Result, Status};

/// The TTL in seconds of the lease that a contender gets if it names none.
const DEFAULT_TTL: i64 = 60;
/// The pause of a waiting contender after an error.
const OUTAGE_PAUSE: Duration = Duration::from_millis(500);

fn contenders(name: &[u8]) -> Span {
    Span { key: [name, b"/"].concat().into(), end: [name, b"0"].concat().into() }
}

/// A request for the first contender in the given order of creation.
fn by_creation(name: &[u8], sort_order: i32) -> RangeRequest {
    let Span { key, end } = contenders(name);
    RangeRequest {
        key,
        range_end: end,
        limit: 1,
        sort_order,
        sort_target: sort_target::CREATE,
        ..RangeRequest::default()
    }
}

/// A transaction that runs an operation if the key still has its create revision.
fn if_unchanged(leader: &LeaderKey, op: RequestOp) -> TxnRequest {
    let (key, create_revision): (Bytes, i64) = (leader.key.clone(), leader.rev);
    let compare =
        Compare { key, target: compare_target::CREATE, create_revision, ..Compare::default() };
    TxnRequest { compare: vec![compare], success: vec![op], failure: Vec::new() }
}

fn position_of(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

fn required(leader: Option<LeaderKey>) -> Result<LeaderKey> {
    leader.ok_or_else(|| Status::new(Code::UNKNOWN, "\"leader\" field must be provided"))
}

impl<S: Store + 'static> Session<S> {
    /// `Election.Campaign`, and `Lock.Lock` with an empty value.
    ///
    /// `interrupted` ends the wait, and an outage does not. After [`Status::CANCELLED`] the contender leaves the queue.
    /// After any other error it keeps its place, because its client may already be retrying at another node.
    pub async fn campaign(
        &self,
        hub: &Hub<S>,
        CampaignRequest { name, mut lease, value }: CampaignRequest,
        interrupted: impl Future<Output = Status>,
    ) -> Result<CampaignResponse> {
        self.authorize(Right::Write, &contenders(&name))?;
        if lease == 0 {
            lease = self.lease_grant(LeaseGrantRequest { ttl: DEFAULT_TTL, id: 0 }).await?.id;
        }
        let sign: &str = if lease < 0 { "-" } else { "" };
        let key: Bytes =
            [&name[..], format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into();
        let get: RequestOp = RangeRequest { key: key.clone(), ..RangeRequest::default() }.into();
        let is_repeated = Compare {
            key: key.clone(),
            target: compare_target::VALUE,
            value: value.clone(),
            ..Compare::default()
        };
        let put: RequestOp =
            PutRequest { key: key.clone(), value, lease, ..PutRequest::default() }.into();
        let mut entered: TxnResponse = self
            .txn(TxnRequest {
                compare: vec![is_repeated],
                success: vec![get.clone()],
                failure: vec![put, get],
            })
            .await?;
        let rev: i64 = entered
            .responses
            .pop()
            .and_then(|it| it.response_range?.kvs.pop())
            .unwrap_or_default()
            .create_revision;
        let is_new: bool = !entered.succeeded && rev == entered.header.unwrap_or_default().revision;
        let leader = LeaderKey { name, key, rev, lease };
        let header =
            race(self.await_turn_patiently(hub, &leader), async { Err(interrupted.await) }).await;
        // An earlier call with the same lease may hold the lock. If the delete fails, the key ends with its lease.
        if header == Err(Status::CANCELLED) && is_new {
            _ = self
                .resign(ProclaimRequest { leader: Some(leader.clone()), value: Bytes::new() })
                .await;
        }
        Ok(CampaignResponse { header: header?, leader: Some(leader) })
    }

    async fn await_turn_patiently(
        &self,
        hub: &Hub<S>,
        own: &LeaderKey,
    ) -> Result<Option<ResponseHeader>> {
        loop {
            match self.await_turn(hub, own).await {
                Err(status) if status.is_temporary() || status == Status::COMPACTED => {
                    self.store.sleep(OUTAGE_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    async fn await_turn(&self, hub: &Hub<S>, own: &LeaderKey) -> Result<Option<ResponseHeader>> {
        loop {
            let earlier = RangeRequest {
                max_create_revision: own.rev - 1,
                ..by_creation(&own.name, sort_order::DESCEND)
            };
            let TxnResponse { header, mut responses, .. } =
                self.fork().txn(if_unchanged(own, earlier.into())).await?;
            let mut earlier: RangeResponse =
                responses.pop().and_then(|it| it.response_range).ok_or(Status::SESSION_EXPIRED)?;
            let Some(previous) = earlier.kvs.pop() else { return Ok(header) };
            let mut position: i64 = position_of(header.as_ref());
            let is_relevant = |event: &Event| {
                event.kind == event_type::DELETE
                    && event.kv.iter().any(|kv| kv.key == previous.key || kv.key == own.key)
            };
            while !next_events(hub, &contenders(&own.name), &mut position)
                .await?
                .iter()
                .any(is_relevant)
            {}
            kv_types::mark!(EtcdContenderGone);
            planted!(Mutant::EtcdLockSkipsHolder, return Ok(self.etcd.header(position)));
        }
    }

    /// `Election.Proclaim`.
    pub async fn proclaim(
        &self,
        ProclaimRequest { leader, value }: ProclaimRequest,
    ) -> Result<HeaderResponse> {
        let leader: LeaderKey = required(leader)?;
        let put = PutRequest {
            key: leader.key.clone(),
            value,
            lease: leader.lease,
            ..PutRequest::default()
        };
        let TxnResponse { header, succeeded, .. } =
            self.txn(if_unchanged(&leader, put.into())).await?;
        if succeeded { Ok(HeaderResponse { header }) } else { Err(Status::NOT_ELECTED) }
    }

    /// `Election.Resign`, whose request has no value.
    pub async fn resign(&self, request: ProclaimRequest) -> Result<HeaderResponse> {
        let leader: LeaderKey = required(request.leader)?;
        let delete =
            DeleteRangeRequest { key: leader.key.clone(), ..DeleteRangeRequest::default() };
        Ok(HeaderResponse { header: self.txn(if_unchanged(&leader, delete.into())).await?.header })
    }

    /// `Election.Leader`.
    pub async fn leader(&self, LeaderRequest { name }: LeaderRequest) -> Result<LeaderResponse> {
        let RangeResponse { header, mut kvs, .. } =
            self.range(by_creation(&name, sort_order::ASCEND)).await?;
        Ok(LeaderResponse { header, kv: Some(kvs.pop().ok_or(Status::NOBODY_ELECTED)?) })
    }

    /// The message of `Election.Observe` that follows `last`, which is empty at first.
    pub async fn observe(
        &self,
        hub: &Hub<S>,
        name: &[u8],
        last: &LeaderResponse,
    ) -> Result<LeaderResponse> {
        let (mut position, span): (i64, Span) =
            (position_of(last.header.as_ref()), contenders(name));
        loop {
            // Looking at each revision in turn shows every proclamation, however quickly they follow each other.
            let mut revision: i64 = 0;
            if position > 0 {
                revision = next_events(hub, &span, &mut position)
                    .await?
                    .swap_remove(0)
                    .kv
                    .unwrap_or_default()
                    .mod_revision;
            }
            let mut found = self
                .fork()
                .range(RangeRequest { revision, ..by_creation(name, sort_order::ASCEND) })
                .await?;
            position = if revision > 0 { revision } else { position_of(found.header.as_ref()) };
            let kv: Option<KeyValue> = found.kvs.pop();
            if kv.is_some() && kv != last.kv {
                return Ok(LeaderResponse { header: self.etcd.header(position), kv });
            }
        }
    }
}

/// Waits for at least one event.
async fn next_events<S: Store + 'static>(
    hub: &Hub<S>,
    span: &Span,
    position: &mut i64,
) -> Result<Vec<Event>> {
    let subscription = hub.subscribe();
    subscription.add(0, span.clone());
    let mut is_behind: bool = true;
    loop {
        subscription.wait(if is_behind { Until::Now } else { Until::Woken }).await?;
        let (mark, woken) = subscription.take();
        if let Some(after) = woken.get(&0).filter(|_| !is_behind) {
            *position = (*position).max(*after);
        }
        if *position < mark {
            let events: Vec<Event> = hub.read(span, position, mark, false).await?;
            if !events.is_empty() {
                return Ok(events);
            }
        }
        is_behind = *position < mark;
    }
}
