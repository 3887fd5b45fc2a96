//! The handles of one lease for one lock.
//!
//! The cluster gives a lease one place in the queue of each lock, and entering again returns that place. So the place
//! must be left only when the last handle is gone, and before the lease enters again: a release that is still on its
//! way would otherwise take the lock from the next handle.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;

use super::{Lease, Place};
use crate::runtime::Spawner;
use crate::{ClientError, Key};

/// The claims of a lease, by the name of the lock.
#[derive(Debug, Default)]
pub(super) struct Claims(Mutex<BTreeMap<Key, Weak<Claim>>>);

#[derive(Debug, Default)]
struct Claim {
    /// Held while the lease enters or leaves the queue.
    turn: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    handle_count: usize,
    /// The place that the lease has entered and not left yet.
    place: Option<Place>,
}

/// One handle. If the last one is dropped, the lease leaves the queue in the background.
#[derive(Debug)]
pub(super) struct Share {
    pub(super) lease: Lease,
    claim: Arc<Claim>,
    runtime: Spawner,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Claims {
    fn of(&self, name: &Key) -> Arc<Claim> {
        let mut claims = locked(&self.0);
        if let Some(claim) = claims.get(name).and_then(Weak::upgrade) {
            return claim;
        }
        // Sweeping only when the map has doubled keeps the cost per lock constant.
        if claims.len().is_power_of_two() {
            claims.retain(|_, claim| claim.strong_count() > 0);
        }
        let claim = Arc::<Claim>::default();
        claims.insert(name.clone(), Arc::downgrade(&claim));
        claim
    }
}

impl Claim {
    /// Leaves the queue if no handle is left. The caller must hold the turn.
    async fn leave_if_unused(&self, lease: &Lease) -> Result<(), ClientError> {
        let unused: Option<Place> = {
            let state = locked(&self.state);
            state.place.clone().filter(|_| state.handle_count == 0)
        };
        if let Some(place) = unused {
            lease.leave(&place).await?;
            locked(&self.state).place = None;
        }
        Ok(())
    }

    async fn settle(&self, lease: &Lease) -> Result<(), ClientError> {
        let _turn = self.turn.lock().await;
        self.leave_if_unused(lease).await
    }
}

impl Share {
    /// Joins the queue of a lock, or shares the place that the lease has there.
    pub(super) async fn enter(
        lease: Lease,
        name: Key,
        value: Bytes,
    ) -> Result<(Self, Place), ClientError> {
        let claim: Arc<Claim> = lease.claims.of(&name);
        let _turn = claim.turn.lock().await;
        claim.leave_if_unused(&lease).await?;
        locked(&claim.state).handle_count += 1;
        let share = Self { lease, claim: Arc::clone(&claim), runtime: Spawner::current() };
        let lease: &Lease = &share.lease;
        let place: Place =
            lease.insist(|| lease.leases.enter(&name, lease.id, value.clone())).await?;
        locked(&claim.state).place = Some(place.clone());
        Ok((share, place))
    }

    /// Drops the handle, and waits until the lease has left the queue if it was the last one.
    pub(super) async fn release(self) -> Result<(), ClientError> {
        let (lease, claim) = (self.lease.clone(), Arc::clone(&self.claim));
        drop(self);
        claim.settle(&lease).await
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        locked(&self.claim.state).handle_count -= 1;
        let (lease, claim) = (self.lease.clone(), Arc::clone(&self.claim));
        self.runtime.spawn(async move { _ = claim.settle(&lease).await });
    }
}
