//! The families of tenants: usage, limits and refusals for each prefix and each user.

use quorate_etcd_kv::auth::Tenants;
use quorate_etcd_proto::inspect::{Quota, QuotaUsage, Rate, RateUsage};
use quorate_rpc::metrics::escape_label;

use super::MetricsPage;

/// A family's name, its help, and its value for one tenant, if it has one.
type Family<L, U> = (&'static str, &'static str, fn(&L, &U) -> Option<u64>);

const OF_PREFIXES: [Family<Quota, QuotaUsage>; 6] = [
    ("quorate_quota_live_bytes", "Bytes of the live keys of a prefix.", |_, usage| {
        usage.is_counted.then_some(usage.live_bytes)
    }),
    ("quorate_quota_history_bytes", "Bytes of a prefix's uncompacted old versions.", |_, usage| {
        usage.is_counted.then_some(usage.history_bytes)
    }),
    ("quorate_quota_keys", "Live keys of a prefix.", |_, usage| {
        usage.is_counted.then_some(usage.keys)
    }),
    ("quorate_quota_limit_bytes", "The limit on the bytes of a prefix's live keys.", |quota, _| {
        limit(quota.bytes_max)
    }),
    ("quorate_quota_limit_keys", "The limit on a prefix's live keys.", |quota, _| {
        limit(quota.keys_max)
    }),
    ("quorate_quota_refused_total", "Writes refused by a prefix's quota.", |_, usage| {
        Some(usage.refused)
    }),
];

const OF_USERS: [Family<Rate, RateUsage>; 5] = [
    ("quorate_rate_requests_total", "Requests admitted under a user's rate.", |_, usage| {
        Some(usage.requests)
    }),
    ("quorate_rate_written_bytes_total", "Bytes that they have cost in writes.", |_, usage| {
        Some(usage.written_bytes)
    }),
    ("quorate_rate_limit_requests", "A user's limit of requests per second.", |rate, _| {
        limit(rate.requests_per_second)
    }),
    ("quorate_rate_limit_bytes", "A user's limit of written bytes per second.", |rate, _| {
        limit(rate.bytes_per_second)
    }),
    ("quorate_rate_refused_total", "Requests refused by a user's rate.", |_, usage| {
        Some(usage.refused)
    }),
];

/// Writes the families. Unless `is_named`, a tenant's label is its place in the sorted list, such as
/// `#1`. That is the same at every member, and unlike a hash it confirms no guess.
pub(crate) fn write(page: &mut MetricsPage, tenants: &Tenants, is_named: bool) {
    let label = |key: &str, place: usize, name: &str| {
        let value = if is_named { escape_label(name) } else { format!("#{}", place + 1) };
        format!("{key}=\"{value}\"")
    };
    let of_prefix = |(place, mut usage): (usize, QuotaUsage)| {
        let quota = usage.quota.take()?;
        // Escaped first, so that two prefixes that are no UTF-8 never get the same label.
        Some((label("prefix", place, &quota.prefix.escape_ascii().to_string()), quota, usage))
    };
    let of_user = |(place, mut usage): (usize, RateUsage)| {
        let rate = usage.rate.take()?;
        Some((label("user", place, &rate.user), rate, usage))
    };
    let prefixes: Vec<_> = tenants.quotas().enumerate().filter_map(of_prefix).collect();
    write_families(page, &OF_PREFIXES, &prefixes);
    let rates = tenants.paces().map(|pace| pace.usage());
    let users: Vec<_> = rates.enumerate().filter_map(of_user).collect();
    write_families(page, &OF_USERS, &users);
}

fn write_families<L, U>(
    page: &mut MetricsPage,
    families: &[Family<L, U>],
    rows: &[(String, L, U)],
) {
    for (name, help, value) in families {
        page.family(name, help, if name.ends_with("_total") { "counter" } else { "gauge" });
        for (labels, limits, usage) in rows {
            if let Some(value) = value(limits, usage) {
                page.sample(name, labels, value);
            }
        }
    }
}

fn limit(most: u64) -> Option<u64> {
    (most > 0).then_some(most)
}
