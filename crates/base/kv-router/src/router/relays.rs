//! Reaching a leader through another node.
//!
//! If a node has been failing for a while and another one still names it as the leader, the fault lies between this
//! client and the leader. Requests then go through the node that named it, which evidently reaches both. Meanwhile a
//! probe tries the direct route now and then, so the relay is dropped without any call waiting for the attempt.

use core::time::Duration;

use kv_types::id::{Address, NodeId};
use kv_types::time::Instant;
use kv_types::wire::{ClientRequest, RequestFrame};

use super::Router;
use crate::RouterOutput;

const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// The route to a node at which an attempt has failed.
#[derive(Debug, Default)]
pub(super) struct Route {
    /// The relay; none for the direct route.
    via: Option<Address>,
    /// The first failure on this route since the last response.
    failing_since: Option<Instant>,
    /// Requests up to this correlation took an earlier route.
    changed_after: u64,
    /// The correlation and time of the last probe of the direct route.
    probe: (u64, Instant),
}

impl Route {
    fn new(via: Option<Address>, changed_after: u64, now: Instant) -> Self {
        Self { via, failing_since: None, changed_after, probe: (0, now) }
    }
}

impl Router {
    /// Lets the router choose relays. The driver must then ask [`Router::relay_for`] about each request, and report
    /// a lost connection only if it is the one on the [current route](Router::relay_to).
    pub fn enable_relays(&mut self) {
        self.may_relay = true;
        planted!(RelayUnused, self.may_relay = false);
    }

    /// The node through which `to` is reached at present; none if it is reached directly.
    pub fn relay_to(&self, to: &Address) -> Option<&Address> {
        self.routes.get(to)?.via.as_ref()
    }

    /// The node through which to send this request; none to send it directly.
    pub fn relay_for(&self, to: &Address, request: &RequestFrame) -> Option<&Address> {
        self.routes.get(to).filter(|route| route.probe.0 != request.correlation)?.via.as_ref()
    }

    /// Returns whether a request was sent on the current route. Only then does a failure of that route say anything
    /// about it.
    pub(super) fn took_current_route(&self, to: &Address, correlation: u64) -> bool {
        self.routes.get(to).is_none_or(|route| correlation > route.changed_after)
    }

    pub(super) fn on_route_failed(&mut self, to: &Address, correlation: u64) {
        if !self.may_relay || !self.took_current_route(to, correlation) {
            return;
        }
        let route: &mut Route = self.routes.entry(to.clone()).or_default();
        let since: Instant = *route.failing_since.get_or_insert(self.now);
        // The relay may be what has failed. The next redirect names another one, if that is still needed.
        if route.via.is_some() && self.now >= since + self.config.attempt_timeout {
            *route = Route {
                failing_since: Some(self.now),
                ..Route::new(None, self.last_correlation, self.now)
            };
        }
    }

    pub(super) fn on_route_worked(&mut self, from: &Address, correlation: u64) {
        let Some(route) = self.routes.get_mut(from) else { return };
        route.failing_since = None;
        if route.via.is_some() && correlation == route.probe.0 {
            *route = Route::new(None, self.last_correlation, self.now);
        }
    }

    /// The node at `from` has named `leader`.
    pub(super) fn on_redirect(&mut self, from: &Address, leader: NodeId) {
        let to: Option<&Address> = self.map.as_ref().and_then(|map| map.address(leader));
        let via: &Address = self.relay_to(from).unwrap_or(from);
        // The wait lets an election replace a leader that is really gone.
        let has_failed = |route: &Route| {
            let is_old = |since: Instant| self.now >= since + self.config.attempt_timeout;
            route.via.is_none() && route.failing_since.is_some_and(is_old)
        };
        if let Some(to) = to.filter(|to| *to != via && self.routes.get(*to).is_some_and(has_failed))
        {
            let route = Route::new(Some(via.clone()), self.last_correlation, self.now);
            self.routes.insert(to.clone(), route);
        }
    }

    /// Probes the direct route to a node that is reached through a relay, if that is due. Any response will do.
    pub(super) fn probe_direct_route(&mut self, to: &Address) {
        if let Some(route) = self.routes.get_mut(to)
            && route.via.is_some()
            && self.now >= route.probe.1 + PROBE_INTERVAL
        {
            self.last_correlation += 1;
            route.probe = (self.last_correlation, self.now);
            let request =
                RequestFrame { correlation: self.last_correlation, body: ClientRequest::Map };
            self.outputs.push_back(RouterOutput::Send { to: to.clone(), request });
        }
    }
}
