//! `--founders`: one command line that founds, joins, restarts and replaces.
//!
//! | the directory | the node |
//! |---|---|
//! | is a member's | starts |
//! | is empty, and some node that answers has a cluster | joins that |
//! | is empty, and the node is a founder | forms the cluster, once *all* founders are there and empty |
//! | has no place in the cluster | moves its content aside, and joins |
//!
//! The last row catches what the second misses, because the core never forms a cluster beside a founder that has one.
//!
//! Members that joined later are on no list, but they keep connecting to the founders. So the node that would form the
//! cluster first [listens](listen_for_former_peers) for them.
//!
//! A node that has joined then takes the place of an earlier member of its name, whose volume it has lost. The map has
//! no names, and addresses may change at each start. So half of an incarnation is a hash of the name.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{env, fs, io};

use kv_client::links::SharedPin;
use kv_client::tls::Tls;
use kv_client::{CallError, Client, ClientError};
use kv_core::gossip;
use kv_storage::vfs::OsVfs;
use kv_types::access::Caller;
use kv_types::cluster::{Identity, Member, MemberState};
use kv_types::id::{Address, NodeId};
use kv_types::keyspace::{Keyspace, Setting};
use kv_types::plan::Change;
use kv_types::wire::{
    AdminReply, AdminRequest, ClientReply, ClientRequest, Hello, Refusal, RequestFrame,
};
use tokio::net::lookup_host;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::admin::placement::Placement;
use crate::bootstrap::foreign_peers::ForeignPeers;
use crate::bootstrap::join::{ANSWER_TIMEOUT, exchange};
use crate::bootstrap::place::Place;
use crate::config::settings::Settings;
use crate::error::NodeError;
use crate::security::Security;

/// The directories with earlier content are named so, with a number; this one is being filled.
const FORMER: &str = "former-";
const UNFINISHED: &str = "former-unfinished";
/// The pause before each look for a predecessor. Members that live are heard within it.
const PAUSE: Duration = Duration::from_secs(3);
/// The looks after which a predecessor that still lives is taken for another node. A stopping process is gone by then.
const ALIVE_COUNT_MAX: u32 = 10;

/// Returns whether a founder is to form the cluster. Else it goes by its directory, or joins.
///
/// # Errors
/// [`NodeError::DataDir`]. *No data was changed.*
pub(crate) async fn forms(settings: &Settings, tls: Option<&Tls>) -> Result<bool, NodeError> {
    let path: &Path = &settings.data_dir;
    let failed = |source: io::Error| NodeError::DataDir { path: path.into(), source };
    let vfs = OsVfs::new(path.to_owned()).map_err(failed)?;
    if path.join(UNFINISHED).exists() {
        set_aside(path).map_err(failed)?;
    }
    Ok(match kv_storage::identity::read(&vfs) {
        // The first founder stores the cluster before the others, so any that exists was formed without this directory.
        Ok(Some(Identity { cluster: None, node: node @ NodeId(1), .. })) => {
            node == settings.id() && !finds_cluster(settings, tls).await
        }
        // The others may have formed the cluster with this directory, and may need it for their majority.
        Ok(Some(Identity { cluster, node, .. })) => cluster.is_none() && node == settings.id(),
        Ok(None) => {
            settings.config.is_some()
                && !former(path, 1).exists()
                && !finds_cluster(settings, tls).await
        }
        // The opening reports it.
        Err(_) => false,
    })
}

/// Listens for members of an existing cluster if this node is about to form a new one. If one calls, `settings` change
/// so that the node joins instead, but only through addresses from its operator: the caller may be a stranger.
///
/// # Errors
/// [`NodeError::NotMember`] if one calls a node with `--peers`, which never joins. *No data was changed.*
pub(crate) async fn listen_for_former_peers(
    settings: &mut Settings,
    identity: &Identity,
    callers: &ForeignPeers,
) -> Result<(), NodeError> {
    // Only the lowest id forms a cluster. It stores the cluster before any other node learns of it, so no caller can
    // be from a cluster that was formed with this directory.
    let is_lowest: bool = settings
        .config
        .as_ref()
        .is_some_and(|config| config.peers.iter().all(|(peer, _)| config.id <= *peer));
    if !is_lowest || identity.cluster.is_some() || settings.bootstrap_wait.is_zero() {
        return Ok(());
    }
    let Ok(Some(caller)) = timeout(settings.bootstrap_wait, callers.caller_before_forming()).await
    else {
        return Ok(());
    };
    tracing::error!(
        "not forming a new cluster: the data directory is empty, but {caller} has the same cluster name and expects a \
         member at this address. If this node lost its data, restart it with --join set to a member of that cluster. \
         If the address was only reused, restart it with --bootstrap-wait-ms 0"
    );
    if settings.place.is_none() {
        return Err(NodeError::NotMember { node: settings.id() });
    }
    settings.config = None;
    // A lone founder has no seed left, and waits for `kv cluster add-node`.
    settings.seeds.retain(|seed| *seed != settings.address);
    Ok(())
}

/// Asks at all addresses of all names, one of which may stand for all nodes.
async fn finds_cluster(settings: &Settings, tls: Option<&Tls>) -> bool {
    let resolve = |seed: &Address| timeout(ANSWER_TIMEOUT, lookup_host(seed.0.clone()));
    let names = settings.seeds.iter().map(resolve).collect::<JoinSet<_>>().join_all().await;
    let ask = |address: SocketAddr| {
        let (tls, hello) = (tls.cloned(), Hello::new(Some(settings.cluster_name.clone()), None));
        let request = RequestFrame { correlation: 1, body: ClientRequest::Status };
        timeout(ANSWER_TIMEOUT, async move {
            exchange(
                (&Address(address.to_string()), tls.as_ref()),
                &SharedPin::default(),
                hello,
                request,
            )
            .await
        })
    };
    let mut answers: JoinSet<_> =
        names.into_iter().flatten().flatten().flatten().map(ask).collect();
    while let Some(answer) = answers.join_next().await {
        if matches!(answer, Ok(Ok(Ok(reply))) if matches!(&reply.body, ClientReply::Status(it) if it.cluster.is_some()))
        {
            return true;
        }
    }
    false
}

fn former(directory: &Path, number: u32) -> PathBuf {
    directory.join(format!("{FORMER}{number}"))
}

/// Moves the content of a data directory into a directory within it. After a crash, the next start goes on with it.
fn set_aside(directory: &Path) -> io::Result<PathBuf> {
    let (unfinished, sync) =
        (directory.join(UNFINISHED), |path: &Path| fs::File::open(path)?.sync_all());
    fs::create_dir_all(&unfinished).and_then(|()| sync(directory))?;
    for entry in fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()? {
        let name: String = entry.file_name().to_string_lossy().into_owned();
        if ["IDENTITY", "RUNS", "ACCESS", "wal-", "spare-", "damaged-", "tree"]
            .iter()
            .any(|it| name.starts_with(it))
        {
            fs::rename(entry.path(), unfinished.join(name))?;
        }
    }
    let target: PathBuf =
        (1..).map(|it| former(directory, it)).find(|it| !it.exists()).unwrap_or_default();
    sync(&unfinished).and_then(|()| sync(directory))?;
    fs::rename(unfinished, &target).and_then(|()| sync(directory)).map(|()| target)
}

/// Starts the program anew with an empty directory, after the cluster had no place for the node. Returns only if that
/// fails.
pub(crate) fn begin_again(directory: &Path) -> NodeError {
    let source: io::Error = match set_aside(directory).and_then(|it| Ok((it, env::current_exe()?)))
    {
        Ok((aside, program)) => {
            tracing::warn!(
                "the cluster no longer accepts this data directory, so the node joins as a new member; the \
                 old data is in {}, and may have writes that the cluster lacks if this node was removed by force",
                aside.display()
            );
            crate::observe::logging::finish();
            Command::new(program).args(env::args_os().skip(1)).exec()
        }
        Err(error) => error,
    };
    NodeError::DataDir { path: directory.into(), source }
}

/// Replaces the earlier members at this node's place, until there is none.
pub(crate) async fn succeed(
    (place, placement): (Place, Arc<Placement>),
    me: NodeId,
    own: Address,
    security: Arc<Security>,
) {
    let Ok(client) = Client::connect_with(vec![own.0.clone()], security.client_options()) else {
        return;
    };
    let (client, mut told) = (client.calling_as(Caller::Node), String::new());
    let mut alive_count: u32 = 0;
    loop {
        sleep(PAUSE).await;
        let obstacle: String = match replace_one(&client, place, me, &own).await {
            Ok(Predecessor::None) => return,
            Ok(Predecessor::Replaced) => {
                alive_count = 0;
                continue;
            }
            Ok(Predecessor::Alive(_)) if alive_count < ALIVE_COUNT_MAX => {
                alive_count += 1;
                continue;
            }
            // Otherwise its next restart would remove it.
            Ok(Predecessor::Alive(old)) => {
                placement.has_namesake.store(true, Ordering::Relaxed);
                return tracing::warn!(
                    "{me} does not replace {old}, which was created under the same name but keeps running; check \
                     --name and the data directories, and use 'kv cluster replace-node' for a member that is lost"
                );
            }
            Ok(Predecessor::Irreplaceable(old, error)) => {
                format!("{error} (kv cluster replace-node {} {} --force)", old.0, me.0)
            }
            Err(error) => error.to_string(),
        };
        if told != obstacle {
            tracing::warn!("{me} cannot replace the previous member yet, retrying: {obstacle}");
            told = obstacle;
        }
    }
}

enum Predecessor {
    None,
    Alive(NodeId),
    Replaced,
    /// Replacing it needs the operator's consent, for this reason.
    Irreplaceable(NodeId, ClientError),
}

async fn replace_one(
    client: &Client,
    place: Place,
    me: NodeId,
    own: &Address,
) -> Result<Predecessor, ClientError> {
    let status = client.status(&own.0).await?;
    let is_earlier =
        |it: &&Member| it.id < me && it.state == MemberState::Active && place.was_held_by(it, own);
    let map = client.map().await?.map;
    let Some(old) = map.members.iter().find(is_earlier).map(|it| it.id) else {
        return Ok(Predecessor::None);
    };
    let is_alive = |node: NodeId| {
        let state = status.peers.iter().find(|it| it.node == node).and_then(|it| it.state);
        node == me || state == Some(gossip::MemberState::Alive)
    };
    // Two nodes may have been given one name by mistake.
    if is_alive(old) {
        return Ok(Predecessor::Alive(old));
    }
    let replace = |force: bool| client.admin(AdminRequest::ReplaceNode { old, new: me, force });
    match replace(false).await {
        Ok(_) => tracing::info!("{me} replaces {old}, which had the same name"),
        // The checks of the quorums, which `force` skips, have just passed.
        Err(
            error @ ClientError::Call {
                call: CallError::Refused(Refusal::Other { code: Refusal::MAY_LOSE, .. }),
                ..
            },
        ) => {
            let down_count: usize = map.active().filter(|node| !is_alive(*node)).count();
            if !loses_only_recent_writes(client, Change::Replace { old, new: me }, down_count)
                .await?
            {
                return Ok(Predecessor::Irreplaceable(old, error));
            }
            replace(true).await?;
            tracing::warn!(
                "{me} replaces {old}, which had the same name; any writes to eventual keyspaces that only {old} had \
                 are lost"
            );
        }
        Err(error) => return Err(error),
    }
    Ok(Predecessor::Replaced)
}

/// Returns whether the shards keep their replicas, and each eventual key has a replica on a running node. Recent
/// writes are lost with the disk anyway, and waiting for them would leave all shards one failure from an outage. But
/// the disk may only be unmounted, so giving up more than that is the operator's decision.
async fn loses_only_recent_writes(
    client: &Client,
    change: Change,
    down_count: usize,
) -> Result<bool, ClientError> {
    let AdminReply::Plan { moves } = client.admin(AdminRequest::Plan { change }).await? else {
        return Ok(false);
    };
    let catalog = client.keyspaces().await?.catalog;
    let has_replica = |keyspace: &Keyspace| keyspace.count(Setting::Replicas) as usize > down_count;
    Ok(moves.iter().all(|step| step.to.len() >= step.from.len())
        && catalog.eventual().all(has_replica))
}
