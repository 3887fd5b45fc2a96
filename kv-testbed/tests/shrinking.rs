//! Shrinking, where the smallest failing run is known.

use std::ops::ControlFlow;
use std::time::Duration;

use kv_testbed::{Failure, FaultKind, Size};

use crate::counter::experiment;

const NO_LIMIT: Duration = Duration::from_secs(3_600);

#[test]
fn a_failure_shrinks_to_its_one_fault_and_one_operation_on_any_number_of_processors() {
    let found = experiment().find(0..10).unwrap();
    assert!(found.size.faults > 10 && found.size.operations > 200, "{:?}", found.size);
    let [one, two] = [1, 2]
        .map(|slots| found.clone().shrink((NO_LIMIT, slots), |_, _| ControlFlow::Continue(())));
    assert_eq!((one.size, one.setup.config.servers), (Size { faults: 1, operations: 1 }, 1));
    assert_eq!((one.seed, &one.script), (two.seed, &two.script));
    assert_eq!(one.script.as_ref().unwrap().faults[0].kind, FaultKind::Crash);
    let again = Failure::of(one.setup, one.seed, one.script, |_| true).unwrap();
    assert_eq!((again.check.name.as_str(), again.size), ("sevens", one.size));
}

#[test]
fn a_search_ends_when_it_is_told_to() {
    let mut gains: u32 = 0;
    let small = experiment().find(0..10).unwrap().shrink((NO_LIMIT, 2), |_, _| {
        gains += 1;
        ControlFlow::Break(())
    });
    assert_eq!((gains, small.script), (1, None));
}
