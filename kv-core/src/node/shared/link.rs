//! The knowledge of one node about another.
//!
//! Liveness and leadership are confirmed per pair of nodes. A node sends each peer the list of its
//! leaderships, and later asks the peer to confirm that list ([`PeerMessage::Confirm`]). The answer
//! names the version of the list and the *exceptions*, the shards that the peer does not confirm.
//! So one small message confirms any number of shards.
//!
//! An answer confirms a shard only if
//!
//! - it answers this process (`boot`), because rounds and versions start again after a restart;
//! - it names the current version of the list, which has the shard in this term;
//! - the shard is no exception: the peer knew no newer term when it answered.
//!
//! Neither side looks at every shard for every message. Each notes the time of the last message
//! once for the whole list, and computes from it the last contact of a single shard when that is
//! needed ([`silence`](crate::node::contact::silence)). The peer also knows which shards are *settled*: there it
//! follows the asking node in the listed term, and has heard an append of that term. Only the other
//! shards can be exceptions, so the peer checks only those.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use kv_types::id::{Address, Incarnation, Round, ShardId, Term};
use kv_types::storage::StateHash;
use kv_types::time::Instant;
use kv_types::wire::{Lead, PeerMessage};

use super::echo::Echo;
use super::failures::Failures;
use crate::tables::{ShardSet, ShardTerms, SortedMap};

/// The knowledge of this node about one peer.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) incarnation: Incarnation,
    /// The peer's address according to gossip; none if gossip has not named one.
    pub(crate) address: Option<Address>,
    /// True if the peer last reported a full disk.
    pub(crate) is_full: bool,
    /// True if the peer last reported that it should get no leadership.
    pub(crate) is_unfit: bool,
    /// The time at which the last frame of the peer arrived; none since the process started.
    pub(crate) heard_at: Option<Instant>,
    pub(crate) echo: Echo,
    pub(crate) failures: Failures,
    /// The shards that this node leads and of which the peer is a member, in order.
    leads: Vec<Lead>,
    /// The same by shard.
    terms: ShardTerms,
    /// The version of `leads`.
    version: u64,
    /// True if the peer is known to hold that version.
    is_acknowledged: bool,
    /// The highest round that the peer confirmed for that version.
    confirmed: Round,
    /// The exceptions in that confirmation.
    excepted: BTreeSet<ShardId>,
    /// The time of the peer's last answer about that version; none since it changed.
    answered_at: Option<Instant>,
    /// Notices that the peer has stopped answering, about any version.
    pub(crate) answers: Watch,
    /// The leaderships of the peer as it last listed them.
    theirs: Option<TheirLeads>,
    /// Notices that the peer has stopped asking for confirmations of its list.
    pub(crate) signs: Watch,
    /// State hashes of replicas that follow the peer, to be sent with the next confirmation.
    pub(crate) untold: SortedMap<ShardId, StateHash>,
    /// The last time that the peer said that it was started with a zone.
    pub(crate) zone_reported_at: Option<Instant>,
}

/// Notices silence. Moving the timer at every sign of life would cost too much. So when the timer
/// fires, it is set again, counted from the last sign, unless that is too old.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    last: Instant,
    /// The time of the next check; none while there is silence.
    pub(crate) due: Option<Instant>,
}

impl Watch {
    /// Notes a sign of life.
    pub(crate) fn on_sign(&mut self, now: Instant, patience: Duration) {
        self.last = now;
        self.due.get_or_insert(now + patience);
    }

    /// Checks for silence, if that is due. Returns whether silence has just begun.
    pub(crate) fn has_fallen_silent(&mut self, now: Instant, patience: Duration) -> bool {
        if self.due.is_none_or(|due| now < due) {
            return false;
        }
        let due = self.last + patience;
        self.due = (due > now).then_some(due);
        self.due.is_none()
    }

    fn is_silent(&self) -> bool {
        self.due.is_none()
    }
}

#[derive(Debug)]
struct TheirLeads {
    boot: u64,
    version: u64,
    leads: ShardTerms,
    /// Shards of the list that may be exceptions. Every other shard has a replica here that follows
    /// the peer in the listed term and has heard an append of that term.
    unsettled: BTreeSet<ShardId>,
    /// The time at which the peer last asked for a confirmation of this list.
    confirmed_at: Instant,
}

/// The difference between the exceptions of two answers.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Exceptions {
    /// Shards that are exceptions only in the new answer.
    pub(crate) begun: Vec<ShardId>,
    /// Shards that are exceptions only in the earlier answer.
    pub(crate) ended: Vec<ShardId>,
    /// The time of the earlier answer.
    pub(crate) confirmed_until: Option<Instant>,
}

fn terms_of(leads: &[Lead]) -> ShardTerms {
    leads.iter().map(|lead| (lead.shard, lead.term)).collect()
}

impl Link {
    pub(crate) fn new(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            address: None,
            is_full: false,
            is_unfit: false,
            heard_at: None,
            zone_reported_at: None,
            echo: Echo::default(),
            failures: Failures::default(),
            leads: Vec::new(),
            terms: ShardTerms::default(),
            version: 0,
            is_acknowledged: false,
            confirmed: Round(0),
            excepted: BTreeSet::new(),
            answered_at: None,
            answers: Watch::default(),
            theirs: None,
            signs: Watch::default(),
            untold: SortedMap::new(),
        }
    }

    /// Notes a frame of the peer.
    pub(crate) fn on_heard(&mut self, now: Instant) {
        self.heard_at = Some(now);
        self.failures.on_heard(now);
        // No further round will show that the link works again.
        if self.leads.is_empty() {
            self.echo = Echo::default();
        }
    }

    /// Sets the list of leaderships, ordered by shard. A changed list gets a new version, which no
    /// peer has confirmed yet. Returns the confirmed shards of the old list, each with the time of
    /// its last confirmation.
    pub(crate) fn set_leads(&mut self, leads: Vec<Lead>) -> Vec<(ShardId, Instant)> {
        if leads == self.leads {
            return Vec::new();
        }
        let answered = |lead: &Lead| Some((lead.shard, self.answered_at(lead.shard)?));
        let contacts = self.leads.iter().filter_map(answered).collect();
        self.terms = terms_of(&leads);
        self.leads = leads;
        self.version += 1;
        self.is_acknowledged = false;
        self.confirmed = Round(0);
        self.excepted.clear();
        self.answered_at = None;
        contacts
    }

    pub(crate) fn leads(&self) -> &[Lead] {
        &self.leads
    }

    /// The message that asks the peer to confirm `round`; none if this node leads nothing there.
    pub(crate) fn confirm(&self, boot: u64, round: Round) -> Option<PeerMessage> {
        if self.leads.is_empty() {
            return None;
        }
        let leads = (!self.is_acknowledged).then(|| self.leads.clone());
        Some(PeerMessage::Confirm { boot, round, version: self.version, leads })
    }

    /// Takes an answer to this process. Returns how the exceptions have changed, or none if the
    /// answer is about another version of the list.
    pub(crate) fn on_confirmed(
        &mut self,
        now: Instant,
        round: Round,
        version: u64,
        except: Vec<ShardId>,
    ) -> Option<Exceptions> {
        if version != self.version {
            self.is_acknowledged &= version > self.version;
            return None;
        }
        self.is_acknowledged = true;
        let confirmed_until = self.answered_at.replace(now);
        if round < self.confirmed {
            return Some(Exceptions::default());
        }
        self.confirmed = round;
        let except = except.into_iter().filter(|shard| self.term_of(*shard).is_some()).collect();
        let before = mem::replace(&mut self.excepted, except);
        let begun = self.excepted.difference(&before).copied().collect();
        let ended = before.difference(&self.excepted).copied().collect();
        Some(Exceptions { begun, ended, confirmed_until })
    }

    /// The highest round in which the peer confirmed `shard`.
    pub(crate) fn confirmed(&self, shard: ShardId) -> Round {
        if self.is_confirmable(shard) { self.confirmed } else { Round(0) }
    }

    /// The time at which the peer last confirmed `shard` for the current version of the list.
    pub(crate) fn answered_at(&self, shard: ShardId) -> Option<Instant> {
        self.answered_at.filter(|_| self.is_confirmable(shard))
    }

    /// Returns whether the peer confirms the leadership of `shard` in `term`, and this link would
    /// notice if it stopped.
    pub(crate) fn is_answering(&self, shard: ShardId, term: Term) -> bool {
        let is_listed = self.term_of(shard) == Some(term);
        is_listed && !self.excepted.contains(&shard) && !self.answers.is_silent()
    }

    fn is_confirmable(&self, shard: ShardId) -> bool {
        let is_excepted = self.excepted.contains(&shard) && !planted!(ExceptionIgnored);
        self.term_of(shard).is_some() && !is_excepted
    }

    /// The term in which this node leads `shard`, if that is on the list.
    fn term_of(&self, shard: ShardId) -> Option<Term> {
        self.terms.get(shard)
    }

    /// Takes the peer's list, unless a newer one is known. Returns the shards of the old list that
    /// the peer does not lead in the same term now, each with that term and the time of its last
    /// confirmation.
    pub(crate) fn on_leads(
        &mut self,
        now: Instant,
        boot: u64,
        version: u64,
        leads: &[Lead],
    ) -> Vec<(ShardId, Term, Instant)> {
        let is_held = |held: &TheirLeads| held.boot == boot && held.version >= version;
        if self.theirs.as_ref().is_some_and(is_held) {
            return Vec::new();
        }
        let leads = terms_of(leads);
        let before = self.theirs.take();
        let mut unsettled: BTreeSet<_> = leads.iter().map(|(shard, _)| shard).collect();
        let mut left = Vec::new();
        if let Some(before) = before {
            for (shard, term) in before.leads.iter() {
                if before.boot != boot || leads.get(shard) != Some(term) {
                    left.push((shard, term, before.confirmed_at));
                } else if !before.unsettled.contains(&shard) {
                    unsettled.remove(&shard);
                }
            }
        }
        self.theirs = Some(TheirLeads { boot, version, leads, unsettled, confirmed_at: now });
        left
    }

    /// The peer asks for a confirmation of that version of its list. Returns the shards that may be
    /// exceptions, also because they are among `touched`; none if this node does not hold that
    /// version.
    pub(crate) fn on_confirm(
        &mut self,
        now: Instant,
        boot: u64,
        version: u64,
        touched: &ShardSet,
    ) -> Option<Vec<Lead>> {
        let held = |held: &&mut TheirLeads| held.boot == boot && held.version == version;
        let theirs = self.theirs.as_mut().filter(held)?;
        theirs.confirmed_at = now;
        let lead = |shard: ShardId| Some(Lead { shard, term: theirs.leads.get(shard)? });
        let settled = touched.iter().filter(|shard| !theirs.unsettled.contains(shard));
        let shards = theirs.unsettled.iter().copied().chain(settled);
        let mut leads: Vec<Lead> = shards.filter_map(lead).collect();
        leads.sort_unstable_by_key(|lead| lead.shard);
        Some(leads)
    }

    /// Notes that `shard` is no exception until something about its replica changes.
    pub(crate) fn settle(&mut self, shard: ShardId) {
        if let Some(theirs) = &mut self.theirs {
            theirs.unsettled.remove(&shard);
        }
    }

    /// Notes that something about the replica of `shard` has changed.
    pub(crate) fn unsettle(&mut self, shard: ShardId) {
        if let Some(theirs) = &mut self.theirs
            && theirs.leads.get(shard).is_some()
        {
            theirs.unsettled.insert(shard);
        }
    }

    /// The time at which the peer last claimed to lead `shard` in `term`.
    pub(crate) fn confirmed_at(&self, shard: ShardId, term: Term) -> Option<Instant> {
        let theirs = self.theirs.as_ref()?;
        (theirs.leads.get(shard) == Some(term)).then_some(theirs.confirmed_at)
    }

    /// Returns whether the peer leads `shard` in `term`, and this link would notice its silence.
    pub(crate) fn is_leading(&self, shard: ShardId, term: Term) -> bool {
        self.confirmed_at(shard, term).is_some() && !self.signs.is_silent()
    }

    /// The shards that the peer leads according to its list.
    pub(crate) fn their_shards(&self) -> impl Iterator<Item = ShardId> {
        self.theirs.iter().flat_map(|theirs| theirs.leads.iter().map(|(shard, _)| shard))
    }

    /// The leaderships of the peer that this node confirms without a look at the replica.
    pub(crate) fn settled(&self) -> impl Iterator<Item = Lead> {
        let settled = self.theirs.iter().flat_map(|theirs| {
            theirs.leads.iter().filter(|(shard, _)| !theirs.unsettled.contains(shard))
        });
        settled.map(|(shard, term)| Lead { shard, term })
    }

    /// Panics if a promise of the type is broken.
    pub(crate) fn check_invariants(&self) {
        assert!(self.leads.is_sorted_by(|a, b| a.shard < b.shard), "leaderships are in order");
        let is_listed = |shard: &ShardId| self.term_of(*shard).is_some();
        assert!(self.excepted.iter().all(is_listed), "only listed leaderships are excepted");
    }

    /// Drops the list of a peer that no longer asks for confirmations, if all of it is over. A node that has given its
    /// last leadership away sends no empty list, and must not count as a silent leader.
    pub(crate) fn drop_ended_leads(&mut self, is_over: impl Fn(ShardId, Term) -> bool) {
        if self.signs.is_silent() {
            self.theirs.take_if(|it| it.leads.iter().all(|(shard, term)| is_over(shard, term)));
        }
    }

    /// Returns whether the peer leads any shard according to its list, and has been silent since
    /// `oldest`.
    pub(crate) fn is_missed(&self, oldest: Instant) -> bool {
        let leads = self.theirs.as_ref().is_some_and(|theirs| !theirs.leads.is_empty());
        leads && self.heard_at.is_none_or(|at| at < oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use kv_types::id::Term;

    const NOW: Instant = Instant::from_nanos(1_000);

    fn lead(shard: u32, term: u64) -> Lead {
        Lead { shard: ShardId(shard), term: Term(term) }
    }

    fn link() -> Link {
        let mut link = Link::new(Incarnation(1));
        link.set_leads(vec![lead(1, 5), lead(2, 5)]);
        link
    }

    #[test]
    fn answer_confirms_what_is_on_the_list_and_not_excepted() {
        let mut link = link();
        let exceptions = link.on_confirmed(NOW, Round(3), 1, vec![ShardId(2)]).unwrap();
        assert_eq!(exceptions.begun, [ShardId(2)]);
        assert_eq!(link.confirmed(ShardId(1)), Round(3));
        assert_eq!(link.confirmed(ShardId(2)), Round(0), "the answerer knows a newer term");
        assert_eq!(link.confirmed(ShardId(3)), Round(0), "not led");
    }

    #[test]
    fn answer_about_an_older_list_confirms_nothing() {
        let mut link = link();
        link.set_leads(vec![lead(1, 6)]);
        assert_eq!(link.on_confirmed(NOW, Round(9), 1, vec![]), None);
        assert_eq!(link.confirmed(ShardId(1)), Round(0));
    }

    #[test]
    fn changed_list_forgets_earlier_confirmations() {
        let mut link = link();
        link.on_confirmed(NOW, Round(3), 1, vec![]);
        link.set_leads(vec![lead(1, 6)]);
        assert_eq!(link.confirmed(ShardId(1)), Round(0));
    }

    #[test]
    fn older_answer_does_not_replace_a_newer_one() {
        let mut link = link();
        link.on_confirmed(NOW, Round(4), 1, vec![]);
        link.on_confirmed(NOW, Round(3), 1, vec![ShardId(1)]);
        assert_eq!(link.confirmed(ShardId(1)), Round(4));
    }

    #[test]
    fn list_is_sent_until_it_is_acknowledged_and_again_when_it_is_lost() {
        let mut link = link();
        let has_list = |link: &Link| match link.confirm(7, Round(1)) {
            Some(PeerMessage::Confirm { leads, .. }) => leads.is_some(),
            _ => panic!("there is something to confirm"),
        };
        assert!(has_list(&link));
        link.on_confirmed(NOW, Round(1), 1, vec![]);
        assert!(!has_list(&link));
        link.on_confirmed(NOW, Round(2), 0, vec![]); // The peer restarted and has no list.
        assert!(has_list(&link));
    }

    #[test]
    fn late_list_of_the_same_process_does_not_replace_a_newer_one() {
        let mut link = Link::new(Incarnation(1));
        let holds = |link: &mut Link, boot, version| {
            link.on_confirm(NOW, boot, version, &ShardSet::default()).is_some()
        };
        link.on_leads(NOW, 7, 2, &[lead(1, 6)]);
        link.on_leads(NOW, 7, 1, &[lead(1, 5)]);
        assert!(holds(&mut link, 7, 2));
        assert!(!holds(&mut link, 7, 1));
        link.on_leads(NOW, 8, 1, &[lead(2, 9)]);
        assert!(holds(&mut link, 8, 1), "the peer restarted");
    }

    #[test]
    fn only_what_may_be_an_exception_is_looked_at() {
        let mut link = Link::new(Incarnation(1));
        let (none, touched) = (ShardSet::default(), ShardSet::from_iter([2, 9].map(ShardId)));
        link.on_leads(NOW, 7, 1, &[lead(1, 5), lead(2, 5)]);
        assert_eq!(link.on_confirm(NOW, 7, 1, &none), Some(vec![lead(1, 5), lead(2, 5)]));
        link.settle(ShardId(1));
        link.settle(ShardId(2));
        assert_eq!(link.on_confirm(NOW, 7, 1, &none), Some(vec![]));
        assert_eq!(link.on_confirm(NOW, 7, 1, &touched), Some(vec![lead(2, 5)]));
        link.unsettle(ShardId(1));
        link.unsettle(ShardId(9));
        assert_eq!(link.on_confirm(NOW, 7, 1, &none), Some(vec![lead(1, 5)]));
    }

    #[test]
    fn changed_list_unsettles_what_changed() {
        let mut link = Link::new(Incarnation(1));
        link.on_leads(NOW, 7, 1, &[lead(1, 5), lead(2, 5), lead(3, 5)]);
        (1..=3).for_each(|shard| link.settle(ShardId(shard)));
        let left = link.on_leads(NOW, 7, 2, &[lead(1, 5), lead(2, 6)]);
        assert_eq!(left, [(ShardId(2), Term(5), NOW), (ShardId(3), Term(5), NOW)]);
        assert_eq!(link.on_confirm(NOW, 7, 2, &ShardSet::default()), Some(vec![lead(2, 6)]));
        link.settle(ShardId(2));
        link.on_leads(NOW, 8, 1, &[lead(1, 5)]);
        let looked_at = link.on_confirm(NOW, 8, 1, &ShardSet::default());
        assert_eq!(looked_at, Some(vec![lead(1, 5)]), "the peer restarted");
    }

    #[test]
    fn contact_that_a_changed_list_forgets_is_handed_over() {
        let mut link = link();
        link.on_confirmed(NOW, Round(3), 1, vec![ShardId(2)]);
        assert_eq!(link.set_leads(vec![lead(1, 5)]), [(ShardId(1), NOW)]);
        assert_eq!(link.answered_at(ShardId(1)), None);
    }

    #[test]
    fn watch_fires_once_when_the_last_sign_is_too_old() {
        let patience = Duration::from_nanos(10);
        let at = Instant::from_nanos;
        let mut watch = Watch::default();
        assert!(watch.is_silent());
        watch.on_sign(at(1), patience);
        watch.on_sign(at(5), patience);
        assert_eq!(watch.due, Some(at(11)));
        assert!(!watch.has_fallen_silent(at(11), patience));
        assert_eq!(watch.due, Some(at(15)));
        assert!(watch.has_fallen_silent(at(15), patience));
        assert!(watch.is_silent());
        assert!(!watch.has_fallen_silent(at(16), patience));
    }
}
