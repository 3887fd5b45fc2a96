//! `kv-node recover`: makes the last node of a cluster its only member; [`kv_storage::recovery`] does the work.

use std::io::{self, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kv_storage::recovery::Recovery;
use kv_storage::vfs::OsVfs;
use kv_transfer::moment;
use kv_types::cluster::Member;
use kv_types::id::{NodeId, Timestamp};

use crate::config::args::RecoverArgs;
use crate::error::{ExitCode, NodeError};

/// The time within which a node that runs accepts a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the exit code of the process.
///
/// # Errors
/// [`NodeError`], which says what was changed.
pub(crate) fn run(args: &RecoverArgs) -> Result<std::process::ExitCode, NodeError> {
    let path: &Path = &args.data_dir;
    let unusable = |source| NodeError::DataDir { path: path.into(), source };
    let refused = |source| NodeError::Recover { path: path.into(), source };
    // Opening would create it.
    path.read_dir().map_err(unusable)?;
    let recovery =
        Recovery::plan(Arc::new(OsVfs::new(path).map_err(unusable)?)).map_err(refused)?;
    let node: NodeId = recovery.identity().node;
    let lost: Vec<&Member> = recovery.lost_members().collect();
    let name = |member: &&Member| format!("{} at {}", member.id, member.address);
    // Two nodes that run may still have a quorum, and would go on beside this one.
    let running: Vec<String> = lost.iter().filter(|it| is_listening(it)).map(name).collect();
    if !running.is_empty() {
        return Err(NodeError::StillRunning { members: running.join(", ") });
    }
    let lost: String = match lost.iter().map(name).collect::<Vec<String>>().join(", ") {
        names if names.is_empty() => "no other member".into(),
        names => names,
    };
    if !args.yes {
        say(&format!(
            "This would make {node} the only member of its cluster, and remove {lost} for good.\n\
             Writes that {node} lacks would be lost, even acknowledged ones. That includes parts of recent \
             transactions, changes of users, and eventual keys that it does not store.\n\
             Nothing was changed. If the other nodes cannot come back, run this again with --yes."
        ));
        return Ok(ExitCode::Config.into());
    }
    let last_write: Timestamp = recovery.carry_out().map_err(refused)?;
    // The lost nodes have issued timestamps ahead of their clocks. After an outage of this length, cluster time steps
    // to the clock, which has then passed all of them.
    std::thread::sleep(kv_types::oracle::AHEAD * 5 / 2);
    let last_write: String = moment::shown(moment::of_millis(last_write.millis()));
    say(&format!(
        "{node} is now the only member of its cluster, and has removed {lost}. Its last write is of {last_write}.\n\
         Start it as before, and add new nodes with empty data directories. Keep the old ones stopped.\n\
         Repeat any revocation of users or permissions that had not reached {node}."
    ));
    Ok(std::process::ExitCode::SUCCESS)
}

fn is_listening(member: &Member) -> bool {
    let mut addresses = member.address.0.to_socket_addrs().into_iter().flatten();
    addresses.any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
}

fn say(text: &str) {
    // A closed standard output changes nothing about the result.
    _ = writeln!(io::stdout(), "{text}");
}
