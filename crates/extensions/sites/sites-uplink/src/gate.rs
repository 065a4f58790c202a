//! The steps around each request of etcd's API: find its keys' location, and get it its level.

use std::time::Duration;

use bytes::Bytes;
use quorate_etcd_api::{
    backend::{Backend, ServerError},
    sites::{Confirmation, WriteRoute},
};
use quorate_etcd_kv::{Command, RequestError, auth::Caller};
use quorate_sites::{
    AdminReply, AdminRequest, Consistency, Forwarded, KeyLocation, LinkState, ReadGate, ReadStep,
    Receipt, SessionToken, SiteChange, SiteRefusal, SiteSpan, SiteView, health::LinkFault, locate,
    parent, shown, site,
};

use crate::{
    POLL, SiteDriver, accepted, refused,
    service::LINK_MESSAGE_BYTES_MAX,
    unavailable,
    wish::{ConsistencyWish, unmet},
};

/// How long a request waits for its last level, and half of it for each one before.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(4);
/// A site that has not heard from its parent for so long does not begin a `global` request.
const SILENCE_MS: u64 = 3_000;

/// The terms on which a request was admitted.
#[derive(Debug)]
pub(crate) struct SiteTicket {
    /// Its keys.
    spans: Vec<SiteSpan>,
    /// Their location at admission, if it must stay the same.
    location: Option<KeyLocation>,
    /// The level that was asked for, of those listed.
    level: Consistency,
    /// The guarantees achieved so far.
    receipt: Receipt,
    /// Whether it changes keys.
    is_write: bool,
}

/// The levels to try, each with whether another follows.
fn levels<'a>(
    wish: Option<&'a ConsistencyWish<'_>>,
) -> impl Iterator<Item = (Consistency, bool)> + use<'a> {
    let levels = wish.map_or(&[Consistency::Site][..], |wish| &wish.levels);
    levels.iter().zip(1..).map(|(level, count)| (*level, count < levels.len()))
}

fn holds_all(link: &LinkState, epochs: &[u64]) -> bool {
    epochs.iter().all(|epoch| link.holdings.iter().any(|held| held.id == *epoch))
}

impl SiteDriver {
    pub(crate) fn confirm<'a>(
        &'a self,
        ticket: SiteTicket,
        wish: Option<ConsistencyWish<'a>>,
    ) -> Confirmation<'a> {
        Box::pin(async move {
            self.check_home(&ticket)?;
            let Some(wish) = &wish else { return Ok(()) };
            let level = self.await_parent(&ticket, wish).await?;
            self.answer(wish, Receipt { level, ..ticket.receipt })
        })
    }

    pub(crate) async fn read(
        &self,
        spans: Vec<SiteSpan>,
        wish: Option<&ConsistencyWish<'_>>,
    ) -> Result<SiteTicket, ServerError> {
        let level = Consistency::Local;
        let receipt = Receipt::current(&KeyLocation::Parent);
        let mut ticket = SiteTicket { spans, location: None, level, receipt, is_write: false };
        // `etcdctl endpoint health` reads this key, and asks only whether the cluster has a quorum.
        let is_health = ticket.spans == [SiteSpan::key(&Bytes::from_static(b"health"))];
        if is_health && wish.is_none() && self.prefix_of(&ticket.spans)?.is_none() {
            return Ok(ticket);
        }
        self.begin()?;
        if levels(wish).all(|(level, _)| matches!(level, Consistency::Global | Consistency::Site)) {
            self.count(&ticket.spans, false)?;
        }
        let no_session = SessionToken::default();
        let mut last_error = ServerError::Timeout;
        let session = wish.map_or(&no_session, |wish| &wish.session);
        for (level, has_fallback) in levels(wish) {
            let has_barrier = wish.is_none();
            let gate =
                ReadGate { spans: &ticket.spans, level, session, has_barrier, position: None };
            let patience = if has_fallback { LEVEL_TIMEOUT / 2 } else { LEVEL_TIMEOUT };
            match self.runtime.timeout(patience, self.pass(gate, has_fallback)).await {
                Ok(Ok((receipt, location))) => {
                    (ticket.level, ticket.receipt, ticket.location) = (level, receipt, location);
                    return Ok(ticket);
                }
                Ok(Err(error)) => last_error = self.explain(&ticket.spans, error),
                Err(_) => {
                    last_error =
                        unavailable(format!("no current copy of the keys within {patience:?}"));
                }
            }
        }
        Err(last_error)
    }

    async fn pass(
        &self,
        mut gate: ReadGate<'_>,
        has_fallback: bool,
    ) -> Result<(Receipt, Option<KeyLocation>), ServerError> {
        loop {
            let step = self.look(|view| gate.next(view, self.runtime.wall_ms()))?;
            match step.map_err(|it| unmet(&it))? {
                ReadStep::Barrier => {
                    self.handle.read_barrier().await?;
                    gate.has_barrier = true;
                }
                ReadStep::AskParent(held) => {
                    if has_fallback {
                        self.check_uplink()?;
                    }
                    // The parent vouches for the keys, but not for the site's users and roles.
                    if !gate.has_barrier {
                        self.handle.read_barrier().await?;
                        gate.has_barrier = true;
                    }
                    let prefix = held.prefix;
                    let feed = held.id;
                    let question = Forwarded {
                        prefix,
                        feed,
                        spans: gate.spans.to_vec(),
                        ..Forwarded::default()
                    };
                    gate.position = Some((feed, self.parent()?.forward(question).await?.position));
                }
                ReadStep::Wait => self.runtime.sleep(POLL).await,
                ReadStep::Serve(receipt, location) => {
                    if gate.level == Consistency::Global && receipt.level == Consistency::Site {
                        self.check_uplink()?;
                    }
                    return Ok((receipt, location));
                }
            }
        }
    }

    pub(crate) async fn write<'a>(
        &'a self,
        caller: Option<&Caller>,
        command: &Command,
        spans: Vec<SiteSpan>,
        wish: Option<ConsistencyWish<'a>>,
    ) -> Result<WriteRoute<'a>, ServerError> {
        self.begin()?;
        self.count(&spans, true)?;
        // Whatever `--max-request-bytes` allows, the backlog must fit the link.
        if self.parent.is_some() && command.record_len() > LINK_MESSAGE_BYTES_MAX / 2 {
            return Err(ServerError::RequestTooLarge);
        }
        let find = || self.look(|view| locate(view, &spans, Some(self.runtime.wall_ms())));
        let mut location = find()?;
        if matches!(location, Err(_) | Ok(KeyLocation::Granted { .. })) {
            // This member may be behind.
            self.handle.read_barrier().await?;
            location = find()?;
        }
        let location =
            location.map_err(|refusal| self.explain(&spans, RequestError::Site(refusal).into()))?;
        let receipt = Receipt::current(&location);
        match &location {
            KeyLocation::Granted { owners, is_one_owner: true, .. } => {
                let (prefix, site) = owners.first().cloned().unwrap_or_default();
                return Err(refused(format!(
                    "{} is owned by site {site}: write there",
                    shown(&prefix)
                )));
            }
            KeyLocation::Granted { .. } => {
                return Err(RequestError::Site(SiteRefusal::CrossesOwners).into());
            }
            KeyLocation::Cache(held) => {
                // This member may not have heard that a permission was taken away.
                self.handle.read_barrier().await?;
                self.handle.reader().access(caller)?.command(command)?;
                let reply = self.forward(command, &spans, held).await?;
                wish.map(|wish| self.answer(&wish, receipt)).transpose()?;
                return Ok(WriteRoute::Forwarded(Box::new(reply)));
            }
            KeyLocation::Site(_) if command.takes_space() => self.check_backlog_share(&spans)?,
            KeyLocation::Parent | KeyLocation::Site(_) => {}
        }
        let mut level = Consistency::Site;
        for (asked, has_fallback) in levels(wish.as_ref()) {
            let needs_parent = asked == Consistency::Global && receipt.level == Consistency::Site;
            level = asked;
            match if needs_parent { self.check_uplink() } else { Ok(()) } {
                Ok(()) => break,
                Err(_) if has_fallback => {}
                Err(error) => return Err(error),
            }
        }
        let ticket = SiteTicket { spans, location: Some(location), level, receipt, is_write: true };
        Ok(WriteRoute::Here(Some(self.confirm(ticket, wish))))
    }

    /// Adds the cause to the refusal of a prefix that waits for an operator.
    fn explain(&self, spans: &[SiteSpan], error: ServerError) -> ServerError {
        let ServerError::Request(RequestError::Site(refusal @ SiteRefusal::Moving)) = error else {
            return error;
        };
        let holdings = self.look(site::link).ok().flatten().unwrap_or_default().holdings;
        let fault = self.observed.lock().failure.as_ref().map(|failure| failure.fault);
        let cause = match holdings
            .iter()
            .find(|it| spans.iter().any(|span| span.overlaps(&it.prefix)))
        {
            Some(held) if held.is_contested => "the parent has written it since its grant lapsed",
            Some(held) if !held.withheld_for.is_empty() => "its newest values may be set aside",
            Some(held) if held.load_from.is_some() && fault == Some(LinkFault::CacheFull) => {
                "it is being loaded, and the site is short of room"
            }
            _ => return error,
        };
        unavailable(format!("{refusal}, since {cause}: see `quorate ctl doctor`"))
    }

    /// Refuses a request in a cluster that is to be a site and is none yet.
    fn begin(&self) -> Result<(), ServerError> {
        if self.parent.is_some() && self.look(site::link)?.is_none() {
            return Err(unavailable(
                "this cluster has not become a site yet: see `quorate ctl site status` at its leader",
            ));
        }
        Ok(())
    }

    /// Counts a request that needs its keys' owner. One that a copy serves says nothing about where
    /// the owner should be.
    fn count(&self, spans: &[SiteSpan], is_write: bool) -> Result<(), ServerError> {
        if let Some(prefix) = self.prefix_of(spans)? {
            let mut counts = self.counts.lock();
            let (reads, writes) = counts.entry(prefix).or_default();
            *if is_write { writes } else { reads } += 1;
        }
        Ok(())
    }

    /// The granted or shared prefix of a request's first key.
    fn prefix_of(&self, spans: &[SiteSpan]) -> Result<Option<Bytes>, ServerError> {
        let Some(SiteSpan { start, .. }) = spans.first() else { return Ok(None) };
        self.look(|view| match site::link(view) {
            Some(link) => {
                link.holdings.into_iter().map(|it| it.prefix).find(|it| start.starts_with(it))
            }
            None => parent::prefix_of(view, start),
        })
    }

    fn check_uplink(&self) -> Result<(), ServerError> {
        let silent_ms = self
            .runtime
            .wall_ms()
            .saturating_sub(self.look(site::link)?.unwrap_or_default().heard_ms);
        if silent_ms <= SILENCE_MS {
            return Ok(());
        }
        Err(unavailable("the site is cut off from its parent, so nothing was done"))
    }

    /// Checks that a site had the keys, within their term, until the request was carried out.
    fn check_home(&self, ticket: &SiteTicket) -> Result<(), ServerError> {
        let Some(then @ (KeyLocation::Site(_) | KeyLocation::Cache(_))) = &ticket.location else {
            return Ok(());
        };
        let is_kept = |view: &dyn SiteView| match (
            locate(view, &ticket.spans, Some(self.runtime.wall_ms())),
            then,
        ) {
            (Ok(now), _) => then.is_kept(&now),
            // A release came behind the request, and hands its write over too.
            (Err(SiteRefusal::Moving), KeyLocation::Site(epochs)) if ticket.is_write => {
                site::link(view).is_some_and(|link| holds_all(&link, epochs))
            }
            (Err(_), _) => false,
        };
        match (self.look(is_kept)?, ticket.is_write) {
            (true, _) => Ok(()),
            (false, false) => Err(RequestError::Site(SiteRefusal::Moving).into()),
            (false, true) => {
                Err(unavailable("the grant ended during the write, which may be stranded"))
            }
        }
    }

    /// For a `global` request for a site's own keys, waits until the parent has all that the site
    /// has now. Gives the level that the request has then.
    async fn await_parent(
        &self,
        ticket: &SiteTicket,
        wish: &ConsistencyWish<'_>,
    ) -> Result<Consistency, ServerError> {
        let (Consistency::Global, Some(KeyLocation::Site(epochs))) =
            (ticket.level, &ticket.location)
        else {
            return Ok(ticket.receipt.level);
        };
        let has_fallback = wish.levels.iter().any(|level| *level != Consistency::Global);
        let seq = self.look(site::link)?.unwrap_or_default().last.seq;
        // The parent acknowledges stranded writes too, but then the grant is gone.
        let delivered = self.wait_for(|view| {
            site::link(view)
                .filter(|link| link.acked.seq >= seq)
                .map(|link| holds_all(&link, epochs))
        });
        let patience = if has_fallback { LEVEL_TIMEOUT / 2 } else { LEVEL_TIMEOUT };
        match self.runtime.timeout(patience, delivered).await.ok().transpose()? {
            Some(true) => Ok(Consistency::Global),
            None if has_fallback => Ok(Consistency::Site),
            Some(false) => Err(unavailable("the grant ended, and the last writes may be stranded")),
            None if ticket.is_write => Err(unavailable(
                "the site has the write, and the parent has not confirmed it in time",
            )),
            None => Err(unavailable("the parent has not confirmed the site's writes in time")),
        }
    }

    fn answer(&self, wish: &ConsistencyWish<'_>, receipt: Receipt) -> Result<(), ServerError> {
        let mut session = wish.session.clone();
        self.look(|view| session.observe(view))?;
        wish.answer(receipt, &session);
        Ok(())
    }

    /// Serves an operator's request. The caller has checked the role `root` for a question.
    pub async fn administer(
        &self,
        caller: Option<Caller>,
        request: AdminRequest,
    ) -> Result<AdminReply, ServerError> {
        let mut reply = AdminReply { now_ms: self.runtime.wall_ms(), ..AdminReply::default() };
        if let Some(command) = request.command {
            let change = command.change.filter(SiteChange::is_order);
            let mut change = change.ok_or_else(|| refused("not an operator's order"))?;
            if let SiteChange::Add(enrolment) = &mut change {
                enrolment.nonce = self.runtime.random();
            }
            if self.parent.is_some() {
                return Err(refused("this cluster is a site: give the order to its parent"));
            }
            reply.outcome =
                Some(accepted(self.commit(Some(caller.unwrap_or_default()), change).await?)?);
            return Ok(reply);
        }
        self.handle.read_barrier().await?;
        reply.listed = Some(match request.listing {
            None => return self.status(),
            Some(listing) if listing.site.is_empty() => {
                self.look(|view| site::backlog(view, &listing))?
            }
            Some(listing) => {
                self.look(|view| parent::stranded_writes(view, &listing))?.map_err(refused)?
            }
        });
        Ok(reply)
    }
}
