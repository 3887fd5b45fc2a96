//! Hooks for the simulator: mutants and failpoints.

#[macro_use]
pub mod mutants;

#[doc(hidden)]
pub mod marks;
