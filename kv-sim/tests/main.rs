//! The tests of kv-sim from outside, as one program: each further one would be linked after every
//! edit, and would run only when the one before it has ended.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod applications;
mod cli;
mod commands;
mod common;
mod engine;
mod hosts;
mod kv;
mod marks;
mod readme;
mod releases;
mod scenario_files;
mod scripts;
mod service;
