//! The files that this cluster has written, as the cluster itself remembers them.
//!
//! A cluster that starts from copies of its disks has the same id as before, but another history. Its destination then
//! has files that it does not remember, and nothing may build on those. A file is recorded after its snapshot and
//! before it becomes visible, so disks that have the record also have all commits in the file.

use kv_router::Call;
use kv_task::{Handle, answer, catalog};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::op::{Key, Value, WriteOp};
use kv_types::{codec, lease, planted};
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::continuous::PROGRESS_PREFIX;
use crate::mutants::Mutant;
use crate::seal::is_denial;

/// The two kinds of files have a record each, because they are written at the same time.
#[derive(Clone, Copy)]
pub(super) enum Series {
    Full,
    Changes,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Record {
    /// The last file that was verified.
    pub(super) verified: Option<Timestamp>,
    /// The file after it, which may or may not have appeared.
    pub(super) pending: Option<Timestamp>,
    pub(super) directory: String,
}

/// No backup has keys with this prefix, and no keyspace has a space in its name.
fn key(keyspace: KeyspaceId, series: Series) -> Key {
    let name: &str = if matches!(series, Series::Full) { "full" } else { "changes" };
    Key { keyspace, bytes: format!("{PROGRESS_PREFIX} {name}").into() }
}

impl Record {
    pub(super) async fn read<S: Handle>(
        cluster: &Cluster<S>,
        series: Series,
    ) -> Result<Self, S::Error> {
        let key: Key = key(cluster.system_keyspace().await?, series);
        let found = answer::found(cluster.store.call(Call::Get { key }).await?);
        let decode = |Value::String(value): Value| codec::decode(&value).ok();
        Ok(found.and_then(|found| decode(found.value)).unwrap_or_default())
    }

    pub(super) async fn write<S: Handle>(
        &self,
        cluster: &Cluster<S>,
        series: Series,
    ) -> Result<(), S::Error> {
        let (key, value) =
            (key(cluster.system_keyspace().await?, series), Value::string(codec::encode(self)));
        cluster.store.call(Call::Write(WriteOp::Put { key, value })).await.map(drop)
    }

    pub(super) fn contains(&self, file: Timestamp) -> bool {
        planted!(Mutant::RecordNotChecked, return true);
        planted!(
            Mutant::RecordComparedByOrder,
            return self.verified.or(self.pending).is_some_and(|at| at <= file)
        );
        [self.verified, self.pending].contains(&Some(file))
    }
}

/// Makes the next runner build on no existing file.
pub(super) async fn forget_all<S: Handle>(cluster: &Cluster<S>) -> Result<(), S::Error> {
    Record::default().write(cluster, Series::Changes).await?;
    Record::default().write(cluster, Series::Full).await
}

/// Makes a schedule take a full backup now, if the user may: a restore has replaced what its backups show.
pub(crate) async fn request_full_backup<S: Handle>(store: &S) -> Result<(), S::Error> {
    let Ok(system) =
        catalog::keyspaces(store).await?.catalog.named(lease::KEYSPACE).map(|it| it.id)
    else {
        return Ok(());
    };
    match store.call(Call::Write(WriteOp::Delete { key: key(system, Series::Full) })).await {
        Err(error) if !is_denial::<S>(&error) => Err(error),
        _ => Ok(()),
    }
}
