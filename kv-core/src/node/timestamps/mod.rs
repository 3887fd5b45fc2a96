//! Timestamps: [`oracle`] issues them at the leader of the meta group, and [`asking`] requests them
//! for the work of this node. [`clocks`] has the wall time that they follow.

pub(super) mod asking;
pub(super) mod clocks;
pub(super) mod oracle;
