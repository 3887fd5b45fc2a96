//! Moves of shards that a change of members causes: announced before, and watched until they are
//! done.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::fmt;
use std::thread;
use std::time::{Duration, Instant};

use kv_client::blocking::Client;
use kv_types::availability::{copies, lost_with};
use kv_types::cluster::{ClusterMap, ShardEntry};
use kv_types::id::{NodeId, ShardId};
use kv_types::plan::{Change, Move};
use kv_types::wire::{AdminReply, AdminRequest};
use kv_types::zones::Zones;
use serde_json::{Value as Json, json};

use crate::failure::Failure;
use crate::nodes;
use crate::output::say;

/// Interval at which the map is read while shards are moved.
const POLL_PAUSE: Duration = Duration::from_millis(300);
/// Time without progress after which the user is told the reason for the wait.
const PATIENCE: Duration = Duration::from_secs(15);

/// Planned moves of a change, together with the map that they are based on.
pub(crate) struct Planned {
    /// The map before the change.
    pub(crate) map: ClusterMap,
    /// All moves.
    pub(crate) moves: Vec<Move>,
    pub(crate) zones: Zones,
}

impl Planned {
    /// Asks any node.
    pub(crate) fn ask(client: &Client, change: Change) -> Result<Self, Failure> {
        let moves = match client.admin(AdminRequest::Plan { change })? {
            AdminReply::Plan { moves } => moves,
            AdminReply::Done | AdminReply::NodeAdded { .. } | AdminReply::Joined { .. } => vec![],
        };
        let map: ClusterMap = client.map()?.map;
        Ok(Self { zones: crate::zones::fetch(client, &map), map, moves })
    }

    /// The zones whose loss would cost a moved shard its quorum afterwards.
    fn needed_zones(&self) -> BTreeSet<&str> {
        let mut zones: BTreeSet<&str> = self.zones.members.values().map(String::as_str).collect();
        zones.retain(|zone| {
            self.moves.iter().any(|step| {
                2 * step.to.iter().filter(|it| self.zones.of(**it) == Some(zone)).count()
                    >= step.to.len()
            })
        });
        zones
    }

    /// Number of failures that every shard survives, whichever nodes fail: before, and after the
    /// change. Both assume that all nodes are running.
    fn survived(&self) -> (usize, usize) {
        let failures = |voter_count: usize| voter_count.saturating_sub(1) / 2;
        let before = self.map.shards.iter().map(|entry| failures(entry.voters.len())).min();
        let after = self.map.shards.iter().map(|entry| {
            let step = self.moves.iter().find(|step| step.shard == entry.shard);
            failures(step.map_or(&entry.voters, |step| &step.to).len())
        });
        (before.unwrap_or(0), after.min().unwrap_or(0))
    }

    /// Number of copies of the shard with the fewest: before, and after the change.
    fn copies(&self) -> (usize, usize) {
        let before = self.map.shards.iter().map(copies).min();
        let after = self.map.shards.iter().map(|entry| {
            let step = self.moves.iter().find(|step| step.shard == entry.shard);
            step.map_or_else(|| copies(entry), |step| step.to.len())
        });
        (before.unwrap_or(0), after.min().unwrap_or(0))
    }

    /// Text for people: a line per shard, then the consequence.
    pub(crate) fn lines(&self) -> Vec<String> {
        let line = |step: &Move| {
            format!("  {:<5} {} -> {}", step.shard.to_string(), names(&step.from), names(&step.to))
        };
        let mut lines: Vec<_> = self.moves.iter().map(line).collect();
        let (before, after) = self.survived();
        let counted = match self.moves.len() {
            0 => "no shard moves".to_owned(),
            1 => "1 shard moves".to_owned(),
            count => format!("{count} shards move"),
        };
        let compared = match after.cmp(&before) {
            Ordering::Equal => "as before".to_owned(),
            Ordering::Greater => format!("previously {before}"),
            Ordering::Less => {
                format!("previously {before}: fewer nodes remain than the replication factor")
            }
        };
        lines.push(format!(
            "{counted}; with all nodes up every shard then survives {}, {compared}",
            failures(after)
        ));
        let (before, after) = self.copies();
        if after < before {
            let copies = if after == 1 { "replica" } else { "replicas" };
            lines.push(format!(
                "at least one shard will have only {after} {copies}, down from {before}"
            ));
        }
        lines.extend(
            self.needed_zones()
                .iter()
                .map(|zone| format!("warning: the loss of zone {zone} will not be survivable")),
        );
        lines
    }

    /// JSON for programs.
    pub(crate) fn json(&self) -> Json {
        let ids =
            |nodes: &mut dyn Iterator<Item = NodeId>| nodes.map(|id| id.0).collect::<Vec<_>>();
        let step = |step: &Move| {
            json!({
                "shard": step.shard.0,
                "from": ids(&mut step.from.iter().copied()),
                "to": ids(&mut step.to.iter().copied()),
                "added": ids(&mut step.added()),
                "removed": ids(&mut step.removed()),
            })
        };
        let (before, after) = self.survived();
        let (copies_before, copies_after) = self.copies();
        json!({
            "moves": self.moves.iter().map(step).collect::<Vec<_>>(),
            "survives_before": before,
            "survives_after": after,
            "copies_before": copies_before,
            "copies_after": copies_after,
        })
    }
}

/// Shards that a member holds up that does not answer.
#[derive(Debug)]
pub(crate) struct Loss {
    node: NodeId,
    shards: Vec<ShardId>,
}

impl Loss {
    /// The loss if `node` fails, if there is any.
    pub(crate) fn of(map: &ClusterMap, node: NodeId, reachable: &BTreeSet<NodeId>) -> Option<Self> {
        let shards = lost_with(map, node, reachable);
        (!shards.is_empty()).then_some(Self { node, shards })
    }

    /// JSON for programs.
    pub(crate) fn json(&self) -> Json {
        self.shards.iter().map(|shard| shard.0).collect()
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, shards } = self;
        write!(
            f,
            "{node} is unreachable, and without it there are not enough replicas of {}: their \
             data is lost if {node} does not return. Restart it with its data directory",
            shard_names(shards)
        )
    }
}

fn failures(count: usize) -> String {
    if count == 1 { "1 failure".into() } else { format!("{count} failures") }
}

/// Names of nodes, by id, with blanks between them.
pub(crate) fn names(nodes: &[NodeId]) -> String {
    let nodes: BTreeSet<_> = nodes.iter().collect();
    nodes.into_iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

/// Names of shards, which are in order, with their runs drawn together.
pub(crate) fn shard_names(shards: &[ShardId]) -> String {
    let runs = shards.chunk_by(|one, next| one.0 + 1 == next.0);
    let run = |run: &[ShardId]| match run {
        [first, .., last] if run.len() > 2 => format!("{first} to {last}"),
        run => run.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
    };
    runs.map(run).collect::<Vec<_>>().join(", ")
}

/// The current move of a shard: a word for programs, and a sentence for people.
pub(crate) fn progress(entry: &ShardEntry) -> Option<(&'static str, String)> {
    if entry.is_settled_on(&entry.goal) {
        return None;
    }
    let to = names(entry.target.as_ref().unwrap_or(&entry.goal));
    Some(if entry.is_joint() {
        ("joint", format!("{} -> {to}, voters change", names(&entry.outgoing)))
    } else if !entry.learners.is_empty() {
        ("learning", format!("-> {to}, {} catches up", names(&entry.learners)))
    } else if entry.target.is_some() {
        ("begun", format!("-> {to}"))
    } else {
        ("waiting", format!("-> {to}, waits for others"))
    })
}

/// Watches until all shards are in place and `is_done`, and reports the progress if `is_told`.
/// Stopping the watch does not stop the change.
pub(crate) fn watch(
    client: &Client,
    is_told: bool,
    is_done: impl Fn(&ClusterMap) -> bool,
) -> Result<ClusterMap, Failure> {
    let mut newest: Option<ClusterMap> = None;
    let (mut told, mut moved_at) = (usize::MAX, Instant::now());
    loop {
        let map = client.map().map_err(Failure::Unwatched)?.map;
        // Nodes may be behind one another.
        if newest.as_ref().is_none_or(|held| held.version < map.version) {
            moved_at = Instant::now();
            newest = Some(map);
        }
        let map = newest.as_ref().expect("a map was just taken");
        let left: Vec<_> = map.shards.iter().filter(|entry| progress(entry).is_some()).collect();
        if left.is_empty() && is_done(map) {
            return Ok(map.clone());
        }
        let is_stuck = moved_at.elapsed() > PATIENCE;
        if is_told && (left.len() != told || is_stuck) {
            told = left.len();
            say(&format!("{told} of {} shards still to be moved", map.shards.len()));
        }
        if is_told && is_stuck {
            tell_what_waits(client, map, &left);
            moved_at = Instant::now();
        }
        thread::sleep(POLL_PAUSE);
    }
}

/// Names the nodes that those shards that are being moved wait for.
fn tell_what_waits(client: &Client, map: &ClusterMap, left: &[&ShardEntry]) {
    let reachable = nodes::reachable(client, map);
    for member in &map.members {
        if let Some(loss) = Loss::of(map, member.id, &reachable) {
            return say(&format!("no progress for {} s: {loss}", PATIENCE.as_secs()));
        }
    }
    let begun = left.iter().filter(|entry| entry.target.is_some());
    let nodes: BTreeSet<_> =
        begun.flat_map(|entry| entry.target.iter().flatten().chain(&entry.voters)).collect();
    let nodes: Vec<_> = nodes.into_iter().copied().collect();
    let is_down = |node: &NodeId| map.is_active(*node) && !reachable.contains(node);
    let down: Vec<NodeId> = nodes.iter().copied().filter(is_down).collect();
    if !down.is_empty() {
        let seconds = PATIENCE.as_secs();
        return say(&format!(
            "no progress for {seconds} s: restart or remove {}, which cannot be reached",
            names(&down)
        ));
    }
    say(&format!(
        "no progress for {} s; check that {} are running and can reach each other: kv cluster \
         status",
        PATIENCE.as_secs(),
        names(&nodes)
    ));
}
