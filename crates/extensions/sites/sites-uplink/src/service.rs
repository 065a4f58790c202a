//! What a parent answers its sites, and how it knows which one calls.

use std::{sync::Arc, time::Duration};

use quorate_calls::{Witness, rules};
use quorate_etcd_api::backend::{Backend, ServerError};
use quorate_rpc::{
    CallFuture, ClientInfo, Service, ServiceLimits, ServiceSpec,
    grpc::{CallReply, GrpcCall, MethodSpec},
};
use quorate_sites::{
    Forwarded, LINK_BATCH_BYTES, LINK_PATH, LinkCall, LinkReply, LinkRequest, SITE_PREFIXES_MAX,
    SiteChange, SiteOutcome, SyncReply, SyncRequest, check_site_name,
    health::LinkFault,
    parent, report,
    room::{self, QuotaUse, bytes_at_parent},
};
use tonic::Status;

use crate::SiteDriver;

/// The largest request of a site. Half of it is room for one value, the rest for the batches.
pub(crate) const LINK_MESSAGE_BYTES_MAX: usize = 16 << 20;

/// How long a site's call waits for news. An idle cache is at most twice that old.
const NEWS_WAIT: Duration = Duration::from_millis(400);

/// The method by which a site calls its parent.
pub const LINK_METHOD: MethodSpec =
    MethodSpec::unary(LINK_PATH, rules!(ByRequest Never Believes NotProxied Refuses Local Exempt))
        .blocking();

impl Service for SiteDriver {
    fn spec(&self) -> ServiceSpec {
        ServiceSpec {
            methods: vec![LINK_METHOD],
            http_prefixes: Vec::new(),
            limits: ServiceLimits {
                message_bytes_max: LINK_MESSAGE_BYTES_MAX,
                ..Default::default()
            },
        }
    }

    fn call(self: Arc<Self>, mut call: GrpcCall) -> CallFuture {
        Box::pin(async move {
            self.handle.ready().await?;
            let request = call.message().await?;
            Ok(CallReply::message(&self.answer_site(&call.connection().info, request).await?))
        })
    }
}

impl SiteDriver {
    /// Answers one call of a site.
    pub async fn answer_site(
        &self,
        client: &ClientInfo,
        request: LinkRequest,
    ) -> Result<LinkReply, Status> {
        let LinkRequest { site, call } = request;
        check_site_name(&site).map_err(Status::invalid_argument)?;
        let call = call.ok_or_else(|| Status::invalid_argument("an empty call"))?;
        if LINK_METHOD.rules.witness == Witness::Refuses && self.handle.is_witness() {
            return Err(ServerError::Witness.into());
        }
        self.handle.read_barrier().await?;
        if !self.authenticate(client, &site)? {
            // A site that was removed must hear of it, so that it gives up what it holds.
            let refusal = format!("the parent has no site {site}: add it with `ctl site add`");
            if client.common_name.as_deref() == Some(&site) || !self.handle.has_auth() {
                self.observed.lock().note_call(
                    self.runtime.now(),
                    &site,
                    Some((LinkFault::Refused, refusal.clone())),
                );
            }
            let outcome = Some(SiteOutcome { refusal: refusal.clone(), ..Default::default() });
            return Ok(LinkReply {
                sync: Some(SyncReply { refusal, ..Default::default() }),
                outcome,
            });
        }
        let mut reply = LinkReply::default();
        match call {
            LinkCall::Sync(request) => {
                reply.sync = Some(self.sync(SyncRequest { site: site.clone(), ..request }).await?);
            }
            LinkCall::Forward(request) => {
                let request = Forwarded { site: site.clone(), ..request };
                reply.outcome = Some(match self.look(|view| parent::position(view, &request))? {
                    Err(refusal) => SiteOutcome { refusal, ..SiteOutcome::default() },
                    Ok(found) if found.is_overtaken || request.writes.is_empty() => found,
                    Ok(_) => self.take_forwarded(request).await?,
                });
            }
            LinkCall::Report(mut report) => {
                report.counts.truncate(SITE_PREFIXES_MAX);
                report.counts.iter_mut().for_each(|count| count.site.clone_from(&site));
                self.commit(None, SiteChange::Count(report)).await?;
            }
        }
        // The name may have been added anew, with another demand, while the call waited.
        self.authenticate(client, &site)?;
        Ok(reply)
    }

    /// Whether there is such a site; an error if the client is not it.
    fn authenticate(&self, client: &ClientInfo, name: &str) -> Result<bool, Status> {
        let Some(site) = self.look(|view| parent::site(view, name))? else { return Ok(false) };
        if client.common_name.as_deref() == Some(name) {
            return Ok(true);
        }
        let why = match (site.is_insecure, self.handle.has_auth()) {
            (true, false) => return Ok(true),
            (true, true) => " while the parent has authentication on",
            (false, _) => "",
        };
        let text =
            format!("site {name} needs a client certificate with the common name {name}{why}");
        self.observed.lock().note_call(
            self.runtime.now(),
            name,
            Some((LinkFault::Certificate, text.clone())),
        );
        Err(Status::permission_denied(text))
    }

    async fn sync(&self, mut request: SyncRequest) -> Result<SyncReply, ServerError> {
        let deadline = self.runtime.now() + NEWS_WAIT;
        let mut version = self.version.subscribe();
        if let Some(reply) = self.look(|view| parent::answer_if_rolled_back(view, &request))? {
            tracing::warn!(site = request.site, "a site has seen a newer state of this cluster");
            return Ok(reply);
        }
        self.look(|view| report::admit(view, &mut request, self.runtime.wall_ms()))?;
        let (quota, incoming) =
            self.reserve(bytes_at_parent(request.batches.iter().flat_map(|it| &it.writes)));
        let QuotaUse { used_bytes, quota_bytes, .. } = quota;
        let is_held_back = self.look(|view| room::admit_batches(view, &mut request, quota))?;
        // A backlog that is held back takes no room from the other sites.
        let incoming = (!request.batches.is_empty()).then_some(incoming);
        if request.changes_parent() {
            self.commit(None, SiteChange::Sync(request.clone())).await?;
        }
        drop(incoming);
        loop {
            let now_ms = self.runtime.wall_ms();
            let reply =
                self.look(|view| parent::answer(view, &request, now_ms, LINK_BATCH_BYTES))?;
            if request.changes_parent()
                || is_held_back
                || reply.has_news(&request)
                || self
                    .runtime
                    .timeout(deadline.since(self.runtime.now()), version.changed())
                    .await
                    .is_err()
            {
                let refusal = if reply.refusal.is_empty() {
                    let used = || format!("{used_bytes} of {quota_bytes} bytes are used");
                    is_held_back.then(|| (LinkFault::HeldBack, used()))
                } else {
                    Some((LinkFault::Refused, reply.refusal.clone()))
                };
                self.observed.lock().note_call(self.runtime.now(), &request.site, refusal);
                return Ok(reply);
            }
        }
    }
}
