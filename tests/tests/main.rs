//! The tests with real processes, as one program: each further one would be linked after every
//! edit, and would run only when the one before it has ended.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod admin;
mod bad_day;
mod batches;
mod bench;
mod beside_redis;
mod cli;
mod client;
mod cluster;
mod connections;
mod consistency;
mod cuts;
mod data_dir;
mod deployed;
mod etcd;
mod feeds;
mod foreign_cluster;
mod full_disk;
mod graceful;
mod gray;
mod http;
mod indexes;
mod manual;
mod membership;
mod newer;
mod observed;
mod open_files;
mod options;
mod prompt;
mod protocol;
mod recovery;
mod redis;
mod releases;
mod replies;
mod rules;
mod scans;
mod security;
mod soak;
mod sql;
mod starts;
mod stopping;
mod transactions;
mod typed;
mod values;
mod verify;
