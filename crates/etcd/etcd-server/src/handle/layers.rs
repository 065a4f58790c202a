//! The checks that optional features put before the backend's calls.

use std::time::Duration;

use quorate_etcd_api::{
    backend::{MembersChange, ServerError},
    feed::Feed,
    layers::BackendLayers,
};
use quorate_etcd_kv::{AutoCompaction, Command};

use super::Handle;
use crate::{maintenance::file_compaction, unfinished_restore};

impl BackendLayers for Handle {
    fn admit_read(&self, serializable: bool) -> Result<(), ServerError> {
        self.admit_client()?;
        // A standby's state is behind its source's by an unknown time.
        if serializable {
            self.refuse_if_loading(&self.0.state.reader.load())
        } else {
            self.refuse_if_standby()
        }
    }

    fn admit_client(&self) -> Result<(), ServerError> {
        unfinished_restore::admit_client(&self.0)?;
        unfinished_restore::admit_if_certified(&self.0)
    }

    fn protected_retention(&self) -> Option<AutoCompaction> {
        self.0.config.protects_retention.then(|| self.auto_compaction())
    }

    fn feed(&self) -> Option<&Feed> {
        Self::feed(self)
    }
}

impl Handle {
    /// The member's newest changes. An accountable member offers none, since it applies entries
    /// before they are certified.
    pub fn feed(&self) -> Option<&Feed> {
        (!self.0.config.is_accountable).then_some(&*self.0.feed)
    }

    pub(super) fn admit_command(&self, command: &Command) -> Result<(), ServerError> {
        if command.is_refused_by_standby() {
            self.admit_client()?;
            self.refuse_if_standby()?;
        }
        if let Command::Setting(change) = command.without_caller() {
            unfinished_restore::check_change(&self.0, change)?;
            self.0.config.check_setting(change).map_err(ServerError::Refused)?;
        }
        self.0.account.as_ref().map_or(Ok(()), |account| account.check_command(command))
    }

    /// A standby's source keeps the time of its leases.
    pub(super) fn admit_lease_call(&self) -> Result<(), ServerError> {
        self.refuse_if_standby()
    }

    pub(super) fn admit_member_change(&self, change: &MembersChange) -> Result<(), ServerError> {
        if matches!(change, MembersChange::Add { is_witness: true, .. }) {
            self.check_feature(quorate_duties::Feature::Witness)?;
        }
        Ok(())
    }

    /// The pause before a write that the engine or the adviser asks for.
    pub(super) fn write_delay(&self) -> Option<Duration> {
        file_compaction::write_delay(&self.0).max(self.0.advice.write_delay())
    }
}

/// Whether a command counts against the quota and the disk's reserve.
pub(super) fn grows(command: &Command) -> bool {
    command.takes_space() || matches!(command.without_caller(), Command::Sites(_))
}
