//! The [marks] that the store has reached in the run of this thread.

use std::cell::RefCell;

use kv_types::marks::{self, Mark, NAMES};

use crate::engine::{Check, Step, Violation};

/// Nanoseconds in which a new cluster elects its leaders, and raises itself.
pub(super) const FORMING: u64 = 10_000_000_000;

thread_local! {
    static REACHED: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
    /// The same for the monitor: one step of a server can contain several steps of its node.
    static SINCE_LAST_STEP: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
}

/// Begins to note marks.
pub(super) fn listen() {
    const NOTE: fn(Mark) = |mark| {
        for list in [&REACHED, &SINCE_LAST_STEP] {
            list.with_borrow_mut(|marks| {
                if let Err(position) = marks.binary_search(&(mark as usize)) {
                    marks.insert(position, mark as usize);
                }
            });
        }
    };
    marks::listen(&NOTE);
    REACHED.take();
}

/// Moves the numbers of the marks since the last call into `reached`, in ascending order.
pub(super) fn take(reached: &mut Vec<usize>) {
    REACHED.with_borrow_mut(|marks| reached.append(marks));
}

/// The marks since the last step of any node that has a monitor.
pub(super) fn take_since_last_step() -> Vec<usize> {
    SINCE_LAST_STEP.take()
}

/// The marks of `run.never`.
///
/// Time limits and repetitions make up for a first attempt that is broken, and all results are
/// right. So a run without faults names the marks of these safety nets, and must not need them.
#[derive(Debug)]
pub(super) struct SafetyNets {
    marks: Vec<usize>,
}

impl SafetyNets {
    const CHECK: &str = "safety-nets";

    pub(super) fn new(never: &[String]) -> Result<Self, String> {
        let number = |name: &String| {
            NAMES.iter().position(|known| known == name).ok_or_else(|| {
                format!("`run.never` has \"{name}\", which is not one of {}", NAMES.join(", "))
            })
        };
        Ok(Self { marks: never.iter().map(number).collect::<Result<_, _>>()? })
    }

    /// Checks the marks of a step, before they are taken.
    pub(super) fn on_step(&self, Step { process, now }: Step) -> Result<(), Violation> {
        let is_reached = |mark: &&usize| REACHED.with_borrow(|reached| reached.contains(mark));
        let Some(mark) = self.marks.iter().find(is_reached).filter(|_| now >= FORMING) else {
            return Ok(());
        };
        let name: &str = NAMES[*mark];
        Err(Violation { check: Self::CHECK, detail: format!("{process} has reached {name}") })
    }

    pub(super) fn judge(&self) -> Option<Check> {
        let count: usize = self.marks.len();
        (count > 0).then(|| {
            Check::pass(Self::CHECK, format!("none of {count} forbidden failpoints was reached"))
        })
    }
}
