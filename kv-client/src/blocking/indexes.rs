//! The calls of [indexes](crate::indexes).

use super::{Client, Snapshot, Transaction};
use crate::ClientError;
use crate::indexes::{Build, Comparison, Definition, Hits, Index, Lookup, SchemaView, Survey};

/// # Secondary indexes
impl Client {
    forward! {
        to client: "crate::Client";
        fn create_index(self: &Self, definition: &Definition, on_progress: impl FnMut(&Build))
            -> Result<Index, ClientError>;
        fn rebuild_index(self: &Self, name: &str, on_progress: impl FnMut(&Build))
            -> Result<Index, ClientError>;
        fn drop_index(self: &Self, name: &str) -> Result<(), ClientError>;
        fn schema(self: &Self) -> Result<SchemaView, ClientError>;
        fn indexes(self: &Self) -> Result<Vec<Index>, ClientError>;
        fn index(self: &Self, name: &str) -> Result<Index, ClientError>;
        fn find(self: &Self, index: &Index, lookup: &Lookup) -> Result<Hits, ClientError>;
    }
}

impl Snapshot {
    forward! {
        to snapshot: "crate::Snapshot";
        fn find(self: &Self, index: &Index, lookup: &Lookup) -> Result<Hits, ClientError>;
        fn count_hits(self: &Self, index: &Index, lookup: &Lookup) -> Result<u64, ClientError>;
        fn check_index(self: &Self, index: &Index) -> Result<Comparison, ClientError>;
        fn survey_index(self: &Self, index: &Index) -> Result<Survey, ClientError>;
    }
}

impl Transaction {
    forward! {
        to txn: "crate::Transaction";
        fn find(self: &mut Self, index: &Index, lookup: &Lookup) -> Result<Hits, ClientError>;
    }
}
