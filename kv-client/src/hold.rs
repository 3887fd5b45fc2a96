//! Snapshots that outlast the retention.

use kv_task::catalog;

use crate::{Client, ClientError};

/// A claim to old versions. Made by [`Client::hold`], and renewed in the background.
///
/// If it is dropped or its process dies, it ends after two minutes. A full disk ends it at once.
#[derive(Debug)]
pub struct Hold(catalog::Hold<Client>);

impl Client {
    /// Keeps all snapshots that begin after this call readable, in all keyspaces and however short their
    /// retention is. Replaced values take space for as long.
    ///
    /// # Errors
    /// [`ClientError`], also below level 1. *No key was changed.*
    pub async fn hold(&self) -> Result<Hold, ClientError> {
        catalog::Hold::begin(self).await.map(Hold)
    }
}

impl Hold {
    /// Ends the hold at once if the cluster answers, and otherwise like a drop.
    pub async fn release(self) {
        self.0.release().await;
    }
}
