//! Jepsen's events whose `:time` or `:index` contradicts the order of the lines, as after `cat client-*.log`.

use std::collections::{BTreeMap, BTreeSet};

use super::edn::Edn;
use super::edn_events::{EdnEvent, Missed};
use super::events::at_line;
use crate::history::EventKind;
use crate::parse::ParseError;
use crate::timeline::{Notation, Time, Timeline};

type Events<'t> = Vec<Result<EdnEvent<'t>, Missed>>;

/// Collects the times and faults of events as they pass, so that an ordered file is parsed only once.
#[derive(Debug, Default)]
pub(super) struct Observer {
    ticks: Vec<i128>,
    last_time: Option<Time>,
    last_index: Option<i64>,
    lacks_time: bool,
    lacks_index: bool,
    /// The first lines at which the time and the index go backward.
    time_goes_back: Option<usize>,
    index_goes_back: Option<usize>,
    timeline: Timeline,
}

/// What to do about the order of a file.
pub(super) enum Remedy<'t> {
    /// The order of the lines stands, with this note.
    Keep(String),
    /// These are the events in real-time order.
    Sort(Events<'t>, String),
}

impl Observer {
    pub(super) fn see(&mut self, event: &EdnEvent<'_>) {
        if let Some(time) = event.time.or(self.last_time) {
            self.ticks.resize(event.index + 1, time.ticks);
        }
        if event.is_fault {
            return self.see_fault(event);
        }
        self.lacks_time |= event.time.is_none();
        self.lacks_index |= event.recorded_index.is_none();
        if let (Some(last), Some(time)) = (self.last_time, event.time) {
            self.lacks_time |= time.notation != last.notation;
            if time.ticks < last.ticks {
                self.time_goes_back.get_or_insert(event.line);
            }
        }
        if event.recorded_index.is_some() && event.recorded_index < self.last_index {
            self.index_goes_back.get_or_insert(event.line);
        }
        // Equal indexes affirm no order.
        self.lacks_index |= event.recorded_index == self.last_index;
        self.last_time = event.time.or(self.last_time);
        self.last_index = event.recorded_index.or(self.last_index);
    }

    /// Jepsen records each step of a nemesis twice, and only its name tells whether it ends a fault.
    fn see_fault(&mut self, event: &EdnEvent<'_>) {
        let position = event.index as u64;
        let name = match event.value {
            Edn::Text(name) if event.f == "start" => name,
            _ => event.f,
        };
        let faults = &mut self.timeline.faults;
        if ["stop", "heal", "resume"].iter().any(|word| event.f.starts_with(word)) {
            let open = faults.iter_mut().rev().take_while(|fault| fault.end.is_none());
            open.for_each(|fault| fault.end = Some(position));
        } else if faults.last().is_none_or(|last| last.end.is_some() || last.name != name) {
            self.timeline.add_fault(name, position, None);
        }
    }

    /// Jepsen itself counts nanoseconds, while other programs may use any unit.
    pub(super) fn timeline(&mut self, is_from_jepsen: bool) -> Timeline {
        let mut timeline = std::mem::take(&mut self.timeline);
        if let Some(Time { notation, .. }) = self.last_time.filter(|_| !self.lacks_time) {
            let is_nanoseconds = is_from_jepsen && notation == Notation::Number;
            let notation = if is_nanoseconds { Notation::Nanoseconds } else { notation };
            timeline.set_times(&self.ticks, notation);
        }
        timeline
    }

    /// Returns none if nothing contradicts the order of the lines.
    pub(super) fn remedy<'t>(
        &self,
        events: impl Iterator<Item = Result<EdnEvent<'t>, Missed>>,
    ) -> Result<Option<Remedy<'t>>, ParseError> {
        let remedy = match (self.time_goes_back, self.index_goes_back) {
            (None, None) => return Ok(None),
            // Jepsen reads the clock just before it numbers an event, so its own files have small inversions.
            (Some(line), None) if !self.lacks_index => Remedy::Keep(format!(
                ":time goes backward in line {line}; the order of :index was used, and \
                 --ignore-field index would use :time"
            )),
            (Some(line), _) => self.by_time(events.collect(), line)?,
            (None, Some(line)) if !self.lacks_time => Remedy::Keep(format!(
                ":index goes backward in line {line}; the order of :time was used"
            )),
            (None, Some(line)) => by_index(events.collect(), line)?,
        };
        Ok(Some(remedy))
    }

    fn by_time<'t>(&self, mut events: Events<'t>, line: usize) -> Result<Remedy<'t>, ParseError> {
        let unusable = |why: &str| {
            let advice =
                "sort the events, or pass --ignore-field time if the lines are in real-time order";
            Err(at_line(
                line,
                format!("expected :time not to go backward, because {why}; {advice}"),
            ))
        };
        if self.lacks_time {
            return unusable("some events have no :time, or one in another notation");
        }
        let ticks = |event: &Result<EdnEvent<'_>, Missed>| Some(event.as_ref().ok()?.time?.ticks);
        events.sort_by_key(ticks);
        for tied in events.chunk_by_mut(|one, next| ticks(one) == ticks(next)) {
            if tied.len() > 1 && !make_concurrent(tied) {
                return unusable(
                    "its resolution is too low to order the events of different processes",
                );
            }
        }
        let note = format!(":time goes backward in line {line}, so the events were sorted by it");
        Ok(Remedy::Sort(renumbered(events), note))
    }
}

/// Orders events with one time so that no operation precedes one of another process. Returns false if that is
/// impossible, because two processes each end an operation and begin the next.
fn make_concurrent(tied: &mut [Result<EdnEvent<'_>, Missed>]) -> bool {
    let mut ended: BTreeSet<Option<u64>> = BTreeSet::new();
    let mut continuing: BTreeSet<Option<u64>> = BTreeSet::new();
    for event in tied.iter().flatten().filter(|event| !event.is_fault) {
        if event.kind != EventKind::Invoke {
            ended.insert(event.process);
        } else if ended.contains(&event.process) {
            continuing.insert(event.process);
        }
    }
    tied.sort_by_key(|event| match event {
        Ok(event) if continuing.contains(&event.process) => 1,
        Ok(event) if event.kind == EventKind::Invoke => 0,
        _ => 2,
    });
    continuing.len() <= 1
}

fn by_index(events: Events<'_>, line: usize) -> Result<Remedy<'_>, ParseError> {
    let mut sorted: BTreeMap<i64, EdnEvent<'_>> = BTreeMap::new();
    let mut missed: Events<'_> = Vec::new();
    for event in events {
        match event {
            Err(error) => missed.push(Err(error)),
            Ok(event) if event.is_fault && event.recorded_index.is_none() => {}
            Ok(event) => {
                let index = event.recorded_index.filter(|index| !sorted.contains_key(index));
                let what = "expected :index not to go backward, because it is not unique and there is no :time \
                            to sort by; pass --ignore-field index if the lines are in real-time order";
                sorted.insert(index.ok_or_else(|| at_line(line, what.to_owned()))?, event);
            }
        }
    }
    missed.extend(sorted.into_values().map(Ok));
    let note = format!(":index goes backward in line {line}, so the events were sorted by it");
    Ok(Remedy::Sort(renumbered(missed), note))
}

pub(super) fn renumbered(mut events: Events<'_>) -> Events<'_> {
    for (index, event) in events.iter_mut().enumerate() {
        if let Ok(event) = event {
            event.index = index;
        }
    }
    events
}
