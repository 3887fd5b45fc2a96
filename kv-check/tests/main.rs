//! The tests of kv-check from outside, as one program: each further one would be linked after every
//! edit, and would run only when the one before it has ended.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod broken;
mod brute_force;
mod cli;
mod custom;
mod formats;
mod golden;
mod large;
mod objects;
mod page;
mod parsing;
mod recorders;
mod rows;
mod support;
mod transactions;
mod values;
mod window;
