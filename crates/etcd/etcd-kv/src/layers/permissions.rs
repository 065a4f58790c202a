//! The layers of authentication: the check of each command's caller, and changes of users and roles.

use std::{marker::PhantomData, sync::Arc};

use quorate_engine::Durability;

use super::{Applier, Applying};
use crate::{
    ApplyOutput, Command, Committed, Error, FEATURE_LEVEL_TOKEN_KEY, ReadError, Reader, Reply,
    Store,
    auth::{Access, AuthChange, AuthStore, Caller},
    cluster::feature_level,
    lessor::lease_owner,
};

/// Checks the caller, and passes the command on without it.
pub(crate) struct Permissions<Next>(PhantomData<Next>);

impl<Next: Applier> Applier for Permissions<Next> {
    fn apply(cx: &mut Applying<'_, '_>, command: Command) -> Result<Reply, ReadError> {
        let (caller, command) = if let Command::By(caller, inner) = command {
            (Some(caller), *inner)
        } else {
            (None, command)
        };
        if command.needs_caller() && !cx.layers.is_replaying {
            Access::new(&cx.layers.auth, &cx.run.staged, caller.as_ref())?.command(&command)?;
        }
        cx.note_lease_owner(caller.as_ref(), &command);
        Next::apply(cx, command)
    }
}

impl Applying<'_, '_> {
    /// Whether leases get owners. A member of release 0.4.0 records none, and must reach the same
    /// state from the same log.
    pub(crate) fn records_lease_owners(&self) -> bool {
        self.layers.auth.tenants().is_in_force() || self.layers.is_replaying
    }

    /// Makes `caller` the owner of the lease that `command` grants, if it grants one.
    #[inline]
    pub(crate) fn note_lease_owner(&mut self, caller: Option<&Caller>, command: &Command) {
        let has_owner = matches!(command, Command::LeaseGrant(_)) && self.records_lease_owners();
        let owner = caller.filter(|caller| has_owner && !caller.user.is_empty());
        self.run.lease_owner = owner.map_or(0, |caller| lease_owner(&caller.user));
    }
}

impl Store {
    /// Applies commands that a cluster has accepted, to a store that was loaded from its backup.
    ///
    /// Their callers are not checked again, since a backup lacks what decided then: the feature
    /// level, and which tokens were valid. Leases get their owners at any level.
    ///
    /// # Errors
    /// Those of [`Self::apply`].
    pub fn replay(&mut self, run: &[Committed<'_>]) -> Result<ApplyOutput, Error> {
        self.layers.is_replaying = true;
        let output = self.apply(run, Durability::Relaxed);
        self.layers.is_replaying = false;
        output
    }
}

/// Changes users and roles.
pub(crate) struct Users<Next>(PhantomData<Next>);

impl<Next: Applier> Applier for Users<Next> {
    fn apply(cx: &mut Applying<'_, '_>, command: Command) -> Result<Reply, ReadError> {
        if let Command::RaiseLevel(level) = command {
            let auth = Arc::make_mut(&mut cx.layers.auth);
            auth.note_level(level);
            let before = feature_level::read(&cx.run.staged)?;
            if before < FEATURE_LEVEL_TOKEN_KEY && FEATURE_LEVEL_TOKEN_KEY <= level {
                auth.discard_token_key(&mut cx.run.staged);
            }
            cx.run.known.accounts.follow(cx.layers.auth.tenants());
        }
        let Command::Auth(command) = command else { return Next::apply(cx, command) };
        // An archive of release 0.5.0 has the key for tokens, which its readers may know.
        let is_archived_key =
            cx.layers.is_replaying && matches!(command.change, Some(AuthChange::TokenKey(_)));
        if let Some(change) = command.change.filter(|_| !is_archived_key) {
            Arc::make_mut(&mut cx.layers.auth).apply(&mut cx.run.staged, change)?;
            cx.run.known.accounts.follow(cx.layers.auth.tenants());
        }
        Ok(Reply::Auth)
    }
}

impl Reader {
    /// Users and roles.
    pub fn auth(&self) -> &Arc<AuthStore> {
        &self.layers.auth
    }

    /// The permissions of `caller` in this state. A reader's methods do not check them: the code
    /// that serves a client must, first.
    ///
    /// # Errors
    /// With authentication on: there is no caller, or its token is invalid.
    pub fn access(&self, caller: Option<&Caller>) -> Result<Access<'_>, ReadError> {
        Ok(Access::new(&self.layers.auth, &**self.view(), caller)?)
    }
}
