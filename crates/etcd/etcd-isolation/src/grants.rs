//! Roles as ranges of keys with their holders.
//!
//! The checks go by roles and not by users, so a role with many grants and many holders costs their
//! sum and not their product.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use bytes::Bytes;
use quorate_etcd_kv::{
    KeyRange,
    auth::{ROOT, TikvGrant},
};
use quorate_etcd_proto::authpb::{Permission, permission::Type};

use crate::{Setup, risk::shown};

/// The two APIs have separate keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Api {
    Etcd,
    Tikv,
}

/// The exclusive end of a range; a later end compares greater.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End {
    Before(Bytes),
    Never,
}

impl End {
    pub(crate) fn of_prefix(prefix: &[u8]) -> Self {
        let (key, range_end) = KeyRange::of_prefix(prefix);
        Self::of_range(&key, &range_end)
    }

    fn of_range(key: &[u8], range_end: &Bytes) -> Self {
        let range = KeyRange::new(key, range_end);
        match (range.single(), range.end()) {
            (Some(key), _) => Self::Before([key, &[0]].concat().into()),
            (None, Some(_)) => Self::Before(range_end.clone()),
            (None, None) => Self::Never,
        }
    }

    pub(crate) fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < &end[..],
            Self::Never => true,
        }
    }
}

/// A permission for at least one key.
#[derive(Debug)]
pub(crate) struct Grant {
    pub(crate) api: Api,
    pub(crate) start: Bytes,
    pub(crate) end: End,
    pub(crate) kind: Type,
    /// Whether it has exactly the keys that begin with `start`.
    pub(crate) is_prefix: bool,
}

impl Grant {
    fn of(permission: &Permission) -> Option<Self> {
        let (api, kind, start, end) = if let Some(grant) = TikvGrant::of(permission) {
            let end = if grant.end.is_empty() { End::Never } else { End::Before(grant.end) };
            (Api::Tikv, grant.kind, grant.start, end)
        } else {
            let end = End::of_range(&permission.key, &permission.range_end);
            (Api::Etcd, Type::try_from(permission.perm_type).ok()?, permission.key.clone(), end)
        };
        let is_prefix = end == End::of_prefix(&start);
        end.is_after(&start).then_some(Self { api, start, end, kind, is_prefix })
    }

    pub(crate) fn writes(&self) -> bool {
        self.kind != Type::Read
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = shown(&self.start);
        match &self.end {
            _ if self.is_prefix => write!(f, "prefix \"{start}\""),
            End::Before(end) if end.strip_suffix(&[0]) == Some(&self.start[..]) => {
                write!(f, "key \"{start}\"")
            }
            End::Before(end) => write!(f, "keys from \"{start}\" to \"{}\"", shown(end)),
            End::Never => write!(f, "all keys from \"{start}\""),
        }?;
        if self.api == Api::Tikv { f.write_str(" on TiKV's API") } else { Ok(()) }
    }
}

/// A stored role.
#[derive(Debug)]
pub(crate) struct Role<'a> {
    pub(crate) name: &'a str,
    /// The users that depend on it, which those with the role `root` do not. It is not empty.
    pub(crate) holders: BTreeSet<&'a str>,
    /// Those that are enforced.
    pub(crate) grants: Vec<Grant>,
}

impl Role<'_> {
    /// The holder that a finding names: the one that the role is named after, or else the first.
    pub(crate) fn holder(&self) -> String {
        let holder = self.holders.get(self.name).or(self.holders.first());
        shown(holder.copied().unwrap_or_default())
    }
}

pub(crate) fn has_root(roles: &[String]) -> bool {
    roles.iter().any(|role| role == ROOT)
}

/// The roles that limit a user, by name.
pub(crate) fn held_roles(setup: &Setup) -> Vec<Role<'_>> {
    let mut holders = BTreeMap::<&str, BTreeSet<&str>>::new();
    for (user, roles) in setup.users.iter().filter(|(_, roles)| !has_root(roles)) {
        for role in roles {
            holders.entry(role).or_default().insert(user);
        }
    }
    let is_enforced =
        |grant: &Grant| grant.api == Api::Etcd || (setup.serves_tikv && setup.has_tikv_auth);
    let roles = holders.into_iter().filter_map(|(name, holders)| {
        let grants = setup.roles.get(name)?.iter().filter_map(Grant::of).filter(is_enforced);
        Some(Role { name, holders, grants: grants.collect() })
    });
    roles.collect()
}
