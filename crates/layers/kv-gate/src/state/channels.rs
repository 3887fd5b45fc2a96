//! Permissions on channels.
//!
//! The name of a channel counts as a key of the default keyspace. The channels on which the server itself publishes are
//! about other keys, possibly in another database, so the permissions on those keys apply to them.

use bytes::Bytes;
use kv_types::access::{Access, Grant, Login, Right};
use kv_types::keyspace::DEFAULT_NAME;

use crate::args::integer;
use crate::topics::By;
use crate::tracking::CHANNEL;

const BY_KEY: &[u8] = b"__keyspace@";
const BY_EVENT: &[u8] = b"__keyevent@";

/// Splits a notification channel of this kind into the name of its keyspace, and its key or event.
fn notification<'a>(channel: &'a [u8], kind: &[u8]) -> Option<(String, &'a [u8])> {
    let rest: &[u8] = channel.strip_prefix(kind)?;
    let (digits, rest) = rest.split_at(rest.iter().position(|byte| *byte == b'_')?);
    let keyspace: String = match integer(digits)? {
        0 => DEFAULT_NAME.into(),
        number => format!("db{number}"),
    };
    Some((keyspace, rest.strip_prefix(b"__:")?))
}

/// The literal prefix of all channels that a subscription matches.
pub(crate) fn literal_prefix(name: &Bytes, by: By) -> Bytes {
    let is_plain = |byte: &&u8| by == By::Name || !b"*?[\\".contains(byte);
    name.slice(..name.iter().take_while(is_plain).count())
}

/// Returns whether a login may subscribe to the channels with a prefix. Notifications and invalidations are filtered
/// by key on delivery.
pub(crate) fn may_subscribe(access: &Access, login: Login, prefix: &Bytes) -> bool {
    let permits = |grant: &Grant| {
        prefix == CHANNEL
            || grant.includes(Right::Read, DEFAULT_NAME, prefix)
            || notification(prefix, BY_KEY)
                .is_some_and(|(keyspace, key)| grant.includes(Right::Read, &keyspace, key))
            || notification(prefix, BY_EVENT)
                .is_some_and(|(keyspace, _)| grant.includes(Right::Read, &keyspace, &grant.prefix))
    };
    access.grants(login).any(permits)
}

/// Returns whether a message imitates the server's, about a key that the login cannot write.
pub(crate) fn is_forged(access: &Access, login: Login, name: &Bytes, payload: &[u8]) -> bool {
    let about =
        notification(name, BY_KEY).or_else(|| Some((notification(name, BY_EVENT)?.0, payload)));
    match about {
        Some((keyspace, key)) => {
            !access.grants(login).any(|grant| grant.includes(Right::Write, &keyspace, key))
        }
        // A malformed name still matches patterns such as `__keyevent@*__:expired`.
        None => {
            (name == CHANNEL || name.starts_with(BY_KEY) || name.starts_with(BY_EVENT))
                && !access.has_everywhere(login, Right::Write)
        }
    }
}
