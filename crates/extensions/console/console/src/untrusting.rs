//! The console of a member whose peers may lie, as with `--consensus bft`.
//!
//! It serves the same files. It supports the calls for the cluster overview, the members' history,
//! their events, the support bundle, this member's settings and the state of consensus, and refuses
//! the others by name. Another member's report is shown unverified.

use std::{
    fmt::Debug,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{Response, request::Parts};
use parking_lot::Mutex;
use quorate_duties::DiskRoom;
use quorate_etcd_api::{
    ConsolePages, ConsoleVisitor, JsonAnswer, backend::Backend, errors::EtcdError, metrics::Metrics,
};
use quorate_etcd_server::{Respond, Respondent, ServerConfig};
use serde::Deserialize;
use serde_json::{Value, json};
use tonic::Status;

use crate::{
    ConsensusCall, EventLog, SettingInForce,
    bundle::{self, ClusterParts},
    calls, cluster, files,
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
    Values(crate::values::ValuesCall),
    Consensus(ConsensusCall),
}

/// What such a member's mode of consensus provides.
pub trait UntrustingMember: Debug + Send + Sync + 'static {
    /// The backend of its client API.
    type Handle: Backend + Debug;

    /// That backend.
    fn handle(&self) -> &Self::Handle;

    /// Lets `respondent` answer the other members' questions.
    fn set_respondent(&self, respondent: Weak<dyn Respondent>);

    /// Asks the respondent of a member, which may be this one. `None`: no answer came in time.
    fn question(
        &self,
        member: u64,
        question: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Option<Bytes>> + Send;

    /// The number of members that may lie.
    fn faults_tolerated(&self) -> usize;

    /// The Consensus page.
    fn consensus(&self) -> Value;

    /// Stores a revocation that the root has signed.
    fn revoke_key(&self, pem: &str) -> impl Future<Output = Result<(), Status>> + Send;
}

/// The console of one such member.
#[derive(Debug)]
pub struct UntrustingConsole<M: UntrustingMember> {
    mode: M,
    handle: M::Handle,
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

impl<M: UntrustingMember> UntrustingConsole<M> {
    /// Opens the console of a running member. From now on it answers the other members' consoles.
    pub fn open(
        mode: M,
        metrics: &Arc<Metrics>,
        config: &ServerConfig,
        settings: &[SettingInForce],
    ) -> Arc<Self> {
        let console = Arc::new(Self {
            handle: mode.handle().clone(),
            mode,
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
        console.mode.set_respondent(Arc::<Self>::downgrade(&console));
        console
    }

    /// Records the history. Call it every [`quorate_etcd_server::TICK`].
    pub fn tick(&self) {
        let now = self.opened.elapsed();
        let status = self.handle.status();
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
        let user = visitor.user.as_deref();
        let console = Arc::clone(&self);
        match call {
            Call::Cluster => {
                let cluster = self.cluster().await?;
                let rights = calls::rights(&self.handle, &visitor);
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
                    let metrics = &console.metrics;
                    let watches = console.handle.watches();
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
            Call::Values(call) => call.answer(&self.handle, &self.turns, user).await,
            Call::CheckYaml(text) => {
                let check =
                    async { tokio::task::spawn_blocking(move || calls::yaml_problem(&text)).await };
                let problem = self.turns.yaml_checks.turn(user, check).await?;
                let problem =
                    problem.map_err(|_| Status::internal("the YAML check did not finish"))?;
                Ok(json!({ "problem": problem }))
            }
            Call::Consensus(ConsensusCall::Status) => Ok(self.mode.consensus()),
            Call::Consensus(call) if call.needs_root() && !visitor.is_root => {
                Err(EtcdError::PermissionDenied.into())
            }
            Call::Consensus(ConsensusCall::RevokeKey(pem)) => {
                let outcome = self.mode.revoke_key(&pem).await;
                let outcome = outcome.map(|()| self.mode.consensus());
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
        let quorum = quorum.saturating_sub(self.mode.faults_tolerated());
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
        let cluster = self.cluster().await?;
        let timeline = Arc::clone(&self).timeline().await?;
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
        let answer = self.mode.question(member, body, question.patience()).await;
        serde_json::from_slice(&answer.ok_or("this member does not answer")?)
            .map_err(|_| "this member's answer can't be read")?
    }
}

impl<M: UntrustingMember> Respondent for UntrustingConsole<M> {
    /// A peer may lie about its user, so it gets only what `/metrics` exposes anyway.
    fn respond(self: Arc<Self>, question: &[u8], respond: Respond) {
        let now = self.opened.elapsed();
        let history = &self.history;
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

impl<M: UntrustingMember> ConsolePages for UntrustingConsole<M> {
    fn file(&self, name: &str, request: &Parts) -> Response<Bytes> {
        files::serve(name, request)
    }

    fn call(self: Arc<Self>, visitor: ConsoleVisitor, body: Vec<u8>) -> JsonAnswer {
        Box::pin(async move { Ok(self.answer(visitor, &body).await?.to_string().into()) })
    }
}
