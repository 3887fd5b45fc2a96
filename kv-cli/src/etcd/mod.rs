//! `kv migrate` and `kv verify` for a [server](remote) with the etcd v3 API.

mod migration;
mod remote;
mod tested;

pub(crate) use migration::migrate;
pub(crate) use remote::Remote;

pub(crate) fn is_url(text: &str) -> bool {
    text.starts_with("etcd://") || text.starts_with("etcds://")
}
