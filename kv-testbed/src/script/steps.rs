//! The faults of a script as timeline steps, which are easier to read and to edit.

use std::collections::BTreeMap;

use super::ScriptedFault;
use crate::conditions::{Selector, TimelineFault, TimelineStep};
use crate::fault::{Action, Direction, FaultKind, Hit, Links};
use crate::process::ProcessId;
use crate::rng::MILLION;

impl ScriptedFault {
    /// Steps that take the same actions at the same times; none if a timeline cannot express one of them.
    pub fn to_steps(&self) -> Option<Vec<TimelineStep>> {
        let later = self.strike.later.iter().map(|(delay, actions)| (*delay, actions));
        let groups = [(0, &self.strike.begin)].into_iter().chain(later);
        let actions: Vec<(u64, &Action)> = groups
            .flat_map(|(delay, actions)| actions.iter().map(move |it| (self.at + delay, it)))
            .collect();
        let (mut steps, mut draws): (Vec<TimelineStep>, Option<[u64; 2]>) = (Vec::new(), None);
        for (index, &(at, action)) in actions.iter().enumerate() {
            let end = actions[index..].iter().find(|(_, later)| ends(action, later));
            let duration: Option<u64> = end.map(|(end, _)| (end - at).max(1));
            let fault: TimelineFault = match *action {
                Action::Crash(_) => TimelineFault::Crash,
                Action::Pause(_) => TimelineFault::Pause,
                Action::FailSync(_) => TimelineFault::FailedSync,
                Action::Fill(_) => TimelineFault::DiskFull,
                Action::Rot(_) => TimelineFault::BitRot,
                Action::Misapply(_) => TimelineFault::Misapply,
                Action::Slow(_, extra) => TimelineFault::SlowDisk(extra),
                Action::Leap(_, ahead) => TimelineFault::ClockJump(ahead),
                Action::Drift(_, ppm) => TimelineFault::ClockDrift(ppm),
                Action::Freeze(_) => TimelineFault::ClockFreeze {
                    catches_up: matches!(end, Some((_, Action::Thaw(_, true)))),
                },
                Action::Cut(_) => TimelineFault::Partition,
                Action::Delay(_, extra) => TimelineFault::Delay(extra),
                Action::Hit(Hit { kind, delay, .. }) => match kind {
                    FaultKind::Loss => TimelineFault::Loss(MILLION),
                    FaultKind::Duplicate => TimelineFault::Duplicate(MILLION, delay),
                    _ => TimelineFault::Reorder(MILLION, delay),
                },
                Action::Draws(places) => {
                    draws = Some(places);
                    continue;
                }
                // These take several steps that depend on each other.
                Action::Copy(_) | Action::Restore(_) | Action::StartForeign(_) => return None,
                // Links that come back one by one.
                Action::Mend(_) if !actions[..index].iter().any(|(_, it)| ends(it, action)) => {
                    return None;
                }
                _ => continue,
            };
            let mut step = TimelineStep { duration, ..TimelineStep::new(at, fault, Vec::new()) };
            if let Action::Hit(hit) = action {
                step.nth_message = Some(hit.nth);
            }
            match action.server() {
                Some(server) => {
                    step.targets = vec![Selector::Fixed(vec![ProcessId::Server(server)])];
                    step.draws = draws.take_if(|_| action.draws());
                    steps.push(step);
                }
                None => steps.extend(on_links(&step, action.links().into())),
            }
        }
        Some(steps)
    }
}

fn ends(action: &Action, later: &Action) -> bool {
    match (action, later) {
        (Action::FailSync(one), Action::Restart(other))
        | (Action::Freeze(one), Action::Thaw(other, _)) => one == other,
        _ => action.inverse().as_ref() == Some(later),
    }
}

/// Covers directed links with few steps. Each takes all links of the process that has the most.
fn on_links(step: &TimelineStep, mut links: Links) -> Vec<TimelineStep> {
    let mut steps: Vec<TimelineStep> = Vec::new();
    loop {
        let mut stars: BTreeMap<(ProcessId, u8), Vec<ProcessId>> = BTreeMap::new();
        for &(from, to) in &links {
            let is_mutual: bool = links.contains(&(to, from));
            stars.entry((from, u8::from(!is_mutual))).or_default().push(to);
            if !is_mutual {
                stars.entry((to, 2)).or_default().push(from);
            }
        }
        let Some(((target, way), peers)) = stars.into_iter().rev().max_by_key(|it| it.1.len())
        else {
            return steps;
        };
        let direction = [Direction::Any, Direction::Outbound, Direction::Inbound][usize::from(way)];
        let mut step = TimelineStep { direction, ..step.clone() };
        let covered: Links = step.links(&[target], &peers, u16::MAX);
        let count: usize = links.len();
        links.retain(|link| !covered.contains(link));
        // A link between two clients does not exist.
        if links.len() == count {
            return steps;
        }
        (step.targets, step.peers) =
            (vec![Selector::Fixed(vec![target])], vec![Selector::Fixed(peers)]);
        steps.push(step);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(line: &str) -> Option<Vec<TimelineStep>> {
        line.parse::<ScriptedFault>().unwrap().to_steps()
    }

    #[test]
    fn an_action_and_its_inverse_become_one_step() {
        let steps = steps("3 crash n2: draws 4 6, crash n2; +2: restart n2; +3: crash n2").unwrap();
        let summary = |step: &TimelineStep| (step.starts[0], step.duration, step.draws);
        let expected =
            [(3_000_000_000, Some(2_000_000_000), Some([4, 6])), (6_000_000_000, None, None)];
        assert_eq!(steps.iter().map(summary).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn the_steps_of_a_partition_cut_exactly_its_links() {
        let fault: ScriptedFault =
            "1 partition x: cut n1-n2 n3-n2 n2-c1 n4>n1 n3>n1".parse().unwrap();
        let steps: Vec<TimelineStep> = fault.to_steps().unwrap();
        let links = |step: &TimelineStep| match (&step.targets[..], &step.peers[..]) {
            ([Selector::Fixed(targets)], [Selector::Fixed(peers)]) => step.links(targets, peers, 4),
            other => panic!("{other:?}"),
        };
        let mut cut: Links = steps.iter().flat_map(links).collect();
        let mut expected: Links = fault.strike.begin[0].links().into();
        cut.sort_unstable();
        expected.sort_unstable();
        assert_eq!((steps.len(), cut), (2, expected));
    }

    #[test]
    fn a_restored_copy_stays_in_the_script() {
        assert_eq!(steps("1 copy n1: copy n1; +1: crash n1, restore n1, restart n1"), None);
    }
}
