//! Majorities.

use smallvec::SmallVec;

use super::configuration::VoteResult;

/// The smallest number of voters, out of `voter_count`, that is a majority.
pub fn majority(voter_count: usize) -> usize {
    voter_count / 2 + 1
}

/// The largest value that a majority has reached, given what each voter has reached.
pub fn reached_by_majority<T: Ord + Copy>(reached: impl IntoIterator<Item = T>) -> Option<T> {
    let mut reached: SmallVec<T, 8> = reached.into_iter().collect();
    sort_descending(&mut reached);
    reached.get(majority(reached.len()) - 1).copied()
}

/// Separate from its caller, so that the sort is compiled once per `T` and not once per iterator.
#[inline]
fn sort_descending<T: Ord>(values: &mut [T]) {
    values.sort_unstable_by(|a, b| b.cmp(a));
}

/// The result of a vote, given the answer of each voter, which is none if it has not answered.
/// Without voters the vote is lost.
pub(crate) fn vote_result(votes: impl IntoIterator<Item = Option<bool>>) -> VoteResult {
    let (mut granted, mut refused, mut count) = (0, 0, 0);
    for vote in votes {
        count += 1;
        granted += usize::from(vote == Some(true));
        refused += usize::from(vote == Some(false));
    }
    if granted >= majority(count) {
        VoteResult::Won
    } else if count - refused < majority(count) {
        VoteResult::Lost
    } else {
        VoteResult::Pending
    }
}
