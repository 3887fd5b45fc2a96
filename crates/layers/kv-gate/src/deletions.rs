//! Deletes that commit although their keys expire meanwhile.
//!
//! `DEL` replies with the number of keys that existed at its commit timestamp. So it notes when each key would have
//! expired, and its reply is corrected after the commit. A script sees the reply before that, and the members of a
//! [group](crate::groups) do not learn the timestamp. Their deletes read the keys, and abort if one of them expires.

use kv_router::{Call, TxnOp};
use kv_task::{Store as _, answer};
use kv_types::id::Timestamp;
use kv_types::op::Key;
use kv_types::planted;
use kv_types::values::{KeyOp, Op};

use crate::context::Cx;
use crate::error::Result;
use crate::mutants::Mutant;
use crate::resp::Reply;

const DELETE: Op = Op::Key(KeyOp::Delete);

/// The keys with a TTL that the commands of a transaction have counted as deleted.
#[derive(Debug, Default)]
pub(crate) struct Deletions {
    /// The position of the current command in its `EXEC`.
    pub(crate) reply_index: usize,
    /// For each key, the position of its command and the first millisecond in which it would be gone anyway.
    ends: Vec<(usize, u64)>,
}

impl Deletions {
    /// Subtracts the keys that expired before the commit from the reply of a `DEL` or an `EXEC`.
    pub(crate) fn correct(self, reply: &mut Reply, commit_ts: Timestamp) {
        planted!(Mutant::CountAtLockTime, return);
        for (index, _) in self.ends.into_iter().filter(|(_, end)| *end <= commit_ts.millis()) {
            let own: &mut Reply = match &mut *reply {
                Reply::Array(replies) => &mut replies[index],
                single => single,
            };
            // A `DEL` that has failed midway has no count.
            if let Reply::Int(count) = own {
                *count -= 1;
            }
        }
    }
}

impl Cx {
    /// Deletes a key for `DEL`, and returns whether the reply counts it for now.
    pub(crate) async fn delete_counted(&mut self, key: &Key) -> Result<bool> {
        let mut is_reply_final: bool = self.scripting.is_running || self.guard.is_some();
        planted!(Mutant::ScriptDeleteIgnoresExpiry, is_reply_final = self.guard.is_some());
        if is_reply_final || self.is_alone() {
            return Ok(self.int(key, DELETE).await? > 0);
        }
        let end: u64 = self.remove(key).await?;
        if (1..u64::MAX).contains(&end) {
            self.deletions.ends.push((self.deletions.reply_index, end));
        }
        Ok(end > 0)
    }

    /// Deletes a key in the transaction. It has existed if the commit is before the returned millisecond.
    pub(crate) async fn remove(&mut self, key: &Key) -> Result<u64> {
        let txn = self.transaction().expect("the caller has begun a transaction");
        self.admit(key, &[DELETE]).await?;
        let op = TxnOp::Remove { key: key.clone() };
        Ok(answer::removed(self.shared.call(Call::Txn { txn, op }).await?)?)
    }

    /// Sets whether values that the transaction reads from now on may expire without aborting it.
    pub(crate) async fn ignore_expiry(&self, ignores: bool) -> Result<()> {
        let txn = self.transaction().expect("the caller has begun a transaction");
        self.shared.call(Call::Txn { txn, op: TxnOp::IgnoreExpiry(ignores) }).await?;
        Ok(())
    }
}
