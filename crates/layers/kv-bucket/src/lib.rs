//! Where backups are stored: a local directory, or an S3-compatible bucket.
//!
//! This is a crate of its own so that the simulator and the Redis frontend build without an HTTP client.

mod directory;
mod s3;

use std::io;
use std::path::Path;
use std::sync::Arc;

pub use directory::{Directory, make_directory};
use kv_transfer::Storage;

/// Returns whether a location is a URL rather than a local path.
pub fn is_url(location: &Path) -> bool {
    let is_scheme =
        |name: &str| !name.is_empty() && name.chars().all(|it| it.is_ascii_alphanumeric());
    location.to_string_lossy().split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme))
}

/// The storage that holds `location`, which is `s3://BUCKET/PREFIX` or a local path. Nothing is sent yet.
///
/// # Errors
/// If the URL is invalid, or the environment has no credentials. The message never quotes the URL, which may contain a
/// secret.
pub fn open(location: &Path) -> io::Result<Arc<dyn Storage>> {
    Ok(if is_url(location) { Arc::new(s3::Bucket::open(location)?) } else { Arc::new(Directory) })
}
