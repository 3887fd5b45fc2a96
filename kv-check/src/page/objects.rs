//! The page of objects other than keys.

use std::collections::BTreeMap;

use super::bars::{Bar, Run};
use super::{GROUPS_MAX, Group, Page, headline};
use crate::format::Recorded;
use crate::object::{Call, PENDING, Visitor, visit_objects};
use crate::recording::{Finding, Objects};
use crate::report::printable;

/// The page for a check of the objects.
pub(super) fn page(recorded: &Recorded, finding: &Finding, text: &str) -> Page {
    // The conflicts follow below.
    let lines = text.lines().take_while(|line| !line.starts_with("because"));
    let lines = lines.filter(|line| !line.starts_with("verdict"));
    let mut page = Page {
        headline: headline(finding.verdict(), "Linearizability"),
        verdict: finding.verdict(),
        summary: lines.map(str::to_owned).collect(),

        unit: match recorded {
            Recorded::Strings(_) | Recorded::Queue(_) | Recorded::Elements(_) => "line",
            _ => "event",
        },
        ..Page::default()
    };
    if let Finding::Objects(objects) = finding {
        if !objects.windows.is_empty() {
            page.summary.extend(objects.notes.iter().map(|note| printable(note)));
        }
        let mut groups = Groups { objects, is_violated: true, groups: Vec::new() };
        visit_objects(recorded, &mut groups);
        groups.is_violated = false;
        visit_objects(recorded, &mut groups);
        page.groups = groups.groups;
        if objects.count > GROUPS_MAX {
            let line = format!("Of {} objects, {GROUPS_MAX} are listed here.", objects.count);
            page.summary.push(line);
        }
    }
    page
}

/// Groups in the making.
struct Groups<'o> {
    objects: &'o Objects,
    /// True if only the violated objects are visited, or only the others.
    is_violated: bool,
    groups: Vec<Group>,
}

impl Visitor for Groups<'_> {
    fn visit_calls<A>(
        &mut self,
        name: &str,
        calls: &[Call<A>],
        describe: impl Fn(&A) -> (String, String),
    ) {
        let is_violated = self.objects.violated.iter().any(|known| known == name);
        if is_violated == self.is_violated && self.groups.len() < GROUPS_MAX {
            self.groups.push(group(name, calls, self.objects, describe));
        }
    }
}

fn group<A>(
    name: &str,
    calls: &[Call<A>],
    objects: &Objects,
    describe: impl Fn(&A) -> (String, String),
) -> Group {
    let order = objects.witness.get(name).map(Vec::as_slice).unwrap_or_default();
    let mut positions: BTreeMap<u64, usize> = BTreeMap::new();
    positions.extend(order.iter().copied().zip(0..));
    let window = objects.windows.iter().find(|window| window.name == name);
    let runs = calls.iter().map(|call| {
        let (text, result) = describe(&call.action);
        let begin = u64::from(call.invoked);
        let end = (call.completed != PENDING).then_some(u64::from(call.completed));
        let outcome = if end.is_some() { "ok" } else { "unknown" };
        let (begin_time, end_time) = (begin, end);
        let position = positions.get(&begin).copied();
        let culprit = window.and_then(|window| window.culprit) == Some(begin);
        let window = window.is_some_and(|window| window.calls.iter().any(|it| it.index == begin));
        let bar = Bar {
            lane: 0,
            begin,
            end,
            begin_time,
            end_time,
            text,
            result,
            outcome,
            window,
            culprit,
            position,
        };
        Run { process: call.caller.number(), bar }
    });
    let is_in = |names: &[String]| names.iter().any(|known| known == name);
    let undecided = super::undecided(objects.verdict, "object");
    let (mark, sentence) = match (is_in(&objects.violated), is_in(&objects.undecided)) {
        (true, _) => ("\u{2717} ", "Its operations are not linearizable."),
        (_, true) => ("? ", undecided.as_str()),
        _ if order.is_empty() => ("\u{2713} ", "Its operations are linearizable."),
        _ => ("\u{2713} ", "An order of all its operations was found and replayed."),
    };
    let group = Group::new(name.to_owned(), mark, vec![sentence.to_owned()], runs.collect());
    Group { why: window.map(|window| window.why.clone()), ..group }
}
