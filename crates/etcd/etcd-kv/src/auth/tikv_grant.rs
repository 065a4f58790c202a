//! A role's permission for keys of TiKV's API.
//!
//! It is stored among the role's other permissions, with a type that etcd does not have. So it
//! travels wherever roles do, and no release or etcd takes it for a right to one of etcd's keys.

use bytes::Bytes;
use quorate_etcd_proto::authpb::{Permission, permission::Type};

/// Added to the number of etcd's type.
const TYPE_OFFSET: i32 = 100;
/// Precedes both ends, so that granting or revoking a range of etcd's keys never replaces it.
const KEY_PREFIX: &[u8] = b"\0tikv:";
/// The end of a range that has none: the first key behind all with the prefix.
const NO_END: &[u8] = b"\0tikv;";

/// The right to read or write a range of keys through TiKV's API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TikvGrant {
    /// The kinds of access.
    pub kind: Type,
    /// The first key, as a client sends it.
    pub start: Bytes,
    /// The first key behind the range; empty if there is none.
    pub end: Bytes,
}

impl TikvGrant {
    /// The grant that a stored permission stands for; `None` for one of etcd's keys.
    pub fn of(permission: &Permission) -> Option<Self> {
        let kind = Type::try_from(permission.perm_type.checked_sub(TYPE_OFFSET)?).ok()?;
        let bare = |key: &Bytes| key.starts_with(KEY_PREFIX).then(|| key.slice(KEY_PREFIX.len()..));
        let end = if permission.range_end == NO_END {
            Bytes::new()
        } else {
            bare(&permission.range_end).filter(|end| !end.is_empty())?
        };
        Some(Self { kind, start: bare(&permission.key)?, end })
    }

    /// The permission to grant to a role, or to revoke from it.
    pub fn to_permission(&self) -> Permission {
        let prefixed = |key: &[u8]| Bytes::from([KEY_PREFIX, key].concat());
        Permission {
            perm_type: i32::from(self.kind) + TYPE_OFFSET,
            key: prefixed(&self.start),
            range_end: if self.end.is_empty() { NO_END.into() } else { prefixed(&self.end) },
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_proto::authpb;

    use super::{super::Role, *};

    #[test]
    fn grant_survives_its_storage_and_opens_no_key_of_etcd() {
        for (start, end) in [("", ""), ("a", ""), ("a", "b")] {
            let grant = TikvGrant { kind: Type::Readwrite, start: start.into(), end: end.into() };
            let stored = grant.to_permission();
            assert_eq!(TikvGrant::of(&stored), Some(grant));
            assert_eq!(TikvGrant::of(&Permission { perm_type: 2, ..stored.clone() }), None);
            let role =
                Role::new(authpb::Role { name: "r".into(), key_permission: vec![stored] }, true);
            assert_eq!(role.grants.readable.count() + role.grants.writable.count(), 0);
        }
    }
}
