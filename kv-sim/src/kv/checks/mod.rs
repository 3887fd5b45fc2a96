//! The checks that run after each step and at the end of a run.

pub(super) mod admission;
pub(super) mod allowances;
pub(super) mod availability;
pub(super) mod cells;
pub(super) mod clock_part;
pub(super) mod conflicts;
pub(super) mod diagnosis;
pub(super) mod disturbances;
pub(super) mod invariants;
pub(super) mod judge;
pub(super) mod leaders;
pub(super) mod losses;
pub(super) mod membership;
pub(super) mod monitor;
pub(super) mod plain;
pub(super) mod progress;
pub(super) mod timeline;
pub(super) mod verdicts;
pub(super) mod version_order;
