//! Members of the cluster, and their replicas and leaderships.
//!
//! [`formation`] makes a cluster of empty nodes. After that the [`map`] decides, which the meta
//! group keeps: [`admin`] takes the requests that change it, and [`forward`] brings them to the
//! meta leader. [`moves`] carries replicas to the nodes that the map names, and [`handover`] does
//! the same for leaderships, which stay together unless [`spreading`] says otherwise.
//! [`slowness`] finds out that this node should not lead at all.
//! [`upgrade`] raises the cluster to the forms of a later release.
//! [`runs`] keeps copies of data directories out. [`gossip`] gives hints and decides nothing.
//!
//! **May touch:** identity, phase, map, links and gossip; the set of replicas, with their members and leaderships.

pub(super) mod admin;
pub(super) mod formation;
pub(super) mod forward;
pub(super) mod gossip;
pub(super) mod handover;
mod losses;
pub(super) mod map;
pub(super) mod moves;
pub(super) mod runs;
pub(super) mod slowness;
pub(super) mod spreading;
pub(super) mod upgrade;
pub(super) mod zones;
