//! Discovery finds out why a started node hears of no other node.
//!
//! A node looks for the others at their last known addresses, and they look for the node at its
//! last known or advertised one. All of these may be out of date: every member has moved while the
//! node was down, the node was removed, its disk was emptied, or the cluster was formed without it.
//! Then no member speaks to the node, and its core has nothing to conclude from. So until the node
//! takes part in a cluster, discovery asks for the map, as clients do, at every address where a
//! member is or was said to be. The core decides what an answer means
//! ([`Arrival::Found`](kv_core::node::Arrival::Found)).
//!
//! If the core finds that the cluster has no place for the node, the process ends with an
//! explanation. Once the node has taken part discovery ends: an operator who removes a running
//! node also stops it.
//!
//! **What this leaves out:** the end of a node that finds no member at all. The others may be down
//! as well, or not started yet, so discovery reports once where it has looked, and goes on.

use std::time::Duration;

use kv_client::links::SharedPin;
use kv_client::tls::Tls;
use kv_core::gossip::MemberState;
use kv_core::node::{PeerStatus, Status};
use kv_types::cluster::ClusterMap;
use kv_types::id::Address;
use kv_types::wire::{ClientReply, ClientRequest, Hello, LocalIdentity, ReplyFrame, RequestFrame};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::bootstrap::join::{ANSWER_TIMEOUT, AskError, exchange};
use crate::error::NodeError;

/// Pause between two rounds. A healthy node takes part before the second one.
const PAUSE: Duration = Duration::from_secs(1);
/// Number of rounds in vain after which the findings are reported.
const LOOKS_UNTOLD: usize = 8;
/// Limit of addresses asked in one round.
const ASKED_MAX: usize = 8;

/// Looks for the cluster of a node that hears of no other node.
#[derive(Debug)]
pub(crate) struct Discovery {
    /// Identity of the node.
    pub(crate) identity: watch::Receiver<LocalIdentity>,
    /// Addresses where members are or were said to be.
    pub(crate) addresses: Vec<Address>,
    /// Address at which the node can be reached, by its own account.
    pub(crate) address: Address,
    /// The means to use TLS, if the node has them.
    pub(crate) tls: Option<Tls>,
    /// Status requests, for the executor.
    pub(crate) status: mpsc::Sender<oneshot::Sender<Status>>,
    /// Maps that were found, for the executor.
    pub(crate) maps: mpsc::Sender<ClusterMap>,
}

/// The result of asking at one address.
#[derive(Debug)]
struct Finding {
    /// Address and answer, for people.
    text: String,
    /// True if the answer came from a member that knows this node as one.
    knows_us: bool,
}

impl Discovery {
    /// Looks until the node takes part in a cluster. Returns the reason if the executor reports in
    /// `verdicts` that this will never happen.
    pub(crate) async fn run(self, mut verdicts: mpsc::Receiver<NodeError>) -> Option<NodeError> {
        tokio::select! {
            verdict = verdicts.recv() => verdict,
            () = self.look() => None,
        }
    }

    async fn look(&self) {
        for look in 1.. {
            sleep(PAUSE).await;
            let Some(status) = self.status().await else { return };
            if takes_part(&status) {
                return;
            }
            let findings = self.ask(look).await;
            if look == LOOKS_UNTOLD {
                self.tell(&status, &findings);
            }
        }
    }

    async fn status(&self) -> Option<Status> {
        let (sender, status) = oneshot::channel();
        self.status.send(sender).await.ok()?;
        status.await.ok()
    }

    /// Asks at some of the addresses; successive rounds go through all of them.
    async fn ask(&self, look: usize) -> Vec<Finding> {
        let count = self.addresses.len().min(ASKED_MAX);
        let addresses = self.addresses.iter().cycle().skip(look * count).take(count).cloned();
        let asked: Vec<_> = addresses
            .map(|address| {
                let cluster_name: String = self.identity.borrow().cluster_name.clone();
                let tls: Option<Tls> = self.tls.clone();
                tokio::spawn(async move {
                    let answer = ask_for_map(&address, cluster_name, tls.as_ref()).await;
                    (address, answer)
                })
            })
            .collect();
        let mut findings = vec![];
        for asked in asked {
            // A task that panics ends the process.
            if let Ok((address, answer)) = asked.await {
                findings.push(self.judge(&address, answer).await);
            }
        }
        findings
    }

    /// Hands a received map to the executor, unless it belongs to another cluster.
    async fn judge(&self, address: &Address, answer: Result<ReplyFrame, AskError>) -> Finding {
        let other = |text: String| Finding { text: format!("{address}: {text}"), knows_us: false };
        let map = match answer.map(|reply| reply.body) {
            Ok(ClientReply::Map(view)) => view.map,
            Ok(ClientReply::Refused(refusal)) => return other(refusal.to_string()),
            Ok(_) => return other("unexpected response".to_owned()),
            Err(error) => return other(error.to_string()),
        };
        let me = self.identity.borrow().clone();
        if me.cluster.is_some_and(|cluster| cluster != map.cluster) {
            return other(format!("belongs to another cluster, {}", map.cluster));
        }
        let member = map.member(me.node);
        let knows_us = member.is_some_and(|member| member.incarnation == me.incarnation);
        // Without an executor there is no receiver.
        let _ = self.maps.send(map).await;
        Finding { text: address.to_string(), knows_us }
    }

    /// Reports the findings, with advice.
    fn tell(&self, status: &Status, findings: &[Finding]) {
        // Advice about addresses helps neither a node that hears of others nor a damaged one.
        let is_heard = status.peers.iter().any(|peer| peer.state.is_some());
        if is_heard || findings.is_empty() || status.damage.is_some() {
            return;
        }
        let (me, address) = (status.node, &self.address);
        let names = |knows_us| {
            let findings = findings.iter().filter(|finding| finding.knows_us == knows_us);
            findings.map(|finding| finding.text.as_str()).collect::<Vec<_>>().join("; ")
        };
        if findings.iter().any(|finding| finding.knows_us) {
            let knowing = names(true);
            tracing::warn!(
                "{me} receives no messages from the other members, although they are up ({knowing}): they \
                 cannot reach its advertised address {address}. Restart it with a reachable --advertise \
                 HOST:PORT, or correct its own address in --peers"
            );
        } else if status.cluster.is_none() {
            tracing::warn!(
                "{me} is waiting for all of --peers before it bootstraps the cluster: {}. To join an \
                 existing cluster at other addresses, start it with --join MEMBER instead of --id and \
                 --peers",
                names(false)
            );
        } else {
            tracing::warn!(
                "{me} cannot reach any other member: {}. It keeps retrying; if their addresses have \
                 changed, start it with --join HOST:PORT of one of them",
                names(false)
            );
        }
    }
}

/// Asks for the map as a client does. The caller must compare the cluster id in it.
pub(super) async fn ask_for_map(
    address: &Address,
    cluster_name: String,
    tls: Option<&Tls>,
) -> Result<ReplyFrame, AskError> {
    let hello = Hello::new(Some(cluster_name), None);
    let request = RequestFrame { correlation: 1, body: ClientRequest::Map };
    let pin = SharedPin::default();
    let answer = timeout(ANSWER_TIMEOUT, exchange((address, tls), &pin, hello, request)).await;
    answer.unwrap_or(Err(AskError::Timeout))
}

/// Returns true if the node has a leader to follow, or, without any shard, knows living members.
fn takes_part(status: &Status) -> bool {
    let is_led = status.shards.iter().any(|held| held.leader.is_some());
    let is_alive = |peer: &PeerStatus| peer.state == Some(MemberState::Alive);
    status.cluster.is_some()
        && (is_led || status.shards.is_empty() && status.peers.iter().any(is_alive))
}
