//! `--initial-auth`: turns authentication on before this member announces itself, and so serves.

use anyhow::{Result, bail, ensure};
use quorate_etcd_kv::Command;
use quorate_etcd_member::{
    INITIAL_AUTH_IS_OFF, asks_for_auth, next_initial_change, unmet_auth_requirement,
};

use super::BftNode;
use crate::{request::Request, state::announcements};

/// This process's progress.
#[derive(Debug, Default)]
pub(super) struct InitialAuth {
    /// The number of its last request.
    request: Option<u64>,
    /// One of its requests was applied, and with it all that was committed at the start.
    has_caught_up: bool,
}

impl InitialAuth {
    /// Notes that the request with this number was applied.
    pub(super) fn note_applied(&mut self, number: u64) {
        self.has_caught_up |= self.request == Some(number);
    }
}

impl BftNode {
    /// Takes the next step, and returns whether none is left.
    ///
    /// # Errors
    /// A new cluster takes only signed changes, so no member can turn authentication on; or a
    /// variable requires authentication, and it is off.
    pub(super) fn advance_initial_auth(&mut self) -> Result<bool> {
        if !asks_for_auth(&self.handle.0.config) {
            return Ok(true);
        }
        if self.initial_auth.request.is_some_and(|it| self.waiters.is_pending(it)) {
            return Ok(false);
        }
        // An old state may look like a new cluster's, although an operator has changed it since.
        if !self.initial_auth.has_caught_up {
            self.initial_auth.request = Some(self.waiters.admit_own(Request::Barrier));
            return Ok(false);
        }
        let reader = self.machine.reader()?;
        let has_served = !announcements(&**reader.view())?.is_empty();
        let is_signed = self.machine.requires_signatures();
        let config = &self.handle.0.config;
        let due = next_initial_change(config, reader.auth(), has_served);
        let Some(change) = due.filter(|_| !(is_signed && has_served)) else {
            if let Some(refusal) = unmet_auth_requirement(config, reader.auth()) {
                bail!(refusal);
            }
            if !reader.auth().is_enabled() {
                tracing::warn!("{INITIAL_AUTH_IS_OFF}");
            }
            return Ok(true);
        };
        let variable = config.auth.requirement.as_ref().filter(|_| !config.has_initial_auth);
        let setting = variable.map_or("--initial-auth", |it| it.variable);
        ensure!(
            !is_signed,
            "{setting} cannot turn authentication on, since this cluster takes only signed \
             changes: leave it out, and run `quorate ctl auth enable` with an administrator's \
             key, or restore with --enable-auth"
        );
        let request = Request::Command(Command::from(change).encode());
        self.initial_auth.request = Some(self.waiters.admit_own(request));
        Ok(false)
    }
}
