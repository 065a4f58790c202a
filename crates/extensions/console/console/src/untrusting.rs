//! The console of a member with `--consensus bft`.
//!
//! It serves the same files. It supports the calls for the cluster overview, the members' history,
//! their events, the support bundle, this member's settings and the state of consensus, and refuses the others by name. Another
//! member's report is shown unverified.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{Response, request::Parts};
use parking_lot::Mutex;
use quorate_duties::DiskRoom;
use quorate_etcd_api::{
    ConsolePages, ConsoleVisitor, JsonAnswer, backend::Backend, errors::EtcdError, metrics::Metrics,
};
use quorate_etcd_bft_server::BftHandle;
use quorate_etcd_server::{Respond, Respondent, ServerConfig};
use serde::Deserialize;
use serde_json::{Value, json};
use tonic::Status;

use crate::{
    ConsensusCall, EventLog, SettingInForce,
    bundle::{self, ClusterParts},
    calls, cluster, files, hex,
    history::{History, Readings},
    member::{self, Question},
    timeline,
    turns::BrowserTurns,
};

const NOT_SERVED: &str = "this is not served with --consensus bft";

/// The calls of [`calls`] that this mode has.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Call {
    Cluster,
    Events,
    SupportBundle,
    Ask { member: String, question: Question },
    CheckYaml(String),
    Consensus(ConsensusCall),
}

/// The console of one Byzantine-safe member.
#[derive(Debug)]
pub struct BftConsole {
    handle: BftHandle,
    metrics: Arc<Metrics>,
    settings: Vec<SettingInForce>,
    build: String,
    disk: Arc<DiskRoom>,
    txn_ops_max: usize,
    opened: Instant,
    history: Mutex<History>,
    events: Arc<EventLog>,
    turns: BrowserTurns,
}

impl BftConsole {
    /// Opens the console of a running member. From now on it answers the other members' consoles.
    pub fn open(
        handle: &BftHandle,
        metrics: &Arc<Metrics>,
        config: &ServerConfig,
        settings: &[SettingInForce],
    ) -> Arc<Self> {
        let console = Arc::new(Self {
            handle: handle.clone(),
            metrics: Arc::clone(metrics),
            settings: settings.to_vec(),
            build: config.build.clone(),
            disk: Arc::clone(&config.disk.keys),
            txn_ops_max: config.max_txn_ops,
            opened: Instant::now(),
            history: Mutex::default(),
            events: EventLog::of(metrics),
            turns: BrowserTurns::new(),
        });
        handle.set_respondent(Arc::<Self>::downgrade(&console));
        console
    }

    /// Records the history. Call it every [`quorate_etcd_server::TICK`].
    pub fn tick(&self) {
        let (now, status) = (self.opened.elapsed(), self.handle.status());
        self.history.lock().note(now, &status, &self.metrics, || Readings {
            watchers: self.handle.watches().stats().watchers,
            quota_bytes: status.quota_bytes,
            ..Readings::default()
        });
        self.events.note_members(&self.handle);
    }

    async fn answer(
        self: Arc<Self>,
        visitor: ConsoleVisitor,
        body: &[u8],
    ) -> Result<Value, Status> {
        let call = serde_json::from_slice(body).map_err(|_| Status::unimplemented(NOT_SERVED))?;
        let (user, console) = (visitor.user.as_deref(), Arc::clone(&self));
        match call {
            Call::Cluster => {
                let (cluster, rights) =
                    (self.cluster().await?, calls::rights(&self.handle, &visitor));
                Ok(json!({ "cluster": cluster, "visitor": rights }))
            }
            Call::Events => self.turns.timelines.turn(user, console.timeline()).await?,
            Call::SupportBundle => {
                let gather = console.support_bundle(visitor.clone());
                let outcome = self.turns.bundles.turn(user, gather).await?;
                calls::audit(&visitor, "support-bundle", &outcome);
                outcome
            }
            Call::Ask { question, .. } if question.needs_root() && !visitor.is_root => {
                Err(EtcdError::PermissionDenied.into())
            }
            Call::Ask { member, question: Question::Settings }
                if calls::member_id(&member)? == self.handle.identity().member_id =>
            {
                self.handle.confirm_root(visitor.caller.as_ref()).await?;
                Ok(member::settings(&self.settings, &self.metrics))
            }
            Call::Ask { member, question: Question::Clients { order } }
                if calls::member_id(&member)? == self.handle.identity().member_id =>
            {
                self.handle.confirm_root(visitor.caller.as_ref()).await?;
                let list = move || {
                    let (metrics, watches) = (&console.metrics, console.handle.watches());
                    quorate_etcd_api::handle::clients::as_json(metrics, watches, &order)
                };
                let list = async { tokio::task::spawn_blocking(list).await };
                let list = self.turns.questions.turn(user, list).await?;
                let list = list.map_err(|_| Status::internal("the list was not finished"))?;
                list.map_err(Status::invalid_argument)
            }
            Call::Ask { member, question } => {
                let ask = console.ask(calls::member_id(&member)?, question);
                self.turns.questions.turn(user, ask).await?.map_err(Status::unavailable)
            }
            Call::CheckYaml(text) => {
                let check =
                    async { tokio::task::spawn_blocking(move || calls::yaml_problem(&text)).await };
                let problem = self.turns.yaml_checks.turn(user, check).await?;
                let problem =
                    problem.map_err(|_| Status::internal("the YAML check did not finish"))?;
                Ok(json!({ "problem": problem }))
            }
            Call::Consensus(ConsensusCall::Status) => Ok(self.consensus()),
            Call::Consensus(call) if call.needs_root() && !visitor.is_root => {
                Err(EtcdError::PermissionDenied.into())
            }
            Call::Consensus(ConsensusCall::RevokeKey(pem)) => {
                let refused = |why| Status::invalid_argument(format!("the revocation: {why:#}"));
                let outcome = self.handle.revoke_key(&pem).await.map_err(refused);
                let outcome = outcome.map(|()| self.consensus());
                calls::audit(&visitor, "audit revoke-key", &outcome);
                outcome
            }
            Call::Consensus(_) => Err(Status::unimplemented(NOT_SERVED)),
        }
    }

    async fn cluster(self: &Arc<Self>) -> Result<Value, Status> {
        let console = Arc::clone(self);
        let cluster = self.turns.picture(async move {
            let ask = |id| Arc::clone(&console).ask(id, Question::Report);
            cluster::picture(&console.handle, console.txn_ops_max, ask).await
        });
        let mut cluster = cluster.await?;
        let quorum = self.handle.members().len();
        let quorum = quorum.saturating_sub(self.handle.report().faults_tolerated);
        if let Some(fields) = cluster.as_object_mut() {
            fields.insert("quorum".into(), quorum.into());
        }
        Ok(cluster)
    }

    async fn timeline(self: Arc<Self>) -> Result<Value, Status> {
        let cluster = self.cluster().await?;
        Ok(timeline::gather(&cluster, None, |id, it| Arc::clone(&self).ask(id, it)).await)
    }

    async fn support_bundle(self: Arc<Self>, visitor: ConsoleVisitor) -> Result<Value, Status> {
        let is_root_confirmed = bundle::confirm(&self.handle, &visitor).await?;
        let (cluster, timeline) = (self.cluster().await?, Arc::clone(&self).timeline().await?);
        let parts = ClusterParts { cluster, timeline, stores: None, is_root_confirmed };
        Ok(bundle::gather(parts, |id, it| Arc::clone(&self).ask_for_root(id, it)).await)
    }

    /// Answers the questions that need the role `root` about this member, as no peer would.
    async fn ask_for_root(self: Arc<Self>, id: u64, question: Question) -> Result<Value, String> {
        match (question, id == self.handle.identity().member_id) {
            (Question::Settings, true) => Ok(member::settings(&self.settings, &self.metrics)),
            (Question::Process, true) => Ok(bundle::process(&self.handle, &self.metrics)),
            (question, _) => self.ask(id, question).await,
        }
    }

    async fn ask(self: Arc<Self>, member: u64, question: Question) -> Result<Value, String> {
        let body = json!(question).to_string().into();
        let answer = self.handle.question(member, body, question.patience()).await;
        serde_json::from_slice(&answer.ok_or("this member does not answer")?)
            .map_err(|_| "this member's answer can't be read")?
    }

    fn consensus(&self) -> Value {
        let report = self.handle.report();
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
        let keys = self.handle.revoked_keys().into_iter();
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
}

impl Respondent for BftConsole {
    /// A peer may lie about its user, so it gets only what `/metrics` exposes anyway.
    fn respond(self: Arc<Self>, question: &[u8], respond: Respond) {
        let (now, history) = (self.opened.elapsed(), &self.history);
        let answer = match serde_json::from_slice(question) {
            Ok(Question::Report) => Ok(member::report(
                &self.handle,
                &self.metrics,
                &self.build,
                &self.disk,
                history,
                now,
            )),
            Ok(Question::History { seconds }) => {
                Ok(history.lock().samples(now, Duration::from_secs(seconds)))
            }
            Ok(Question::Events) => Ok(json!(self.events.recent())),
            Ok(Question::Settings | Question::Process | Question::Clients { .. }) => {
                Err("with --consensus bft, open that member's own console")
            }
            Ok(_) | Err(_) => Err(NOT_SERVED),
        };
        respond(json!(answer).to_string().into());
    }
}

impl ConsolePages for BftConsole {
    fn file(&self, name: &str, request: &Parts) -> Response<Bytes> {
        files::serve(name, request)
    }

    fn call(self: Arc<Self>, visitor: ConsoleVisitor, body: Vec<u8>) -> JsonAnswer {
        Box::pin(async move { Ok(self.answer(visitor, &body).await?.to_string().into()) })
    }
}
