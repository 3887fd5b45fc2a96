//! The answers of the store, taken apart.

use bytes::Bytes;
use kv_router::Answer;
use kv_task::answer;
use kv_types::values::{KeyOp, Number, Op, Output};

use crate::error::Result;

pub(crate) fn output_of(answer: Answer) -> Result<Output> {
    Ok(answer::done(answer).result?)
}

/// The contents of results. A result of another kind, which no operation gives, counts as empty.
pub(crate) trait Contents {
    fn bytes(self) -> Option<Bytes>;
    fn float(self) -> Option<f64>;
    fn items(self) -> Vec<Bytes>;
    fn ints(self) -> Vec<i64>;
    fn values(self) -> Vec<Option<Bytes>>;
    fn fields(self) -> Vec<(Bytes, Bytes)>;
    fn scored(self) -> Vec<(Bytes, Number)>;
}

macro_rules! content {
    ($name:ident, $type:ty, $pattern:pat => $content:expr) => {
        fn $name(self) -> $type {
            if let $pattern = self { $content } else { Default::default() }
        }
    };
}

impl Contents for Output {
    content!(bytes, Option<Bytes>, Self::Bytes(it) => Some(it));
    content!(float, Option<f64>, Self::Float(it) => Some(it.0));
    content!(items, Vec<Bytes>, Self::Items(it) => it);
    content!(ints, Vec<i64>, Self::Ints(it) => it);
    content!(values, Vec<Option<Bytes>>, Self::Values(it) => it);
    content!(fields, Vec<(Bytes, Bytes)>, Self::Fields(it, _) => it);
    content!(scored, Vec<(Bytes, Number)>, Self::Scored(it) => it);
}

/// The facts that a key has whatever its type is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Description {
    pub(crate) exists: bool,
    /// The time of the last change; zero if a removal is forgotten.
    pub(crate) version: i64,
    pub(crate) bytes: i64,
    pub(crate) has_expiring_fields: bool,
}

impl Description {
    pub(crate) const OP: Op = Op::Key(KeyOp::Describe);

    pub(crate) fn of(output: Output) -> Self {
        let [exists, version, bytes, expiries]: [i64; 4] =
            output.ints().try_into().unwrap_or_default();
        Self { exists: exists > 0, version, bytes, has_expiring_fields: expiries > 0 }
    }
}
