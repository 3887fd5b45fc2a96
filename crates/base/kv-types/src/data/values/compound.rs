//! Operations on several keys, as a row of operations on one key each.
//!
//! The keys may lie on any shards, so a driver runs the steps in a transaction. All that can fail by
//! the type of a key comes before the first update.

use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;

use super::op::{
    End, KeyOp, Lifetime, ListOp, OP_BYTES_MAX, Only, Op, SetOp, StringOp, check_bytes, check_count,
};
use super::output::{ErrorKind, Output, ValueError};
use crate::op::Key;

/// A set operation: union, intersection or difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algebra {
    /// The members that are in any of the sets.
    Union,
    /// The members that are in all of the sets.
    Intersection,
    /// The members of the first set that are in none of the others.
    Difference,
}

/// A bitwise operation on strings. Shorter strings are padded with zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BitLogic {
    /// Bitwise AND.
    And,
    /// Bitwise OR.
    Or,
    /// Bitwise exclusive OR.
    Xor,
    /// Bitwise NOT of a single string.
    Not,
}

/// The next thing to do for a [`Compound`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Run the operations on the key, and pass the last result on.
    Run(Key, Vec<Op>),
    /// Nothing: this is the result.
    Done(Output),
}

/// An operation on several keys, with its progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compound {
    task: Task,
    sources: Vec<Key>,
    target: Option<Key>,
    /// The number of steps so far.
    step: usize,
    /// The result, once only the last update is left.
    result: Option<Output>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Task {
    MoveElement { from: End, to: End },
    MoveMember(Bytes),
    Sets { algebra: Algebra, lengths: Vec<i64>, members: BTreeSet<Bytes> },
    Bits { logic: BitLogic, bytes: Vec<u8> },
}

impl Compound {
    fn new(task: Task, sources: Vec<Key>, target: Option<Key>) -> Self {
        Self { task, sources, target, step: 0, result: None }
    }

    /// Moves an element from an end of one list to an end of another (`Bytes` or `None`).
    pub fn move_element((source, from): (Key, End), (target, to): (Key, End)) -> Self {
        Self::new(Task::MoveElement { from, to }, vec![source], Some(target))
    }

    /// Moves a member from one set to another, and tells whether it was there (`Int`).
    pub fn move_member(source: Key, member: Bytes, target: Key) -> Self {
        Self::new(Task::MoveMember(member), vec![source], Some(target))
    }

    /// Combines sets (`Items`), or replaces `target` by the result and returns its length (`Int`).
    pub fn sets(algebra: Algebra, sources: Vec<Key>, target: Option<Key>) -> Self {
        Self::new(
            Task::Sets { algebra, lengths: Vec::new(), members: BTreeSet::new() },
            sources,
            target,
        )
    }

    /// Replaces `target` by a combination of strings, and returns its length (`Int`).
    pub fn bits(logic: BitLogic, sources: Vec<Key>, target: Key) -> Self {
        Self::new(Task::Bits { logic, bytes: Vec::new() }, sources, Some(target))
    }

    /// Returns whether the operation may change a key.
    pub fn is_update(&self) -> bool {
        self.target.is_some()
    }

    /// Takes the result of the last step, at first [`Output::None`], and tells the next one.
    ///
    /// # Errors
    /// If the result would be too large, or the number of keys is wrong. *Nothing was changed.*
    pub fn next(&mut self, last: Output) -> Result<Next, ValueError> {
        if let Some(result) = self.result.take() {
            return Ok(Next::Done(result));
        }
        if self.sources.is_empty() {
            return Err(ErrorKind::Invalid.because("there is no key to combine; name at least one"));
        }
        self.step += 1;
        match &self.task {
            Task::MoveElement { from, to } => Ok(self.next_of_element(*from, *to, last)),
            Task::MoveMember(member) => Ok(self.next_of_member(member.clone(), &last)),
            Task::Sets { .. } => self.next_of_sets(last),
            Task::Bits { .. } => self.next_of_bits(&last),
        }
    }

    fn on_source(&self, at: usize, op: Op) -> Next {
        Next::Run(self.sources[at].clone(), vec![op])
    }

    fn on_target(&self, ops: Vec<Op>) -> Next {
        Next::Run(self.target.clone().expect("an update has a target"), ops)
    }

    fn end_with(&mut self, last: Next, result: Output) -> Next {
        self.result = Some(result);
        last
    }

    // Both moves begin with an update that changes nothing. It takes the exclusive lock at once, so two
    // moves from one key do not deadlock. They add before they remove, so a target of another type
    // changes nothing, and a key that is both source and target keeps its expiry.
    fn next_of_element(&mut self, from: End, to: End, last: Output) -> Next {
        let peek = Op::List(ListOp::Get(if from == End::Front { 0 } else { -1 }));
        match (self.step, last) {
            (1, _) => {
                Next::Run(self.sources[0].clone(), vec![Op::List(ListOp::Pop(from, 0)), peek])
            }
            (2, Output::Bytes(element)) => {
                self.on_target(vec![Op::List(ListOp::Push(to, vec![element]))])
            }
            (3, _) => self.on_source(0, Op::List(ListOp::Pop(from, 1))),
            (_, Output::Items(mut popped)) => Next::Done(popped.pop().into()),
            (_, _) => Next::Done(Output::None),
        }
    }

    fn next_of_member(&mut self, member: Bytes, last: &Output) -> Next {
        let members = vec![member];
        match self.step {
            1 => {
                let ops = [SetOp::Remove(Vec::new()), SetOp::Contains(members)];
                Next::Run(self.sources[0].clone(), ops.map(Op::Set).into())
            }
            2 if *last == Output::Ints(vec![0]) => Next::Done(false.into()),
            2 if self.target.as_ref() == self.sources.first() => Next::Done(true.into()),
            2 => self.on_target(vec![Op::Set(SetOp::Add(members))]),
            _ => self.end_with(self.on_source(0, Op::Set(SetOp::Remove(members))), true.into()),
        }
    }

    /// Reads the first set, and asks the others only about its members, so they may have any size. An
    /// intersection first looks for its smallest set; a union has to read all.
    fn next_of_sets(&mut self, last: Output) -> Result<Next, ValueError> {
        let Task::Sets { algebra, lengths, members } = &mut self.task else {
            unreachable!("it is the task")
        };
        let is_intersection = *algebra == Algebra::Intersection;
        if let Output::Int(len) = last {
            lengths.push(len);
        } else if let Output::Ints(answers) = last {
            let mut answers = answers.into_iter();
            members.retain(|_| answers.next() == Some(is_intersection.into()));
        } else if let Output::Items(more) = last {
            members.extend(more);
            check_count(members.len() as u64)?;
            check_bytes("the result", members.iter().map(Bytes::len).sum(), OP_BYTES_MAX)?;
        }
        if is_intersection && lengths.len() < self.sources.len() {
            return Ok(self.on_source(self.step - 1, Op::Set(SetOp::Len)));
        }
        let at = self.step - 1 - lengths.len();
        if at == 0 {
            self.sources.swap(0, (0..lengths.len()).min_by_key(|at| lengths[*at]).unwrap_or(0));
        }
        if at < self.sources.len() {
            let op = match at == 0 || *algebra == Algebra::Union {
                true => SetOp::Members(None, u64::MAX),
                false => SetOp::Contains(members.iter().cloned().collect()),
            };
            return Ok(self.on_source(at, Op::Set(op)));
        }
        let members: Vec<Bytes> = mem::take(members).into_iter().collect();
        if self.target.is_none() {
            return Ok(Next::Done(Output::Items(members)));
        }
        let len = members.len() as u64;
        let store = self.on_target(vec![Op::Key(KeyOp::Delete), Op::Set(SetOp::Add(members))]);
        Ok(self.end_with(store, len.into()))
    }

    fn next_of_bits(&mut self, last: &Output) -> Result<Next, ValueError> {
        let Task::Bits { logic, bytes } = &mut self.task else { unreachable!("it is the task") };
        if *logic == BitLogic::Not && self.sources.len() > 1 {
            return Err(ErrorKind::Invalid.because("only one string can be inverted"));
        }
        let read: &[u8] = if let Output::Bytes(read) = last { read } else { &[] };
        bytes.resize(bytes.len().max(read.len()), 0);
        for (byte, other) in bytes.iter_mut().zip(read.iter().copied().chain(core::iter::repeat(0)))
        {
            *byte = match logic {
                BitLogic::And if self.step > 2 => *byte & other,
                BitLogic::And | BitLogic::Or => *byte | other,
                BitLogic::Xor => *byte ^ other,
                BitLogic::Not => !other,
            };
        }
        if self.step <= self.sources.len() {
            return Ok(self.on_source(self.step - 1, Op::String(StringOp::Get)));
        }
        let len = bytes.len() as u64;
        let op = match len {
            0 => Op::Key(KeyOp::Delete),
            _ => {
                Op::String(StringOp::Set(mem::take(bytes).into(), Only::Always, Lifetime::Default))
            }
        };
        Ok(self.end_with(self.on_target(vec![op]), len.into()))
    }
}
