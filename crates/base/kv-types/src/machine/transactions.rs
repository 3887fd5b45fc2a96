//! Unfinished transactions of a shard: prepared and not finished, or committed and not yet applied
//! by all participants.
//!
//! They are part of the replicated state. A node also keeps a copy for each of its replicas
//! ([`Transactions::note`]), because a leader must hold the locks of prepared transactions, and
//! tell participants about committed ones.
//!
//! # Steps
//!
//! - `Prepare` and `Decide` run once for each request, like writes; the session table ensures this.
//!   If the request id was used for another purpose or another transaction, the step counts as
//!   superseded.
//! - `Finish` and `Forget` name the transaction, and a second one changes nothing. A copy of the
//!   `Prepare` that comes later is recognised by its request, and prepares nothing again.
//!
//! # The fence
//!
//! A participant that has waited for long asks the anchor to decide to abort; this request is
//! called a *fence*. The answer is right for every participant that is still prepared, even if the
//! anchor's session table has forgotten the request:
//!
//! 1. If the transaction was committed, the anchor keeps it in `decided` until every participant
//!    has applied the decision. So a participant that is still prepared finds it there.
//! 2. Otherwise the session table may have the decision under the request.
//! 3. If it has none, the abort is recorded under the request, and a later commit finds it.
//! 4. If the request was given up or its session is forgotten, then by 1 either the transaction was
//!    not committed or no participant is still prepared. A later commit is refused, too, because
//!    the table never forgets that a request was given up or a session forgotten.
//!
//! So a participant may treat every answer to a fence as the outcome, but a client may not: if the
//! request was given up or forgotten, the transaction may have been committed.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::sessions::{Remembered, Seen};
use super::writer::{Source, Writer};
use super::{Machine, ReadView, WriteBatch};
use crate::id::{RequestId, ShardId, Timestamp};
use crate::storage::outcome::Outcome;
use crate::txn::{Decided, Decision, Part, Prepared, TxnId, TxnOutcome, TxnWrite};

/// The unfinished transactions of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transactions {
    /// Transactions that have prepared here.
    pub prepared: BTreeMap<TxnId, Prepared>,
    /// Transactions that were committed here.
    pub decided: BTreeMap<TxnId, Decided>,
}

impl Transactions {
    /// Follows the outcome of an entry.
    pub fn note(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Prepared { txn, prepared: Some(prepared), .. } => {
                self.prepared.insert(*txn, (**prepared).clone());
            }
            Outcome::Decided {
                txn,
                outcome: TxnOutcome::Committed { commit_ts },
                participants,
            } if !participants.is_empty() => {
                let (commit_ts, participants) = (*commit_ts, participants.clone());
                self.decided.insert(*txn, Decided { commit_ts, participants });
            }
            Outcome::Finished { txn } => {
                self.prepared.remove(txn);
            }
            Outcome::Forgotten { txns } => txns.iter().for_each(|txn| {
                self.decided.remove(txn);
            }),
            Outcome::Prepared { .. }
            | Outcome::Decided { .. }
            | Outcome::None
            | Outcome::Written(_)
            | Outcome::SessionExpired
            | Outcome::Superseded
            | Outcome::SessionOpened(_)
            | Outcome::MapChanged(_)
            | Outcome::MemberAdded { .. }
            | Outcome::MetaRefused(_)
            | Outcome::BoundRaised { .. }
            | Outcome::WatermarkRaised { .. }
            | Outcome::LevelRaised { .. }
            | Outcome::Local(_) => {}
        }
    }
}

impl Machine {
    /// Prepares a part of a transaction, if the request is new.
    pub(super) fn prepare(
        &mut self,
        request: RequestId,
        txn: TxnId,
        anchor: ShardId,
        part: Part,
        floor: Timestamp,
    ) -> Outcome {
        match self.sessions.look_up(&request) {
            Seen::Before(Remembered::Prepared { txn: of, min_commit }) if of == txn => {
                return Outcome::Prepared { txn, min_commit, prepared: None };
            }
            Seen::Before(_) | Seen::Superseded => return Outcome::Superseded,
            Seen::Expired => return Outcome::SessionExpired,
            Seen::Never if self.transactions.prepared.contains_key(&txn) => {
                return Outcome::Superseded;
            }
            Seen::Never => {}
        }
        let min_commit = self.newest.after(1).max(floor);
        self.sessions.record(&request, Remembered::Prepared { txn, min_commit });
        let prepared = Prepared { request, anchor, part, min_commit };
        Outcome::Prepared { txn, min_commit, prepared: Some(Box::new(prepared)) }
    }

    /// Decides a transaction, or returns the earlier decision.
    pub(super) fn decide<V: ReadView>(
        &mut self,
        view: &V,
        request: &RequestId,
        txn: TxnId,
        decision: Decision,
    ) -> Result<(WriteBatch, Outcome), V::Error> {
        // This comes before the session table, which may have forgotten the request.
        if let Some(outcome) = self.decided_before(txn) {
            return Ok((WriteBatch::default(), decided(txn, outcome)));
        }
        let (commit_ts, writes, participants) = match decision {
            Decision::Abort => return Ok((WriteBatch::default(), self.fence(request, txn))),
            Decision::Commit { commit_ts, writes, participants } => {
                (commit_ts, writes, participants)
            }
        };
        let known = match self.sessions.look_up(request) {
            Seen::Before(Remembered::Decided { txn: of, outcome }) if of == txn => {
                Some(decided(txn, outcome))
            }
            Seen::Before(_) | Seen::Superseded => Some(Outcome::Superseded),
            Seen::Expired => Some(Outcome::SessionExpired),
            Seen::Never => None,
        };
        if let Some(known) = known {
            return Ok((WriteBatch::default(), known));
        }
        assert!(commit_ts > self.newest, "a decision comes in the order of its timestamp");
        let batch = self.write_at(view, commit_ts, writes)?;
        let outcome = TxnOutcome::Committed { commit_ts };
        self.sessions.record(request, Remembered::Decided { txn, outcome });
        Ok((batch, Outcome::Decided { txn, outcome, participants }))
    }

    /// The outcome of a committed transaction whose participants may not know it yet.
    fn decided_before(&self, txn: TxnId) -> Option<TxnOutcome> {
        let commit_ts = self.transactions.decided.get(&txn)?.commit_ts;
        Some(TxnOutcome::Committed { commit_ts })
    }

    /// Aborts a transaction that is not in `decided`, unless it was decided under the request.
    fn fence(&mut self, request: &RequestId, txn: TxnId) -> Outcome {
        match self.sessions.look_up(request) {
            Seen::Before(Remembered::Decided { txn: of, outcome }) if of == txn => {
                decided(txn, outcome)
            }
            Seen::Never => {
                let outcome = TxnOutcome::Aborted;
                self.sessions.record(request, Remembered::Decided { txn, outcome });
                decided(txn, outcome)
            }
            // No commit can follow under this request, and every participant knows of one that came
            // before. So a participant may treat this as an abort. A client may not.
            Seen::Before(_) | Seen::Superseded => Outcome::Superseded,
            Seen::Expired => Outcome::SessionExpired,
        }
    }

    /// Ends a transaction that has prepared here.
    pub(super) fn finish<V: ReadView>(
        &mut self,
        view: &V,
        txn: TxnId,
        outcome: TxnOutcome,
    ) -> Result<(WriteBatch, Outcome), V::Error> {
        let mut batch = WriteBatch::default();
        if let (Some(prepared), TxnOutcome::Committed { commit_ts }) =
            (self.transactions.prepared.remove(&txn), outcome)
        {
            // An earlier timestamp means that a faulty client had the anchor decide before this
            // shard had prepared. The transaction is then not applied here.
            if commit_ts >= prepared.min_commit {
                batch = self.write_at(view, commit_ts, prepared.part.writes)?;
            }
        }
        Ok((batch, Outcome::Finished { txn }))
    }

    fn write_at<V: ReadView>(
        &mut self,
        view: &V,
        commit_ts: Timestamp,
        writes: Vec<TxnWrite>,
    ) -> Result<WriteBatch, V::Error> {
        self.note_gap(commit_ts);
        self.newest = self.newest.max(commit_ts);
        // A client may send several writes of one key. The last one counts, because a key has one
        // value at one timestamp.
        let has_scripts = self.level.runs_scripts();
        let key = |write: &TxnWrite| if has_scripts { write.target() } else { write.key.clone() };
        let writes: BTreeMap<_, _> = writes.into_iter().map(|write| (key(&write), write)).collect();
        let mut writer =
            Writer::new(view, (&mut self.ledger, self.level), commit_ts, Source::Transaction);
        writes.into_iter().try_for_each(|(key, write)| writer.commit(key, write))?;
        writer.finish()
    }
}

/// The outcome of an earlier decision, or of one that no participant must be told.
fn decided(txn: TxnId, outcome: TxnOutcome) -> Outcome {
    Outcome::Decided { txn, outcome, participants: Vec::new() }
}
