//! The rules of the monitor, and the types that its parts share.

use kv_types::id::ShardId;

/// A group of rules that is one check of the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    StoredFirst,
    Voters,
    Campaigns,
    FreshAnswers,
    Levels,
    Transactions,
    Audit,
    Limits,
    Placement,
    Retention,
    Membership,
}

impl Rule {
    /// Each with the name of its check, and the words for a run that has kept it.
    pub(super) const ALL: [(Self, &'static str, &'static str); 11] = [
        (Self::StoredFirst, "stored-first", "state was durable before it was acknowledged"),
        (Self::Voters, "voters", "all votes and leadership confirmations followed the rules"),
        (Self::Campaigns, "campaigns", "no node started elections too late or too often"),
        (Self::FreshAnswers, "fresh-answers", "no read or timestamp was older than its request"),
        (Self::Levels, "levels", "no new format was used before the upgrade was finalized"),
        (Self::Transactions, "transaction-steps", "every commit step followed the protocol"),
        (Self::Audit, "audit", "every administrative action and denial was logged"),
        (Self::Limits, "limits", "work was bounded, and every rejection had a cause"),
        (Self::Placement, "leader-placement", "every leadership transfer followed the policy"),
        (Self::Retention, "log-retention", "leaders kept the log that their followers needed"),
        (Self::Membership, "member-changes", "no change of members risked a quorum unless forced"),
    ];
}

/// The result of a check. The text of a breach goes on after the name of a server.
pub(super) type Verdict = Result<(), Box<(Rule, String)>>;

/// A record for each Raft group. Every message looks one up, so this is no map.
#[derive(Debug, Default)]
pub(super) struct ByShard<T>(Vec<T>);

impl<T: Default> ByShard<T> {
    pub(super) fn of(&mut self, shard: ShardId) -> &mut T {
        let index = shard.0 as usize;
        if index >= self.0.len() {
            assert_ne!(shard, ShardId::LOCAL, "a node's own log is no group");
            self.0.resize_with(index + 1, T::default);
        }
        &mut self.0[index]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ShardId, &T)> {
        (0..).map(ShardId).zip(&self.0)
    }
}
