//! The overview of all members, which the serving member gathers.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use quorate_etcd_api::backend::{Backend, ServerError};
use quorate_raft::NodeId;
use serde_json::{Value, json};

use crate::{Console, continuity, hex, member::Question, uplinks};

impl Console {
    pub(crate) async fn cluster(self: &Arc<Self>) -> Result<Value, ServerError> {
        let console = Arc::clone(self);
        self.turns.picture(async move { console.gather().await }).await
    }

    /// Sends a question to a member.
    pub(crate) fn ask(
        &self,
        member: u64,
        question: Question,
    ) -> impl Future<Output = Result<Value, String>> + use<> {
        let handle = self.handle.clone();
        let is_reached = member == handle.identity().member_id
            || self.metrics.peers().iter().any(|(id, peer)| *id == member && peer.active.get() > 0);
        async move {
            if !is_reached {
                return Err("there is no connection to this member".into());
            }
            let body = json!(question).to_string().into();
            let answer = handle.question(NodeId(member), body, question.patience()).await;
            let answer =
                answer.ok_or("this member does not answer: it hangs, or runs without a console")?;
            serde_json::from_slice(&answer)
                .map_err(|error| format!("this member's answer can't be read: {error}"))?
        }
    }

    async fn gather(&self) -> Result<Value, ServerError> {
        let ask = |member| self.ask(member, Question::Report);
        let mut cluster = picture(&self.handle, self.txn_ops_max, ask).await?;
        // A state that cannot be read is damage, which has a finding of its own.
        let sites = self.views.sites.as_ref().and_then(|view| view.sites().ok());
        // A restored parent has no sites, but refuses their calls.
        let is_called = |summary: &Value| summary.get("count").is_some_and(|count| count != 0);
        let uplinks = sites.map(|it| uplinks::summary(&it));
        let uplinks = uplinks.filter(|it| self.handle.reader().has_sites() || is_called(it));
        if let Some(fields) = cluster.as_object_mut() {
            fields.insert("uplinks".into(), uplinks.into());
            fields.insert("sharding".into(), self.sharding().await);
            fields.insert("has_story".into(), self.has_story.load(Relaxed).into());
        }
        Ok(cluster)
    }
}

/// A member in the overview.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListedMember<'c> {
    pub(crate) id: u64,
    pub(crate) name: &'c str,
    /// `None` if it did not answer.
    pub(crate) report: Option<&'c Value>,
}

/// The members of an overview that [`picture`] has built.
pub(crate) fn listed(cluster: &Value) -> Vec<ListedMember<'_>> {
    let members = cluster.get("members").and_then(Value::as_array).into_iter().flatten();
    let members = members.filter_map(|member| {
        Some(ListedMember {
            id: u64::from_str_radix(member.get("id")?.as_str()?, 16).ok()?,
            name: member.get("name")?.as_str()?,
            report: member.get("report").filter(|report| !report.is_null()),
        })
    });
    members.collect()
}

/// Builds the cluster overview: the members with the reports that `ask` fetches, and the key space.
pub(crate) async fn picture<F>(
    handle: &impl Backend,
    txn_ops_max: usize,
    ask: impl Fn(u64) -> F,
) -> Result<Value, ServerError>
where
    F: Future<Output = Result<Value, String>> + Send + 'static,
{
    let listed = handle.members();
    let asked: Vec<_> = listed.iter().map(|member| tokio::spawn(ask(member.id))).collect();
    let mut members = Vec::new();
    for (member, report) in listed.iter().zip(asked) {
        let report = report.await.map_err(|_| ServerError::Stopped)?;
        members.push(json!({
            "id": hex(member.id),
            "name": if member.name.is_empty() { hex(member.id) } else { member.name.clone() },
            "client_urls": member.client_ur_ls,
            "peer_urls": member.peer_ur_ls,
            "has_started": !member.name.is_empty(),
            "is_learner": member.is_learner,
            "is_witness": NodeId(member.id).is_witness(),
            "report": report.as_ref().ok(),
            "silence": report.as_ref().err(),
        }));
    }
    let identity = handle.identity();
    let reader = handle.reader();
    let alarms = handle.alarms()?.into_iter().map(
        |alarm| json!({ "member": hex(alarm.member_id), "kind": alarm.alarm().as_str_name() }),
    );
    Ok(json!({
        "id": hex(identity.cluster_id),
        "serving": hex(identity.member_id),
        "revision": reader.revision().to_string(),
        "compacted": reader.compact_revision().to_string(),
        "keys": handle.key_count(),
        "txn_ops_max": txn_ops_max,
        "has_sites": handle.reader().has_sites(),
        "standby": reader.standby()?.as_ref().map(continuity::standby),
        "alarms": alarms.collect::<Value>(),
        "members": members,
        "sharding": null,
    }))
}
