//! Looks for members of etcd that run again after a take-over, as after a reboot of their host.
//!
//! It asks at their peer URLs, which answer without a quorum and without a user, and which the
//! standby does not occupy.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use quorate_etcd_kv::standby::{Phase, StandbyRecord};
use tokio::time::sleep;

use super::{EtcdSource, cluster::Cluster};
use crate::{Sink, Source};

/// The pause between two searches.
const SEARCH_INTERVAL: Duration = Duration::from_secs(3);

/// Keeps the driver's list of returned members current, while this member leads.
pub(super) async fn keep(source: Arc<EtcdSource>, Sink(driver): Sink) {
    loop {
        sleep(SEARCH_INTERVAL).await;
        let record = driver.record().filter(|it| it.phase() == Phase::Serving && driver.leads());
        let found = match record {
            Some(record) => search(&source, &record).await,
            None => Vec::new(),
        };
        let mut returned = driver.returned.lock();
        if found.iter().any(|url| !returned.contains(url)) {
            let urls = found.join(",");
            tracing::error!(urls, "etcd runs again after the take-over: stop it");
        }
        *returned = found;
    }
}

/// The peer URLs at which a member of the source's cluster answers.
async fn search(source: &EtcdSource, record: &StandbyRecord) -> Vec<String> {
    source.recall(record);
    let answers = source.urls().into_iter().map(|url| async move {
        let cluster = Cluster::list_at(source, &url).await.ok()?;
        (cluster.id == record.source_id).then_some(url)
    });
    join_all(answers).await.into_iter().flatten().collect()
}
