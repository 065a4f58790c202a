//! The console of a Byzantine-safe member, and its Consensus page.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use quorate_assembly::{Attachments, Process};
use quorate_console::{ConsoleSettings, UntrustingConsole, UntrustingMember};
use quorate_etcd_api::ConsolePages;
use quorate_etcd_bft_server::BftHandle;
use quorate_etcd_server::Respondent;
use serde_json::{Value, json};
use tonic::Status;

/// Opens the member's console, if it is enabled.
pub(crate) fn attach(process: &Process, handle: &BftHandle, attachments: &mut Attachments) {
    let Some(ConsoleSettings(shown)) = attachments.layers.remove() else { return };
    let view = BftView(handle.clone());
    let console = UntrustingConsole::open(view, &process.metrics, &process.config, &shown);
    attachments.layers.insert::<Arc<dyn ConsolePages>>(Arc::clone(&console) as _);
    attachments.tickers.push(Arc::new(move || console.tick()));
}

#[derive(Debug)]
struct BftView(BftHandle);

impl UntrustingMember for BftView {
    type Handle = BftHandle;

    fn handle(&self) -> &BftHandle {
        &self.0
    }

    fn set_respondent(&self, respondent: Weak<dyn Respondent>) {
        self.0.set_respondent(respondent);
    }

    async fn question(&self, member: u64, question: Bytes, timeout: Duration) -> Option<Bytes> {
        self.0.question(member, question, timeout).await
    }

    fn faults_tolerated(&self) -> usize {
        self.0.report().faults_tolerated
    }

    fn consensus(&self) -> Value {
        let report = self.0.report();
        let figures = [
            ("Members that may lie", report.faults_tolerated.to_string()),
            ("Leader", hex(report.leader)),
            ("Epoch", report.epoch.to_string()),
            ("View", report.view.to_string()),
            ("Height", report.height.to_string()),
            ("Certified height", report.certified_height.to_string()),
        ];
        let counters = report.refusals.iter().map(|((peer, kind), count)| {
            let explanation = "Refused without effect. The count does not prove the sender.";
            json!({ "peer": hex(*peer), "kind": kind, "count": count, "explanation": explanation })
        });
        let keys = self.0.revoked_keys().into_iter();
        let keys =
            keys.map(|it| json!({ "name": it.member, "serial": it.serial, "state": "revoked" }));
        json!({
            "mode": "bft",
            "notes": ["This mode has not been audited.", "Only the serving member vouches for this."],
            "figures": figures.map(|(name, value)| json!({ "name": name, "value": value })),
            "counters": counters.collect::<Value>(),
            "evidence": [],
            "keys": keys.collect::<Value>(),
        })
    }

    async fn revoke_key(&self, pem: &str) -> Result<(), Status> {
        let refused = |why| Status::invalid_argument(format!("the revocation: {why:#}"));
        self.0.revoke_key(pem).await.map_err(refused)
    }
}

fn hex(id: u64) -> String {
    format!("{id:x}")
}
