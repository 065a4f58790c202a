//! The built-in roles, which allow an operator's routine work without the role `root`.
//!
//! A built-in role has no record. A stored role with such a name is an ordinary role, so an upgrade
//! never widens the rights of a user.

use super::{AuthStore, User};

/// A kind of work that a built-in role allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privilege {
    /// Reading whole backups and the feed of changes. They hold every key and every password hash.
    Backup,
    /// Compaction, defragmentation, alarms, and moving the leader.
    Maintenance,
    /// Reading hashes, settings, limits and the list of clients. Every built-in role allows it.
    Monitoring,
}

impl Privilege {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Backup, Self::Maintenance, Self::Monitoring];

    /// The name of its role.
    pub const fn role(self) -> &'static str {
        match self {
            Self::Backup => "builtin:backup",
            Self::Maintenance => "builtin:maintenance",
            Self::Monitoring => "builtin:monitoring",
        }
    }

    /// The privilege of the role with this name.
    pub fn of_role(role: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|privilege| privilege.role() == role)
    }
}

impl AuthStore {
    /// Whether `role` names a built-in role in this state.
    pub fn is_built_in(&self, role: &str) -> bool {
        self.tenants.is_in_force()
            && Privilege::of_role(role).is_some()
            && !self.roles.contains_key(role.as_bytes())
    }

    /// Whether a built-in role gives `user` the privilege.
    pub(super) fn has_privilege(&self, user: &User, wanted: Privilege) -> bool {
        let includes = |held: &Privilege| *held == wanted || wanted == Privilege::Monitoring;
        let mut roles = Privilege::ALL.into_iter().filter(includes).map(Privilege::role);
        roles.any(|role| user.has_role(role) && self.is_built_in(role))
    }
}
