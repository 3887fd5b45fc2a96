//! A whole cluster in one process, to try things out.
//!
//! Every node is a real one, with a thread, sockets and a data directory of its own; only the
//! process is shared. So a panic or a failed disk ends all nodes at once: the data are durable, but
//! not available after that.

use std::future::pending;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::thread;
use std::time::Duration;

use kv_client::Client;
use kv_client::feeds::Feed;
use kv_client::links::SharedPin;
use kv_core::node::Status;
use kv_types::id::Address;
use kv_types::wire::{ClientReply, ClientRequest, Hello, ReplyFrame, RequestFrame};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::bootstrap::join::{ANSWER_TIMEOUT, exchange};
use crate::config::args::{BASE_PORT, DISK_RESERVE_MIB_MIN, DevArgs, StartArgs};
use crate::config::settings::Settings;
use crate::disk;
use crate::error::NodeError;
use crate::runtime::memory::Memory;
use crate::runtime::run::{self, BoundNode};
use crate::runtime::shutdown::Shutdown;
use crate::runtime::stop;

/// The name of the cluster.
const CLUSTER_NAME: &str = "dev";
/// The port at which clients of Redis look by default.
const REDIS_PORT: u16 = 6379;
/// Pause between two questions whether the cluster serves.
const PAUSE: Duration = Duration::from_millis(100);

/// Runs the cluster until a signal ends it.
///
/// # Errors
/// [`NodeError`] of the first node that cannot start.
pub(crate) fn run(args: &DevArgs) -> Result<(), NodeError> {
    let temporary = match &args.data_dir {
        Some(_) => None,
        None => Some(disk::temporary_dir().map_err(|source| NodeError::System {
            what: "create a temporary directory",
            source,
        })?),
    };
    let root = match (&args.data_dir, &temporary) {
        (Some(dir), _) => dir.clone(),
        (None, Some(dir)) => dir.path().to_owned(),
        (None, None) => unreachable!("without a directory a temporary one was made"),
    };
    let shutdown = Shutdown::of_whole_cluster();
    let mut nodes = (1..=args.nodes)
        .map(|id| {
            // Nobody can change the options of these nodes, so they let others join as they are.
            let settings =
                Settings { is_lone_founder: false, ..settings(args, &root, id).check()? };
            run::bind(settings, shutdown.clone())
        })
        .collect::<Result<Vec<_>, _>>()?;
    // A second cluster on the machine must not take a port that a third one is going to want.
    let usual = if args.base_port == BASE_PORT { BASE_PORT - 1 } else { 0 };
    let dashboard =
        nodes[0].open_admin(&[usual, 0].map(|port| (Ipv4Addr::LOCALHOST, port).into()))?;
    let ports =
        (REDIS_PORT..REDIS_PORT + 100).chain([0]).map(|port| (Ipv4Addr::LOCALHOST, port).into());
    let (redis, apis) =
        (nodes[0].open_redis(&ports.collect::<Vec<SocketAddr>>())?, nodes[0].optional_apis());
    let result = run_all(nodes, async {
        until_served(args).await;
        if let Err(error) = turn_feed_on(args).await {
            tracing::warn!("cannot enable the default keyspace's change feed: {error}");
        }
        greet(args, &root, [dashboard, redis], apis);
    });
    if let Some(temporary) = temporary
        && let Err(error) = temporary.close()
    {
        tracing::warn!("cannot remove the temporary directory {}: {error}", root.display());
    }
    result
}

fn address(args: &DevArgs, id: u16) -> String {
    format!("127.0.0.1:{}", args.base_port + id - 1)
}

fn settings(args: &DevArgs, root: &Path, id: u16) -> StartArgs {
    let peers = (1..=args.nodes).map(|peer| format!("{peer}={}", address(args, peer)));
    let data_dir = root.join(format!("node-{id}"));
    StartArgs {
        id: Some(id.into()),
        peers: Some(peers.collect::<Vec<_>>().join(",")),
        bootstrap_wait_ms: 0,
        cluster: CLUSTER_NAME.into(),
        admin: args.admin.clone().filter(|_| id == 1),
        redis: args.redis.clone().filter(|_| id == 1),
        http: args.http.clone().filter(|_| id == 1),
        etcd: args.etcd.clone().filter(|_| id == 1),
        disk_reserve: DISK_RESERVE_MIB_MIN,
        memory: Some(Memory::usual(args.nodes.into())),
        ..StartArgs::with_defaults(data_dir, address(args, id))
    }
}

/// Waits until a node knows the leaders of all its shards.
async fn until_served(args: &DevArgs) {
    let is_served = |status: &Status| {
        !status.shards.is_empty() && status.shards.iter().all(|held| held.leader.is_some())
    };
    for id in (1..=args.nodes).cycle() {
        let request = RequestFrame { correlation: 1, body: ClientRequest::Status };
        let place = Address(address(args, id));
        let hello = Hello::new(Some(CLUSTER_NAME.into()), None);
        let pin = SharedPin::default();
        let asked = exchange((&place, None), &pin, hello, request);
        if let Ok(Ok(ReplyFrame { body: ClientReply::Status(status), .. })) =
            timeout(ANSWER_TIMEOUT, asked).await
            && is_served(&status)
        {
            return;
        }
        sleep(PAUSE).await;
    }
}

/// Gives the default keyspace a feed, unless the cluster has had a schema: its user may have turned the feed off.
async fn turn_feed_on(args: &DevArgs) -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(vec![address(args, 1)])?;
    if client.schema().await?.schema.version == 0 {
        client.set_feed(Some(Feed::default())).await?;
    }
    Ok(())
}

fn greet(
    args: &DevArgs,
    root: &Path,
    [dashboard, redis]: [SocketAddr; 2],
    [http, etcd]: [Option<SocketAddr>; 2],
) {
    let http = http.map_or_else(String::new, |address| format!("http: http://{address}/v1/keys\n"));
    let etcd: String = etcd.map_or_else(String::new, |address| format!("etcd: http://{address}\n"));
    let endpoints = (1..=args.nodes).map(|id| address(args, id)).collect::<Vec<_>>().join(",");
    let fate = if args.data_dir.is_none() { "temporary, removed at exit" } else { "kept" };
    let first = address(args, 1);
    let option =
        if args.base_port == BASE_PORT { String::new() } else { format!("--endpoints {first} ") };
    let text = format!(
        "{} node(s) in one process: {endpoints}\n\
         data: {} ({fate})\n\
         dashboard: http://{dashboard}/\n\
         redis: redis://{redis}\n\
         {http}{etcd}\
         try, in another terminal:\n\
         \x20 kv {option}put greeting hello\n\
         \x20 kv {option}get greeting\n\
         \x20 kv {option}cluster status\n\
         \x20 redis-cli -p {} get greeting\n\
         Press Ctrl-C to stop.",
        args.nodes,
        root.display(),
        redis.port(),
    );
    // A closed standard output is no reason to refuse service.
    let _ = writeln!(io::stdout(), "{text}");
}

/// Runs every node on a thread of its own, until a signal arrives or the first node ends. Meanwhile
/// `greeting` runs once.
fn run_all(nodes: Vec<BoundNode>, greeting: impl Future<Output = ()>) -> Result<(), NodeError> {
    let signal = stop::requested(false)?;
    let (stop, stopped) = watch::channel(false);
    // Each node sends on this channel when it ends.
    let (ends, mut ended) = mpsc::channel::<()>(1);
    let threads = nodes
        .into_iter()
        .map(|node| spawn(node, stopped.clone(), ends.clone()))
        .collect::<Result<Vec<_>, _>>()?;
    drop(ends);
    run::runtime()?.block_on(async {
        tokio::select! {
            () = signal => {}
            _ = ended.recv() => {}
            () = async { greeting.await; pending().await } => {}
        }
    });
    let _ = stop.send(true);
    threads.into_iter().try_for_each(|thread| thread.join().expect("a panic aborts the process"))
}

fn spawn(
    node: BoundNode,
    mut stopped: watch::Receiver<bool>,
    ends: mpsc::Sender<()>,
) -> Result<thread::JoinHandle<Result<(), NodeError>>, NodeError> {
    let body = move || {
        let shutdown = async move {
            // A sender that is gone means the same.
            let _ = stopped.wait_for(|stopped| *stopped).await;
        };
        let result = node.run(shutdown);
        // The cluster has no place for this node. The others go on, as they would in processes of
        // their own.
        if let Err(error @ (NodeError::Removed { .. } | NodeError::NotMember { .. })) = result {
            tracing::error!("{error}");
            return Ok(());
        }
        // Any other end of one node ends the whole cluster.
        let _ = ends.try_send(());
        result
    };
    thread::Builder::new()
        .name("node".into())
        .spawn(body)
        .map_err(|source| NodeError::System { what: "start a thread", source })
}
