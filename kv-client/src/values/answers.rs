//! The results of operations as types of Rust.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use kv_types::values::{Kind, Output};

/// The remaining time to live (TTL) of a key or hash field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// The key or field does not exist.
    Missing,
    /// The key or field exists and has no TTL.
    Forever,
    /// The key or field expires after this duration.
    Left(Duration),
}

/// One page of the fields of a hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldPage {
    /// The field names and values, sorted by name.
    pub fields: Vec<(Bytes, Bytes)>,
    /// The field name at which the next page starts, or `None` on the last page.
    pub next: Option<Bytes>,
}

/// A type that a method of a handle returns.
pub(super) trait FromOutput: 'static {
    fn from_output(output: Output) -> Self;
}

macro_rules! from_output {
    ($($type:ty { $($output:pat $(if $guard:expr)? => $value:expr),+ })*) => {$(
        impl FromOutput for $type {
            fn from_output(output: Output) -> Self {
                match output {
                    $($output $(if $guard)? => $value,)+
                    other => unreachable!("a node answers each operation in kind, not with {other:?}"),
                }
            }
        }
    )*};
}

from_output! {
    () { Output::None => () }
    i64 { Output::Int(number) => number }
    u64 {
        Output::Int(count) => count.unsigned_abs(),
        Output::Ints(counts) => counts.first().map_or(0, |count| count.unsigned_abs())
    }
    bool {
        Output::Int(answer) => answer > 0,
        Output::Ints(answers) => answers.contains(&1)
    }
    f64 { Output::Float(number) => number.0 }
    Kind { Output::Kind(kind) => kind }
    Bytes {
        Output::Bytes(bytes) => bytes,
        Output::Items(mut items) if items.len() == 1 => items.remove(0)
    }
    Vec<Bytes> { Output::Items(items) => items }
    Vec<Option<Bytes>> { Output::Values(values) => values }
    Vec<(Bytes, f64)> {
        Output::Scored(members) => members.into_iter().map(|(member, score)| (member, score.0)).collect()
    }
    Vec<(Bytes, Bytes)> { Output::Fields(fields, _) => fields }
    FieldPage { Output::Fields(fields, next) => Self { fields, next } }
    Option<SystemTime> {
        Output::Int(ms) => u64::try_from(ms).ok().map(|ms| UNIX_EPOCH + Duration::from_millis(ms))
    }
    Ttl {
        Output::Int(-2) => Self::Missing,
        Output::Int(-1) => Self::Forever,
        Output::Int(ms) => Self::Left(Duration::from_millis(ms.unsigned_abs()))
    }
}

impl<T: FromOutput> FromOutput for Option<T> {
    fn from_output(output: Output) -> Self {
        match output {
            Output::None => None,
            Output::Items(items) if items.is_empty() => None,
            Output::Values(mut values) => Self::from_output(values.pop().flatten().into()),
            output => Some(T::from_output(output)),
        }
    }
}
