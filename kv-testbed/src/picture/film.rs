//! The record of a run from which its picture is drawn.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use serde::Serialize;

use super::as_data;
use super::story::{CallKind, Line, Sort};
use crate::fault::{Action, FaultEdge, FaultEvent, FaultKind};
use crate::process::ProcessId;
use crate::service::ServiceLog;
use crate::trace::{Kind, Who};

/// Bytes of events in a page. Earlier ones are let go, so that a browser shows the page at once.
const BYTES_MAX: usize = 18_000_000;
/// Characters of the words of an event.
const WORDS_MAX: usize = 200;
/// Lines of the story and faults that are kept; the earliest go first.
const LINES_MAX: usize = 200_000;
const FAULTS_MAX: usize = 5_000;

/// One part of a server's state, such as a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Part {
    /// Its name. Parts of one name on different servers belong together.
    pub name: String,
    /// Its term or ballot, which gives it its colour.
    pub term: u64,
    /// True if it leads.
    pub leads: bool,
    /// The rest of its state.
    pub words: String,
}

/// A message as the picture shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caption {
    /// Its content, in short.
    pub words: String,
    /// What its sender does by it, if that belongs into the story, such as "votes for n2 in term 3".
    pub deeds: Vec<String>,
}

/// One event: time, kind, process, peer, the event that it follows from, words, and the parts that it has changed.
#[derive(Debug, Serialize)]
pub(super) struct Shot(u64, &'static str, u32, u32, Option<u64>, String, Option<Vec<Part>>);

/// A fault with its time; without an end it lasts.
#[derive(Debug, Serialize)]
pub(super) struct Area {
    kind: &'static str,
    words: String,
    from: u64,
    to: Option<u64>,
    /// The actions that will end it, if nothing announces its end.
    #[serde(skip)]
    undone_by: Vec<Action>,
}

/// The last events of a run.
#[derive(Debug)]
pub struct Film {
    caption: fn(ProcessId, ProcessId, &[u8]) -> Caption,
    pub(crate) service: ServiceLog,
    pub(super) servers: u16,
    pub(super) end: u64,
    pub(super) shots: VecDeque<Shot>,
    /// The number of the first shot that is kept, and the states before it.
    pub(super) first: u64,
    pub(super) before: BTreeMap<u32, BTreeMap<String, Part>>,
    bytes: usize,
    pub(super) faults: VecDeque<Area>,
    pub(super) lines: VecDeque<Line>,
    /// The process whose step has ended the run.
    pub(super) culprit: Option<ProcessId>,
    /// The beginning of the liveness phase.
    healed: u64,
    /// The last answer to each client's work of the safety phase. A call in the same step goes on with that work, as
    /// the commit of a transaction does.
    answered: BTreeMap<ProcessId, u64>,
    states: BTreeMap<ProcessId, Vec<Part>>,
    /// The shot of the input of the present step.
    input: u64,
    /// The shot in which a message was sent. A message is known by its link and the address of its bytes, which
    /// are nobody else's while it is under way; so the events of a run that is not filmed need carry nothing.
    sent: BTreeMap<(ProcessId, ProcessId, usize), u64>,
    /// Open calls, with their shots and the beginnings of their lines in the story.
    pub(super) calls: BTreeMap<(ProcessId, u64), (u64, Line)>,
}

impl Film {
    pub(crate) fn new(servers: u16, caption: fn(ProcessId, ProcessId, &[u8]) -> Caption) -> Self {
        Self {
            caption,
            service: ServiceLog::default(),
            servers,
            end: 0,
            shots: VecDeque::new(),
            first: 0,
            before: BTreeMap::new(),
            bytes: 0,
            faults: VecDeque::new(),
            lines: VecDeque::new(),
            culprit: None,
            healed: u64::MAX,
            answered: BTreeMap::new(),
            states: BTreeMap::new(),
            input: 0,
            sent: BTreeMap::new(),
            calls: BTreeMap::new(),
        }
    }

    /// Adds an event, and returns its number.
    fn add(
        &mut self,
        at: u64,
        who: Who,
        kind: &'static str,
        cause: Option<u64>,
        words: &str,
    ) -> u64 {
        let code = |process: Option<ProcessId>| process.map_or(0, |it| it.code() + 1);
        self.push(Shot(at, kind, code(who.process), code(who.peer), cause, short(words), None))
    }

    fn push(&mut self, shot: Shot) -> u64 {
        (self.end, self.bytes) = (shot.0, self.bytes + as_data(&shot).len() + 2);
        self.shots.push_back(shot);
        while self.bytes > BYTES_MAX
            && let Some(shot) = self.shots.pop_front()
        {
            (self.first, self.bytes) = (self.first + 1, self.bytes - as_data(&shot).len() - 2);
            let state: &mut BTreeMap<String, Part> = self.before.entry(shot.2).or_default();
            match shot.6 {
                Some(parts) if shot.1 == "state" => {
                    state.extend(parts.into_iter().map(|part| (part.name.clone(), part)));
                }
                Some(parts) => *state = parts.into_iter().map(|it| (it.name.clone(), it)).collect(),
                None => {}
            }
        }
        self.first + self.shots.len() as u64 - 1
    }

    fn tell(&mut self, at: u64, sort: Sort, words: String) {
        self.keep(Line::new(at, sort, short(&words)));
    }

    fn keep(&mut self, line: Line) {
        if self.lines.len() == LINES_MAX {
            self.lines.pop_front();
        }
        self.lines.push_back(line);
    }

    /// An event of the trace.
    pub(crate) fn on_event(&mut self, at: u64, who: Who, kind: Kind, bytes: &[u8], words: &str) {
        let link: Option<(ProcessId, ProcessId)> = who.peer.zip(who.process);
        let number: u64 = match (kind, link) {
            (Kind::Deliver, Some((from, to))) => {
                let cause: Option<u64> = self.sent.get(&(from, to, bytes.as_ptr().addr())).copied();
                self.add(at, who, kind.name(), cause, &(self.caption)(from, to, bytes).words)
            }
            // They have their own ways in.
            (Kind::Call | Kind::Reply, _) => return,
            _ => self.add(at, who, kind.name(), None, words),
        };
        if matches!(kind, Kind::Start | Kind::Deliver | Kind::Timer | Kind::IoDone | Kind::Link) {
            self.input = number;
        }
        match (kind, who.process) {
            (Kind::Start, Some(server)) if at > 0 => {
                self.tell(at, Sort::Fault, format!("{server} starts again"))
            }
            (Kind::Fault, Some(server)) => self.tell(at, Sort::Fault, format!("{server} {words}")),
            _ => {}
        }
    }

    /// The end of a step, with the messages that it sends and the state that it leaves.
    pub(crate) fn on_step(
        &mut self,
        at: u64,
        process: ProcessId,
        sends: &[(ProcessId, Bytes)],
        parts: Vec<Part>,
    ) {
        let before: Vec<Part> = self.states.remove(&process).unwrap_or_default();
        for part in parts.iter().filter(|part| part.leads) {
            if !before.iter().any(|it| it.leads && (&it.name, it.term) == (&part.name, part.term)) {
                self.tell(
                    at,
                    Sort::Lead,
                    format!("{process} leads {} in term {}", part.name, part.term),
                );
            }
        }
        if parts != before {
            let is_kept = |old: &Part| parts.iter().any(|part| part.name == old.name);
            let (kind, changed): (&str, Vec<Part>) = match before.iter().all(is_kept) {
                true => {
                    ("state", parts.iter().filter(|it| !before.contains(it)).cloned().collect())
                }
                false => ("whole", parts.clone()),
            };
            self.push(Shot(at, kind, process.code() + 1, 0, None, String::new(), Some(changed)));
        }
        self.states.insert(process, parts);
        for (to, bytes) in sends {
            self.sent.insert((process, *to, bytes.as_ptr().addr()), self.input);
            for deed in (self.caption)(process, *to, bytes).deeds {
                self.tell(at, Sort::Deed, format!("{process} {deed}"));
            }
        }
    }

    pub(crate) fn on_mark(&mut self, at: u64, process: ProcessId, mark: &str) {
        self.add(at, process.into(), "mark", None, mark);
    }

    pub(crate) fn on_violation(&mut self, at: u64, process: ProcessId) {
        self.culprit = Some(process);
        self.add(at, process.into(), "violation", None, "");
    }

    pub(crate) fn on_crash(&mut self, at: u64, server: ProcessId) {
        self.states.remove(&server);
        self.push(Shot(at, "down", server.code() + 1, 0, None, String::new(), Some(Vec::new())));
        if self.faults.back().is_none_or(|fault| fault.from != at) {
            self.tell(at, Sort::Fault, format!("{server} goes down"));
        }
    }

    /// Shows the latest fault as lasting until these actions have happened.
    pub(crate) fn extend_last_fault(&mut self, undone_by: Vec<Action>) {
        if let Some(area) = self.faults.back_mut().filter(|_| !undone_by.is_empty()) {
            (area.to, area.undone_by) = (None, undone_by);
        }
    }

    pub(crate) fn on_action(&mut self, at: u64, action: &Action) {
        for area in self.faults.iter_mut().filter(|area| area.undone_by.contains(action)) {
            area.undone_by.retain(|other| other != action);
            area.to = area.undone_by.is_empty().then_some(at);
        }
    }

    pub(crate) fn on_fault(
        &mut self,
        at: u64,
        name: &'static str,
        event: &FaultEvent,
        lasts: bool,
    ) {
        let FaultEvent { kind, edge, detail } = event;
        if *edge == FaultEdge::Begins {
            if self.faults.len() == FAULTS_MAX {
                self.faults.pop_front();
            }
            let to: Option<u64> = (!lasts).then_some(at);
            self.faults.push_back(Area {
                kind: name,
                words: short(detail),
                from: at,
                to,
                undone_by: Vec::new(),
            });
            return self.tell(at, Sort::Fault, format!("{name}: {detail}"));
        }
        let is_it =
            |it: &&mut Area| it.to.is_none() && it.kind == name && it.words == short(detail);
        if let Some(area) = self.faults.iter_mut().find(is_it).filter(|_| *edge == FaultEdge::Ends)
        {
            area.to = Some(at);
        }
        // The start of the server says it.
        if !matches!(kind, FaultKind::Crash | FaultKind::PowerLoss | FaultKind::Exchange) {
            self.tell(at, Sort::Fault, format!("{name} {edge}: {detail}"));
        }
    }

    pub(crate) fn on_healed(&mut self, at: u64) {
        self.healed = at;
        if self.faults.iter().any(|area| area.to.is_none()) {
            self.tell(at, Sort::Fault, "all faults end".into());
        }
        self.faults.iter_mut().for_each(|area| _ = area.to.get_or_insert(at));
    }

    pub(crate) fn on_call(&mut self, at: u64, client: ProcessId, id: u64, words: &str) {
        let number: u64 = self.add(at, client.into(), "call", None, words);
        let line = Line::new(at, Sort::Operation, format!("{client} {}", short(words)));
        self.calls.insert((client, id), (number, line));
    }

    pub(crate) fn on_keys(
        &mut self,
        client: ProcessId,
        id: u64,
        kind: CallKind,
        keys: Vec<String>,
    ) {
        if let Some((_, line)) = self.calls.get_mut(&(client, id)) {
            (line.kind, line.keys) = (Some(kind), keys);
        }
    }

    pub(crate) fn on_answer(&mut self, at: u64, client: ProcessId, id: u64, words: &str) {
        let Some((number, call)) = self.calls.remove(&(client, id)) else { return };
        self.add(at, client.into(), "answer", Some(number), words);
        let is_of_safety: bool =
            call.at < self.healed || self.answered.get(&client) == Some(&call.at);
        self.answered.extend(is_of_safety.then_some((client, at)));
        let sort: Sort = if is_of_safety { Sort::Operation } else { Sort::Last };
        self.keep(Line { at, sort, words: short(&format!("{} → {words}", call.words)), ..call });
    }

    pub(crate) fn on_remark(&mut self, at: u64, process: ProcessId, words: &str) {
        self.add(at, process.into(), "remark", None, words);
        self.tell(at, Sort::Deed, format!("{process} {words}"));
    }
}

fn short(words: &str) -> String {
    words
        .char_indices()
        .nth(WORDS_MAX)
        .map_or_else(|| words.into(), |(end, _)| format!("{}…", &words[..end]))
}
