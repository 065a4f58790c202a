//! Keeps the findings about the tenants' isolation between two examinations.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate_duties::HealthFinding;
use quorate_etcd_isolation::{Setup, judge};
use quorate_etcd_kv::{Reader, auth::AuthStore};

/// The last judgement of the tenants' isolation. It reads all users and roles, and a member examines
/// itself for every scrape of its metrics, so it is repeated only after a change.
#[derive(Debug, Default)]
pub(crate) struct IsolationCache(Mutex<Judgement>);

#[derive(Debug, Default)]
struct Judgement {
    auth: Weak<AuthStore>,
    quota_bytes: u64,
    serves_tikv: bool,
    findings: Vec<HealthFinding>,
}

impl IsolationCache {
    pub(crate) fn findings(&self, reader: &Reader, quota_bytes: u64) -> Vec<HealthFinding> {
        let auth = Arc::downgrade(reader.auth());
        let serves_tikv = matches!(reader.store_table(), Ok(Some(it)) if !it.stores.is_empty());
        let mut last = self.0.lock();
        if !last.auth.ptr_eq(&auth)
            || (last.quota_bytes, last.serves_tikv) != (quota_bytes, serves_tikv)
        {
            let database_bytes_max = Some(quota_bytes).filter(|bytes| *bytes > 0);
            let setup = Setup { database_bytes_max, serves_tikv, ..Setup::from(&**reader.auth()) };
            *last = Judgement { auth, quota_bytes, serves_tikv, findings: judge(&setup) };
        }
        last.findings.clone()
    }
}
