//! Limits that are missing, can be lifted, or do not fit into the cluster.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_duties::Severity::{Note, Warning};
use quorate_etcd_kv::{
    auth::{Privilege, ROOT},
    quota_bytes_with_history,
};
use quorate_etcd_proto::inspect::Quota;

use crate::{
    Setup,
    grants::{Api, End, Grant, Role, has_root},
    risk::{Kind, Risk, shown},
};

pub(crate) fn is_limiting(quota: &Quota) -> bool {
    quota.bytes_max > 0 || quota.keys_max > 0
}

/// The most that a counted byte takes of the cluster's quota. A key is stored with its value and in
/// the index, and once more in each when it is deleted.
const STORED_PER_COUNTED_MAX: u64 = 4;

/// Whether the cluster can be full while every prefix is within its quota: with any data, or only
/// with small values.
pub(crate) fn oversold(setup: &Setup) -> Option<Risk> {
    let available = setup.database_bytes_max?;
    let each = setup.quotas.iter().map(|quota| quota_bytes_with_history(quota.bytes_max));
    let counted = each.fold(0, u64::saturating_add);
    let (severity, bytes, with) = if counted > available {
        (Warning, counted, "their history")
    } else {
        let stored = counted.saturating_mul(STORED_PER_COUNTED_MAX);
        (Note, stored, "their history, and the index of many small values,")
    };
    let example = format!(
        "with {with} they may take {} MiB, and quota-backend-bytes is {} MiB",
        bytes.div_ceil(1 << 20),
        available >> 20
    );
    (bytes > available).then(|| Kind::Oversold.of(severity, "", example))
}

/// The users with a role that concerns all tenants, and those without a rate.
pub(crate) fn of_users(setup: &Setup, roles: &[Role<'_>]) -> Vec<Risk> {
    let holders = |is_wanted: fn(&Grant) -> bool| -> BTreeSet<&str> {
        let roles = roles.iter().filter(|role| role.grants.iter().any(is_wanted));
        roles.flat_map(|role| role.holders.iter().copied()).collect()
    };
    let writers = holders(Grant::writes);
    let mut risks = Vec::new();
    for (user, held) in setup.users.iter().filter(|(user, _)| *user != ROOT) {
        if has_root(held) {
            // An administrator needs neither a rate nor a second role.
            let is_tenant = setup.rated_users.contains(user) || held.len() > 1;
            risks.push(Kind::RootRole.of(
                if is_tenant { Warning } else { Note },
                user,
                shown(user),
            ));
        } else if writers.contains(user.as_str()) {
            let effect = |role: &String| match Privilege::of_role(role)? {
                _ if setup.roles.contains_key(role) => None,
                Privilege::Backup => Some("can read all keys with builtin:backup"),
                Privilege::Maintenance => Some("can stop all writes with builtin:maintenance"),
                Privilege::Monitoring => None,
            };
            let examples = held.iter().filter_map(effect).map(|it| format!("{} {it}", shown(user)));
            risks.extend(examples.map(|example| Kind::BuiltInRole.of(Warning, user, example)));
        }
    }
    let severity = if setup.rated_users.is_empty() { Note } else { Warning };
    let unrated = holders(|_| true).into_iter().filter(|user| {
        !setup.rated_users.contains(*user) || setup.users_rated_only_by_bytes.contains(*user)
    });
    risks.extend(unrated.map(|user| Kind::NoRate.of(severity, user, shown(user))));
    risks
}

/// The roles that may write keys whose bytes no quota limits.
pub(crate) fn outside_quotas(setup: &Setup, roles: &[Role<'_>]) -> Vec<Risk> {
    let limited = limited_spans(&setup.quotas);
    let is_limited = |grant: &Grant| {
        let begun = limited.partition_point(|(start, _)| *start <= grant.start);
        let span = begun.checked_sub(1).and_then(|last| limited.get(last));
        grant.api == Api::Etcd && span.is_some_and(|(_, end)| grant.end <= *end)
    };
    let of_etcd = if setup.has_quotas() { Warning } else { Note };
    let kinds = [(Api::Etcd, Kind::NoQuota, of_etcd), (Api::Tikv, Kind::NoQuotaOnTikv, Note)];
    let mut risks = Vec::new();
    for (api, kind, severity) in kinds {
        risks.extend(roles.iter().filter_map(|role| {
            let mut written = role.grants.iter().filter(|it| it.api == api && it.writes());
            let grant = written.find(|grant| !is_limited(grant))?;
            Some(kind.of(severity, role.name, format!("{} ({grant})", role.holder())))
        }));
    }
    risks
}

/// The keys of the quotas that limit bytes. Adjacent prefixes, such as `a` and `b`, are one span.
fn limited_spans(quotas: &[Quota]) -> Vec<(Bytes, End)> {
    let mut spans = Vec::<(Bytes, End)>::new();
    for Quota { prefix, .. } in quotas.iter().filter(|quota| quota.bytes_max > 0) {
        match spans.last_mut() {
            Some((_, end)) if *end == End::Before(prefix.clone()) => *end = End::of_prefix(prefix),
            Some(_) | None => spans.push((prefix.clone(), End::of_prefix(prefix))),
        }
    }
    spans
}

/// The quotas in which the grants of several users begin, unless one of those roles is held by all
/// of them.
pub(crate) fn shared_quotas(setup: &Setup, roles: &[Role<'_>]) -> Vec<Risk> {
    let quota_of = |grant: &Grant| {
        let begun = setup.quotas.partition_point(|quota| quota.prefix <= grant.start);
        let quota = setup.quotas.get(begun.checked_sub(1)?)?;
        (is_limiting(quota) && grant.start.starts_with(&quota.prefix)).then_some(&quota.prefix)
    };
    let mut writers = BTreeMap::<&Bytes, Vec<&Role<'_>>>::new();
    for role in roles {
        let written = role.grants.iter().filter(|it| it.api == Api::Etcd && it.writes());
        for prefix in written.filter_map(quota_of).collect::<BTreeSet<_>>() {
            writers.entry(prefix).or_default().push(role);
        }
    }
    let shared = writers.into_iter().filter_map(|(prefix, roles)| {
        let widest = roles.iter().max_by_key(|role| role.holders.len())?;
        let others = roles.iter().filter(|role| role.name != widest.name);
        let other = others.flat_map(|it| &it.holders).find(|it| !widest.holders.contains(*it))?;
        let prefix = shown(prefix);
        let example = format!("{} and {} (prefix \"{prefix}\")", shown(other), widest.holder());
        Some(Kind::SharedQuota.of(Note, &prefix, example))
    });
    shared.collect()
}
