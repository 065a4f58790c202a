//! Answers "can one tenant stop or read another?" from a cluster's users, grants and limits.
//!
//! [`judge`] is the only place that decides this. The doctor calls it with a member's state,
//! `ctl quota` prints the doctor's result, and `init` calls it with the state that its steps would
//! leave. It does not know what the keys are used for, or how much of a limit is used.
//!
//! A finding is a warning if a limit that was set protects nothing, or if a grant looks like a
//! typing error. It is a note if the setup may be intended. A cluster without quotas and rates gets
//! only the warning about a mistyped prefix.

mod grants;
mod limits;
mod overlaps;
mod risk;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use quorate_duties::{
    HealthFinding,
    Severity::{Note, Warning},
};
use quorate_etcd_kv::auth::AuthStore;
use quorate_etcd_proto::{authpb::Permission, inspect::Quota};

use self::risk::{Kind, Risk};

/// The facts that decide whether tenants are isolated.
#[derive(Clone, Debug, Default)]
pub struct Setup {
    /// Whether authentication is on.
    pub has_auth: bool,
    /// The roles of each user.
    pub users: BTreeMap<String, Vec<String>>,
    /// The stored roles. One with the name of a built-in role hides that role.
    pub roles: BTreeMap<String, Vec<Permission>>,
    /// The quotas in force, by ascending prefix. No prefix begins with another.
    pub quotas: Vec<Quota>,
    /// The users that have a rate in force.
    pub rated_users: BTreeSet<String>,
    /// Those of them whose rate does not limit their requests.
    pub users_rated_only_by_bytes: BTreeSet<String>,
    /// Whether limits are stored that the feature level keeps from counting.
    pub has_dormant_limits: bool,
    /// Whether the users are meant to be tenants, even if no limit says so.
    pub expects_tenants: bool,
    /// The cluster's own quota, if it is known.
    pub database_bytes_max: Option<u64>,
    /// Whether the cluster serves TiKV's API.
    pub serves_tikv: bool,
    /// The setting `tikv-auth`.
    pub has_tikv_auth: bool,
}

impl From<&AuthStore> for Setup {
    /// The store knows neither the cluster's quota, nor whether TiKV's API is served.
    fn from(store: &AuthStore) -> Self {
        let tenants = store.tenants();
        let user = |name: String| {
            let roles = store.user(&name)?.roles.clone();
            Some((name, roles))
        };
        let role = |name: String| store.permissions(&name).map(|granted| (name, granted));
        let rates = || tenants.paces().map(|pace| pace.rate());
        let only_bytes = rates().filter(|rate| rate.requests_per_second == 0);
        Self {
            has_auth: store.is_enabled(),
            users: store.user_names().into_iter().filter_map(user).collect(),
            roles: store.role_names().into_iter().filter_map(role).collect(),
            quotas: tenants.quotas().filter_map(|usage| usage.quota).collect(),
            rated_users: rates().map(|rate| rate.user.clone()).collect(),
            users_rated_only_by_bytes: only_bytes.map(|rate| rate.user.clone()).collect(),
            has_dormant_limits: tenants.is_dormant(),
            has_tikv_auth: tenants.tikv_auth(),
            ..Self::default()
        }
    }
}

impl Setup {
    /// A quota without limits only measures its prefix.
    fn has_quotas(&self) -> bool {
        self.quotas.iter().any(limits::is_limiting)
    }

    fn has_limits(&self) -> bool {
        self.has_quotas() || !self.rated_users.is_empty()
    }
}

/// Returns the ways in which one tenant can stop or read another, each with its remedy.
///
/// Each kind of risk is one finding that names a few examples, so the result does not grow with the
/// number of tenants.
pub fn judge(setup: &Setup) -> Vec<HealthFinding> {
    risk::findings(&risks(setup))
}

fn risks(setup: &Setup) -> Vec<Risk> {
    let mut risks = Vec::from_iter(limits::oversold(setup));
    if setup.has_dormant_limits {
        risks.push(Kind::LevelTooLow.of_cluster(Warning));
    }
    // Grants mean nothing then.
    if !setup.has_auth {
        let severity = if setup.rated_users.is_empty() { Note } else { Warning };
        risks.extend(setup.has_limits().then(|| Kind::AuthOff.of_cluster(severity)));
        return risks;
    }
    let roles = grants::held_roles(setup);
    let mut overlaps = overlaps::find(&roles);
    if !setup.has_limits() && !setup.expects_tenants {
        overlaps.retain(|risk| risk.kind == Kind::MistypedPrefix);
    }
    risks.extend(overlaps);
    if setup.has_limits() {
        if setup.serves_tikv && !setup.has_tikv_auth {
            risks.push(Kind::TikvAuthOff.of_cluster(Warning));
        }
        risks.extend(limits::of_users(setup, &roles));
        risks.extend(limits::outside_quotas(setup, &roles));
        risks.extend(limits::shared_quotas(setup, &roles));
    }
    risks
}
