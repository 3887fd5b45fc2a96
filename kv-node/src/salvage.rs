//! `kv-node salvage`: serves what one data directory has, for reading, so that `kv backup` can save it.
//!
//! The work is done on a copy, and the directory stays as it is: its cluster may yet come back.
//!
//! Every local account can reach the port. If the cluster required a login, the port requires a token that is valid
//! for this run only. The cluster's own credentials are no use here: they may have been lost with it.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use kv_client::access::{digest_of, new_token};
use kv_storage::engine::TREE_FOLDER;
use kv_storage::salvage::{Loss, Salvage};
use kv_storage::vfs::{OsVfs, Vfs};
use kv_storage::{ASIDE_PREFIX, OpenError};
use kv_types::cluster::Identity;
use kv_types::id::{Address, KeyspaceId, ShardId, Timestamp};
use kv_types::keyspace::{Catalog, DEFAULT_NAME};
use kv_types::op::Key;
use kv_types::ring;
use kv_types::storage::StorageDamage;
use kv_types::wire::{
    ClientReply, ClientRequest, Frame, HelloReply, LocalIdentity, Refusal, ReplyFrame,
};
use tokio::net::TcpStream;

use crate::config::args::SalvageArgs;
use crate::error::{ExitCode, NodeError};
use crate::net::frames::{Connection, ReadError};
use crate::net::sockets;
use crate::runtime::clock::unix_time;
use crate::runtime::stop;

/// The most lost keys that are listed by name.
const LISTED_KEYS_MAX: usize = 1_000;
/// The bytes that are copied at a time, and the unit in which a bad sector makes them unreadable.
const COPY_BYTES: usize = 1 << 20;
const PAGE_BYTES: usize = 4_096;

/// Serves until a signal comes. The exit code then says whether anything is known to be lost.
///
/// # Errors
/// [`NodeError`]. *Nothing was changed.*
pub(crate) fn run(args: &SalvageArgs) -> Result<std::process::ExitCode, NodeError> {
    let (path, address) = (&args.data_dir, SocketAddr::from(([127, 0, 0, 1], args.port)));
    let listener = TcpListener::bind(address)
        .map_err(|source| NodeError::Listen { address: address.to_string(), source })?;
    let stopped = stop::requested(false)?;
    let unusable = |source: io::Error| NodeError::DataDir { path: path.clone(), source };
    let refused = |source: OpenError| NodeError::Open { path: path.clone(), source };
    let whole = fs::canonicalize(path).map_err(unusable)?;
    let original = OsVfs::read_only(&whole);
    let _lock = original.lock_dir("").map_err(|error| refused(OpenError::InUse(error)))?;
    let identity = kv_storage::identity::read(&original).map_err(|error| refused(error.into()))?;
    let no_member = || unusable(io::Error::other("it has never been part of a cluster"));
    let identity: Identity = identity.ok_or_else(no_member)?;
    let record = identity.cluster.as_ref().ok_or_else(no_member)?;
    let mut map = identity.map.clone().unwrap_or_else(|| ring::initial_map(record));
    map.members.iter_mut().for_each(|member| member.address = Address(address.to_string()));

    let place: &Path = args.work_dir.as_deref().or_else(|| whole.parent()).unwrap_or(&whole);
    let unwritable = |source: io::Error| NodeError::File { path: place.into(), source };
    // The copy lies outside the data directory, whose mode no longer protects it.
    let copy = tempfile::Builder::new()
        .permissions(fs::Permissions::from_mode(0o700))
        .prefix("kv-salvage-")
        .tempdir_in(place)
        .map_err(unwritable)?;
    let mut copies: Vec<Arc<dyn Vfs>> = Vec::new();
    let mut unreadable: Vec<StorageDamage> = Vec::new();
    for store in copy_stores(&whole, &identity, copy.path(), &mut unreadable).map_err(unwritable)? {
        copies.push(Arc::new(OsVfs::new(store).map_err(unwritable)?));
    }
    let newest: &dyn Vfs = &**copies.last().expect("the identity was copied");
    let access_file = kv_storage::access::begin(newest, &identity, false);
    let now = Timestamp::at_millis(unix_time().as_millis() as u64);
    let mut salvage =
        Salvage::new(copies, identity.incarnation, map, now).map_err(NodeError::Unsalvageable)?;
    // Zeros at the end of the log look like a write that never happened.
    unreadable.retain(|damage| damage.file.contains("wal-"));
    salvage.losses.extend(unreadable.iter().map(|damage| Loss::Log(damage.to_string())));
    salvage.missing.retain(|shard| *shard != ShardId::META);
    let is_complete: bool = salvage.missing.is_empty() && salvage.losses.is_empty();
    let code = if is_complete { std::process::ExitCode::SUCCESS } else { ExitCode::Damaged.into() };
    // Both sources must agree: a node outside the meta group has only the file, which may lag behind the log.
    let is_open: bool = matches!(&access_file, Ok(Some(access)) if access.is_open())
        && matches!(salvage.answer(ClientRequest::Access), ClientReply::Access(view) if view.access.is_open());
    if let Ok(Some(access)) = access_file {
        salvage.offer_access(access);
    }
    let (token, digest): (Option<String>, Option<[u8; 32]>) = (!is_open)
        .then(new_token)
        .transpose()
        .map_err(|source| NodeError::System { what: "generate a token", source })?
        .unzip();
    // A closed standard output changes nothing about the service.
    _ = io::stdout().write_all(account(&identity, &salvage, address, token.as_deref()).as_bytes());

    let Identity { cluster_name, node, incarnation, .. } = identity;
    let shared = Arc::new((
        LocalIdentity { cluster_name, node, incarnation, cluster: Some(record.id) },
        Mutex::new(salvage),
    ));
    crate::runtime::run::runtime()?.block_on(async {
        let (listener, mut stopped) = (crate::runtime::run::prepare(listener)?, std::pin::pin!(stopped));
        loop {
            tokio::select! {
                () = &mut stopped => return Ok(code),
                Ok((stream, _)) = listener.accept() => drop(tokio::spawn(serve(stream, Arc::clone(&shared), digest))),
            }
        }
    })
}

/// Copies each store of a data directory to a directory of its own below `to`, and returns those, the oldest first.
fn copy_stores(
    from: &Path,
    identity: &Identity,
    to: &Path,
    unreadable: &mut Vec<StorageDamage>,
) -> io::Result<Vec<PathBuf>> {
    // The other files still belong to the corrupt store while that is being set aside.
    let is_half_aside: bool = identity.repair.as_ref().is_some_and(|repair| !repair.is_set_aside);
    let current_life = identity.life - u64::from(is_half_aside);
    let mut stores: BTreeMap<u64, PathBuf> = BTreeMap::new();
    for folder in ["", TREE_FOLDER].into_iter().filter(|folder| from.join(folder).is_dir()) {
        for entry in fs::read_dir(from.join(folder))? {
            let path: PathBuf = entry?.path();
            let Some(name) = path.file_name().and_then(OsStr::to_str).filter(|_| path.is_file())
            else {
                continue;
            };
            let aside: Option<(u64, &str)> = name.strip_prefix(ASIDE_PREFIX).and_then(|rest| {
                let (life, original) = rest.split_once('-')?;
                Some((life.parse().ok()?, original))
            });
            // After a rebuild, they only await their removal.
            if aside.is_some() && identity.repair.is_none() {
                continue;
            }
            let (life, original) = aside.unwrap_or((current_life, name));
            let store: &Path = stores.entry(life).or_insert_with(|| to.join(life.to_string()));
            let target: PathBuf = store.join(folder).join(original);
            if aside.is_some() || !target.exists() {
                fs::create_dir_all(store.join(folder))?;
                let source = fs::File::open(&path)?;
                let size: u64 = source.metadata()?.len();
                let read = |buffer: &mut [u8], offset: u64| source.read_exact_at(buffer, offset);
                if let Some(offset) = copy_readable(read, size, &mut fs::File::create(&target)?)? {
                    let what: String = "it cannot be read".into();
                    unreadable.push(StorageDamage { file: name.into(), offset, what });
                }
            }
        }
    }
    Ok(stores.into_values().collect())
}

/// Copies `size` bytes, with zeros for the pages that cannot be read. Returns the offset of the first such page.
fn copy_readable(
    read: impl Fn(&mut [u8], u64) -> io::Result<()>,
    size: u64,
    target: &mut impl io::Write,
) -> io::Result<Option<u64>> {
    let (mut buffer, mut first_error): (Vec<u8>, Option<u64>) = (vec![0; COPY_BYTES], None);
    for start in (0..size).step_by(COPY_BYTES) {
        let chunk: &mut [u8] = &mut buffer[..(size - start).min(COPY_BYTES as u64) as usize];
        if read(chunk, start).is_err() {
            for (page, offset) in chunk.chunks_mut(PAGE_BYTES).zip((start..).step_by(PAGE_BYTES)) {
                if read(page, offset).is_err() {
                    page.fill(0);
                    first_error.get_or_insert(offset);
                }
            }
        }
        target.write_all(chunk)?;
    }
    Ok(first_error)
}

/// One line of the account.
fn describe(loss: &Loss, catalog: &Catalog) -> String {
    let keyspace = |key: &Key| match catalog.get(key.keyspace) {
        Some(keyspace) => keyspace.name.clone(),
        None if key.keyspace == KeyspaceId::DEFAULT => DEFAULT_NAME.into(),
        None => format!("number {}", key.keyspace.0),
    };
    let name = |key: &Key| format!("'{}' in keyspace {}", key.bytes.escape_ascii(), keyspace(key));
    match loss {
        Loss::Store(damage) => format!("- LOST: a whole store, because {damage}."),
        Loss::Log(error) => format!("- LOST: the last writes of any shard, because {error}."),
        Loss::Writes(shard, damage) => {
            format!("- LOST: the last writes of {shard}, because {damage}.")
        }
        Loss::Rows(rows) => {
            format!("- LOST: a corrupt block with some of {}.", rows.describe(catalog))
        }
        Loss::Key(key) => format!("- LOST: key {}.", name(key)),
    }
}

/// The warning of all that may be missing, and the next step.
fn account(
    identity: &Identity,
    salvage: &Salvage,
    address: SocketAddr,
    token: Option<&str>,
) -> String {
    let mut lines: Vec<String> = vec![
        format!("Recovered the data of {}, which may be incomplete:", identity.node),
        "- Recent writes may be missing, even acknowledged ones, and so may parts of recent transactions.".into(),
        "- Writes that were in flight may be present, although they were never acknowledged.".into(),
        "- Eventual keyspaces contain only the keys that this node held.".into(),
    ];
    let missing: Vec<String> = salvage.missing.iter().map(ToString::to_string).collect();
    if !missing.is_empty() {
        lines.push(format!(
            "- ALL KEYS of {} are missing: this node had no replica of them.",
            missing.join(", ")
        ));
    }
    if identity.repair.is_some() {
        lines.push(
            "- This node was being rebuilt. The remaining shards are as of its corruption.".into(),
        );
    }
    let (keys, others): (Vec<&Loss>, Vec<&Loss>) =
        salvage.losses.iter().partition(|loss| matches!(loss, Loss::Key(_)));
    let listed = others.into_iter().chain(keys.iter().copied().take(LISTED_KEYS_MAX));
    lines.extend(listed.map(|loss| describe(loss, salvage.catalog())));
    if keys.len() > LISTED_KEYS_MAX {
        lines.push(format!("- LOST: {} more keys.", keys.len() - LISTED_KEYS_MAX));
    }
    let [committed, dropped] = salvage.settled_counts;
    if committed + dropped > 0 {
        lines.push(format!(
            "- Prepared transactions: {committed} committed, {dropped} aborted because this node has no \
             commit record."
        ));
    }
    lines.push("Serving it read-only until Ctrl-C. Save it with:\n".to_owned());
    // Other accounts can see the arguments of a process, but not its environment.
    let login: String = token.map(|token| format!("KV_TOKEN={token} ")).unwrap_or_default();
    lines.push(format!("  {login}kv --endpoints {address} backup salvaged.kvb\n"));
    lines.join("\n")
}

async fn serve(
    stream: TcpStream,
    shared: Arc<(LocalIdentity, Mutex<Salvage>)>,
    token_digest: Option<[u8; 32]>,
) -> Result<(), ReadError> {
    sockets::tune(&stream)?;
    let mut connection = Connection::over(Box::new(stream));
    let Frame::Hello(hello) = connection.source.next_frame().await? else { return Ok(()) };
    let reply: HelloReply = shared.0.accept(&hello);
    connection.send(&Frame::HelloReply(reply.clone())).await?;
    let HelloReply::Welcome(_) = reply else { return Ok(()) };
    let mut is_admitted: bool = token_digest.is_none();
    loop {
        let frame: Frame = connection.source.next_frame().await?;
        if let Frame::LogIn(credentials) = &frame {
            is_admitted |= token_digest == Some(digest_of(credentials.secret.as_bytes()));
            continue;
        }
        let Some(requests) = frame.into_requests() else { return Ok(()) };
        for (request, _) in requests {
            let body: ClientReply = if is_admitted {
                shared.1.lock().unwrap_or_else(PoisonError::into_inner).answer(request.body)
            } else {
                let text: &str = "set KV_TOKEN to the token that 'kv-node salvage' printed";
                ClientReply::Refused(Refusal::last(Refusal::NO_LOGIN, text))
            };
            let reply = ReplyFrame { correlation: request.correlation, body };
            connection.send(&Frame::Reply(reply)).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_sector_costs_only_its_page() {
        let bad = (COPY_BYTES + 2 * PAGE_BYTES) as u64;
        let read = |buffer: &mut [u8], offset: u64| {
            buffer.fill(7);
            let is_hit = (offset..offset + buffer.len() as u64).contains(&(bad + 600));
            if is_hit { Err(io::Error::other("bad sector")) } else { Ok(()) }
        };
        let mut copy = Vec::new();
        assert_eq!(copy_readable(read, 3_000_001, &mut copy).unwrap(), Some(bad));
        let mut expected = vec![7; 3_000_001];
        expected[bad as usize..][..PAGE_BYTES].fill(0);
        assert!(copy == expected);
    }
}
