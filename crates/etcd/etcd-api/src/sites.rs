//! The interface between etcd's API and the layer of sites: which cluster owns a request's keys,
//! and at which level it is served. The protocol is in `quorate-sites`, and its driver implements
//! [`SiteLayer`].

use std::{fmt, pin::Pin, sync::Arc};

use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use quorate_etcd_kv::{
    Command, ReadError, Reply,
    auth::{Access, Caller},
};
use quorate_sites::{
    AdminReply, AdminRequest, Consistency, ConsistencyError, KeyHome, LEVEL_HEADER, Receipt,
    SESSION_HEADER, STALENESS_HEADER, SessionToken, SiteSpan,
};
use quorate_tls::Tls;
use tonic::{Code, Status};

use crate::{backend::ServerError, front::Front, grpc::method::Method};

/// The future that a method of [`SiteLayer`] returns.
pub type LayerFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, ServerError>> + Send + 'a>>;

/// The layer of sites in one member. Callers' permissions are checked before it is asked.
pub trait SiteLayer: fmt::Debug + Send + Sync {
    /// Whether this cluster is a parent or a site. Cheap: asked for every request.
    fn is_active(&self) -> bool;

    /// Waits until the newest state may serve a read. Without a `wish`, the read has already passed
    /// etcd's read barrier, and is linearizable.
    fn admit_read<'a>(
        &'a self,
        spans: Vec<SiteSpan>,
        wish: Option<&'a ConsistencyWish>,
    ) -> LayerFuture<'a, SiteTicket>;

    /// Admits a write to be proposed here, or forwards it to the parent. Forwarding bypasses this
    /// cluster's log, so the layer then checks `caller` again, in a current state.
    fn admit_write<'a>(
        &'a self,
        caller: Option<&'a Caller>,
        command: &'a Command,
        spans: Vec<SiteSpan>,
        wish: Option<&'a ConsistencyWish>,
    ) -> LayerFuture<'a, WriteRoute>;

    /// Checks that a request that was executed here may be answered.
    fn confirm<'a>(
        &'a self,
        ticket: SiteTicket,
        wish: Option<&'a ConsistencyWish>,
    ) -> LayerFuture<'a, ()>;

    /// Serves an operator's request.
    fn admin(&self, caller: Option<Caller>, request: AdminRequest) -> LayerFuture<'_, AdminReply>;
}

/// The settings with which a site reaches its parent.
#[derive(Clone, Debug)]
pub struct UplinkConfig {
    /// The site's name.
    pub name: String,
    /// Client URLs of the parent's members, `http://host:port` or `https://host:port`.
    pub urls: Vec<String>,
    /// For `https`.
    pub tls: Option<Arc<Tls>>,
}

/// The cluster that executes a write.
#[derive(Debug)]
pub enum WriteRoute {
    /// In this cluster's log.
    Here(SiteTicket),
    /// The parent has executed it, and the cache shows it.
    Forwarded(Box<Reply>),
}

/// The terms on which a request was admitted.
#[derive(Debug)]
pub struct SiteTicket {
    /// Its keys.
    pub spans: Vec<SiteSpan>,
    /// Their home at admission, if it must stay the same.
    pub home: Option<KeyHome>,
    /// The level that was asked for, of those listed.
    pub level: Consistency,
    /// The guarantees achieved so far.
    pub receipt: Receipt,
    /// Whether it changes keys.
    pub is_write: bool,
}

/// The consistency levels that a request's metadata asks for, and the metadata of its reply.
#[derive(Debug)]
pub struct ConsistencyWish {
    /// In the order in which they are tried; at least one.
    pub levels: Vec<Consistency>,
    /// The token of what the session has seen.
    pub session: SessionToken,
    reply: Mutex<HeaderMap>,
}

impl ConsistencyWish {
    /// Reads the metadata of a call.
    pub(crate) fn of(metadata: &HeaderMap, method: Method) -> Result<Option<Self>, Status> {
        let Some(levels) = metadata.get(LEVEL_HEADER) else { return Ok(None) };
        if !matches!(method, Method::Range | Method::Put | Method::DeleteRange | Method::Txn) {
            return Err(Status::invalid_argument(
                "etcdserver: only Range, Put, DeleteRange and Txn have consistency levels",
            ));
        }
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let wrong = |error| Status::from(ServerError::from(error));
        let levels = Consistency::list(&text(levels)).map_err(wrong)?;
        let session = metadata.get(SESSION_HEADER).map(text).unwrap_or_default();
        Ok(Some(Self { levels, session: session.parse().map_err(wrong)?, reply: Mutex::default() }))
    }

    /// Sets the reply's metadata.
    pub fn answer(&self, receipt: Receipt, session: &SessionToken) {
        let staleness = receipt.staleness_ms.map_or("unknown".to_owned(), |ms| ms.to_string());
        let mut reply = self.reply.lock();
        for (name, value) in [
            (LEVEL_HEADER, receipt.level.to_string()),
            (STALENESS_HEADER, staleness),
            (SESSION_HEADER, session.to_string()),
        ] {
            if let Ok(value) = HeaderValue::try_from(value) {
                reply.insert(name, value);
            }
        }
    }

    pub(crate) fn take_reply(&self) -> HeaderMap {
        std::mem::take(&mut self.reply.lock())
    }
}

impl From<ConsistencyError> for ServerError {
    fn from(error: ConsistencyError) -> Self {
        let code = match error {
            ConsistencyError::Refused(refusal) => return Self::Request(refusal.into()),
            ConsistencyError::OwnedBySite { .. } => Code::FailedPrecondition,
            ConsistencyError::TooStale(_) => Code::Unavailable,
            ConsistencyError::Malformed(_) => Code::InvalidArgument,
        };
        Self::Sites(code, error.to_string())
    }
}

const NO_LAYER: ServerError = ServerError::Unimplemented("this server has no sites");

impl Front {
    /// The layer, if it concerns this call.
    pub(crate) fn site_layer(&self) -> Result<Option<&Arc<dyn SiteLayer>>, ServerError> {
        match &self.settings.sites {
            None if self.wish.is_some() => Err(NO_LAYER),
            layer => Ok(layer.as_ref().filter(|it| self.wish.is_some() || it.is_active())),
        }
    }

    /// Waits until the newest reader may answer a read of keys: as [`Front::settle`] does, unless
    /// the call asks for a level or sites are involved.
    pub(crate) async fn settle_keys(
        &self,
        serializable: bool,
        spans: impl FnOnce() -> Vec<SiteSpan>,
        wanted: impl Fn(Access<'_>) -> Result<(), ReadError>,
    ) -> Result<Option<Box<SiteTicket>>, ServerError> {
        if self.wish.is_none() {
            self.settle(serializable).await?;
        }
        // A standby's state is behind its source's by an unknown time. Only a settled member knows
        // whether it is one.
        if let Some(refusal) = self.backend.standby_refusal()
            && !self.is_for_probe
            && (!serializable || refusal == quorate_etcd_kv::standby::StandbyRefusal::Loading)
        {
            return Err(ServerError::Request(refusal.into()));
        }
        if self.wish.is_none() && (serializable || self.is_for_probe) {
            return Ok(None);
        }
        let Some(layer) = self.site_layer()? else { return Ok(None) };
        self.permitted(wanted)?;
        Ok(Some(Box::new(layer.admit_read(spans(), self.wish.as_deref()).await?)))
    }

    /// Checks that a request that was executed may be answered.
    pub(crate) async fn confirm(&self, ticket: Option<Box<SiteTicket>>) -> Result<(), ServerError> {
        match ticket.zip(self.settings.sites.as_ref()) {
            Some((ticket, layer)) => layer.confirm(*ticket, self.wish.as_deref()).await,
            None => Ok(()),
        }
    }
}

/// Serves the request of an operator with the `root` role.
pub(crate) async fn admin(front: &Front, request: AdminRequest) -> Result<AdminReply, ServerError> {
    match request.command.as_ref().and_then(|command| command.change.as_ref()) {
        Some(change) => front.audit(format_args!("site {change:?}")),
        None => front.confirm_root().await?,
    }
    front.settings.sites.as_ref().ok_or(NO_LAYER)?.admin(front.caller.clone(), request).await
}
