//! The node as the subject and as a witness of [runs](kv_types::runs).

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::{Address, NodeId};
use kv_types::runs::{Introduction, Mark, RunMessage, Runs, Verdict};
use kv_types::time::Instant;
use kv_types::wire::{PeerFrame, PeerMessage};

use crate::node::shared::Core;
use crate::node::shared::phase::Phase;
use crate::node::{Event, Output};
use crate::tables::SortedMap;

/// The interval at which a node that starts asks for verdicts.
const ASK_PAUSE: Duration = Duration::from_millis(50);
/// The silence after which a run counts as ended.
const ENDED_AFTER: Duration = Duration::from_millis(500);
/// The silence after which a member is thought to take another run for this node's.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(2);
/// The time for which a second run is kept waiting before it is reported, and that for which it is then reported.
const WAIT_UNTOLD: Duration = Duration::from_secs(2);
const TOLD_FOR: Duration = Duration::from_secs(600);
/// The interval at which marks are stored while their runs stay the same.
const STORE_PAUSE: Duration = Duration::from_secs(1);

/// The guard against copies of data directories.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// None unless the driver has the runs of the data directory watched.
    witness: Option<Witness>,
}

/// The runs as a process knows them.
#[derive(Debug)]
struct Witness {
    runs: Runs,
    introduction: Arc<Introduction>,
    /// The place of the log from which its counters count.
    began: u64,
    /// None once the node takes part.
    asking: Option<Asking>,
    /// The members that take this run for the node's.
    known_to: BTreeSet<NodeId>,
    /// The last time at which a run asked for a verdict from the address of its member.
    asked_at: SortedMap<NodeId, Instant>,
    /// The last second run of each member.
    twins: SortedMap<NodeId, Twin>,
    /// The time at which `runs` are to be stored, if they have changed.
    store_at: Option<Instant>,
}

#[derive(Debug)]
struct Asking {
    missing: BTreeSet<NodeId>,
    ask_at: Instant,
    until: Instant,
}

#[derive(Debug)]
struct Twin {
    nonce: u32,
    address: Address,
    since: Instant,
    /// The last time at which it was turned away, once that is worth a report.
    told_at: Option<Instant>,
}

impl Witness {
    fn keeps_out(&self) -> bool {
        self.asking.is_some() || self.runs.refused_by.is_some()
    }

    fn store_by(&mut self, at: Instant) {
        self.store_at = Some(self.store_at.map_or(at, |earlier| earlier.min(at)));
    }
}

impl Copies {
    /// Returns whether the node takes no part yet, or never will.
    pub(crate) fn keeps_out(&self) -> bool {
        self.witness.as_ref().is_some_and(Witness::keeps_out)
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        Some(self.witness.as_ref()?.asking.as_ref()?.ask_at)
    }

    /// The members of which a second process was turned away lately, with its address.
    pub(crate) fn twins(&self, core: &Core) -> Vec<(NodeId, Address)> {
        let twins = self.witness.iter().flat_map(|witness| &witness.twins);
        let recent =
            twins.filter(|(_, twin)| twin.told_at.is_some_and(|at| core.now < at + TOLD_FOR));
        recent.map(|(node, twin)| (*node, twin.address.clone())).collect()
    }

    /// Makes the node tell its data directory from copies. `runs` must be durable, and the log was opened at `began`.
    pub(crate) fn begin(&mut self, core: &mut Core, runs: Runs, began: u64) {
        let address: Address = core.address(core.config.id).unwrap_or_default();
        let introduction =
            Introduction { past: runs.past.clone(), unlisted: runs.unlisted, address };
        let missing: BTreeSet<NodeId> = core.links.keys().copied().collect();
        let is_asking =
            !missing.is_empty() && runs.refused_by.is_none() && !planted!(VerdictsNotAwaited);
        let until: Instant = core.now + core.config.timings.election_min;
        runs.refused_by
            .into_iter()
            .for_each(|by| core.outbox.push(Output::Event(Event::Stale { by })));
        self.witness = Some(Witness {
            runs,
            introduction: introduction.into(),
            began,
            asking: is_asking.then_some(Asking { missing, ask_at: core.now, until }),
            known_to: BTreeSet::new(),
            asked_at: SortedMap::new(),
            twins: SortedMap::new(),
            store_at: None,
        });
        self.ask_for_verdicts(core);
    }

    /// The runs, if they have changed, and it is time to store them or the process ends.
    pub(crate) fn runs_to_store(&mut self, core: &mut Core, is_last: bool) -> Option<Runs> {
        let witness: &mut Witness = self.witness.as_mut()?;
        witness.store_at.take_if(|at| is_last || *at <= core.now)?;
        witness.runs.heard.retain(|node, _| core.links.is_empty() || core.links.contains_key(node));
        Some(witness.runs.clone())
    }

    pub(crate) fn ask_for_verdicts(&mut self, core: &mut Core) {
        let Some(witness) = &mut self.witness else { return };
        witness.asking.take_if(|asking| asking.until <= core.now);
        let Some(asking) = witness.asking.as_mut().filter(|asking| asking.ask_at <= core.now)
        else {
            return;
        };
        asking.ask_at = core.now + ASK_PAUSE;
        for member in asking.missing.clone() {
            core.outbox.push(Output::Send(frame_to(core, member, Vec::new())));
        }
    }

    /// Adds the stamp to a frame that leaves. Returns false if the frame must not leave.
    pub(crate) fn stamp(&self, core: &Core, frame: &mut PeerFrame) -> bool {
        let (Some(witness), Phase::Running) = (&self.witness, &core.phase) else { return true };
        if witness.keeps_out() && !frame.messages.iter().all(|it| matches!(it, PeerMessage::Run(_)))
        {
            return false;
        }
        let is_heard = || {
            core.links
                .get(&frame.to)
                .and_then(|it| it.heard_at)
                .is_some_and(|at| core.now < at + FORGOTTEN_AFTER)
        };
        let is_known: bool =
            !witness.keeps_out() && witness.known_to.contains(&frame.to) && is_heard();
        frame.messages.push(PeerMessage::Run(RunMessage::Stamp {
            mark: Mark {
                run: witness.runs.own,
                written: witness.began + core.log_counters.bytes_written,
            },
            yours: witness.runs.heard.get(&frame.to).map(|mark| mark.run.nonce),
            introduction: (!is_known).then(|| Arc::clone(&witness.introduction)),
            is_asking: witness.keeps_out(),
        }));
        true
    }

    /// Takes what a frame of a member says about runs. Returns whether the rest of it counts.
    pub(crate) fn check_run(&mut self, core: &mut Core, frame: &PeerFrame) -> bool {
        if self.witness.is_none() {
            return true;
        }
        if let Some(PeerMessage::Run(RunMessage::Verdict(run, verdict))) = frame.messages.first() {
            self.on_verdict(core, frame.from, run.nonce, *verdict);
            return false;
        }
        // A node that cannot write its `RUNS` file sends no stamps.
        let counts: bool = match frame.messages.last() {
            Some(PeerMessage::Run(stamp)) => self.on_stamp(core, frame.from, stamp),
            Some(_) | None => true,
        };
        counts && self.witness.as_ref().is_some_and(|witness| !witness.keeps_out())
    }

    fn on_stamp(&mut self, core: &mut Core, from: NodeId, stamp: &RunMessage) -> bool {
        let (Some(witness), RunMessage::Stamp { mark, yours, introduction, is_asking }) =
            (&mut self.witness, stamp)
        else {
            return false;
        };
        match *yours == Some(witness.runs.own.nonce) {
            true => witness.known_to.insert(from),
            false => witness.known_to.remove(&from),
        };
        let heard: Option<Mark> = witness.runs.heard.get(&from).copied();
        if let Some(heard) = heard.filter(|heard| heard.run == mark.run && !is_asking) {
            if mark.written > heard.written {
                witness.runs.heard.insert(from, *mark);
                witness.store_by(core.now + STORE_PAUSE);
            }
            return true;
        }
        let Some(introduction) = introduction else { return heard.is_none() };
        let verdict: Verdict =
            self.judge(core, from, heard.filter(|it| it.run != mark.run), introduction);
        if verdict != Verdict::Fits {
            self.note_twin(core, from, mark.run.nonce, &introduction.address, verdict);
        } else if let (Some(witness), false) = (&mut self.witness, is_asking) {
            witness.runs.heard.insert(from, *mark);
            witness.store_by(core.now);
            return true;
        }
        let answer = frame_to(
            core,
            from,
            alloc::vec![PeerMessage::Run(RunMessage::Verdict(mark.run, verdict))],
        );
        let is_at_home: bool = core.address(from).as_ref() == Some(&introduction.address);
        if let Some(witness) =
            self.witness.as_mut().filter(|_| is_at_home && verdict == Verdict::Fits)
        {
            witness.asked_at.insert(from, core.now);
        }
        core.outbox.push(match is_at_home {
            true => Output::Send(answer),
            false => Output::SendTo(introduction.address.clone(), answer),
        });
        false
    }

    fn judge(
        &self,
        core: &Core,
        member: NodeId,
        heard: Option<Mark>,
        introduction: &Introduction,
    ) -> Verdict {
        let heard_at: Option<Instant> = core.links.get(&member).and_then(|link| link.heard_at);
        // A run that has got this verdict says nothing more until it has all others, or has waited for them.
        let asked_at: Option<&Instant> =
            self.witness.as_ref().and_then(|witness| witness.asked_at.get(&member));
        let heard_at: Option<Instant> =
            heard_at.max(asked_at.map(|at| *at + core.config.timings.election_min));
        let goes_on = || {
            heard_at.is_some_and(|at| core.now < at + ENDED_AFTER)
                && core.address(member).as_ref() != Some(&introduction.address)
        };
        match heard {
            Some(heard) if !introduction.covers(heard) => Verdict::Stale,
            Some(_) if goes_on() => Verdict::Wait,
            Some(_) | None => Verdict::Fits,
        }
    }

    fn note_twin(
        &mut self,
        core: &mut Core,
        node: NodeId,
        nonce: u32,
        address: &Address,
        verdict: Verdict,
    ) {
        let Some(witness) = &mut self.witness else { return };
        let new = || Twin { nonce, address: address.clone(), since: core.now, told_at: None };
        let twin: &mut Twin = witness.twins.entry(node).or_insert_with(new);
        if twin.nonce != nonce {
            *twin = new();
        }
        if (verdict == Verdict::Stale || core.now >= twin.since + WAIT_UNTOLD)
            && twin.told_at.replace(core.now).is_none()
        {
            core.outbox.push(Output::Event(Event::TwinRefused { node, address: address.clone() }));
        }
    }

    fn on_verdict(&mut self, core: &mut Core, by: NodeId, nonce: u32, verdict: Verdict) {
        let is_open =
            |it: &&mut Witness| it.runs.own.nonce == nonce && it.runs.refused_by.is_none();
        let Some(witness) = self.witness.as_mut().filter(is_open) else { return };
        match (verdict, &mut witness.asking) {
            (Verdict::Stale, _) => {
                (witness.runs.refused_by, witness.asking) = (Some(by), None);
                witness.store_by(core.now);
                core.outbox.push(Output::Event(Event::Stale { by }));
            }
            (Verdict::Wait, Some(asking)) => {
                asking.until = core.now + core.config.timings.election_min
            }
            (Verdict::Fits, Some(asking)) => {
                asking.missing.remove(&by);
                witness.asking.take_if(|asking| asking.missing.is_empty());
            }
            (Verdict::Wait | Verdict::Fits, None) => {}
        }
    }
}

pub(super) fn frame_to(core: &Core, to: NodeId, messages: Vec<PeerMessage>) -> PeerFrame {
    let cluster = core.identity.cluster.as_ref().map(|cluster| cluster.id);
    PeerFrame {
        cluster,
        from: core.config.id,
        from_incarnation: core.identity.incarnation,
        to,
        messages,
    }
}
