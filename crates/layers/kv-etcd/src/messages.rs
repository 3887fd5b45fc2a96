//! The messages of the API. Names and field numbers are those of
//! <https://etcd.io/docs/v3.5/dev-guide/api_reference_v3/>.
//!
//! A `oneof` is a set of optional fields, which has the same encoding. Messages with the same fields share a type.

#![expect(missing_docs, reason = "etcd's API reference describes the fields")]

use bytes::Bytes;
use serde_json::Value;

use crate::json::{self, Json, Names};

/// Declares the values of enumerations, and their names for JSON.
macro_rules! enumerations {
    ($($name:ident: $($value:ident = $number:literal),*;)*) => {$(
        pub mod $name {
            $(pub const $value: i32 = $number;)*
            pub(super) const NAMES: super::Names = &[$(stringify!($value)),*];
        }
    )*};
}

/// Declares messages for both protobuf and JSON.
macro_rules! messages {
    ($($name:ident { $($tag:tt $field:ident: $kind:tt),* })*) => {$(
        message! { $name [] $($tag $field $kind)* }
    )*};
}

/// Translates the fields one at a time, because an attribute cannot contain a macro call.
macro_rules! message {
    (@ $name:ident [$($done:tt)*] $next:tt $($rest:tt)*) => { message! { $name [$($done)* $next] $($rest)* } };
    ($n:ident $d:tt $t:tt $f:ident i64 $($r:tt)*) => { message! { @ $n $d ($t $f (i64) (int64)) $($r)* } };
    ($n:ident $d:tt $t:tt $f:ident u64 $($r:tt)*) => { message! { @ $n $d ($t $f (u64) (uint64)) $($r)* } };
    ($n:ident $d:tt $t:tt $f:ident bool $($r:tt)*) => { message! { @ $n $d ($t $f (bool) (bool)) $($r)* } };
    ($n:ident $d:tt $t:tt $f:ident String $($r:tt)*) => { message! { @ $n $d ($t $f (String) (string)) $($r)* } };
    ($n:ident $d:tt $t:tt $f:ident Bytes $($r:tt)*) => {
        message! { @ $n $d ($t $f (Bytes) (bytes = "bytes")) $($r)* }
    };
    ($n:ident $d:tt $t:tt $f:ident (enum $e:ident) $($r:tt)*) => {
        message! { @ $n $d ($t $f (i32) (int32) $e) $($r)* }
    };
    ($n:ident $d:tt $t:tt $f:ident [enum $e:ident] $($r:tt)*) => {
        message! { @ $n $d ($t $f (Vec<i32>) (int32, repeated) $e) $($r)* }
    };
    ($n:ident $d:tt $t:tt $f:ident [String] $($r:tt)*) => {
        message! { @ $n $d ($t $f (Vec<String>) (string, repeated)) $($r)* }
    };
    ($n:ident $d:tt $t:tt $f:ident [Bytes] $($r:tt)*) => {
        message! { @ $n $d ($t $f (Vec<Bytes>) (bytes = "bytes", repeated)) $($r)* }
    };
    ($n:ident $d:tt $t:tt $f:ident [$m:ident] $($r:tt)*) => {
        message! { @ $n $d ($t $f (Vec<$m>) (message, repeated)) $($r)* }
    };
    ($n:ident $d:tt $t:tt $f:ident $m:ident $($r:tt)*) => {
        message! { @ $n $d ($t $f (Option<$m>) (message, optional)) $($r)* }
    };
    ($name:ident [$(($tag:tt $field:ident ($($type:tt)*) ($($prost:tt)*) $($names:ident)?))*]) => {
        #[derive(Clone, PartialEq, Eq, prost::Message)]
        pub struct $name {
            $(#[prost($($prost)*, tag = $tag)] pub $field: $($type)*,)*
        }

        impl Json for $name {
            fn write(&self, _: Names, out: &mut String) {
                out.push('{');
                $(json::write_field(stringify!($field), &self.$field, None$(.or(Some($names::NAMES)))?, out);)*
                out.push('}');
            }

            fn read(value: &Value, _: Names) -> Result<Self, String> {
                value.as_object().ok_or("expected an object")?;
                Ok(Self { $($field: json::read_field(stringify!($field), value, None$(.or(Some($names::NAMES)))?)?,)* })
            }
        }
    };
}

enumerations! {
    sort_order: NONE = 0, ASCEND = 1, DESCEND = 2;
    sort_target: KEY = 0, VERSION = 1, CREATE = 2, MOD = 3, VALUE = 4;
    compare_result: EQUAL = 0, GREATER = 1, LESS = 2, NOT_EQUAL = 3;
    compare_target: VERSION = 0, CREATE = 1, MOD = 2, VALUE = 3, LEASE = 4;
    event_type: PUT = 0, DELETE = 1;
    filter_type: NOPUT = 0, NODELETE = 1;
    alarm_action: GET = 0, ACTIVATE = 1, DEACTIVATE = 2;
    serving_status: UNKNOWN = 0, SERVING = 1;
}

messages! {
    Empty {}
    ResponseHeader { 1 cluster_id: u64, 2 member_id: u64, 3 revision: i64, 4 raft_term: u64 }
    HeaderResponse { 1 header: ResponseHeader }
    KeyValue { 1 key: Bytes, 2 create_revision: i64, 3 mod_revision: i64, 4 version: i64, 5 value: Bytes, 6 lease: i64 }

    RangeRequest {
        1 key: Bytes, 2 range_end: Bytes, 3 limit: i64, 4 revision: i64, 5 sort_order: (enum sort_order),
        6 sort_target: (enum sort_target), 7 serializable: bool, 8 keys_only: bool, 9 count_only: bool,
        10 min_mod_revision: i64, 11 max_mod_revision: i64, 12 min_create_revision: i64, 13 max_create_revision: i64
    }
    RangeResponse { 1 header: ResponseHeader, 2 kvs: [KeyValue], 3 more: bool, 4 count: i64 }
    PutRequest {
        1 key: Bytes, 2 value: Bytes, 3 lease: i64, 4 prev_kv: bool, 5 ignore_value: bool, 6 ignore_lease: bool
    }
    PutResponse { 1 header: ResponseHeader, 2 prev_kv: KeyValue }
    DeleteRangeRequest { 1 key: Bytes, 2 range_end: Bytes, 3 prev_kv: bool }
    DeleteRangeResponse { 1 header: ResponseHeader, 2 deleted: i64, 3 prev_kvs: [KeyValue] }
    Compare {
        1 result: (enum compare_result), 2 target: (enum compare_target), 3 key: Bytes, 4 version: i64,
        5 create_revision: i64, 6 mod_revision: i64, 7 value: Bytes, 8 lease: i64, 64 range_end: Bytes
    }
    RequestOp {
        1 request_range: RangeRequest, 2 request_put: PutRequest, 3 request_delete_range: DeleteRangeRequest,
        4 request_txn: TxnRequest
    }
    ResponseOp {
        1 response_range: RangeResponse, 2 response_put: PutResponse, 3 response_delete_range: DeleteRangeResponse,
        4 response_txn: TxnResponse
    }
    TxnRequest { 1 compare: [Compare], 2 success: [RequestOp], 3 failure: [RequestOp] }
    TxnResponse { 1 header: ResponseHeader, 2 succeeded: bool, 3 responses: [ResponseOp] }
    CompactionRequest { 1 revision: i64 }

    WatchRequest {
        1 create_request: WatchCreateRequest, 2 cancel_request: WatchCancelRequest, 3 progress_request: Empty
    }
    WatchCreateRequest {
        1 key: Bytes, 2 range_end: Bytes, 3 start_revision: i64, 4 progress_notify: bool, 5 filters: [enum filter_type],
        6 prev_kv: bool, 7 watch_id: i64, 8 fragment: bool
    }
    WatchCancelRequest { 1 watch_id: i64 }
    Event { 1 kind: (enum event_type), 2 kv: KeyValue, 3 prev_kv: KeyValue }
    WatchResponse {
        1 header: ResponseHeader, 2 watch_id: i64, 3 created: bool, 4 canceled: bool, 5 compact_revision: i64,
        6 cancel_reason: String, 7 fragment: bool, 11 events: [Event]
    }

    Lease { 1 id: i64 }
    LeaseGrantRequest { 1 ttl: i64, 2 id: i64 }
    LeaseResponse { 1 header: ResponseHeader, 2 id: i64, 3 ttl: i64 }
    LeaseTimeToLiveRequest { 1 id: i64, 2 keys: bool }
    LeaseTimeToLiveResponse { 1 header: ResponseHeader, 2 id: i64, 3 ttl: i64, 4 granted_ttl: i64, 5 keys: [Bytes] }
    LeaseLeasesResponse { 1 header: ResponseHeader, 2 leases: [Lease] }

    CampaignRequest { 1 name: Bytes, 2 lease: i64, 3 value: Bytes }
    LeaderKey { 1 name: Bytes, 2 key: Bytes, 3 rev: i64, 4 lease: i64 }
    CampaignResponse { 1 header: ResponseHeader, 2 leader: LeaderKey }
    ProclaimRequest { 1 leader: LeaderKey, 2 value: Bytes }
    LeaderRequest { 1 name: Bytes }
    LeaderResponse { 1 header: ResponseHeader, 2 kv: KeyValue }
    LockResponse { 1 header: ResponseHeader, 2 key: Bytes }
    UnlockRequest { 1 key: Bytes }

    AuthenticateRequest { 1 name: String, 2 password: String }
    AuthenticateResponse { 1 header: ResponseHeader, 2 token: String }
    AuthStatusResponse { 1 header: ResponseHeader, 2 enabled: bool, 3 auth_revision: u64 }
    AlarmRequest { 1 action: (enum alarm_action) }
    Member { 1 id: u64, 2 name: String, 3 peer_urls: [String], 4 client_urls: [String] }
    MemberListResponse { 1 header: ResponseHeader, 2 members: [Member] }
    StatusResponse {
        1 header: ResponseHeader, 2 version: String, 3 db_size: i64, 4 leader: u64, 5 raft_index: u64, 6 term: u64,
        7 raft_applied_index: u64, 8 errors: [String], 9 db_size_in_use: i64
    }

    HealthCheckRequest { 1 service: String }
    HealthCheckResponse { 1 status: (enum serving_status) }
}

/// Lets each kind of request be an operation of a transaction.
macro_rules! operations {
    ($($field:ident: $request:ident),*) => {$(
        impl From<$request> for RequestOp {
            fn from(request: $request) -> Self {
                Self { $field: Some(request), ..Self::default() }
            }
        }
    )*};
}

operations! {
    request_range: RangeRequest, request_put: PutRequest, request_delete_range: DeleteRangeRequest,
    request_txn: TxnRequest
}
