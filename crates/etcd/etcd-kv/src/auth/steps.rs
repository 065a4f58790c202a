//! The cost that users and roles add to the [work](crate::CommandWork) of a command.

use prost::Message;

use super::{AuthStore, Caller};
use crate::budget::BYTES_PER_STEP;

/// Checks count as free for a caller with up to this many roles and permissions.
const GRANTS_FREE: u64 = 64;

/// The cost of looking up the role of this name.
pub(super) fn name_steps(name: &str) -> u64 {
    1 + (name.len() / BYTES_PER_STEP) as u64
}

impl AuthStore {
    /// Whether checking one operation of this caller can take long.
    pub(crate) fn has_many_grants(&self, caller: &Caller) -> bool {
        let mut grants = 0;
        self.held_by(caller).iter().any(|name| {
            let role = self.roles.get(name.as_bytes());
            grants += name_steps(name);
            grants += role.map_or(0, |role| role.record.key_permission.len() as u64);
            grants > GRANTS_FREE
        })
    }

    pub(crate) fn roles_held(&self, caller: &Caller) -> u64 {
        self.held_by(caller).len() as u64
    }

    /// An upper bound on the cost of one change: it copies the lists, and may rewrite nearly all of
    /// them.
    pub(crate) fn copy_steps(&self) -> u64 {
        let users = self.users.values().map(|user| &user.record);
        let users = users.map(|user| 1 + user.roles.len() + user.encoded_len() / 128);
        let roles = self.roles.values().map(|role| &role.record);
        let roles = roles.map(|role| 1 + 2 * role.key_permission.len() + role.encoded_len() / 128);
        users.chain(roles).sum::<usize>() as u64
    }

    fn held_by(&self, caller: &Caller) -> &[String] {
        let user = self.users.get(caller.user.as_bytes()).filter(|_| self.is_enabled);
        user.map_or(&[], |user| &user.record.roles)
    }
}
