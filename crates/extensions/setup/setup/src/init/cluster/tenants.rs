//! `tenants` in `cluster.yaml`: each user's limits, built-in roles and rights on TiKV's API.

use std::collections::BTreeMap;

use quorate_cli_common::flags::sizes;
use quorate_description::{Tenant, TikvKeys, TikvRights};
use quorate_etcd_kv::auth::{Privilege, QUOTA_PREFIX_BYTES_MAX, QUOTAS_MAX, ROOT};
use quorate_sorted::SharedSort;
use serde_json::Value;

use super::{Description, Mode};

pub(in crate::init) type Tenants = BTreeMap<String, Tenant>;

const KEYS: &str = "quota-bytes, quota-keys, requests-per-second, bytes-per-second, roles or tikv";
const TIKV_KEYS: &str = "give a list of prefixes and ranges, as [a/, {from: b, to: d}]";

pub(super) fn parse(value: &Value) -> Result<Tenants, String> {
    let all = value.as_object().ok_or("give a map of users, as {app: {quota-keys: 1000}} or {}")?;
    let named = |(name, value): (&String, &Value)| {
        Ok((name.clone(), tenant(value).map_err(|why| format!("{name:?}: {why}"))?))
    };
    all.iter().map(named).collect()
}

fn tenant(value: &Value) -> Result<Tenant, String> {
    let mut tenant = Tenant::default();
    for (key, value) in value.as_object().ok_or_else(|| format!("give a map with {KEYS}"))? {
        let taken = match key.as_str() {
            "quota-bytes" => size(value).map(|it| tenant.quota_bytes = Some(it)),
            "quota-keys" => count(value).map(|it| tenant.quota_keys = Some(it)),
            "requests-per-second" => count(value).map(|it| tenant.requests_per_second = Some(it)),
            "bytes-per-second" => size(value).map(|it| tenant.bytes_per_second = Some(it)),
            "roles" => roles(value).map(|it| tenant.roles.extend(it)),
            "tikv" => tikv(value).map(|it| tenant.tikv = Some(it)),
            _ => Err(format!("it is not known: give {KEYS}")),
        };
        taken.map_err(|why| format!("{}: {why}", key.escape_debug()))?;
    }
    Ok(tenant)
}

/// 0 could mean either nothing or no limit.
fn count(value: &Value) -> Result<u64, String> {
    let number = value.as_u64().filter(|it| *it > 0);
    number.ok_or_else(|| "give a whole number above 0, or leave it out".to_owned())
}

fn size(value: &Value) -> Result<u64, String> {
    match value.as_str() {
        // The file is written with plain numbers, which YAML reads as signed.
        Some(text) => count(&sizes::bytes::<i64>(text)?.into()),
        None => count(value),
    }
}

fn roles(value: &Value) -> Result<Vec<String>, String> {
    let role = |it: &Value| Some(Privilege::of_role(it.as_str()?)?.role().to_owned());
    let roles = value.as_array().and_then(|all| all.iter().map(role).collect());
    roles.ok_or_else(|| {
        format!("give a list from {}", Privilege::ALL.map(Privilege::role).join(", "))
    })
}

fn tikv(value: &Value) -> Result<TikvRights, String> {
    const KINDS: &str = "give a map with read, write or readwrite, or {} for no right";
    let mut rights = TikvRights::default();
    for (kind, all) in value.as_object().ok_or(KINDS)? {
        let list = match kind.as_str() {
            "read" => &mut rights.read,
            "write" => &mut rights.write,
            "readwrite" => &mut rights.readwrite,
            _ => return Err(KINDS.to_owned()),
        };
        *list = all.as_array().ok_or(TIKV_KEYS)?.iter().map(tikv_keys).collect::<Result<_, _>>()?;
    }
    // A role has one permission for a range.
    let mut ranges: Vec<_> =
        rights.permissions().into_iter().map(|it| (it.key, it.range_end)).collect();
    ranges.shared_sort();
    if ranges.iter().zip(ranges.iter().skip(1)).any(|(one, next)| one == next) {
        return Err("the same keys are given twice: keep one, under readwrite for both".to_owned());
    }
    Ok(rights)
}

fn tikv_keys(value: &Value) -> Result<TikvKeys, String> {
    if let Some(prefix) = value.as_str() {
        if prefix.is_empty() || prefix.contains([' ', ',', ';', '*']) {
            return Err(format!(
                "{prefix:?} is empty, a pattern or lacks a comma: {TIKV_KEYS}. A range may have \
                 any character, and {{from: \"\", to: \"\"}} has all keys"
            ));
        }
        return Ok(TikvKeys::Prefix(prefix.to_owned()));
    }
    let ends = value.as_object().filter(|it| it.len() == 2);
    let end = |name| ends?.get(name)?.as_str().map(str::to_owned);
    match end("from").zip(end("to")) {
        Some((from, to)) if to.is_empty() || from < to => Ok(TikvKeys::Range { from, to }),
        Some((from, to)) => Err(format!("no key is from {from:?} to {to:?}: give a later end")),
        None => Err(format!("{TIKV_KEYS}, in quotes if need be")),
    }
}

/// Refuses tenants that contradict the rest of the description, or each other.
pub(super) fn check(wanted: &Description) -> Result<(), String> {
    let has_tikv =
        wanted.tikv_auth.is_some() || wanted.tenants.values().any(|it| it.tikv.is_some());
    if has_tikv && wanted.mode != Mode::Tikv {
        return Err("tikv-auth and a tenant's tikv need mode: tikv; leave them out".to_owned());
    }
    if wanted.mode == Mode::Bft && !wanted.tenants.is_empty() {
        return Err("bft has no quotas, rates or built-in roles: leave out tenants".to_owned());
    }
    let mut limited = Vec::new();
    let users: BTreeMap<_, _> = wanted.users.iter().map(|it| (&it.name, it)).collect();
    for (name, tenant) in &wanted.tenants {
        let Some(user) = users.get(name).filter(|_| name != ROOT) else {
            return Err(format!(
                "tenants: {name:?} is root or is not among the users: add it there, or delete it \
                 here"
            ));
        };
        if tenant.has_quota() {
            let prefix = user.prefix.as_ref().filter(|it| it.len() <= QUOTA_PREFIX_BYTES_MAX);
            limited.push(prefix.map(|it| (it, name)).ok_or_else(|| {
                format!(
                    "tenants: the quota of {name} needs a prefix of at most \
                     {QUOTA_PREFIX_BYTES_MAX} bytes: write {name}=PREFIX in users"
                )
            })?);
        }
    }
    if limited.len() > QUOTAS_MAX {
        return Err(format!("tenants: a cluster has at most {QUOTAS_MAX} quotas: give fewer"));
    }
    limited.shared_sort();
    let mut neighbours = limited.iter().zip(limited.iter().skip(1));
    match neighbours.find(|((outer, _), (inner, _))| inner.starts_with(*outer)) {
        Some(((outer, one), (inner, other))) => Err(format!(
            "tenants: the quotas of {one}={outer} and {other}={inner} overlap: keep one, or \
             change a prefix"
        )),
        None => Ok(()),
    }
}

/// The lines of `tenants` and `tikv-auth`. A description without them reads as in earlier releases.
pub(super) fn to_yaml(wanted: &Description) -> String {
    let mut lines = Vec::new();
    if !wanted.tenants.is_empty() {
        // JSON leaves some characters as they are that YAML takes only as escapes.
        let escaped = |c: char| match u16::try_from(c) {
            Ok(code) if code >= 0x7f => format!("\\u{code:04x}"),
            Ok(_) | Err(_) => c.to_string(),
        };
        let json = serde_json::json!(wanted.tenants).to_string();
        lines.push(format!("tenants: {}\n", json.chars().map(escaped).collect::<String>()));
    } else if wanted.mode != Mode::Bft {
        lines.push(
            "# Limits and further rights of those users, such as:
# tenants:
#   app: {quota-bytes: 2GiB, quota-keys: 100000, requests-per-second: 500, bytes-per-second: 1MiB}
#   monitor: {roles: [builtin:monitoring]}
"
            .to_owned(),
        );
    }
    lines.extend(wanted.tikv_auth.map(|is_on| {
        format!(
            "# Whether TiKV's API enforces users and roles. By default a user has its prefix there.\n\
             tikv-auth: {is_on}\n"
        )
    }));
    lines.concat()
}
