//! The interface between etcd's API and the follower of a standby.

use std::{fmt::Debug, path::PathBuf, pin::Pin, sync::Arc, time::Duration};

use quorate_etcd_kv::standby::{StandbyCall, StandbyRefusal, StandbyRequest, StandbyStatus};
use quorate_tls::Tls;
use tonic::{Code, Status};

use crate::{backend::ServerError, front::Front};

/// The future of a [`StandbyLayer`]'s answer.
pub type StandbyAnswer = Pin<Box<dyn Future<Output = Result<StandbyStatus, ServerError>> + Send>>;

/// The follower of a standby, which answers `quorate.Standby`.
pub trait StandbyLayer: Debug + Send + Sync {
    /// Answers a call whose caller has the `root` role.
    fn answer(self: Arc<Self>, call: StandbyCall) -> StandbyAnswer;
}

/// The source that a standby follows.
#[derive(Clone, Debug)]
pub struct StandbyConfig {
    /// The kind of source, with its addresses.
    pub source: SourceConfig,
    /// The certificates towards the source, if any URL is secure.
    pub tls: Option<Arc<Tls>>,
    /// The time between comparisons of hashes.
    pub compare_interval: Duration,
}

/// The addresses of a source.
#[derive(Clone, Debug)]
pub enum SourceConfig {
    /// An etcd cluster, which has the standby as a learner.
    Etcd(LearnerConfig),
    /// A Quorate cluster, whose feed the standby reads as a client.
    Quorate(FeedConfig),
}

/// The way to a source's client port.
#[derive(Clone, Debug)]
pub struct FeedConfig {
    /// Client URLs of some of its members.
    pub urls: Vec<String>,
    /// A file with the line `USER:PASSWORD`.
    pub credentials_file: Option<PathBuf>,
}

/// The addresses of a learner of etcd.
#[derive(Clone, Debug)]
pub struct LearnerConfig {
    /// Peer URLs of some of etcd's members.
    pub source_urls: Vec<String>,
    /// The `HOST:PORT` at which this member listens for etcd's members.
    pub listen_address: String,
    /// Whether it listens with TLS.
    pub listens_securely: bool,
    /// The peer URL under which etcd lists this member.
    pub advertised_url: String,
    /// With this, the standby follows as a client whenever etcd does not list it.
    pub trial: Option<TrialConfig>,
}

/// The way to etcd as a client.
#[derive(Clone, Debug)]
pub struct TrialConfig {
    /// The addresses and the user.
    pub port: FeedConfig,
    /// The certificates, if any URL is secure.
    pub tls: Option<Arc<Tls>>,
}

pub(crate) fn status_of(refusal: StandbyRefusal) -> Status {
    let code = if refusal.is_transient() { Code::Unavailable } else { Code::FailedPrecondition };
    Status::new(code, format!("etcdserver: {refusal}"))
}

/// Serves the call of an operator with the `root` role.
pub async fn call(front: &Front, request: StandbyRequest) -> Result<StandbyStatus, ServerError> {
    let refused = |why: &str| ServerError::Refused(why.to_owned());
    let layer = front.settings.standby.clone();
    let layer = layer.ok_or_else(|| refused("a standby needs --consensus raft"))?;
    let call = request.call.ok_or_else(|| refused("this call of a standby is not known"))?;
    front.confirm_root().await?;
    let is_read = matches!(call, StandbyCall::Status(_) | StandbyCall::Probe(_));
    let status = layer.answer(call).await?;
    let permitted = front.permitted(|access| access.root()).map_err(ServerError::from);
    permitted.map_err(|error| if is_read { error } else { error.after_apply() })?;
    Ok(status)
}
