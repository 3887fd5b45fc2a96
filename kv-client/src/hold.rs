//! Snapshots that outlast the retention.

use kv_task::catalog;

use crate::{Client, ClientError};

/// A guard that keeps old versions from being garbage collected. See [`Client::hold`].
///
/// It is renewed in the background, and expires two minutes after it is dropped or its process dies. A full disk ends
/// it immediately.
#[derive(Debug)]
pub struct Hold(catalog::Hold<Client>);

/// # Long-running snapshots
impl Client {
    /// Keeps every snapshot that begins after this call readable, in all keyspaces and beyond their retention periods.
    ///
    /// Overwritten values occupy disk space until the hold ends.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable or its format version is too old. No key is changed.
    pub async fn hold(&self) -> Result<Hold, ClientError> {
        catalog::Hold::begin(self).await.map(Hold)
    }
}

impl Hold {
    /// Releases the hold immediately. If the cluster does not respond, the hold expires as if it had been dropped.
    pub async fn release(self) {
        self.0.release().await;
    }
}
