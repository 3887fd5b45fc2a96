//! The data model: keys, values and transactions, and the features built on them.

pub mod access;
pub mod etcd;
pub mod eventual;
pub mod feed;
pub mod index;
pub mod keyspace;
pub mod lease;
pub mod locks;
pub mod op;
pub mod program;
pub mod read;
pub mod revision;
pub mod tables;
pub mod txn;
pub mod values;
