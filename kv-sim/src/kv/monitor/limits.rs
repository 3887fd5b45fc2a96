//! Limits whose breach changes no result in a run, but stops a real cluster or its clients.

use kv_core::wire::{ClientReply, PeerMessage, RaftMessage, Refusal};

use super::rule::Verdict;

/// The bytes of the entries of one append, unless it has only one.
const APPEND_BYTES_MAX: usize = 256 * 1024;

/// The simulated network carries any frame, and a real connection does not.
pub(super) fn on_sent(message: &PeerMessage) -> Verdict {
    if let PeerMessage::Raft { shard, message: RaftMessage::Append { entries, .. } } = message
        && entries.len() > 1
    {
        let bytes: usize = entries.iter().map(|(_, payload)| payload.len()).sum();
        require!(Limits, bytes <= APPEND_BYTES_MAX, "sends {bytes} bytes of {shard} at once");
    }
    Ok(())
}

/// All clients keep the rules of steps. A call that is refused for them would only count as failed.
pub(super) fn on_reply(reply: &ClientReply) -> Verdict {
    let is_invalid: bool = matches!(reply, ClientReply::Refused(Refusal::InvalidStep { .. }));
    require!(Limits, !is_invalid, "answers a sound request with {reply:?}");
    Ok(())
}
