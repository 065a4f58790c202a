//! The operator's choice of whether TiKV's API enforces users and roles.
//!
//! "On" is a row among the [tenants' records](super::Tenants). "Off" removes that row, so an
//! explicit "off" is also recorded in a cluster setting, which release 0.6.0 stores without reading
//! it. With neither record, `tikv-auth` is *unset*: off below
//! [`FEATURE_LEVEL_TIKV_AUTH`](crate::FEATURE_LEVEL_TIKV_AUTH), and on from there.
//!
//! A member turns an unset `tikv-auth` on before it proposes the change that gives a cluster both
//! authentication and stores. That protects a cluster below the level too, and puts the row into
//! backups and archives, which have no level. So a state with authentication, stores and an unset
//! `tikv-auth` comes from an earlier release, and may have clients that the roles would stop.

use std::collections::BTreeSet;

use quorate_engine::View;

use super::{AuthStore, ROOT, TikvGrant};
use crate::{Error, SettingChange, TIKV_AUTH_SETTING, cluster::settings};

/// The most names in each list of [`AuthStore::clients_stopped_by_tikv_auth`].
pub const NAMED_CLIENTS_MAX: usize = 50;
const OFF: &str = "off";

/// The change that records an explicit "off", in place of the setting's `version`. It must precede
/// [`AuthChange::TikvAuth`](super::AuthChange::TikvAuth), whose revision tells the joined stores.
pub fn tikv_opt_out(version: u64) -> SettingChange {
    SettingChange { name: TIKV_AUTH_SETTING.to_owned(), version, value: OFF.into() }
}

pub(super) fn has_opted_out(view: &dyn View) -> Result<bool, Error> {
    Ok(settings::read(view, TIKV_AUTH_SETTING)?.value == OFF)
}

impl AuthStore {
    /// Describes the clients that `tikv-auth` would stop, for an operator who must choose.
    /// `connected` has the common names of the certificates that are known to use TiKV's API.
    pub fn clients_stopped_by_tikv_auth(&self, connected: &BTreeSet<String>) -> String {
        let roles = |name: &str| self.user(name).map_or(&[][..], |user| user.roles.as_slice());
        let has_grant = |name: &String| {
            let mut granted = roles(name).iter().filter_map(|it| self.permissions(it)).flatten();
            granted.any(|permission| TikvGrant::of(&permission).is_some())
        };
        let mut users = self.user_names();
        users.retain(|name| roles(name).iter().all(|role| role != ROOT));
        let (limited, refused): (Vec<_>, Vec<_>) = users.into_iter().partition(has_grant);
        let strangers: Vec<_> =
            connected.iter().filter(|name| self.user(name).is_none()).cloned().collect();
        let parts = [
            named("the users without a permission for TiKV's keys", &refused),
            named("the users with such permissions, on all other keys", &limited),
            Some("every client that is no member, and has no certificate of a user".to_owned()),
            named("connected now with a certificate that names no user", &strangers),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
    }
}

fn named(group: &str, names: &[String]) -> Option<String> {
    let shown: Vec<_> = names.iter().take(NAMED_CLIENTS_MAX).map(|it| format!("{it:?}")).collect();
    let more = if names.len() > shown.len() { ", and more" } else { "" };
    (!names.is_empty()).then(|| format!("{group}: {}{more}", shown.join(", ")))
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Durability, MemoryEngine};

    use super::*;
    use crate::{Command, Committed, FEATURE_LEVEL_TIKV_AUTH, Store, auth::AuthChange};

    /// Whether `tikv-auth` is on, and whether it is unset, after these commands and after a restart.
    fn outcome(commands: &[&Command]) -> (bool, bool) {
        let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
        for (index, command) in (1..).zip(commands) {
            let bytes = command.encode();
            let entry = Committed { index, term: 1, command: Some(&bytes), reply_bytes_max: 0 };
            store.apply(&[entry], Durability::Durable).unwrap();
        }
        let read = |store: &Store| {
            let reader = store.reader();
            let tenants = reader.auth().tenants();
            (tenants.tikv_auth(), tenants.is_tikv_auth_unset())
        };
        let applied = read(&store);
        assert_eq!(read(&Store::open(store.into_engine()).unwrap()), applied);
        applied
    }

    #[test]
    fn level_decides_only_while_no_choice_is_recorded() {
        let below = Command::RaiseLevel(FEATURE_LEVEL_TIKV_AUTH - 1);
        let level = Command::RaiseLevel(FEATURE_LEVEL_TIKV_AUTH);
        let [on, off] = [true, false].map(|it| Command::from(AuthChange::TikvAuth(it)));
        let opt_out = Command::Setting(tikv_opt_out(0));
        assert_eq!(outcome(&[&below]), (false, true));
        assert_eq!(outcome(&[&below, &level]), (true, true));
        // Release 0.6.0 records no choice.
        assert_eq!(outcome(&[&below, &on, &off, &level]), (true, true));
        assert_eq!(outcome(&[&below, &opt_out, &off, &level]), (false, false));
        assert_eq!(outcome(&[&level, &on, &opt_out, &off]), (false, false));
        assert_eq!(outcome(&[&level, &opt_out, &off, &on]), (true, false));
    }

    #[test]
    fn long_list_of_stopped_clients_is_cut() {
        let connected = (0..=NAMED_CLIENTS_MAX).map(|number| format!("c{number:03}")).collect();
        let text = AuthStore::default().clients_stopped_by_tikv_auth(&connected);
        assert!(text.ends_with("\"c049\", and more"), "{text}");
    }
}
