//! The live check of invariants: members report their Raft state twice, and [`judge()`] checks that
//! the reports are consistent.
//!
//! `quorate ctl` fills a [`Survey`] through the client ports; [`Handle::survey`] fills one over the
//! peer connections. The checker is in `quorate-etcd-common`.

use std::time::Duration;

pub use quorate_etcd_common::invariants::{
    ASK_AGAIN_AFTER, RaftReport, Ruling, StateHash, Survey, Surveyed, judge,
};
use quorate_host::nanoseconds;
use quorate_raft::NodeId;

use crate::handle::Handle;
use crate::members;
use crate::messages::{Answer, Call};
use crate::metrics::label;
use crate::peer_calls::{call_once, inspection};

/// How long a member may take to report its Raft state.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long it may take to hash its state.
const HASH_TIMEOUT: Duration = Duration::from_mins(1);

impl Handle {
    /// Asks every member twice. Needs no leader.
    pub async fn survey(&self) -> Survey {
        let mut survey = Survey::default();
        for member in members::list(&self.0) {
            let id = member.id;
            let endpoint = if member.name.is_empty() { label(NodeId(id)) } else { member.name };
            match self.report(id).await {
                Some(first) => survey.members.push(Surveyed { id, endpoint, first, second: None }),
                None => survey.missing.push(format!("{endpoint} did not answer")),
            }
        }
        let clock = &self.0.host.clock;
        clock.sleep_until(clock.now().after(nanoseconds(ASK_AGAIN_AFTER))).await;
        for member in &mut survey.members {
            member.second = self.report(member.id).await;
            if member.second.is_none() {
                survey.lost.push(format!("{} did not answer again", member.endpoint));
            }
        }
        survey
    }

    /// Adds the hashes of the members that answered, at this member's revision. One member after
    /// another reads its whole state for it.
    pub async fn add_hashes(&self, survey: &mut Survey) {
        let revision = self.0.state.reader.load().revision();
        for member in survey.members.iter().filter(|member| !NodeId(member.id).is_witness()) {
            let id = NodeId(member.id);
            let endpoint = member.endpoint.clone();
            match call_once(&self.0, id, Call::Hash { revision }, HASH_TIMEOUT).await {
                Some(Answer::Hash(hashed)) => survey.hashes.push(StateHash {
                    endpoint,
                    value: hashed.hash,
                    revision: hashed.hash_revision,
                    compact_revision: hashed.compact_revision,
                }),
                _ => survey
                    .hashes_missing
                    .push(format!("{endpoint} gave no hash of revision {revision}")),
            }
        }
    }

    async fn report(&self, member: u64) -> Option<RaftReport> {
        inspection::ask(&self.0, NodeId(member), REPORT_TIMEOUT)
            .await
            .as_ref()
            .map(RaftReport::from)
    }
}
