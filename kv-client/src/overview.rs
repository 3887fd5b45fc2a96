//! A look at the whole cluster.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kv_router::Call;
use kv_task::{answer, join_all};
use kv_types::cluster::Member;
use kv_types::id::{Address, ClusterId};
use kv_types::observe::{Overview, Report, Sighting, Sightings};
use kv_types::status::Status;

use crate::client::Client;
use crate::error::ClientError;

/// # Monitoring
impl Client {
    /// Returns the health and recent activity of all nodes, and any problems found.
    ///
    /// One reachable node is enough. An unresponsive node delays the call by a second and is reported as a finding.
    ///
    /// # Errors
    /// Fails if no node can provide the cluster map, or if the user lacks read permission on all keys.
    pub async fn overview(&self) -> Result<Overview, ClientError> {
        let map = self.map().await?.map;
        let ask =
            |it: &Member| self.with_deadline(Sighting::PATIENCE).sight(map.cluster, it.clone());
        let members = join_all(map.members.iter().map(ask).collect()).await;
        Ok(Overview::new(&Sightings::new(map, members.into_iter().collect::<Result<_, _>>()?)))
    }

    /// Returns the status and recent activity of the node at `address`.
    ///
    /// # Errors
    /// Fails if the node is unreachable, or if the user lacks read permission on all keys.
    pub async fn report(&self, address: &str) -> Result<(Status, Box<Report>), ClientError> {
        self.call(Call::Report { address: Address(address.to_owned()) }).await.map(answer::report)
    }

    async fn sight(self, cluster: ClusterId, member: Member) -> Result<Sighting, ClientError> {
        let asked_at = unix_time();
        let answer = match self.report(&member.address.0).await {
            // That says nothing about the member.
            Err(error) if error.is_denied() || error.retry_after().is_some() => return Err(error),
            answer => answer,
        };
        let answer = answer.map_err(|error| {
            let ClientError::Call { connections, .. } = &error else { return error.to_string() };
            let failure = connections.iter().find(|failure| failure.address == member.address);
            failure.map_or_else(|| "timed out".to_owned(), |it| it.error.to_string())
        });
        Ok(Sighting::new((cluster, &member), answer, asked_at..unix_time()))
    }
}

fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
