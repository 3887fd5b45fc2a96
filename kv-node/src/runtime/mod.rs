//! The executor that drives the core, and its use of the operating system.

pub(crate) mod backups;
pub(crate) mod clock;
pub(crate) mod executor;
pub(crate) mod load;
pub(crate) mod memory;
pub(crate) mod open_files;
pub(crate) mod random;
pub(crate) mod reaper;
pub(crate) mod run;
pub(crate) mod scheduling;
pub(crate) mod shutdown;
pub(crate) mod spinning;
pub(crate) mod stop;
pub(crate) mod system;
