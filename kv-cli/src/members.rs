//! Changes of the members, and transfers of leaderships.
//!
//! The user is told first which shards a change moves, and then its progress until it is done: only
//! then may a removed node be switched off. The change itself is one command of the meta group; it
//! continues even if the user stops watching.

use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use kv_client::ClientError;
use kv_router::CallError;
use kv_types::availability::{QuorumRisk, REACHABLE_WITHIN, replicas_given_up, risk_of};
use kv_types::cluster::{ClusterMap, MetaError};
use kv_types::group::Role;
use kv_types::id::{NodeId, ShardId};
use kv_types::plan::Change;
use kv_types::wire::{AdminRequest, Refusal};
use serde_json::json;

use crate::args::{Args, ClusterCommand, Command, How};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::moves::{self, Loss, Planned};
use crate::output::say;
use crate::session::Session;
use crate::{nodes, probe, zones};

/// Time limit for a leadership to arrive: longer than the leader itself tries.
const TRANSFER_PATIENCE: Duration = Duration::from_secs(5);
/// Interval at which the receiver is asked for its leadership.
const TRANSFER_PAUSE: Duration = Duration::from_millis(50);

/// Prints the moves that a change would cause.
pub(crate) fn plan(
    session: &Session,
    change: Change,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let planned = Planned::ask(&session.client, change)?;
    let (mut loss, mut needs_force): (Option<Loss>, Option<String>) = (None, None);
    if let Some(old) = leaving(change) {
        let reachable = nodes::reachable(&session.client, &planned.map);
        loss = Loss::of(&planned.map, old, &reachable);
        needs_force = eventual_loss(session, old, reachable.contains(&old))
            .or_else(|| replicas_given_up(&planned.map, &planned.zones, change, &planned.moves))
            .or_else(|| Some(risk_of(&planned.map, &planned.moves, &reachable)?.to_string()));
    }
    match session.style.format {
        Format::Json => {
            let mut answer = planned.json();
            answer["lost"] = loss.as_ref().map(Loss::json).unwrap_or_else(|| json!([]));
            if let Some(reason) = needs_force {
                answer["needs_force"] = reason.into();
            }
            writeln!(out, "{answer}")?;
        }
        Format::Text => {
            if change == Change::Add {
                writeln!(out, "the next node would be {}", planned.map.next_node)?;
                if planned.zones.is_enforced {
                    writeln!(out, "{}", zones::NEWCOMER)?;
                    return Ok(ExitCode::Done);
                }
            }
            for line in planned.lines() {
                writeln!(out, "{line}")?;
            }
            if let Some(loss) = loss {
                writeln!(out, "this would be rejected even with --force: {loss}")?;
            } else if let Some(reason) = needs_force {
                writeln!(out, "this would be rejected without --force: {reason}")?;
            }
        }
    }
    Ok(ExitCode::Done)
}

/// Makes a node that waits a member.
pub(crate) fn add(
    session: &Session,
    address: &str,
    no_wait: bool,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let map = session.client.map()?.map;
    let there = session.client.status(address)?;
    let is_text = session.style.format == Format::Text;
    let planned = match there.cluster {
        // The node has joined already, so a repeated command moves nothing.
        Some(cluster) if cluster == map.cluster => None,
        Some(cluster) => {
            return Err(Failure::Usage(format!(
                "the node at {address} is {} of another cluster, {cluster}; a data directory \
                 cannot move between clusters",
                there.node
            )));
        }
        None if there.node != NodeId::UNKNOWN => {
            return Err(Failure::Usage(format!(
                "the node at {address} was started as {} with --peers, to bootstrap a new \
                 cluster; start it without --id and --peers to add it to this one",
                there.node
            )));
        }
        None => Some(Planned::ask(&session.client, Change::Add)?),
    };
    let has_zones: bool = planned.as_ref().is_some_and(|it| it.zones.is_enforced);
    if let Some(planned) = planned.as_ref().filter(|_| is_text && !has_zones) {
        say(&format!("adding the node at {address} to the cluster:"));
        planned.lines().iter().for_each(|line| say(line));
    }
    let id = match &planned {
        None => there.node,
        Some(_) => {
            let seeds = map.members.iter().map(|member| member.address.0.clone());
            session.client.join(address, seeds.collect())?
        }
    };
    if !no_wait {
        let version = has_zones.then(|| zones::wait_for(session, &map, |it| it.of(id).is_some()));
        if version == Some(None) {
            session.remark(&format!("{}: run 'kv cluster set-zone {id} NAME'", zones::NEWCOMER));
        }
        moves::watch(&session.client, is_text, |map| {
            map.member(id).is_some() && Some(map.version) >= version.flatten()
        })?;
    }
    let text = match &planned {
        Some(_) => format!("{id} is a member"),
        None => format!("{id} was a member already"),
    };
    let plan = planned.as_ref().map(Planned::json);
    let answer = json!({ "added": id.0, "done": !no_wait, "plan": plan });
    session.style.print(&text, &answer, out)
}

/// Lets a member leave; with a successor if the change names one.
pub(crate) fn leave(
    session: &Session,
    change: Change,
    how: How,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (old, request) = match change {
        Change::Remove { id } => (id, AdminRequest::RemoveNode { id, force: how.force }),
        Change::Replace { old, new } => {
            (old, AdminRequest::ReplaceNode { old, new, force: how.force })
        }
        Change::Add => return Err(Failure::Usage("nobody leaves when a node is added".into())),
    };
    let planned = match Planned::ask(&session.client, change) {
        Err(error) if is_gone(&error, old) => return finish(session, old, None, out),
        planned => planned?,
    };
    let reachable = nodes::reachable(&session.client, &planned.map);
    if let Some(loss) = Loss::of(&planned.map, old, &reachable) {
        // Its shards could never move away, so it would be leaving for ever.
        return Err(Failure::Usage(format!("cannot remove {old}: {loss}, then retry")));
    }
    let given_up = replicas_given_up(&planned.map, &planned.zones, change, &planned.moves);
    if let Some(what) = given_up.filter(|_| !how.force) {
        return Err(Failure::Usage(what));
    }
    let risk = risk_of(&planned.map, &planned.moves, &reachable);
    let loss: Option<String> = eventual_loss(session, old, reachable.contains(&old));
    if let (Some(loss), false) = (&loss, how.force) {
        let next = Some("Bring the node back first, or accept the data loss with --force.".into());
        return Err(Failure::Mistyped { what: format!("{old} is unreachable, and {loss}"), next });
    }
    if session.style.format == Format::Text {
        announce(
            change,
            &planned,
            How { force: how.force && (risk.is_some() || loss.is_none()), ..how },
            risk.as_ref(),
        );
        loss.iter().for_each(|loss| {
            say(&format!("--force: {old} is unreachable, and {loss}; accepting the data loss"))
        });
    }
    if let Some(risk) = risk.filter(|_| !how.force) {
        // The meta leader would say the same, once it misses the same nodes.
        let call = CallError::Refused(Refusal::QuorumRisk { reason: risk.to_string() });
        return Err(ClientError::Call { call, connections: Vec::new() }.into());
    }
    // The meta leader must miss the node, too, or it waits for its keys.
    if loss.is_some() {
        thread::sleep(REACHABLE_WITHIN);
    }
    match session.client.admin(request).map_err(Failure::from) {
        // An earlier attempt of this very command was not answered, but done.
        Err(error) if is_gone(&error, old) => {}
        answer => drop(answer?),
    }
    if how.no_wait {
        let text = format!(
            "the removal is committed; leave {old} running until 'kv cluster status' no longer \
             lists it"
        );
        let answer = json!({ "leaves": old.0, "done": false, "plan": planned.json() });
        return session.style.print(&text, &answer, out);
    }
    let is_told = session.style.format == Format::Text;
    moves::watch(&session.client, is_told, |map| map.member(old).is_none())?;
    finish(session, old, Some(&planned), out)
}

/// Returns true, and says so, if `shrink-to --if-running` finds no cluster.
///
/// This runs before the session opens, because the certificates of a cluster that is not installed may not exist yet.
pub(crate) fn skips_shrink(args: &Args) -> bool {
    let Some(Command::Cluster { command: ClusterCommand::ShrinkTo { if_running: true, .. } }) =
        args.command
    else {
        return false;
    };
    let endpoints: Vec<String> = args.endpoints();
    if endpoints.is_empty() || probe::is_listening(&endpoints) {
        return false;
    }
    let answer: String = match args.output {
        Format::Text => "no node is running; there is nothing to do".into(),
        Format::Json => json!({ "done": false, "running": false }).to_string(),
    };
    _ = writeln!(std::io::stdout(), "{answer}");
    true
}

/// Lets all members leave but those at some addresses.
pub(crate) fn shrink(
    session: &Session,
    addresses: &[String],
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let map: ClusterMap = session.client.map()?.map;
    let count: usize = map.members.len();
    if count <= addresses.len() {
        let text: String = format!("the cluster has {count} members; there is nothing to do");
        return session.style.print(&text, &json!({ "done": true }), out);
    }
    let mut leaving: Vec<NodeId> = map.members.iter().map(|member| member.id).collect();
    for address in addresses {
        let there = session.client.status(address)?;
        let stays = |id: &NodeId| {
            *id == there.node && there.cluster == Some(map.cluster) && map.is_active(*id)
        };
        let unfit = || {
            Failure::Usage(format!(
                "the node at {address} is not a member, is being removed, or is listed twice"
            ))
        };
        leaving.remove(leaving.iter().position(stays).ok_or_else(unfit)?);
    }
    let how = How { force: false, no_wait: false };
    for (done, id) in leaving.iter().enumerate() {
        leave(session, Change::Remove { id: *id }, how, out).map_err(|cause| match cause {
            // The first removal knows its own effect, unless its output error hides that others remain.
            Failure::Output(_) if done + 1 == leaving.len() => cause,
            _ if done == 0 && !matches!(cause, Failure::Output(_)) => cause,
            _ => cause.after(
                "removing some of the members",
                "Check 'kv cluster status', then run the command again.",
            ),
        })?;
    }
    Ok(ExitCode::Done)
}

/// The data that eventual keyspaces would lose with a node that cannot hand it over.
fn eventual_loss(session: &Session, old: NodeId, is_reachable: bool) -> Option<String> {
    (!is_reachable).then(|| session.client.keyspaces().ok()?.catalog.loss_without(old))?
}

/// The node that leaves by a change, if any.
fn leaving(change: Change) -> Option<NodeId> {
    match change {
        Change::Add => None,
        Change::Remove { id } | Change::Replace { old: id, .. } => Some(id),
    }
}

fn is_gone(error: &Failure, old: NodeId) -> bool {
    let Failure::Client(ClientError::Call { call: CallError::Refused(refusal), .. }) = error else {
        return false;
    };
    *refusal == Refusal::Meta(MetaError::RemovedMember { id: old })
}

/// Announces the change, and its risk.
fn announce(change: Change, planned: &Planned, how: How, risk: Option<&QuorumRisk>) {
    match change {
        Change::Remove { id } => say(&format!("removing {id} from the cluster:")),
        Change::Replace { old, new } => {
            say(&format!("replacing {old} with {new}:"));
        }
        Change::Add => {}
    }
    planned.lines().iter().for_each(|line| say(line));
    if how.force {
        match risk {
            Some(risk) => say(&format!(
                "--force: {risk}; a shard without a quorum is unavailable until enough of its \
                 nodes return, and if their disks are lost, so is its data"
            )),
            None => say("--force: not needed, because no shard is expected to lose its quorum"),
        }
    }
}

fn finish(
    session: &Session,
    old: NodeId,
    planned: Option<&Planned>,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    // A successor often runs on the same host, and in the same directory.
    let successor = |map: &ClusterMap| -> Option<NodeId> {
        let address = &map.member(old)?.address;
        map.members.iter().find(|it| it.id != old && it.address == *address).map(|it| it.id)
    };
    let text = match planned.map(|planned| successor(&planned.map)) {
        Some(Some(new)) => {
            format!(
                "{old} is no longer a member; keep {new} running, because it now uses the \
                 same address"
            )
        }
        Some(None) => {
            format!(
                "{old} is no longer a member; stop its process and delete its data directory, unless a new member \
                 now runs there"
            )
        }
        None => format!("{old} had been removed already"),
    };
    let answer = json!({ "leaves": old.0, "done": true, "plan": planned.map(Planned::json) });
    session.style.print(&text, &answer, out)
}

/// Sets the number of replicas of each shard, and waits until all are in place.
pub(crate) fn set_replicas(
    session: &Session,
    count: u32,
    no_wait: bool,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    session.client.admin(AdminRequest::SetReplicas { count })?;
    let is_text = session.style.format == Format::Text;
    let mut held = count;
    if !no_wait {
        let is_set = |map: &ClusterMap| map.replica_count == count;
        let map = moves::watch(&session.client, is_text, is_set)?;
        let members = map.active().count();
        held = count.min(u32::try_from(members).unwrap_or(u32::MAX));
    }
    let replicas = |count: u32| match count {
        1 => "1 replica".to_owned(),
        count => format!("{count} replicas"),
    };
    let text = match (no_wait, held < count) {
        (true, _) => format!("decided: each shard gets {}", replicas(count)),
        (false, false) => format!("each shard has {}", replicas(count)),
        (false, true) => {
            let held = replicas(held);
            format!("each shard has {held}, and gets {count} when there are as many members")
        }
    };
    let answer = json!({ "replicas": count, "done": !no_wait, "held": (!no_wait).then_some(held) });
    session.style.print(&text, &answer, out)
}

/// Hands the leadership of a shard over, and waits until it has arrived.
pub(crate) fn transfer(
    session: &Session,
    shard: ShardId,
    to: NodeId,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let map = session.client.map()?.map;
    let Some(entry) = map.entry(shard) else {
        let count = map.shard_count();
        return Err(Failure::Usage(format!(
            "there is no shard {shard}: shards range from s0 (the meta group) to s{count}"
        )));
    };
    let Some(member) = map.member(to) else {
        return Err(Failure::Usage(format!("{to} is not a member")));
    };
    if !entry.voters.contains(&to) {
        let voters = moves::names(&entry.voters);
        return Err(Failure::Usage(format!(
            "{to} is not a voter of {shard}; the voters are {voters}"
        )));
    }
    // A node that leads already is asked too, so that it keeps the shard. Earlier releases refuse that.
    let has_led: bool = leads(session, &member.address.0, shard);
    if let Err(error) = session.client.admin(AdminRequest::TransferLeader { shard, to })
        && !has_led
    {
        return Err(error.into());
    }
    let until = Instant::now() + TRANSFER_PATIENCE;
    let mut has_arrived = leads(session, &member.address.0, shard);
    while !has_arrived && Instant::now() < until {
        thread::sleep(TRANSFER_PAUSE);
        has_arrived = leads(session, &member.address.0, shard);
    }
    match session.style.format {
        Format::Json => {
            let answer = json!({ "shard": shard.0, "node": to.0, "leads": has_arrived });
            writeln!(out, "{answer}")?;
        }
        Format::Text if has_arrived => writeln!(out, "{to} leads {shard}")?,
        Format::Text => {
            say(&format!("{to} does not lead {shard}: the leadership transfer did not complete"))
        }
    }
    Ok(ExitCode::of(has_arrived))
}

fn leads(session: &Session, address: &str, shard: ShardId) -> bool {
    let client = session.client.with_deadline(nodes::NODE_DEADLINE);
    client.status(address).is_ok_and(|status| {
        status.shards.iter().any(|held| held.shard == shard && held.role == Role::Leader)
    })
}
