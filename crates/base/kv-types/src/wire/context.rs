//! The context of a request: facts about the call that do not change its meaning.
//!
//! A context travels as a list of tags, each with its bytes. A receiver skips tags that it does not
//! know and bytes that it cannot use, so a further fact needs no version of the protocol. The loss of a tag must
//! therefore never widen what a request may do.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use bytes::Bytes;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::access::Caller;
use crate::codec;
use crate::observe::TraceParent;

/// The longest name of a user, in bytes. A longer one is left out.
const USER_BYTES_MAX: usize = 256;

const TIME_LEFT: u8 = 0;
const TRACE_ID: u8 = 1;
const USER: u8 = 2;
const PRIORITY: u8 = 3;
const SPAN_ID: u8 = 4;
const CALLER: u8 = 5;
const ORIGIN: u8 = 6;

/// Facts about the call to which a request belongs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Context {
    /// The time until the deadline of the call. It is a duration, because clocks differ.
    pub time_left: Option<Duration>,
    /// The id under which the caller traces its work.
    pub trace_id: Option<u128>,
    /// The span of the caller in that trace, if the caller records the trace.
    pub span_id: Option<u64>,
    /// The user for whom the caller works, at most 256 bytes. It is a label for logs, and proves
    /// nothing.
    pub user: Option<String>,
    /// The rank of the call when a node is busy.
    pub priority: Priority,
    /// The maker of the request; none is `anonymous`. The driver of a node overwrites it, unless the request comes from
    /// a node.
    pub caller: Option<Caller>,
    /// The port and address of the client for which a frontend sends the request, such as `redis 10.0.0.7:50412`. It
    /// goes into the audit log, and is ignored unless the request comes from a node.
    pub origin: Option<Arc<str>>,
}

/// The priority of a request when a node is under load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Priority {
    /// The request may use the node's full capacity.
    #[default]
    Normal,
    /// The request waits while half of the node's write capacity is in use.
    Background,
}

impl Context {
    /// The span below which the request is to be recorded.
    pub fn trace_parent(&self) -> Option<TraceParent> {
        Some(TraceParent { span_id: self.span_id?, trace_id: self.trace_id?, is_sampled: true })
    }

    fn take(&mut self, tag: u8, bytes: &[u8]) {
        match tag {
            TIME_LEFT => {
                let millis = bytes.try_into().ok().map(u32::from_le_bytes);
                self.time_left = millis.map(|millis| Duration::from_millis(millis.into()));
            }
            TRACE_ID => self.trace_id = bytes.try_into().ok().map(u128::from_be_bytes),
            SPAN_ID => self.span_id = bytes.try_into().ok().map(u64::from_be_bytes),
            USER if bytes.len() <= USER_BYTES_MAX => {
                self.user = str::from_utf8(bytes).ok().map(String::from);
            }
            ORIGIN if bytes.len() <= USER_BYTES_MAX => {
                self.origin = str::from_utf8(bytes).ok().map(Arc::from)
            }
            PRIORITY if bytes == [1] => self.priority = Priority::Background,
            CALLER => self.caller = Some(codec::decode(bytes).unwrap_or(Caller::Nobody)),
            _ => {}
        }
    }
}

impl Serialize for Context {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let millis = |left: Duration| u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
        let time_left = self.time_left.map(|left| millis(left).to_le_bytes());
        let trace_id = self.trace_id.map(u128::to_be_bytes);
        let span_id = self.span_id.map(u64::to_be_bytes);
        let user = self.user.as_ref().filter(|user| user.len() <= USER_BYTES_MAX);
        let caller: Option<Vec<u8>> = self.caller.as_ref().map(codec::encode);
        let facts: [Option<(u8, &[u8])>; 7] = [
            time_left.as_ref().map(|bytes| (TIME_LEFT, &bytes[..])),
            trace_id.as_ref().map(|bytes| (TRACE_ID, &bytes[..])),
            user.map(|user| (USER, user.as_bytes())),
            (self.priority == Priority::Background).then_some((PRIORITY, &[1])),
            span_id.as_ref().map(|bytes| (SPAN_ID, &bytes[..])),
            caller.as_ref().map(|bytes| (CALLER, &bytes[..])),
            self.origin.as_ref().map(|origin| (ORIGIN, origin.as_bytes())),
        ];
        facts.into_iter().flatten().collect::<Vec<(u8, &[u8])>>().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Context {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Facts)
    }
}

/// Reads one fact at a time, so that a long list takes no memory.
struct Facts;

impl<'de> Visitor<'de> for Facts {
    type Value = Context;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of tags with bytes")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut facts: A) -> Result<Context, A::Error> {
        let mut context = Context::default();
        while let Some((tag, bytes)) = facts.next_element::<(u8, Bytes)>()? {
            context.take(tag, &bytes);
        }
        Ok(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_facts_arrive() {
        let context = Context {
            time_left: Some(Duration::from_millis(1_500)),
            trace_id: Some(7 << 100),
            span_id: Some(9),
            user: Some("ann".into()),
            priority: Priority::Background,
            caller: Some(Caller::Node),
            origin: Some("http [::1]:50412".into()),
        };
        assert_eq!(codec::decode(&codec::encode(&context)), Ok(context));
    }

    #[test]
    fn facts_of_later_releases_and_useless_ones_are_skipped() {
        let bytes = [4, 77, 2, 9, 9, TRACE_ID, 1, 5, PRIORITY, 1, 9, USER, 2, b'b', b'o'];
        let context = Context { user: Some("bo".into()), ..Context::default() };
        assert_eq!(codec::decode(&bytes), Ok(context));
    }
}
