//! Errors that keep a node from starting or stop it, and their exit codes.

use std::error::Error;
use std::io;
use std::path::PathBuf;

use kv_core::node::ConfigErrors;
use kv_storage::OpenError;
use kv_storage::doctor::DoctorError;
use kv_storage::identity::IdentityError;
use kv_storage::log::RecoveryError;
use kv_storage::recovery::RecoverError;
use kv_types::id::NodeId;
use kv_types::storage::StorageDamage;
use kv_types::wire::Refusal;

/// Exit codes. The numbers are the same in all programs of the project.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExitCode {
    /// Stored data are damaged.
    Damaged = 1,
    /// The configuration cannot work, or does not match the data directory. Nothing was changed.
    Config = 2,
    /// The operating system refused something.
    Io = 3,
}

impl From<ExitCode> for std::process::ExitCode {
    fn from(code: ExitCode) -> Self {
        Self::from(code as u8)
    }
}

/// Errors that keep a node from starting, or stop it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeError {
    /// This build holds the planted bugs of the simulator. *Nothing was changed.*
    #[error(
        "this build includes deliberate bugs (feature `mutants`) and cannot serve data; rebuild without \
         that feature"
    )]
    Mutants,
    /// The command line cannot work. *Nothing was changed.*
    #[error("{} error(s) in the configuration:\n  {}", mistakes.len(), mistakes.join("\n  "))]
    Config {
        /// All mistakes, not only the first.
        mistakes: Vec<String>,
    },
    /// A certificate or key cannot be used. *Nothing was changed.*
    #[error(transparent)]
    Tls(#[from] kv_client::tls::TlsError),
    /// The same at a start, where a wrong clock or a missing mount may be the cause. *Nothing was changed.*
    #[error(transparent)]
    Certificate(kv_client::tls::TlsError),
    /// The configuration does not match the data directory. *Nothing was changed.*
    #[error("the configuration does not match the data directory")]
    Mismatch(#[source] ConfigErrors),
    /// The address cannot be listened on. *Nothing was changed.*
    #[error("cannot listen on {address}")]
    Listen {
        /// The address.
        address: String,
        /// Reason from the operating system.
        #[source]
        source: io::Error,
    },
    /// A file beside the data cannot be written. *No data was changed.*
    #[error("cannot write {}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Reason from the operating system.
        #[source]
        source: io::Error,
    },
    /// The data directory cannot be made or read. *No data was changed.*
    #[error("cannot use the data directory {}", path.display())]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// Reason from the operating system.
        #[source]
        source: io::Error,
    },
    /// The data directory belongs to another node, is in use, or is damaged. *No data was changed.*
    #[error("cannot use the data directory {}", path.display())]
    Open {
        /// The directory.
        path: PathBuf,
        /// Reason from the store.
        #[source]
        source: OpenError,
    },
    /// The cluster refuses the node. *Nothing was changed.*
    #[error("the cluster rejected this node: {0}")]
    NotTaken(Refusal),
    /// The addresses given lead to no cluster that the node could join. *Nothing was changed.*
    #[error(
        "this node cannot join: {reason}. Check --join and --cluster; if the data directory was created \
         with another cluster name, it holds no data and you can delete it"
    )]
    WrongSeeds {
        /// The reason.
        reason: String,
    },
    /// The node was removed from its cluster. *Nothing was changed.*
    #[error(
        "{node} was removed from the cluster and cannot rejoin under this id. If 'kv-node recover' removed it, it \
         may have writes that the cluster lacks, which 'kv-node salvage' extracts. Otherwise the other members have \
         its data, so delete its data directory. To reuse the machine, start the node with an empty directory and \
         --join MEMBER"
    )]
    Removed {
        /// The id that the node had.
        node: NodeId,
    },
    /// There is a cluster already, and this node is not a member. *Nothing was changed.*
    #[error(
        "the cluster does not recognize this data directory: the disk was wiped or replaced, or the cluster \
         was formed without {node}. The node cannot rejoin because it may have lost acknowledged writes. \
         Put the original directory back, or add it as a new member: start it with --join MEMBER instead of \
         --id and --peers, and if {node} is still listed, run 'kv cluster replace-node {} NEW' with its new \
         id",
        node.0
    )]
    NotMember {
        /// The id on the command line.
        node: NodeId,
    },
    /// The data directory is damaged, and belongs to no cluster that could repair it. *Nothing was
    /// changed.*
    #[error(
        "the data directory belongs to no cluster and is corrupt ({0}); join with an empty one"
    )]
    Unusable(StorageDamage),
    /// The directory to salvage is damaged. *Nothing was changed.*
    #[error(
        "the data directory is corrupt ({0}), and was not changed; salvage another node's directory, or \
         restore a backup"
    )]
    Unsalvageable(StorageDamage),
    /// A data directory cannot go on alone. The cause says what was changed.
    #[error("cannot recover the cluster from {}", path.display())]
    Recover {
        /// The directory.
        path: PathBuf,
        /// The reason.
        #[source]
        source: RecoverError,
    },
    /// Members that a recovery would remove may be alive. *Nothing was changed.*
    #[error(
        "something still listens for {members}; nothing was changed. Stop all other nodes first"
    )]
    StillRunning {
        /// The members with their addresses.
        members: String,
    },
    /// Two nodes of one cluster were recovered. *No data was changed.*
    #[error(
        "'kv-node recover' was run on two nodes of this cluster, and the other side, which was recovered at \
         {address}, is running. This node has stopped and kept its data, which may have writes that the other \
         side lacks. Choose one side and disable the other, whose data 'kv-node salvage' can extract"
    )]
    RecoveredTwice {
        /// The other node.
        address: kv_types::id::Address,
    },
    /// Another copy of the data directory has gone further. *No data was changed.*
    #[error(
        "this data directory is a stale copy: {by} has heard from a more recent directory of {node}. This \
         copy cannot rejoin because it lacks acknowledged votes or writes. Start {node} on the directory \
         that it used last; if that is lost, start it with an empty one and --join MEMBER, and run 'kv \
         cluster replace-node {} NEW'",
        node.0
    )]
    Stale {
        /// This node.
        node: NodeId,
        /// The member that knows better.
        by: NodeId,
    },
    /// The directory cannot be examined. *Nothing was changed.*
    #[error("cannot examine {}", path.display())]
    Doctor {
        /// The directory.
        path: PathBuf,
        /// The reason.
        #[source]
        source: DoctorError,
    },
    /// Another call to the operating system failed. *No data was changed.*
    #[error("cannot {what}")]
    System {
        /// The attempted action, as an infinitive.
        what: &'static str,
        /// Reason from the operating system.
        #[source]
        source: io::Error,
    },
}

impl NodeError {
    /// The error with all its causes, and advice where there is an obvious remedy.
    pub(crate) fn words(&self) -> String {
        let advice = match self {
            Self::Open { source: OpenError::WrongNode { found: NodeId::UNKNOWN, .. }, .. } => {
                ". It was created by a joining node; start without --id again, or use another directory"
            }
            Self::Open {
                source: OpenError::WrongNode { .. } | OpenError::WrongCluster { .. },
                ..
            } => ". Nothing was changed; check --id, --cluster and --data-dir",
            Self::Listen { source, .. } if source.kind() == io::ErrorKind::AddrInUse => {
                ". Choose another port in its option, such as --listen, or --base-port for 'dev'"
            }
            Self::Doctor { source: DoctorError::InUse(_), .. } => {
                ". Stop the node first, and restart it after the check"
            }
            _ => "",
        };
        format!("{}{advice}", chain(self))
    }

    /// Exit code of the process after this error.
    pub(crate) fn exit_code(&self) -> ExitCode {
        match self {
            Self::Mutants
            | Self::Config { .. }
            | Self::Tls(_)
            | Self::Mismatch(_)
            | Self::NotTaken(_)
            | Self::WrongSeeds { .. }
            | Self::Removed { .. }
            | Self::Stale { .. }
            | Self::StillRunning { .. }
            | Self::RecoveredTwice { .. }
            | Self::NotMember { .. } => ExitCode::Config,
            Self::Recover { source: RecoverError::Open(_) | RecoverError::Write(_), .. } => {
                ExitCode::Io
            }
            Self::Unusable(_) | Self::Unsalvageable(_) | Self::Recover { .. } => ExitCode::Damaged,
            Self::Open { source, .. } if is_foreign(source) => ExitCode::Config,
            Self::Open { .. }
            | Self::Certificate(_)
            | Self::Listen { .. }
            | Self::File { .. }
            | Self::DataDir { .. }
            | Self::Doctor { .. }
            | Self::System { .. } => ExitCode::Io,
        }
    }
}

/// An error with all its causes in one line.
pub(crate) fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        // Some errors have the words of their cause already.
        if !text.ends_with(&cause.to_string()) {
            text = format!("{text}: {cause}");
        }
        next = cause.source();
    }
    text
}

/// Returns true if the directory is intact but does not belong to this node or program: the
/// operator named the wrong one.
fn is_foreign(error: &OpenError) -> bool {
    match error {
        OpenError::WrongCluster { .. }
        | OpenError::WrongNode { .. }
        | OpenError::UnknownVersion(_)
        | OpenError::Identity(IdentityError::UnknownVersion(_))
        | OpenError::Log(RecoveryError::UnknownVersion { .. }) => true,
        OpenError::InUse(_)
        | OpenError::IdentityMissing
        | OpenError::LogMissing
        | OpenError::Identity(_)
        | OpenError::Log(_)
        | OpenError::Tree(_)
        | OpenError::Trim(_)
        | OpenError::Io(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_in_use_has_a_remedy() {
        let source = io::ErrorKind::AddrInUse.into();
        let error = NodeError::Listen { address: "127.0.0.1:7101".into(), source };
        assert!(error.words().contains("--base-port for 'dev'"), "{}", error.words());
        let source = DoctorError::InUse(io::ErrorKind::ResourceBusy.into());
        let error = NodeError::Doctor { path: "data".into(), source };
        assert!(error.words().contains("Stop the node first"), "{}", error.words());
    }
}
