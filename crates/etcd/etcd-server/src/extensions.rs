//! Stops a member whose flags, state or log need an extension that it does not run.
//!
//! Going on would be worse than stopping: the member would skip what the others apply, and its
//! state would differ from theirs.

use quorate_etcd_kv::{ARCHIVE_SETTING, ApplyOutput, Command, FEATURE_LEVEL_STORES, Reader};
use quorate_etcd_member::ServerConfig;
use quorate_host::HostBuilder;
use quorate_node::{Entry, Envelope};
use quorate_raft::{EntryKind, Index};

/// An extension that the cluster uses, and this member does not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MissingExtension {
    /// The program lacks accountable mode.
    #[error(
        "this cluster runs --consensus accountable, and this program was built without the \
         extension `accountable`"
    )]
    Accountable,
    /// The program has accountable mode, and this member was started without it.
    #[error(
        "this cluster runs --consensus accountable, and this member was started with --consensus raft"
    )]
    AccountableOff,
    /// The program lacks the rules of sites.
    #[error(
        "this cluster is or was a site or a parent of sites, and this program was built without \
         the extension `sites`"
    )]
    Sites,
    /// The program can't follow a standby's source.
    #[error(
        "this cluster is a standby, and this program was built without the extension `standby`"
    )]
    Standby,
    /// The program would archive nothing while it leads.
    #[error(
        "this cluster has or had an archive, and this program was built without the extension \
         `backups`"
    )]
    Backups,
}

impl MissingExtension {
    /// The extension that an encoded command needs.
    fn of_command(bytes: &[u8]) -> Option<Self> {
        // The first byte is the version. No client's command is that new, so none is decoded here.
        if *bytes.first()? < FEATURE_LEVEL_STORES {
            return None;
        }
        match Command::decode(bytes).ok()?.without_caller() {
            Command::Accountable(_) => Some(Self::Accountable),
            Command::Sites(_) => Some(Self::Sites),
            Command::Standby(_) => Some(Self::Standby),
            Command::Setting(change) if change.name == ARCHIVE_SETTING => Some(Self::Backups),
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::Compaction(_)
            | Command::LeaseGrant(_)
            | Command::LeaseRevoke(_)
            | Command::LeaseCheckpoint(_)
            | Command::Alarm(_)
            | Command::MemberDirectories(_)
            | Command::MemberInfo(_)
            | Command::RaiseLevel(_)
            | Command::Stores(_)
            | Command::Setting(_)
            | Command::Auth(_)
            | Command::By(..) => None,
        }
    }

    /// Fails if the program lacks this extension.
    fn require(self, config: &ServerConfig) -> Result<(), Self> {
        let name = match self {
            Self::Accountable | Self::AccountableOff => "accountable",
            Self::Sites => "sites",
            Self::Standby => "standby",
            Self::Backups => "backups",
        };
        if config.absent_extensions.contains(&name) { Err(self) } else { Ok(()) }
    }

    /// The error of a member without an account, in an accountable cluster.
    pub(crate) fn of_account(config: &ServerConfig) -> Self {
        if config.account_mode.is_some() { Self::AccountableOff } else { Self::Accountable }
    }
}

/// The error of a member that is started in accountable mode on a state with sites.
pub(crate) const HAS_SITES: &str = "this cluster is or was a site or a parent of sites, which does \
    not work with --consensus accountable: start it without that flag, or restore a backup, which \
    holds no sites";

/// Checks that a member with `config` can go on from a state that has a hash chain, or sites.
pub(crate) fn check_state(
    config: &ServerConfig,
    has_chain: bool,
    has_sites: bool,
) -> Result<(), MissingExtension> {
    if has_chain && !config.is_accountable {
        return Err(MissingExtension::of_account(config));
    }
    if has_sites && config.site_rules.is_none() {
        return Err(MissingExtension::Sites);
    }
    Ok(())
}

/// Refuses the state of a standby or of an archived cluster, if the program lacks that extension.
pub(crate) fn check_rows(config: &ServerConfig, reader: &Reader) -> anyhow::Result<()> {
    if config.absent_extensions.is_empty() {
        return Ok(());
    }
    if reader.standby_refusal().is_some() {
        MissingExtension::Standby.require(config)?;
    }
    if !reader.setting(ARCHIVE_SETTING)?.value.is_empty() {
        MissingExtension::Backups.require(config)?;
    }
    Ok(())
}

/// Refuses an encoded command of an extension that the program lacks.
pub(crate) fn check_command(config: &ServerConfig, bytes: &[u8]) -> Result<(), MissingExtension> {
    MissingExtension::of_command(bytes).map_or(Ok(()), |needed| needed.require(config))
}

/// Refuses a directory whose state or log needs an extension that the program lacks.
///
/// After a crash, a feature may be only in the log. Its replay would stop the member too, but by
/// then the start has written to the directory, and a forced one has left its cluster for good.
pub(crate) fn check_directory(
    config: &ServerConfig,
    opening: &mut HostBuilder,
    reader: &Reader,
    applied: Index,
) -> anyhow::Result<()> {
    if config.absent_extensions.is_empty() {
        return Ok(());
    }
    check_rows(config, reader)?;
    opening.check_unapplied(applied, |entry: &Entry| {
        let is_command = entry.meta.kind == EntryKind::Normal;
        // A malformed entry is left to the replay, which names its index.
        let envelope = is_command.then(|| Envelope::open(&entry.payload).ok()).flatten();
        Ok(envelope.map_or(Ok(()), |it| check_command(config, it.command))?)
    })
}

/// Whether a run puts the cluster into accountable mode. Without the extension, a command of the
/// mode cannot be read, so each is taken to do that.
#[inline]
pub(crate) fn fixes_account_mode(config: &ServerConfig, output: &ApplyOutput) -> bool {
    let fixes = |change: &[u8]| config.account_mode.is_none_or(|mode| (mode.fixes_mode)(change));
    output.accountable.iter().any(|(_, change)| fixes(change))
}
