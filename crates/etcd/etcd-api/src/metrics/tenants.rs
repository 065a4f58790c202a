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

/// Writes the families.
pub(crate) fn write(page: &mut MetricsPage, tenants: &Tenants) {
    let of_prefix = |mut usage: QuotaUsage| {
        let quota = usage.quota.take()?;
        // Escaped first, so that two prefixes that are no UTF-8 never get the same label.
        let label = escape_label(&quota.prefix.escape_ascii().to_string());
        Some((format!("prefix=\"{label}\""), quota, usage))
    };
    let of_user = |mut usage: RateUsage| {
        let rate = usage.rate.take()?;
        Some((format!("user=\"{}\"", escape_label(&rate.user)), rate, usage))
    };
    let prefixes: Vec<_> = tenants.quotas().filter_map(of_prefix).collect();
    write_families(page, &OF_PREFIXES, &prefixes);
    let users: Vec<_> = tenants.paces().filter_map(|pace| of_user(pace.usage())).collect();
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
