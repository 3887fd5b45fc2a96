//! The examples of the simulator and the history checker.

use super::run_page;

#[test]
fn a_simulation_records_a_history_that_the_checker_accepts() {
    run_page("docs/internals/simulation.md", "");
}

#[test]
#[ignore = "slow"]
fn a_scenario_written_from_scratch_passes() {
    run_page("docs/internals/scenarios.md", "");
}

#[test]
#[ignore = "slow"]
fn incidents_can_be_replayed_and_written() {
    run_page("docs/guide/incidents.md", "");
}

#[test]
fn the_sample_histories_get_their_verdicts() {
    run_page("docs/guide/checking.md", "");
    run_page("docs/internals/histories.md", "");
}
