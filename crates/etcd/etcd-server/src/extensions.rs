//! Stops a member whose flags, state or log need an extension that it does not run.
//!
//! Going on would be worse than stopping: the member would skip what the others apply, and its
//! state would differ from theirs.

use quorate_etcd_kv::ApplyOutput;
use quorate_etcd_member::ServerConfig;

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
}

impl MissingExtension {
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

/// Whether a run puts the cluster into accountable mode. Without the extension, a command of the
/// mode cannot be read, so each is taken to do that.
#[inline]
pub(crate) fn fixes_account_mode(config: &ServerConfig, output: &ApplyOutput) -> bool {
    let fixes = |change: &[u8]| config.account_mode.is_none_or(|mode| (mode.fixes_mode)(change));
    output.accountable.iter().any(|(_, change)| fixes(change))
}
