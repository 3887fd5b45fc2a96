//! The subcommands of `kv cluster`.

use clap::{Args as ClapArgs, Subcommand};
use kv_types::id::{NodeId, ShardId};
use kv_types::plan::Change;

/// A command about the cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the status of every node and shard.
    ///
    /// For each shard, shows its voters, its leader, any move in progress, and how many node
    /// failures it can tolerate.
    #[command(after_help = "Example: kv cluster status --output json")]
    Status,
    /// Preview which shards a membership change would move (dry run).
    #[command(after_help = "Example: kv cluster plan add-node")]
    Plan {
        /// The change.
        #[command(subcommand)]
        change: PlanCommand,
    },
    /// Add a node and rebalance replicas onto it.
    ///
    /// First start the node without --peers. The cluster assigns its ID.
    #[command(after_help = "Example: kv cluster add-node 127.0.0.1:7104")]
    AddNode {
        /// Address of the new node.
        #[arg(value_name = "HOST:PORT", value_parser = endpoint)]
        address: String,
        /// Return without waiting for the shards to move.
        #[arg(long)]
        no_wait: bool,
    },
    /// Decommission a node: move its replicas elsewhere, then remove it.
    #[command(after_help = "Example: kv cluster remove-node n4")]
    RemoveNode {
        /// ID of the node to remove.
        #[arg(value_parser = node)]
        id: NodeId,
        /// How.
        #[command(flatten)]
        how: How,
    },
    /// Remove every node except those at the given addresses.
    ///
    /// Nodes are removed one at a time. Does nothing unless the cluster has more nodes than you
    /// list.
    #[command(after_help = "Example: kv cluster shrink-to kv1:7101 kv2:7101 kv3:7101")]
    ShrinkTo {
        /// Addresses of the nodes to keep. All must be reachable.
        #[arg(value_name = "HOST:PORT", required = true)]
        addresses: Vec<String>,
        /// Succeed without a change if none of --endpoints accepts connections, as before the first installation.
        #[arg(long)]
        if_running: bool,
    },
    /// Remove a node and move its replicas to a replacement.
    #[command(after_help = "Example: kv cluster replace-node n2 n4")]
    ReplaceNode {
        /// ID of the node to remove.
        #[arg(value_parser = node)]
        old: NodeId,
        /// ID of the replacement node.
        #[arg(value_parser = node)]
        new: NodeId,
        /// How.
        #[command(flatten)]
        how: How,
    },
    /// Finalize a rolling upgrade. You cannot downgrade afterwards.
    ///
    /// Shows the release that each node runs, then switches the cluster to the newest format
    /// version (level) that all nodes support. Until you finalize, you can downgrade any node to
    /// its previous release.
    #[command(after_help = "Example: kv cluster upgrade --check")]
    Upgrade {
        /// Show whether the nodes are ready, without finalizing.
        #[arg(long)]
        check: bool,
    },
    /// Show cluster time and the nodes' clocks. Exits with 1 if they differ so much that you have to act.
    ///
    /// TTLs expire by cluster time. It skips an outage by itself if a majority of the clocks agree, and the outage is
    /// no longer than --time-step-max of kv-node.
    #[command(after_help = "Example: kv cluster time")]
    Time {
        /// Step cluster time forward to the time on which the clocks agree. Keys that were given a TTL while it was
        /// behind expire early.
        #[arg(long)]
        step: bool,
        /// Do not ask for confirmation.
        #[arg(long, requires = "step")]
        yes: bool,
    },
    /// Change the replication factor without downtime.
    ///
    /// If the cluster has too few nodes, each shard gets as many replicas as possible.
    #[command(after_help = "Example: kv cluster set-replicas 5")]
    SetReplicas {
        /// Replicas per shard. Must be odd.
        count: u32,
        /// Return without waiting for the shards to move.
        #[arg(long)]
        no_wait: bool,
    },
    /// Reclaim the disk space of overwritten and deleted values now.
    ///
    /// The nodes take turns, and keep serving. Values stay for their keyspace's retention period; 'kv space' shows
    /// how much that keeps.
    #[command(after_help = "Example: kv cluster compact")]
    Compact {
        /// Compact only this node.
        #[arg(long, value_name = "ID", value_parser = node)]
        node: Option<NodeId>,
    },
    /// Give up the keys that were lost to disk corruption, so that they read as absent.
    ///
    /// Until then, reads of such keys fail, and so do scans and backups that cross their ranges. This cannot be undone.
    #[command(after_help = "Example: kv cluster accept-loss")]
    AcceptLoss {
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
    /// Put a node into a zone, such as an availability zone or a rack.
    ///
    /// Once every node has a zone, the replicas of each shard are spread over the zones.
    #[command(after_help = "Example: kv cluster set-zone n2 eu-west-1b")]
    SetZone {
        /// Node ID.
        #[arg(value_parser = node)]
        id: NodeId,
        /// Zone name.
        zone: String,
        /// Return without waiting for the shards to move.
        #[arg(long)]
        no_wait: bool,
    },
    /// Keep the leaders in one zone while it is healthy, to be near your clients.
    #[command(after_help = "Example: kv cluster prefer-zone eu-west-1b")]
    PreferZone {
        /// Zone name.
        #[arg(required_unless_present = "none")]
        zone: Option<String>,
        /// Remove the preference.
        #[arg(long, conflicts_with = "zone")]
        none: bool,
    },
    /// Transfer a shard's Raft leadership to one of its voters.
    ///
    /// Automatic leader balancing leaves the new leader in place for five minutes.
    #[command(after_help = "Example: kv cluster transfer-leader s3 n2")]
    TransferLeader {
        /// Shard ID, such as s3.
        #[arg(value_parser = shard)]
        shard: ShardId,
        /// ID of the new leader, such as n2.
        #[arg(value_parser = node)]
        node: NodeId,
    },
}

/// A change of the members, to be tried out.
#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum PlanCommand {
    /// Preview adding a node.
    #[command(name = "add-node")]
    #[command(after_help = "Example: kv cluster plan add-node")]
    Add,
    /// Preview removing a node.
    #[command(name = "remove-node")]
    #[command(after_help = "Example: kv cluster plan remove-node n4")]
    Remove {
        /// ID of the node to remove.
        #[arg(value_parser = node)]
        id: NodeId,
    },
    /// Preview replacing a node.
    #[command(name = "replace-node")]
    #[command(after_help = "Example: kv cluster plan replace-node n2 n4")]
    Replace {
        /// ID of the node to remove.
        #[arg(value_parser = node)]
        old: NodeId,
        /// ID of the replacement node.
        #[arg(value_parser = node)]
        new: NodeId,
    },
}

impl From<PlanCommand> for Change {
    fn from(command: PlanCommand) -> Self {
        match command {
            PlanCommand::Add => Self::Add,
            PlanCommand::Remove { id } => Self::Remove { id },
            PlanCommand::Replace { old, new } => Self::Replace { old, new },
        }
    }
}

/// How a member leaves.
#[derive(Clone, Copy, Debug, ClapArgs)]
pub(crate) struct How {
    /// Proceed even if a shard would lose its quorum. That shard is unavailable until enough of its
    /// nodes return. If their disks are lost, so is its data.
    #[arg(long)]
    pub(crate) force: bool,
    /// Return without waiting for the shards to move.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// A node's id, as it is printed or as a number alone.
fn node(text: &str) -> Result<NodeId, String> {
    let number = text.strip_prefix('n').unwrap_or(text).parse();
    number.map(NodeId).map_err(|_| "expected a node ID such as n2 or 2".to_owned())
}

/// A shard, as it is printed or as a number alone.
fn shard(text: &str) -> Result<ShardId, String> {
    let number = text.strip_prefix('s').unwrap_or(text).parse();
    number.map(ShardId).map_err(|_| "expected a shard ID such as s3 or 3".to_owned())
}

/// One address.
fn endpoint(text: &str) -> Result<String, String> {
    let list = kv_client::parse_endpoints(text).map_err(|error| error.to_string())?;
    <[String; 1]>::try_from(list)
        .map(|[address]| address)
        .map_err(|_| "expected exactly one HOST:PORT".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_taken_as_they_are_printed() {
        assert_eq!((node("n12"), node("12")), (Ok(NodeId(12)), Ok(NodeId(12))));
        assert_eq!((shard("s0"), shard("3")), (Ok(ShardId(0)), Ok(ShardId(3))));
        for bad in ["", "n", "s1", "-1", "1.5"] {
            assert!(node(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_node_has_one_address() {
        assert_eq!(endpoint("http://a:1/"), Ok("a:1".to_owned()));
        for wrong in ["", "a", "a:1,b:2"] {
            assert!(endpoint(wrong).is_err(), "{wrong}");
        }
    }
}
