//! Errors. Clients recognize those of etcd by their exact texts, which therefore carry no advice.

#![expect(missing_docs, reason = "the constants are described by their names and texts")]

use std::borrow::Cow;
use std::fmt;

use kv_router::CallError;
use kv_task::StoreError;
use kv_types::etcd::{DELETED_KEY_BYTES_MAX, DELETED_KEYS_MAX, Failure};
use kv_types::values::ErrorKind;
use kv_types::wire::Refusal;

pub type Result<T = ()> = std::result::Result<T, Status>;

/// A gRPC status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Code(pub u8);

impl Code {
    pub const OK: Self = Self(0);
    pub const CANCELLED: Self = Self(1);
    pub const UNKNOWN: Self = Self(2);
    pub const INVALID: Self = Self(3);
    pub const DEADLINE: Self = Self(4);
    pub const NOT_FOUND: Self = Self(5);
    pub const DENIED: Self = Self(7);
    pub const EXHAUSTED: Self = Self(8);
    pub const PRECONDITION: Self = Self(9);
    pub const OUT_OF_RANGE: Self = Self(11);
    pub const UNIMPLEMENTED: Self = Self(12);
    pub const UNAVAILABLE: Self = Self(14);
    pub const UNAUTHENTICATED: Self = Self(16);
}

/// A failed request. *Nothing was changed,* except that after [`Status::TIMED_OUT`] and [`Status::DEADLINE`] *the
/// outcome is unknown.*
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: Code,
    pub message: Cow<'static, str>,
}

macro_rules! statuses {
    ($($name:ident: $code:ident $message:literal,)*) => {$(
        pub const $name: Self = Self { code: Code::$code, message: Cow::Borrowed($message) };
    )*};
}

impl Status {
    statuses! {
        EMPTY_KEY: INVALID "etcdserver: key is not provided",
        KEY_NOT_FOUND: INVALID "etcdserver: key not found",
        VALUE_PROVIDED: INVALID "etcdserver: value is provided",
        LEASE_PROVIDED: INVALID "etcdserver: lease is provided",
        TOO_MANY_OPERATIONS: INVALID "etcdserver: too many operations in txn request",
        DUPLICATE_KEY: INVALID "etcdserver: duplicate key given in txn request",
        INVALID_SORT: INVALID "etcdserver: invalid sort option",
        TOO_LARGE: INVALID "etcdserver: request is too large",
        COMPACTED: OUT_OF_RANGE "etcdserver: mvcc: required revision has been compacted",
        FUTURE: OUT_OF_RANGE "etcdserver: mvcc: required revision is a future revision",
        NO_SPACE: EXHAUSTED "etcdserver: mvcc: database space exceeded",
        TOO_MANY_REQUESTS: EXHAUSTED "etcdserver: too many requests",
        LEASE_NOT_FOUND: NOT_FOUND "etcdserver: requested lease not found",
        LEASE_EXISTS: PRECONDITION "etcdserver: lease already exists",
        TTL_TOO_LARGE: OUT_OF_RANGE "etcdserver: too large lease TTL",
        NO_USER: INVALID "etcdserver: user name is empty",
        LOGIN_FAILED: INVALID "etcdserver: authentication failed, invalid user ID or password",
        AUTH_DISABLED: PRECONDITION "etcdserver: authentication is not enabled",
        INVALID_TOKEN: UNAUTHENTICATED "etcdserver: invalid auth token",
        DENIED: DENIED "etcdserver: permission denied",
        NO_LEADER: UNAVAILABLE "etcdserver: no leader",
        STOPPED: UNAVAILABLE "etcdserver: server stopped",
        TIMED_OUT: UNAVAILABLE "etcdserver: request timed out",
        CANCELLED: CANCELLED "etcdserver: request canceled",
        DEADLINE: DEADLINE "context deadline exceeded",
        SESSION_EXPIRED: UNKNOWN "mutex: session is expired",
        NOT_ELECTED: UNKNOWN "election: not leader",
        NOBODY_ELECTED: UNKNOWN "election: no leader",
        // etcd has none of these.
        NO_QUORUM: UNAVAILABLE "this node cannot reach a quorum; retry, or use another node",
        ABORTED: UNAVAILABLE "the request conflicted with other transactions and changed nothing; retry it",
        RESET: UNAVAILABLE "the keyspace 'etcd' was removed or changed; retry the request",
        DROPPED: UNAVAILABLE "the keyspace 'etcd' was dropped; run 'kv keyspace undrop' or 'kv keyspace create'",
        RESTORING: UNAVAILABLE "the keyspace 'etcd' is being restored, or belongs to a standby; see 'kv restore'",
        INDEXING: UNAVAILABLE "the keyspace 'etcd' is being indexed after an upgrade or a restore; retry shortly",
        OVER_BUDGET: EXHAUSTED "the response is too large for this node; read in pages with a limit, or raise --memory",
    }

    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        Self { code, message: message.into() }
    }

    /// Returns whether the cause is an outage or overload that may end by itself.
    pub fn is_temporary(&self) -> bool {
        [Self::NO_LEADER, Self::TIMED_OUT, Self::TOO_MANY_REQUESTS].contains(self)
    }

    /// The status of a request that a node has rejected.
    pub fn of_refusal(refusal: &Refusal) -> Self {
        let other = |code: Code| Self::new(code, refusal.to_string());
        match refusal {
            Refusal::SnapshotTooOld { .. } => Self::COMPACTED,
            Refusal::FutureTimestamp { .. } => Self::FUTURE,
            Refusal::NoSpace { .. } => Self::NO_SPACE,
            Refusal::TooLarge { .. } => other(Code::INVALID),
            Refusal::NotReady => Self::NO_LEADER,
            Refusal::Overloaded | Refusal::Other { code: Refusal::LIMITED, .. } => {
                Self::TOO_MANY_REQUESTS
            }
            // A leader of the last release says this while its own upgrade is being finalized.
            Refusal::Other { code: Refusal::NEEDS_LEVEL, .. } => other(Code::UNAVAILABLE),
            Refusal::Other { code: Refusal::DENIED, .. } => Self::DENIED,
            Refusal::Other { code: Refusal::NO_LOGIN, .. } => Self::INVALID_TOKEN,
            Refusal::Other { code, .. } => match ErrorKind::from_code(*code) {
                Some(ErrorKind::CursorTooOld) => Self::COMPACTED,
                Some(ErrorKind::KeyspaceFull) => Self::NO_SPACE,
                Some(ErrorKind::NoLease) => Self::LEASE_NOT_FOUND,
                Some(ErrorKind::NoKeyspace | ErrorKind::NoFeed) => Self::RESET,
                Some(ErrorKind::TooLarge) => other(Code::INVALID),
                Some(ErrorKind::TooMany) => other(Code::EXHAUSTED),
                _ => other(Code::PRECONDITION),
            },
            _ => other(Code::UNAVAILABLE),
        }
    }

    /// The status of a request that the shard has run without effect.
    pub(crate) fn of_failure(failure: Failure) -> Self {
        let keys =
            || format!("{DELETED_KEYS_MAX} keys or {} MiB of keys", DELETED_KEY_BYTES_MAX >> 20);
        match failure {
            Failure::Inactive => Self::RESET,
            Failure::Invalid => Self::new(Code::INVALID, "the request is malformed"),
            Failure::DuplicateKey => Self::DUPLICATE_KEY,
            Failure::NoKey => Self::KEY_NOT_FOUND,
            Failure::Compacted => Self::COMPACTED,
            Failure::Future => Self::FUTURE,
            Failure::PreviousTooLarge => Self::OVER_BUDGET,
            Failure::NoLease(_) | Failure::Linked => Self::LEASE_NOT_FOUND,
            Failure::Denied(_) => Self::DENIED,
            Failure::LeaseExists => Self::LEASE_EXISTS,
            Failure::LeaseFull => Self::new(
                Code::EXHAUSTED,
                format!("a lease can hold at most {}; use another lease", keys()),
            ),
            Failure::TooMuchWork => Self::new(
                Code::EXHAUSTED,
                format!(
                    "a request can delete at most {}, read 512 MiB and write 32 MiB; nothing was changed, so use \
                     smaller ranges",
                    keys()
                ),
            ),
        }
    }

    fn of_call(error: Option<&CallError>) -> Self {
        match error {
            Some(CallError::Refused(refusal)) => Self::of_refusal(refusal),
            Some(CallError::Unavailable { last: Some(Refusal::NoSpace { .. }) }) => Self::NO_SPACE,
            Some(CallError::Unavailable { last: Some(last) }) if last.retry_after().is_some() => {
                Self::TOO_MANY_REQUESTS
            }
            Some(CallError::Unavailable { .. }) => Self::NO_LEADER,
            Some(CallError::Aborted(_) | CallError::NoTransaction) => Self::ABORTED,
            Some(error @ CallError::TxnTooLarge { .. }) => Self::new(
                Code::EXHAUSTED,
                format!("{error}; nothing was changed, so use smaller ranges"),
            ),
            _ => Self::TIMED_OUT,
        }
    }
}

impl<E: StoreError> From<E> for Status {
    fn from(error: E) -> Self {
        Self::of_call(error.call_error())
    }
}

impl kv_task::MayAbort for Status {
    fn is_aborted(&self) -> bool {
        *self == Self::ABORTED
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}
