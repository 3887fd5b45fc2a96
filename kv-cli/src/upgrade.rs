//! `kv cluster upgrade`: finalizing an upgrade.
//!
//! The user is told who runs what, and what keeps the cluster from being raised. The raise goes on
//! by itself once it has begun, also if the user stops watching.

use std::collections::BTreeMap;
use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use kv_types::cluster::ClusterMap;
use kv_types::gossip::Release;
use kv_types::id::NodeId;
use kv_types::level::FormatLevel;
use kv_types::wire::{AdminRequest, Levels, MemberLevel};
use serde_json::{Value as Json, json};

use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::nodes;
use crate::output::{print_table, say};
use crate::session::Session;

/// Time within which members answer that are running.
const ANSWER_PATIENCE: Duration = Duration::from_secs(3);
/// Interval at which the levels are asked for.
const PAUSE: Duration = Duration::from_millis(200);

/// What is known about the members, and the level of the cluster.
struct View {
    map: ClusterMap,
    /// The program of each member as other members have heard.
    heard: BTreeMap<NodeId, Release>,
    levels: Levels,
}

impl View {
    fn ask(session: &Session) -> Result<Self, Failure> {
        let map = session.client.map()?.map;
        let rows = nodes::ask_members(&session.client, &map);
        let peers = rows.iter().filter_map(nodes::Row::status).flat_map(|status| &status.peers);
        let heard = peers.filter(|peer| !peer.release.software.is_empty());
        let heard = heard.map(|peer| (peer.node, peer.release.clone())).collect();
        let begun = Instant::now();
        let mut view = Self { map, heard, levels: session.client.levels()? };
        // The leader keeps a member's answer for this long, so until then it may be that of a previous binary.
        while !view.is_complete() && begun.elapsed() < ANSWER_PATIENCE {
            thread::sleep(PAUSE);
            view.levels = session.client.levels()?;
        }
        Ok(view)
    }

    /// Returns whether all members have answered, and there is nothing to finalize.
    fn is_complete(&self) -> bool {
        self.levels.level >= self.newest()
            && self.levels.members.iter().all(|(_, level)| level.is_some())
    }

    fn level_of(&self, node: NodeId) -> Option<&MemberLevel> {
        let members = &self.levels.members;
        members.iter().find(|(id, _)| *id == node).and_then(|(_, level)| level.as_ref())
    }

    /// The level to which the cluster is to be raised: the newest that any member knows. The leader of the meta group
    /// may be the last node that is too old, and this program may be newer than all nodes.
    fn newest(&self) -> FormatLevel {
        let known = self.levels.members.iter().filter_map(|(_, level)| level.as_ref());
        known.map(|level| level.newest).fold(self.levels.newest, FormatLevel::max)
    }

    /// The program of a member, and what keeps it from the newest level.
    fn state_of(&self, node: NodeId) -> (String, Option<&'static str>) {
        let (known, heard) = (self.level_of(node), self.heard.get(&node));
        let obstacle = match known {
            Some(level) if level.newest >= self.newest() => None,
            Some(_) => Some("too old"),
            None => Some("does not answer"),
        };
        let software = known.map(|level| &level.software);
        let software = software.or_else(|| heard.map(|release| &release.software));
        (software.cloned().unwrap_or_else(|| "-".to_owned()), obstacle)
    }

    fn print(&self, out: &mut dyn Write) -> Result<(), Failure> {
        let header = ["NODE", "ADDRESS", "RELEASE", "READY"];
        let mut table = vec![header.map(str::to_owned).to_vec()];
        table.extend(self.map.members.iter().map(|member| {
            let (software, obstacle) = self.state_of(member.id);
            let ready = obstacle.unwrap_or("yes").to_owned();
            vec![member.id.to_string(), member.address.0.clone(), software, ready]
        }));
        print_table(&table, out)?;
        writeln!(
            out,
            "the cluster is at format {}; the latest is {}",
            self.levels.level,
            self.newest()
        )?;
        Ok(())
    }

    fn json(&self, is_done: bool) -> Json {
        let members = self.map.members.iter().map(|member| {
            let (software, obstacle) = self.state_of(member.id);
            json!({
                "node": member.id.0,
                "address": member.address.0,
                "software": software,
                "ready": obstacle.is_none(),
            })
        });
        json!({
            "level": self.levels.level.0,
            "newest": self.newest().0,
            "done": is_done,
            "members": members.collect::<Vec<_>>(),
        })
    }
}

/// Tells who runs what, and raises the cluster unless the user only wants to know.
pub(crate) fn run(
    session: &Session,
    only_check: bool,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let view = View::ask(session)?;
    let is_text = session.style.format == Format::Text;
    let is_done = view.levels.level >= view.newest();
    if is_text {
        view.print(out)?;
    }
    let behind = view.map.members.iter().filter(|it| view.state_of(it.id).1.is_some());
    let behind: Vec<_> = behind.map(|member| member.id.to_string()).collect();
    if !is_done && !behind.is_empty() && !only_check {
        return Err(Failure::Usage(format!(
            "the upgrade is blocked by {}: restart each node in turn with release {} or later, or \
             remove it; then run this command again",
            behind.join(", "),
            env!("CARGO_PKG_VERSION"),
        )));
    }
    if is_done || only_check {
        if !is_text {
            writeln!(out, "{}", view.json(is_done))?;
        } else if is_done {
            writeln!(out, "there is nothing to do")?;
        } else if behind.is_empty() {
            writeln!(
                out,
                "every member is ready: run 'kv cluster upgrade' to finalize the upgrade"
            )?;
        }
        return Ok(ExitCode::Done);
    }
    if is_text {
        say("finalizing the upgrade: nodes cannot be downgraded after this point");
    }
    session.client.admin(AdminRequest::Upgrade)?;
    let to = view.newest();
    let levels = loop {
        let levels = session.client.levels().map_err(Failure::Unwatched)?;
        let is_too_old =
            |level: &Option<MemberLevel>| level.as_ref().is_some_and(|it| it.newest < to);
        if let Some((node, _)) = levels.members.iter().find(|(_, level)| is_too_old(level)) {
            say(&format!(
                "{node} was downgraded meanwhile; the upgrade continues when you upgrade or remove it"
            ));
            return Ok(ExitCode::Unknown);
        }
        let mut members = levels.members.iter();
        if levels.level >= to
            && members.all(|(_, it)| it.as_ref().is_some_and(|it| it.behind_count == 0))
        {
            break levels;
        }
        thread::sleep(PAUSE);
    };
    if is_text {
        writeln!(out, "the cluster is at format {}", levels.level)?;
    } else {
        writeln!(out, "{}", View { levels, ..view }.json(true))?;
    }
    Ok(ExitCode::Done)
}
