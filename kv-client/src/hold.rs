//! Snapshots that outlast the retention.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use kv_router::Call;
use kv_types::keyspace::{self, HOLD_MS, KeyspaceChange};
use tokio::task::AbortHandle;

use crate::{Client, ClientError};

/// The time between two renewals, several of which may fail in a row.
const RENEWAL: Duration = Duration::from_millis(HOLD_MS / 6);

/// A claim to old versions. Made by [`Client::hold`], and renewed in the background.
///
/// If it is dropped or its process dies, it ends after two minutes. A full disk ends it at once.
#[derive(Debug)]
pub struct Hold {
    client: Client,
    id: u64,
    renewing: AbortHandle,
}

impl Client {
    /// Keeps all snapshots that begin after this call readable, in all keyspaces and however short their
    /// retention is. Replaced values take space for as long.
    ///
    /// # Errors
    /// [`ClientError`], also below level 1. *No key was changed.*
    pub async fn hold(&self) -> Result<Hold, ClientError> {
        let from = self.timestamp().await?;
        let hold = keyspace::Hold { id: RandomState::new().hash_one(from), from, renewed: from };
        self.change_keyspace(KeyspaceChange::Hold(hold)).await?;
        let renewing = tokio::spawn(self.clone().renew(hold)).abort_handle();
        Ok(Hold { client: self.clone(), id: hold.id, renewing })
    }

    async fn renew(self, mut hold: keyspace::Hold) {
        loop {
            tokio::time::sleep(RENEWAL).await;
            // If renewals fail for too long, the reader finds its snapshot too old.
            if let Ok(now) = self.timestamp().await {
                hold.renewed = now;
                let _ = self.call(Call::ChangeKeyspace(KeyspaceChange::Hold(hold))).await;
            }
        }
    }
}

impl Hold {
    /// Ends the hold at once if the cluster answers, and otherwise like a drop.
    pub async fn release(self) {
        self.renewing.abort();
        let _ = self.client.call(Call::ChangeKeyspace(KeyspaceChange::Release(self.id))).await;
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.renewing.abort();
    }
}
