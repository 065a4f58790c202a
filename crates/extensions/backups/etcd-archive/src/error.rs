//! The errors of writing and restoring an archive.

/// Why an archive cannot be written or restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A call of the target failed.
    #[error(transparent)]
    Target(#[from] quorate_archive_target::Error),
    /// An object that a listing or a base names is not there.
    #[error("the object {0} is missing")]
    Missing(String),
    /// An object is not what was written.
    #[error("the object {name} is damaged: {what}")]
    Damaged {
        /// The object.
        name: String,
        /// The check that failed.
        what: &'static str,
    },
    /// An object has a later format.
    #[error("the object {name} has format {version}: use the release that wrote it")]
    Version {
        /// The object.
        name: String,
        /// Its format.
        version: u8,
    },
    /// An object is encrypted, and no key was given.
    #[error("the object {0} is encrypted: give its private key with --decrypt-with FILE")]
    Encrypted(String),
    /// The member would add plaintext to encrypted backups.
    #[error(
        "the backup {0} is encrypted: give this member --backup-encrypt-to, or give all members a new --archive-to"
    )]
    WouldExpose(String),
    /// An object cannot be encrypted or decrypted.
    #[error("apply the key to the object {name}")]
    Cipher {
        /// The object.
        name: String,
        /// The cause.
        source: quorate_age::Error,
    },
    /// The goal is in no range of the history.
    #[error("the archive does not have that restore point")]
    NotCovered,
    /// The newest changes follow a gap, and have no base.
    #[error("the newest changes follow a gap, and no full backup was completed after it")]
    EndsInGap,
    /// The clock showed the goal's time more than once.
    #[error(
        "the clock was set back, and showed that time near revision {first} and again near revision {last}: use --to-revision"
    )]
    TimeRepeats {
        /// A revision shortly before the first time.
        first: i64,
        /// One shortly before the last time.
        last: i64,
    },
    /// The state at the goal's time was not recorded.
    #[error(
        "the archive does not know the state at that time, since changes were applied late after a crash or an election, or the clock jumped: use --to-revision with {first} to {last}, or another time"
    )]
    TimeUnknown {
        /// The last time before the unknown ones, in Unix milliseconds.
        before_ms: u64,
        /// The first time after them.
        after_ms: u64,
        /// A revision before the goal.
        first: i64,
        /// One after it.
        last: i64,
    },
    /// A segment on the way to the goal is missing or damaged.
    #[error(
        "read the changes after revision {revision} (restore that revision, or one after a later \
         full backup)"
    )]
    Unreadable {
        /// The last revision before the segment.
        revision: i64,
        /// What is wrong with the segment.
        source: Box<Self>,
    },
    /// A replay does not lead to the recorded state.
    #[error(
        "the object {name} does not continue revision {revision}: {what}; restore an earlier revision"
    )]
    Mismatch {
        /// The segment.
        name: String,
        /// The last revision that was as recorded.
        revision: i64,
        /// The difference.
        what: String,
    },
    /// The member cannot tell its state, or has given up a base.
    #[error("{0}")]
    Origin(String),
    /// The key space cannot be read or written.
    #[error(transparent)]
    Store(#[from] quorate_etcd_kv::Error),
    /// The key space cannot be hashed.
    #[error(transparent)]
    Read(#[from] quorate_etcd_kv::ReadError),
    /// A base cannot be exported.
    #[error(transparent)]
    Backup(#[from] quorate_etcd_disk::backup::Error),
    /// The local copy of a base cannot be written.
    #[error("write the local file of a full backup")]
    Copy(#[source] std::io::Error),
}

impl Error {
    /// Whether the target answers, but an object is not as it was written.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Damaged { .. })
    }

    /// Whether one object cannot be used, which says nothing of the others.
    pub fn is_of_one_object(&self) -> bool {
        use quorate_archive_target::Error::{Cold, Denied, Io, TooLarge};
        self.is_damage()
            || matches!(
                self,
                Self::Version { .. }
                    | Self::Target(
                        Denied { action: "read", .. }
                            | Io { action: "read", .. }
                            | Cold { .. }
                            | TooLarge(_)
                    )
            )
    }

    pub(crate) fn damaged(name: &str, what: &'static str) -> Self {
        Self::Damaged { name: name.to_owned(), what }
    }
}
