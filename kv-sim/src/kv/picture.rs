//! The store in the picture of a run: its messages, calls and states in few words.

use std::fmt::Debug;

use kv_core::node::ShardStatus;
use kv_core::raft::Role;
use kv_types::wire::{self, Frame, PeerMessage, RaftMessage};

use crate::engine::{Caption, Part, ProcessId};
use crate::kv::cluster::replica::Replica;

/// Beginnings in the output of `Debug` that say nothing to a reader, with what stands for them. Their closing
/// brackets go with them.
const WRAPPERS: [(&str, &str); 21] = [
    ("Key { keyspace: KeyspaceId(0), bytes: ", ""),
    ("Txn { txn: ", ""),
    ("TxnHandle(", "transaction "),
    ("ShardId(", "s"),
    ("Some(", ""),
    ("Ok(", ""),
    ("Term(", ""),
    ("LogIndex(", ""),
    ("Timestamp(", ""),
    ("Epoch(", ""),
    ("Round(", ""),
    ("String(", ""),
    ("Write(", ""),
    ("Written(", ""),
    ("Got(", ""),
    ("Found { ", ""),
    ("Found(", ""),
    ("Done(", ""),
    ("Done { ", ""),
    ("Moment { ", ""),
    ("TxnWrite { key: ", ""),
];

/// The output of `Debug` without its wrappers, and without the padding of values.
pub(super) fn terse(value: &impl Debug) -> String {
    let whole: String = format!("{value:?}");
    // For each open bracket, true if it is shown.
    let (mut text, mut rest, mut open) = (String::new(), whole.as_str(), Vec::<bool>::new());
    let (mut is_quoted, mut last): (bool, char) = (false, ' ');
    while let Some(char) = rest.chars().next() {
        let begins_word: bool = !is_quoted && !last.is_alphanumeric();
        if let Some((wrapper, short)) =
            WRAPPERS.iter().find(|it| begins_word && rest.starts_with(it.0))
        {
            (rest, last) = (&rest[wrapper.len()..], ' ');
            text += short;
            open.push(false);
            continue;
        }
        if let Some(operation) = rest.strip_prefix(", op:").filter(|_| !is_quoted) {
            rest = operation;
            continue;
        }
        rest = &rest[char.len_utf8()..];
        match char {
            'b' if begins_word && rest.starts_with('"') => {}
            '\\' => {
                let escaped: usize = rest.chars().next().map_or(0, char::len_utf8);
                text.extend(["\\", &rest[..escaped]]);
                rest = &rest[escaped..];
            }
            '"' => {
                text.truncate(if is_quoted { text.trim_end().len() } else { text.len() });
                text.push('"');
                is_quoted = !is_quoted;
            }
            ')' | '}' if !is_quoted && open.pop() == Some(false) => {
                text.truncate(text.trim_end().len())
            }
            _ => {
                open.extend((!is_quoted && "({".contains(char)).then_some(true));
                text.push(char);
            }
        }
        last = char;
    }
    text
}

/// The words in bytes of Redis' protocol.
pub(super) fn redis_words(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let is_length =
        |line: &&str| line.strip_prefix(['*', '$']).is_some_and(|it| it.parse::<u64>().is_ok());
    text.lines().filter(|line| !is_length(line)).collect::<Vec<&str>>().join(" ")
}

pub(super) fn caption(to: ProcessId, bytes: &[u8]) -> Caption {
    let mut deeds: Vec<String> = Vec::new();
    let mut of_peer = |message: &PeerMessage| match message {
        PeerMessage::Raft {
            shard,
            message: RaftMessage::Append { term, prev, commit, entries, .. },
        } => {
            format!(
                "{shard} append {} entries after {prev}, term {}, commit {commit}",
                entries.len(),
                term.0
            )
        }
        PeerMessage::Raft { shard, message } => {
            if let RaftMessage::VoteReply { term, pre: false, granted: true } = message {
                deeds.push(format!("votes for {to} in term {} of {shard}", term.0));
            }
            format!("{shard} {}", terse(message))
        }
        other => terse(other),
    };
    let words: Vec<String> = match wire::decode(bytes) {
        Ok(Frame::Peer(frame)) => frame.messages.iter().map(&mut of_peer).collect(),
        Ok(Frame::Reply(reply)) => vec![terse(&reply.body)],
        Ok(frame) => frame
            .into_requests()
            .iter()
            .flatten()
            .map(|(request, _)| terse(&request.body))
            .collect(),
        Err(_) => vec![format!("{} bytes", bytes.len())],
    };
    Caption { words: words.join("; "), deeds }
}

pub(super) fn portrait(replica: &Replica) -> Vec<Part> {
    let part = |status: &ShardStatus| {
        let ShardStatus { shard, role, term, last, commit_index, applied_index, .. } = status;
        let (role_name, suspect) =
            (terse(role).to_lowercase(), if status.is_suspect { ", suspect" } else { "" });
        Part {
            name: shard.to_string(),
            term: term.0,
            leads: *role == Role::Leader,
            words: format!(
                "{role_name}, log to {last}, committed {commit_index}, applied {applied_index}{suspect}"
            ),
        }
    };
    replica.node().status().shards.iter().map(part).collect()
}

#[cfg(test)]
mod tests {
    use kv_router::Call;
    use kv_types::op::{Key, Value, WriteOp};

    use super::*;

    #[test]
    fn wrappers_go_and_the_text_of_users_stays() {
        let put = WriteOp::Put { key: Key::new("Some(\"k\") }"), value: Value::string("b1   ") };
        assert_eq!(terse(&Some(Call::Write(put))), r#"Put { key: "Some(\"k\") }", value: "b1" }"#);
        assert_eq!(redis_words(b"*2\r\n$3\r\nGET\r\n$2\r\n*k\r\n"), "GET *k");
    }
}
