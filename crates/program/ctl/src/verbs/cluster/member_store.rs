//! The settings that give a member's successor a store like the old member's.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::client::{
    pd_http::{self, PdHttp},
    session::Session,
};

#[derive(Deserialize)]
struct Stores {
    stores: Vec<Store>,
}

#[derive(Deserialize)]
struct Store {
    name: String,
    state: String,
    labels: BTreeMap<String, String>,
}

/// The variables for the successor of the member `name`; none if that has no store.
pub(super) async fn settings(session: &Session, name: &str) -> Vec<(&'static str, String)> {
    let tikv = ("ETCD_TIKV", "true".to_owned());
    let list = async { PdHttp::connect(session).await?.get("quorate/load?limit=1").await };
    let Ok(Stores { stores }) = list.await else {
        // PD may refuse this client. A store too many does less harm than a missing one.
        return pd_http::is_served(session).await.then_some(tikv).into_iter().collect();
    };
    let Some(store) = stores.iter().find(|it| it.name == name && it.state != "retired") else {
        return Vec::new();
    };
    let labels: Vec<_> = store.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let labels = (!labels.is_empty()).then(|| ("ETCD_TIKV_LABELS", labels.join(",")));
    [tikv].into_iter().chain(labels).collect()
}
