//! The limits and further rights of one user, in the form that `cluster.yaml` gives them.

use std::collections::BTreeSet;

use quorate_etcd_kv::auth::TikvGrant;
use quorate_etcd_proto::authpb::{Permission, permission::Type};
use serde::{Deserialize, Serialize};

/// An entry of `tenants`. A limit that it lacks is left to the operator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default, deny_unknown_fields)]
pub struct Tenant {
    /// The most bytes of the user's prefix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<u64>,
    /// The most keys of the user's prefix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota_keys: Option<u64>,
    /// The user's requests at each member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<u64>,
    /// The user's written bytes at each member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<u64>,
    /// Built-in roles.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub roles: BTreeSet<String>,
    /// The rights on TiKV's API, in place of the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tikv: Option<TikvRights>,
}

impl Tenant {
    /// Whether it limits the user's prefix.
    pub fn has_quota(&self) -> bool {
        self.quota_bytes.or(self.quota_keys).is_some()
    }
}

/// The keys of TiKV's API that a user may use, by the kind of access.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TikvRights {
    /// Reading only.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub read: Vec<TikvKeys>,
    /// Writing only.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub write: Vec<TikvKeys>,
    /// Both.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub readwrite: Vec<TikvKeys>,
}

impl TikvRights {
    /// The permissions that give a role these rights.
    pub fn permissions(&self) -> Vec<Permission> {
        let kinds = [
            (Type::Read, &self.read),
            (Type::Write, &self.write),
            (Type::Readwrite, &self.readwrite),
        ];
        let each = kinds.into_iter().flat_map(|(kind, all)| all.iter().map(move |it| (kind, it)));
        each.map(|(kind, keys)| keys.grant(kind).to_permission()).collect()
    }
}

/// Keys of TiKV's API, as a client sends them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum TikvKeys {
    /// All that begin with this text.
    Prefix(String),
    /// A range.
    Range {
        /// The first key.
        from: String,
        /// The first key behind the range; empty if there is none.
        to: String,
    },
}

impl TikvKeys {
    fn grant(&self, kind: Type) -> TikvGrant {
        let (start, end) = match self {
            Self::Prefix(prefix) => (prefix, prefix_end(prefix)),
            Self::Range { from, to } => (from, to.clone().into_bytes()),
        };
        TikvGrant { kind, start: start.clone().into(), end: end.into() }
    }
}

/// The first key behind all with this prefix.
pub(crate) fn prefix_end(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    // No byte of UTF-8 is the highest.
    end.last_mut().into_iter().for_each(|last| *last += 1);
    end
}
