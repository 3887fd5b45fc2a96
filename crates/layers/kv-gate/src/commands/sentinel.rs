//! The discovery commands of Redis Sentinel.
//!
//! Every node serves every key, so each names itself as the master and the nodes need not agree. One that cannot serve
//! returns an error, and the client asks the next node on its list.

use std::net::SocketAddr;

use kv_types::planted;

use crate::api::Sentinel;
use crate::args::Args;
use crate::context::Cx;
use crate::error::{Error, Result, command_error};
use crate::mutants::Mutant;
use crate::resp::Reply;

pub(super) async fn sentinel(cx: &mut Cx, mut args: Args) -> Result {
    let sentinel: Sentinel = cx.shared.with(|state| state.sentinel.clone()).ok_or_else(|| {
        command_error("Sentinel discovery is disabled; start the node with --redis-sentinel NAME")
    })?;
    let action: String = args.option().unwrap_or_default();
    let is_known: bool = args.peek().is_some_and(|name| name == sentinel.name.as_bytes());
    match (action.as_str(), args.left()) {
        ("masters", 0) => Ok(Reply::Array(vec![describe(cx, &sentinel)?])),
        ("master", 1) if is_known => describe(cx, &sentinel),
        ("get-master-addr-by-name", 1) if is_known => address(cx, &sentinel).map(Reply::array),
        ("get-master-addr-by-name", 1) => Ok(Reply::NullArray),
        // A node does not know the Redis addresses of its peers.
        ("replicas" | "slaves" | "sentinels", 1) if is_known => Ok(Reply::Array(Vec::new())),
        ("master" | "replicas" | "slaves" | "sentinels", 1) => {
            Err(command_error("No such master with that name"))
        }
        _ => Err(args.wrong_subcommand()),
    }
}

/// The host and port that the client should connect to, unless it should look elsewhere.
fn address(cx: &Cx, sentinel: &Sentinel) -> Result<[Reply; 2]> {
    let (is_stopping, mut is_isolated): (bool, bool) =
        cx.shared.with(|state| (state.draining.is_stopping, state.draining.evict_at.is_some()));
    planted!(Mutant::IsolatedNodeNamesItself, is_isolated = false);
    if is_stopping || is_isolated {
        kv_types::mark!(DiscoveryRefused);
        let reason: &str = if is_stopping { "is shutting down" } else { "cannot reach a quorum" };
        return Err(Error::Command(format!("CLUSTERDOWN this node {reason}; ask another node")));
    }
    if let Some((host, port)) = &sentinel.advertised {
        return Ok([Reply::text(host), Reply::text(port)]);
    }
    // Unlike the listening address, which may be a wildcard, this one has just worked for the client.
    let local: SocketAddr =
        cx.with_client(|client| client.local_address.parse())?.map_err(|_| {
            command_error("this node does not know its address; start it with --redis-advertise")
        })?;
    Ok([Reply::text(local.ip().to_canonical()), Reply::text(local.port())])
}

/// The fields that client libraries read. Sentinel sends numbers as strings, in RESP3 too.
fn describe(cx: &Cx, sentinel: &Sentinel) -> Result {
    let [host, port] = address(cx, sentinel)?;
    Ok(Reply::record([
        ("name", Reply::text(&sentinel.name)),
        ("ip", host),
        ("port", port),
        ("flags", "master".into()),
        ("role-reported", "master".into()),
        ("config-epoch", "0".into()),
        ("num-slaves", "0".into()),
        ("num-other-sentinels", "0".into()),
        ("quorum", "1".into()),
    ]))
}
