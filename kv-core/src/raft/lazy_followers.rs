//! Lazy followers: those that the next commit does not need.
//!
//! A leader sends each entry at once to as many followers as make a majority with it. The others get
//! entries in batches, whenever the node says so, which saves them most of their messages and syncs. A
//! follower that has missed the last commit does not count for that majority, so a slow or dead one delays
//! writes only until the next batch.

use kv_types::id::NodeId;

use super::progress::Mode;
use super::{Group, State};

impl Group {
    /// As leader: lets the lazy followers have all entries so far, and later ones only after the next
    /// call. Returns whether there are new ones. Until the first call of a term no follower is lazy.
    pub fn serve_spares(&mut self) -> bool {
        let State::Leader(leadership) = &mut self.state else { return false };
        let last = self.log.last().index;
        let is_new = leadership.lazy_up_to.replace(last) != Some(last);
        self.appends_due |= is_new;
        is_new
    }

    /// Returns whether entries wait for [`Group::serve_spares`].
    pub fn owes_spares(&self) -> bool {
        matches!(&self.state, State::Leader(it) if it.lazy_up_to != Some(self.log.last().index))
    }

    /// Returns whether the entries that a follower lacks can wait.
    pub(super) fn can_wait(&self, peer: NodeId) -> bool {
        let State::Leader(leadership) = &self.state else { return false };
        let (Some(served), Some(progress)) = (leadership.lazy_up_to, self.progress(peer)) else {
            return false;
        };
        // A node prefers those behind it in a circle, so its shards share frames, and all share the work.
        let me = self.config.me;
        let rank = |node: NodeId| node.0.wrapping_sub(me.0);
        let is_prompt = |node: NodeId| {
            let progress = self.progress(node).filter(|it| it.mode == Mode::Replicate);
            progress.is_some_and(|it| it.counted() >= self.hard_state.commit)
        };
        progress.mode == Mode::Replicate
            && progress.next > served
            && leadership.transfer.is_none()
            && self.is_quorum(|node| node == me || rank(node) < rank(peer) && is_prompt(node))
    }
}
