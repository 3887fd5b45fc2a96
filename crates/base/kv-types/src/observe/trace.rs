//! Traces: the place of a request in its caller's trace, and the spans that nodes add there.

use alloc::string::String;
use alloc::vec::Vec;
use core::str::FromStr;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::kinds::{Ending, Operation, Stage};
use crate::id::ShardId;

/// The parent span for distributed tracing: the `traceparent` of W3C Trace Context, section 3.2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceParent {
    /// The ID of the trace.
    pub trace_id: u128,
    /// The ID of the parent span.
    pub span_id: u64,
    /// Whether the caller samples the trace. Nodes record spans only for sampled traces.
    pub is_sampled: bool,
}

/// Text that is no `traceparent`. *Nothing was changed.*
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not a traceparent: expected 00-TRACE-SPAN-01, with 32 hex digits for TRACE and 16 for SPAN"
)]
pub struct TraceParentError;

impl FromStr for TraceParent {
    type Err = TraceParentError;

    fn from_str(text: &str) -> Result<Self, TraceParentError> {
        let mut parts = text.trim().split('-');
        let mut next = |digits: usize| {
            let is_hex = |part: &&str| part.bytes().all(|byte| byte.is_ascii_hexdigit());
            let part = parts.next().filter(|part| part.len() == digits).filter(is_hex);
            part.and_then(|part| u128::from_str_radix(part, 16).ok()).ok_or(TraceParentError)
        };
        let (version, trace_id, span_id, flags) = (next(2)?, next(32)?, next(16)?, next(2)?);
        // Later versions may add parts.
        let is_too_long = version == 0 && parts.next().is_some();
        if version == 0xff || trace_id == 0 || span_id == 0 || is_too_long {
            return Err(TraceParentError);
        }
        Ok(Self { trace_id, span_id: span_id as u64, is_sampled: flags & 1 == 1 })
    }
}

/// The work of one node for a traced request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Span {
    /// The span of the caller, or at a follower that of the leader.
    pub parent: TraceParent,
    /// The id of this span.
    pub id: u64,
    /// The request; none at a follower, which stores and applies its entry.
    pub operation: Option<Operation>,
    /// The shard.
    pub shard: ShardId,
    /// The result.
    pub ending: Ending,
    /// The beginning, as the time since 1970.
    pub begun_at: Duration,
    /// The stages one after the other, each with its length.
    pub stages: Vec<(Stage, Duration)>,
    /// The cause of the longest stage.
    pub waited_for: String,
}

impl Span {
    /// A span without an operation and without times.
    pub fn new(parent: TraceParent, id: u64, shard: ShardId, ending: Ending) -> Self {
        let (begun_at, stages, waited_for) = Default::default();
        Self { parent, id, operation: None, shard, ending, begun_at, stages, waited_for }
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;

    #[test]
    fn a_traceparent_is_read_by_the_rules_of_its_version() {
        let read = |version: &str, span: &str, rest: &str| {
            format!("{version}-{:032x}-{span:0>16}-{rest}", 7).parse::<TraceParent>().ok()
        };
        let parent = |is_sampled| Some(TraceParent { trace_id: 7, span_id: 0xab, is_sampled });
        assert_eq!(read("00", "ab", "03"), parent(true));
        assert_eq!(read("01", "ab", "02-more"), parent(false));
        for (version, span, rest) in
            [("00", "ab", "01-more"), ("ff", "ab", "01"), ("00", "0", "01"), ("00", "ab", "+1")]
        {
            assert_eq!(read(version, span, rest), None, "{version} {span} {rest}");
        }
    }
}
