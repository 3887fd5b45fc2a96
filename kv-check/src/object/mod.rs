//! Objects of any sequential type, and the search for an order that explains their operations.
//!
//! A [`Call`] is an operation with its place in real time. An [`Object`] defines the behaviour of a
//! single copy; [`search()`] looks for an order (Wing and Gong 1993, with the memory of Lowe 2017).
//!
//! # What this leaves out
//!
//! Keys with versions, which have a search of their own: see [`crate::check()`].

mod call;
mod conflict;
pub(crate) mod counter;
pub(crate) mod fifo;
pub(crate) mod grow_set;
pub(crate) mod lifo;
mod mutex;
pub(crate) mod observed;
pub(crate) mod prefixes;
mod presence;
mod queue;
mod queue_reason;
mod read_window;
mod registers;
mod search;
mod stay;
mod string;
#[cfg(test)]
mod tests;
mod typed;
mod visit;

use call::respects_real_time;
pub(crate) use call::{Call, Caller, Object, PENDING};
pub(crate) use conflict::{conflict, conflict_of, conflict_of_groups, with_rest};
pub(crate) use counter::{Counter, CounterAction};
pub(crate) use grow_set::{GrowSet, LastRead, SetAction};
pub(crate) use mutex::{Mutex, MutexAction, crowd};
pub(crate) use presence::{Presence, PresenceAction, Touch, decide_part as decide_element};
pub(crate) use queue::{Queue, QueueAction, Removal, Side, by_value, decide_part, silent_part};
pub(crate) use queue_reason::queue_reason;
pub(crate) use read_window::read_window;
pub(crate) use registers::{Access, NIL, Registers, stale_read};
pub(crate) use search::search;
pub(crate) use string::{StringAction, Text};
pub(crate) use typed::{Typed, TypedAction};
pub(crate) use visit::{Visitor, joined, visit_objects};
