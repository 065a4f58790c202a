//! Why a data directory cannot be opened or changed.

use std::{
    io,
    path::{Path, PathBuf},
};

use quorate_node::LogError;
use quorate_raft::NodeId;

/// Why a data directory cannot be opened or changed. The texts are written for operators.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DataDirError {
    /// A call to the file system failed.
    #[error("{action} {}", path.display())]
    Io {
        /// What was attempted.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The system gave no random number for the directory's id.
    #[error("generate the directory's random number")]
    Random(#[source] io::Error),
    /// Another process holds the lock of this directory.
    #[error("{} is in use by another process", .0.display())]
    InUse(PathBuf),
    /// This directory belongs to etcd.
    #[error("{} holds a member of etcd; give an empty directory", .0.display())]
    EtcdDirectory(PathBuf),
    /// This directory's log is in a program's own storage.
    #[error("the log of {} is in a program's own storage: start it with `Config::log_storage`", .0.display())]
    ExternalLog(PathBuf),
    /// A bootstrap needs a directory without a member, and this one has one.
    #[error("data-dir \"{}\" not empty: it holds a member", .0.display())]
    NotEmpty(PathBuf),
    /// A bootstrap of this directory was interrupted.
    #[error("a restore or an import into {} was not finished: run it again", .0.display())]
    UnfinishedBootstrap(PathBuf),
    /// This directory changed its owner after it was read.
    #[error("{} now belongs to another member", .0.display())]
    OwnerChanged(PathBuf),
    /// The directory has an owner, but lacks the log or the state.
    #[error(
        "{} is used, but {missing} in it is missing or empty: this member could contradict its \
         earlier votes and acknowledgements. Restore what is missing, and keep the directory: \
         without it the member is lost, and can only be replaced",
        dir.display()
    )]
    Incomplete {
        /// The data directory.
        dir: PathBuf,
        /// The missing parts.
        missing: &'static str,
    },
    /// A file has a later format than this build reads. It is not damaged.
    #[error(
        "{}: unknown version of the format: it says {found} at offset {offset}, and this program reads up to {known}",
        path.display()
    )]
    UnknownVersion {
        /// The file.
        path: PathBuf,
        /// Where its version stands, in bytes.
        offset: usize,
        /// Its version.
        found: u64,
        /// The newest version that this build reads.
        known: u64,
    },
    /// The directory was used, but has no identity file.
    #[error(
        "{} is missing, but {evidence}. Keep the directory: without it the member is lost, and can only be replaced",
        path.display()
    )]
    IdentityMissing {
        /// The identity file.
        path: PathBuf,
        /// What shows that the directory was used.
        evidence: &'static str,
    },
    /// The identity file is damaged.
    #[error("{}: corrupt at offset 0: {reason}", path.display())]
    IdentityCorrupt {
        /// The identity file.
        path: PathBuf,
        /// The check that failed.
        reason: &'static str,
    },
    /// The configured identity cannot be stored in this file.
    #[error(
        "{} could not be read again: a member's name or address holds a line break, or an address a space or a comma, or all \
         together are too long",
        .0.display()
    )]
    IdentityNotStorable(PathBuf),
    /// An identity file of version 1 has other ids than the configuration.
    #[error(
        "{} belongs to member {:x} of cluster {cluster_id:x}, but the configuration gives member {:x} of cluster {configured_cluster_id:x}. The file is \
         of version 1, which does not list the members: start once with the --name, --initial-cluster, \
         --initial-advertise-peer-urls and --initial-cluster-token of the last start",
        path.display(),
        member.0,
        configured_member.0
    )]
    IdentityMismatch {
        /// The identity file.
        path: PathBuf,
        /// The member in the file.
        member: NodeId,
        /// The cluster in the file.
        cluster_id: u64,
        /// The member in the configuration.
        configured_member: NodeId,
        /// The cluster in the configuration.
        configured_cluster_id: u64,
    },
    /// There is a log, but this members file is missing.
    #[error(
        "{} is lost, and there is a log: put the file back as it was when the member last ran, or replace the member \
         (`quorate ctl member replace`); an older copy will not do",
        .0.display()
    )]
    MembersMissing(PathBuf),
    /// The members file is damaged, or belongs to another member.
    #[error("{}: corrupt at offset 0, or not this member's", path.display())]
    MembersCorrupt {
        /// The members file.
        path: PathBuf,
        /// The check that failed.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The file `generation` is damaged.
    #[error("{} is corrupt", .0.display())]
    GenerationsCorrupt(PathBuf),
    /// The state in this directory began with a snapshot that has no readable membership.
    #[error("{} began with a snapshot that has no readable membership", .0.display())]
    SnapshotWithoutMembers(PathBuf),
    /// The log failed.
    #[error("{action}")]
    Log {
        /// What was attempted.
        action: &'static str,
        /// The cause.
        source: LogError,
    },
    /// The first log of a bootstrap cannot be written.
    #[error(transparent)]
    NewLog(LogError),
    /// A state's engine failed.
    #[error("{action}")]
    State {
        /// What was attempted.
        action: String,
        /// The cause.
        source: quorate_engine::Error,
    },
    /// The files of a group's earlier state cannot be removed.
    #[error(transparent)]
    OldState(quorate_engine::Error),
    /// The group exists, was removed, or has its state open.
    #[error("{action}")]
    Group {
        /// What was attempted.
        action: String,
        /// The cause.
        source: crate::Error,
    },
}

impl DataDirError {
    /// For `map_err`: names the action and the path of a failed call.
    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action, path: path.to_owned(), source }
    }

    /// For `map_err`: names the action at which the log failed.
    pub(crate) fn log(action: &'static str) -> impl FnOnce(LogError) -> Self {
        move |source| Self::Log { action, source }
    }

    /// For promised signatures. Their callers find the cause with `downcast_ref`, which looks
    /// through anyhow's contexts but not through a typed error.
    pub(crate) fn into_anyhow(self) -> anyhow::Error {
        if let Self::Group { action, source } = self {
            return anyhow::Error::new(source).context(action);
        }
        self.into()
    }
}
