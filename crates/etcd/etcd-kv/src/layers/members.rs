//! The layer of the cluster's own records: members, stores, settings, signing keys, the feature level.

use std::{marker::PhantomData, sync::Arc};

use super::{Applier, Applying};
use crate::{
    Command, MemberDirectory, MemberInfo, ReadError, Reader, Reply, StorageSettings,
    apply::run::Run,
    cluster::{feature_level, member, member_info, setting_declarations, settings, store_table},
};

/// Applies the commands about the cluster itself. None is ever refused here.
pub(crate) struct Members<Next>(PhantomData<Next>);

impl<Next: Applier> Applier for Members<Next> {
    fn apply(cx: &mut Applying<'_, '_>, command: Command) -> Result<Reply, ReadError> {
        let Run { staged, output, state, .. } = &mut *cx.run;
        #[expect(clippy::wildcard_enum_match_arm, reason = "a layer knows only its own commands")]
        match command {
            Command::MemberDirectories(known) => {
                output.members_changed |= member::note(staged, &known)?;
            }
            Command::MemberInfo(info) => {
                output.members_changed |= member_info::note(staged, &info)?;
                if info.is_gone {
                    store_table::retire(staged, info.id)?;
                }
            }
            Command::Stores(command) => {
                if let Some(change) = &command.change
                    && store_table::apply(staged, change)?
                    && matches!(change, crate::StoreChange::Found(_))
                {
                    output.stores_founded = Some(state.applied.index + 1);
                }
            }
            Command::Accountable(change) => {
                output.accountable.push((state.applied.index + 1, change));
            }
            Command::RaiseLevel(level) => feature_level::raise(staged, level)?,
            Command::Setting(change) => {
                let apply = if cx.layers.is_replaying { settings::load } else { settings::apply };
                if apply(staged, &change)? && setting_declarations::returns(&change.name) {
                    if change.name == crate::TIKV_AUTH_SETTING {
                        Arc::make_mut(&mut cx.layers.auth).reload_tikv_opt_out(&*staged)?;
                    }
                    output.settings.push((state.applied.index + 1, change));
                }
                cx.layers.storage = StorageSettings::load(&*staged)?;
                cx.layers.restore = crate::UnfinishedRestore::load(&*staged)?;
            }
            other => return Next::apply(cx, other),
        }
        Ok(Reply::Members)
    }
}

impl Reader {
    /// The data directories of members, as the group agreed on them, by ascending member.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn member_directories(&self) -> Result<Vec<MemberDirectory>, ReadError> {
        Ok(member::all(&**self.view())?)
    }

    /// The members' addresses, by ascending member. The log defines membership: this list may
    /// include non-members.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn member_infos(&self) -> Result<Vec<MemberInfo>, ReadError> {
        Ok(member_info::all(&**self.view())?)
    }

    /// The newest version of commands that the group has agreed to write.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn feature_level(&self) -> Result<u8, ReadError> {
        Ok(feature_level::read(&**self.view())?)
    }

    /// The stores of regions, once they are bootstrapped.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn store_table(&self) -> Result<Option<crate::StoreTable>, ReadError> {
        Ok(store_table::read(&**self.view())?)
    }

    /// Whether the cluster has regions: its stores are bootstrapped, or a restore has yet to load
    /// them.
    ///
    /// # Errors
    /// [`Error::Engine`](crate::Error::Engine), [`Error::Malformed`](crate::Error::Malformed).
    pub fn has_regions(&self) -> Result<bool, crate::Error> {
        Ok(self.unfinished_restore().loader.is_some()
            || store_table::read(&**self.view())?.is_some())
    }

    /// Whether the cluster has regions, and no choice is recorded for `tikv-auth`.
    ///
    /// # Errors
    /// Those of [`Self::has_regions`].
    pub fn lacks_tikv_auth_choice(&self) -> Result<bool, crate::Error> {
        Ok(self.auth().tenants().is_tikv_auth_unset() && self.has_regions()?)
    }

    /// The records of accountable mode.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn account_records(&self) -> Result<crate::AccountRecords, ReadError> {
        Ok(crate::AccountRecords::read(&**self.view())?)
    }
}
