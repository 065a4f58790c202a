//! The record that a cluster keeps of its description, as a permission of a reserved role.

use std::collections::{BTreeMap, BTreeSet};

use quorate_etcd_proto::authpb::{Permission, permission::Type};
use quorate_sorted::SharedSort;
use serde::{Deserialize, Serialize};

use crate::{Access, Refusal, Tenant, TikvKeys, TikvRights};

/// The role that holds the record. No user of a description can have this name.
pub const RECORD_ROLE: &str = "quorate/description";
/// The start of the permission's key, before the record's JSON. It names the format.
const KEY_START: &str = "quorate/description/1:";

/// Precedes a user's name, in the role that holds its described rights on TiKV's API.
const TIKV_ROLE_START: &str = "quorate/tikv/";

pub(crate) fn tikv_role(user: &str) -> String {
    format!("{TIKV_ROLE_START}{user}")
}

/// Whether descriptions own the role of this name.
pub(crate) fn is_reserved(role: &str) -> bool {
    role == RECORD_ROLE || role.starts_with(TIKV_ROLE_START)
}

/// The part of a description that decides who may enter, and where the backups are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Record {
    /// The cluster's token. A record with another token came with another cluster's backup.
    pub token: String,
    /// Rises with each change of the directory of `init`.
    pub serial: u64,
    /// The random id of that change. Two copies of a directory can reach the same serial number.
    pub change: String,
    /// The backups' target, without the settings that do not choose the place.
    pub repository: String,
    /// The users other than root, each with its prefix unless its rights are given by hand.
    pub users: BTreeMap<String, Option<String>>,
    /// The limits and further rights of some of those users.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tenants: BTreeMap<String, Tenant>,
    /// Whether TiKV's API enforces users and roles. `None` leaves that to the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tikv_auth: Option<bool>,
    /// The users that an earlier description had.
    pub retired_users: BTreeSet<String>,
    /// The fingerprints of the trusted CAs, by their numbers.
    pub authorities: BTreeMap<u64, String>,
    /// The fingerprints of the CAs that an earlier description trusted.
    pub retired_authorities: BTreeSet<String>,
    /// `None` in the first records, which lack these facts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployment: Option<Deployment>,
}

/// The keys of `cluster.yaml` that decide the hosts' files, written as in that file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Deployment {
    /// A member with regions does not start in another mode than `tikv`.
    pub mode: String,
    /// The hosts, which get all data and a member's key.
    pub hosts: BTreeSet<String>,
    /// The hosts that an earlier description had. Their keys stay valid.
    pub retired_hosts: BTreeSet<String>,
    /// The further names in the members' certificates.
    pub shared_hosts: BTreeSet<String>,
    /// Rises with each renewal of all certificates.
    pub certificates: u64,
    /// Rises with each new backup key.
    pub backup_key: u64,
}

impl Deployment {
    /// The numbers that never go back, by their keys in `cluster.yaml`.
    pub(crate) fn counters(&self) -> [(&'static str, u64); 2] {
        [("certificates", self.certificates), ("backup-key", self.backup_key)]
    }
}

impl Record {
    /// The records of the cluster with this token, newest first. An interrupted change leaves two.
    pub(crate) fn all_in(access: &Access, token: &str) -> Result<Vec<Self>, Refusal> {
        let decode = |it| Self::of_permission(it).ok_or(Refusal::Unreadable);
        let permissions = access.roles.get(RECORD_ROLE).into_iter().flatten();
        let mut records = permissions.map(decode).collect::<Result<Vec<Self>, _>>()?;
        records.retain(|it| it.token == token);
        records.shared_sort_by_key(|it| u64::MAX - it.serial);
        Ok(records)
    }

    pub(crate) fn of_permission(permission: &Permission) -> Option<Self> {
        Self::from_json(permission.key.strip_prefix(KEY_START.as_bytes())?)
    }

    pub(crate) fn prefix_of(&self, user: &str) -> Option<&String> {
        self.users.get(user)?.as_ref()
    }

    /// Whether it has anything that needs the feature level of tenants.
    pub fn has_tenants(&self) -> bool {
        !self.tenants.is_empty() || self.tikv_auth.is_some()
    }

    /// The user's described rights on TiKV's API. With `tikv-auth`, the default is its prefix.
    pub(crate) fn tikv_rights(&self, user: &str) -> Option<TikvRights> {
        self.tenants.get(user).and_then(|it| it.tikv.clone()).or_else(|| {
            let prefix = self.tikv_auth.and(self.prefix_of(user))?.clone();
            Some(TikvRights { readwrite: vec![TikvKeys::Prefix(prefix)], ..TikvRights::default() })
        })
    }

    /// The user's described roles, but for that of its prefix.
    pub(crate) fn further_roles(&self, user: &str) -> Vec<String> {
        let built_in = self.tenants.get(user).into_iter().flat_map(|it| &it.roles).cloned();
        built_in.chain(self.tikv_rights(user).map(|_| tikv_role(user))).collect()
    }

    /// Checks that this record brings back no CA, certificate or backup key that `earlier` has
    /// replaced. Numbers suffice for the last two, since raising one always makes new keys.
    pub(crate) fn check_keys(&self, earlier: &Self) -> Result<(), Refusal> {
        let mut trusted = self.authorities.iter();
        if let Some((number, _)) = trusted.find(|it| earlier.retired_authorities.contains(it.1)) {
            return Err(Refusal::RetiredCa(*number));
        }
        let both = self.deployment.iter().zip(&earlier.deployment);
        let mut counters =
            both.flat_map(|(own, was)| own.counters().into_iter().zip(was.counters()));
        match counters.find(|(own, was)| own.1 < was.1) {
            Some((_, (key, number))) => Err(Refusal::ReplacedKeys { key, number }),
            None => Ok(()),
        }
    }

    /// The permission that stores this record. It lets a holder read one key that no client uses.
    pub(crate) fn permission(&self) -> Permission {
        let key = format!("{KEY_START}{}", self.to_json());
        Permission { perm_type: Type::Read.into(), key: key.into(), ..Permission::default() }
    }

    /// This record, with all that `earlier` had and this one lacks as retired.
    pub(crate) fn after(mut self, earlier: &Self) -> Self {
        let users = earlier.users.keys().chain(&earlier.retired_users);
        self.retired_users.extend(users.filter(|it| !self.users.contains_key(*it)).cloned());
        let authorities = earlier.authorities.values().chain(&earlier.retired_authorities);
        let is_retired = |old: &&String| self.authorities.values().all(|it| it != *old);
        self.retired_authorities.extend(authorities.filter(is_retired).cloned());
        self
    }

    /// The lines of `cluster.yaml` that it stands for.
    pub(crate) fn lines(&self) -> String {
        let user = |(name, prefix): (&String, &Option<String>)| {
            prefix.as_ref().map_or_else(|| name.clone(), |it| format!("{name}={it}"))
        };
        let users: Vec<_> = self.users.iter().map(user).collect();
        let authorities: Vec<_> = self.authorities.keys().collect();
        let repository = &self.repository;
        let mut lines = vec![format!("  users: {users:?}")];
        if !self.tenants.is_empty() {
            lines.push(format!("  tenants: {}", serde_json::json!(self.tenants)));
        }
        lines.extend(self.tikv_auth.map(|it| format!("  tikv-auth: {it}")));
        lines.push(format!("  authorities: {authorities:?}\n  backup-to: {repository:?}"));
        if let Some(it) = &self.deployment {
            lines.push(format!("  mode: {}", it.mode.escape_debug()));
            lines.push(format!("  hosts: {:?}", Vec::from_iter(&it.hosts)));
            lines.push(format!("  shared-hosts: {:?}", Vec::from_iter(&it.shared_hosts)));
            lines.extend(it.counters().map(|(key, number)| format!("  {key}: {number}")));
        }
        if !self.retired_users.is_empty() {
            lines.push(format!("  # retired users: {:?}", Vec::from_iter(&self.retired_users)));
        }
        lines.join("\n")
    }
}
