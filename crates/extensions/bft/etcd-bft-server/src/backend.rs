//! etcd's calls on a Byzantine-safe member. Unsupported calls are refused by name.
//!
//! A linearizable read, a renewal and a write are all requests in a block, since a member's claim
//! to lead is not trusted. A membership change is only *approved* by the member that receives it,
//! since one member could lie about its client.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use quorate_bft::{self as bft, MEMBERS_MIN, REQUEST_BYTES_MAX, protocol::liars_tolerated};
use quorate_etcd_api::{
    backend::{
        Admitted, Backend, Identity, LeaseTimeToLive, MembersChange, MembersError, ServerError,
        SnapshotStream, Status,
    },
    layers::{BackendLayers, LeaseClock},
    open_views::OpenViews,
    sites::LayerFuture,
    watches::Watches,
};
use quorate_etcd_disk::backup::Export;
use quorate_etcd_kv::{
    AutoCompaction, Command, FEATURE_LEVEL_FIRST, HashKv, Reader, Reply, Setting, SettingChange,
    SettingRequest, auth::Caller,
};
use quorate_etcd_proto::{
    etcdserverpb::{AlarmMember, Member},
    inspect::{MemberBuild, RaftResponse},
};
use quorate_rpc::metrics::MetricsPage;
use quorate_sorted::SharedSort;
use tokio::{sync::oneshot, time::timeout};

use crate::{
    bootstrap::claims_on,
    members::{FEATURE_LEVEL, Listing, finalized, id_from, is_finalized},
    request::{HEAD_BYTES, PUT_KEY_BYTES_MAX, Request, longest_put_key},
    settings,
    shared::{Approval, BftHandle, Shared, Submission},
    state::{
        BLOCK_OPERATIONS_MAX, Outcome, announcements, merge_alarms, needs_no_signature,
        remaining_seconds, unsigned,
    },
};

/// How often a member that has approved a change checks whether it has taken effect.
const APPROVAL_POLL: Duration = Duration::from_millis(20);

impl BackendLayers for BftHandle {
    fn lease_clock(&self) -> Option<&dyn LeaseClock> {
        Some(self)
    }

    fn protected_retention(&self) -> Option<AutoCompaction> {
        let config = &self.0.config;
        config.protects_retention.then(|| config.compaction_in_force(self.0.own_settings()))
    }

    fn feature_level(&self) -> Option<u8> {
        Some(if self.is_finalized() { FEATURE_LEVEL } else { FEATURE_LEVEL_FIRST })
    }

    fn member_setting<'a>(
        &'a self,
        caller: Option<&'a Caller>,
        request: &'a SettingRequest,
    ) -> Option<LayerFuture<'a, Setting>> {
        Some(Box::pin(self.own_setting(caller, request)))
    }
}

impl LeaseClock for BftHandle {
    fn stored_time_to_live(&self, id: i64) -> Result<Option<LeaseTimeToLive>, ServerError> {
        let clock_ms = self.0.published.lock().lease_clock_ms;
        let left = remaining_seconds(&**self.reader().view(), id, clock_ms).map_err(internal)?;
        Ok(left.map(|(remaining_ttl, granted_ttl)| LeaseTimeToLive { remaining_ttl, granted_ttl }))
    }
}

impl BftHandle {
    /// Reads a setting, after the request's change. From the feature level on, that is this
    /// member's vote for the value. Below it, the value counts at this member alone.
    pub(crate) async fn own_setting(
        &self,
        caller: Option<&Caller>,
        request: &SettingRequest,
    ) -> Result<Setting, ServerError> {
        let SettingRequest { name, replace } = request;
        let Setting { version, value } = replace.clone().unwrap_or_default();
        let change = SettingChange { name: name.clone(), version, value };
        settings::check(&change)?;
        if replace.is_some() {
            self.read_barrier().await?;
            self.reader().access(caller)?.root()?;
            if self.requires_signatures() {
                return Err(settings::unsigned());
            }
            self.refuse_member(caller, "a setting")?;
            if self.is_finalized() {
                let version = self.0.settings.lock().agreed_version(name);
                let vote = Request::Setting(SettingChange { version, ..change });
                self.order(vote, async { Ok(None) }).await?;
            } else {
                let (answerer, answer) = oneshot::channel();
                self.0.tell(|inbox| inbox.settings.push((change, answerer)));
                answer.await.unwrap_or(Err(ServerError::Timeout))?;
            }
        }
        Ok(self.0.settings.lock().get(name))
    }
}

impl Backend for BftHandle {
    fn identity(&self) -> Identity {
        Identity { cluster_id: self.0.origin.cluster_id(), member_id: self.0.origin.member_id() }
    }

    fn reader(&self) -> Reader {
        Reader::clone(&self.0.reader.load())
    }

    fn raft_term(&self) -> u64 {
        self.0.term.load(Relaxed)
    }

    async fn ready(&self) -> Result<(), ServerError> {
        if *self.0.is_ready.borrow() {
            return Ok(());
        }
        let mut is_ready = self.0.is_ready.subscribe();
        let wait = async { is_ready.wait_for(|is_ready| *is_ready).await.is_ok() };
        let _ = Box::pin(timeout(self.0.config.cluster_ready_wait, wait)).await;
        self.catching_up().map_or(Ok(()), |why| Err(ServerError::CatchingUp(why)))
    }

    fn catching_up(&self) -> Option<String> {
        if *self.0.is_ready.borrow() {
            return None;
        }
        let me = self.0.origin.member_id();
        let published = self.0.published.lock();
        let why = if published.receives_snapshot {
            "it receives a snapshot"
        } else if published.members.iter().all(|member| member.id != me) {
            "it waits to be added by `quorate ctl member add`"
        } else {
            "no quorum has committed a request of this member since its start"
        };
        Some(why.to_owned())
    }

    fn receives_snapshot(&self) -> bool {
        self.0.published.lock().receives_snapshot
    }

    async fn propose(
        &self,
        command: &Command,
        admit: impl Future<Output = Result<Admitted, ServerError>> + Send,
    ) -> Result<Reply, ServerError> {
        if self.0.outcomes.are_required.load(Relaxed) && !needs_no_signature(command) {
            return Err(unsigned());
        }
        if HEAD_BYTES + 1 + command.record_len() > REQUEST_BYTES_MAX {
            return Err(ServerError::RequestTooLarge);
        }
        if longest_put_key(command) > Some(PUT_KEY_BYTES_MAX) {
            return Err(ServerError::Refused(format!(
                "with --consensus bft, a key has at most {PUT_KEY_BYTES_MAX} bytes"
            )));
        }
        let grows = crate::request::Traits::of(command).is_some_and(|traits| traits.grows);
        if grows && !self.0.admits_growth(|| command.record_len()) {
            return Err(quorate_etcd_kv::RequestError::NoSpace.into());
        }
        let request = Request::Command(command.encode());
        if request.operations() > BLOCK_OPERATIONS_MAX {
            return Err(ServerError::Refused(format!(
                "with --consensus bft, a transaction has at most {BLOCK_OPERATIONS_MAX} comparisons \
                 and operations, and a change of users at most {} bytes",
                4 * BLOCK_OPERATIONS_MAX
            )));
        }
        match self.order(request, async { admit.await.map(Some) }).await? {
            Outcome::Reply(reply) => Ok(reply),
            Outcome::Done | Outcome::Renewed(_) | Outcome::Deferred => Err(mismatch()),
        }
    }

    async fn read_barrier(&self) -> Result<(), ServerError> {
        self.order(Request::Barrier, async { Ok(None) }).await.map(drop)
    }

    fn status(&self) -> Status {
        let has_leader = self.leaderless_for().is_none();
        let published = self.0.published.lock();
        Status {
            leader: has_leader.then_some(published.report.leader),
            raft_term: self.raft_term(),
            commit_index: published.report.height,
            applied_index: published.report.height,
            db_size_bytes: published.live_bytes,
            quota_bytes: published.quota_bytes,
            view_bytes: published.file_bytes,
            file_bytes: published.file_bytes.max(published.live_bytes),
            ..Status::default()
        }
    }

    async fn raft(&self) -> Result<RaftResponse, ServerError> {
        Err(ServerError::Unimplemented("--consensus bft has no Raft state to inspect"))
    }

    async fn move_leader(&self, _: u64) -> Result<(), ServerError> {
        Err(ServerError::Unimplemented("move-leader is not served with --consensus bft"))
    }

    /// An idle leader commits empty blocks, so a view timeout without one means that there is none.
    fn leaderless_for(&self) -> Option<Duration> {
        match self.0.published.lock().committed_at {
            Some(at) => at.elapsed().checked_sub(Shared::view_timeout(&self.0.config)),
            None => Some(self.0.started.elapsed()),
        }
    }

    fn members(&self) -> Vec<Member> {
        described(&self.listed(), &self.reader())
    }

    async fn change_members_for(
        &self,
        caller: Option<&Caller>,
        change: MembersChange,
    ) -> Result<u64, ServerError> {
        self.read_barrier().await?;
        self.reader().access(caller)?.root()?;
        self.check_unsigned_approval(caller)?;
        let before = self.listed();
        let (id, next) = self.next_members(&before, change).await?;
        self.approve_unsigned(caller, before, next).await.map(|()| id)
    }

    async fn leases_renew(&self, ids: Vec<i64>) -> Result<Vec<Option<i64>>, ServerError> {
        let mut all = Vec::with_capacity(ids.len());
        for part in ids.chunks(BLOCK_OPERATIONS_MAX) {
            match self.order(Request::Renew(part.to_vec()), async { Ok(None) }).await? {
                Outcome::Renewed(ttls) => all.extend(ttls),
                Outcome::Done | Outcome::Reply(_) | Outcome::Deferred => return Err(mismatch()),
            }
        }
        Ok(all)
    }

    async fn lease_time_to_live(&self, id: i64) -> Result<Option<LeaseTimeToLive>, ServerError> {
        self.read_barrier().await?;
        self.stored_time_to_live(id)
    }

    fn layers(&self) -> Option<&dyn BackendLayers> {
        Some(self)
    }

    fn lease_count(&self) -> usize {
        self.0.metrics.leases.get().try_into().unwrap_or(0)
    }

    fn alarms(&self) -> Result<Vec<AlarmMember>, ServerError> {
        let mut alarms = self.reader().alarms()?;
        merge_alarms(&mut alarms, &self.0.published.lock().disk_alarms);
        Ok(alarms)
    }

    fn key_count(&self) -> Option<i64> {
        Some(self.0.published.lock().keys)
    }

    async fn defragment(&self) -> Result<(), ServerError> {
        Err(ServerError::Unimplemented(
            "defrag is not served with --consensus bft: the files are compacted after checkpoints",
        ))
    }

    fn watches(&self) -> &Arc<Watches> {
        &self.0.watches
    }

    fn views(&self) -> &Arc<OpenViews> {
        &self.0.views
    }

    fn compaction_hash(&self, _: i64) -> Option<HashKv> {
        None
    }

    /// Each block purges one step, and a barrier forces a block.
    async fn purged(&self, _: i64) -> Result<(), ServerError> {
        while self.0.published.lock().is_purging {
            self.read_barrier().await?;
        }
        Ok(())
    }

    async fn builds(&self) -> Vec<MemberBuild> {
        self.builds_of(&self.listed()).await
    }

    async fn raise_level(&self, caller: Option<&Caller>, level: u32) -> Result<(), ServerError> {
        self.finalize(caller, level).await
    }

    fn snapshot(&self) -> Result<SnapshotStream, ServerError> {
        let mut export = Export::new(self.reader(), self.provenance().map_err(internal)?);
        let next =
            move || Some(export.next()?.map_err(internal).map(|it| (it, export.size_bytes())));
        Ok(SnapshotStream { chunks: Box::new(std::iter::from_fn(next)) })
    }

    async fn examine_peer(&self, member: u64, question: &'static [u8]) -> Option<bytes::Bytes> {
        self.question(member, question.into(), Duration::from_secs(2)).await
    }

    fn write_metrics(&self, page: &mut MetricsPage) {
        let report = self.report();
        page.gauge("quorate_bft_epoch", "Membership changes so far.", report.epoch);
        page.gauge(
            "quorate_bft_view",
            "The view number, which rises when the leader is replaced.",
            report.view,
        );
        page.gauge("quorate_bft_height", "The last applied block.", report.height);
        let help = "The last certified checkpoint that is stored here.";
        page.gauge("quorate_bft_certified_height", help, report.certified_height);
        let help = "The number of faulty members that the cluster tolerates.";
        page.gauge("quorate_bft_faults_tolerated", help, report.faults_tolerated);
        let name = "quorate_bft_refusals_total";
        page.family(name, "Refused messages and requests, by kind and peer.", "counter");
        for ((peer, kind), count) in report.refusals {
            page.sample(name, &format!("kind=\"{kind}\",peer=\"{peer:x}\""), count);
        }
    }
}

impl BftHandle {
    /// Submits `request` for ordering, and resolves when this member has applied it.
    pub(crate) async fn order(
        &self,
        request: Request,
        admit: impl Future<Output = Result<Option<Admitted>, ServerError>>,
    ) -> Result<Outcome, ServerError> {
        let ordered = async {
            let admitted = admit.await?;
            let (answerer, answer) = oneshot::channel();
            self.0.tell(|inbox| inbox.submissions.push(Submission { request, answerer, admitted }));
            answer.await.ok().transpose()
        };
        let answer = timeout(self.0.config.request_timeout(), ordered).await.unwrap_or(Ok(None))?;
        answer
            .ok_or(ServerError::Timeout)
            .inspect_err(|_| self.0.metrics.proposals_failed.increment())
    }

    /// The members, by id.
    pub(crate) fn listed(&self) -> Vec<bft::Member> {
        let mut members = self.0.published.lock().members.clone();
        members.shared_sort_by_key(|member| member.id);
        members
    }

    /// Refuses the callers that a lying member could be. Once signatures are required, that is any.
    pub(crate) fn check_unsigned_approval(
        &self,
        caller: Option<&Caller>,
    ) -> Result<(), ServerError> {
        if self.0.outcomes.are_required.load(Relaxed) {
            return Err(unsigned());
        }
        self.refuse_member(caller, "the members")
    }

    /// Refuses a member's own certificate for a change of `what`.
    fn refuse_member(&self, caller: Option<&Caller>, what: &str) -> Result<(), ServerError> {
        let is_caller =
            |it: &bft::Member| caller == Some(&Caller::certified(&Listing::of(it).name));
        if self.reader().auth().is_enabled() && self.listed().iter().any(is_caller) {
            return Err(ServerError::Refused(format!(
                "with --consensus bft, a member's own certificate cannot change {what}: use an \
                 operator's"
            )));
        }
        Ok(())
    }

    /// Approves `next` in place of `before`, and tells whether that has completed the change.
    pub(crate) async fn approve_unsigned(
        &self,
        caller: Option<&Caller>,
        before: Vec<bft::Member>,
        next: Vec<bft::Member>,
    ) -> Result<(), ServerError> {
        self.reader().access(caller)?.root()?;
        self.approve(Approval { before, next: next.clone(), deadline_ms: None }).await?;
        // The approval executes no later than the first barrier. If it ends the epoch, the second
        // is in the next one, which a removed member never sees.
        let mut executed = Box::pin(async {
            self.read_barrier().await?;
            self.read_barrier().await
        });
        loop {
            let outcome = timeout(APPROVAL_POLL, &mut executed).await;
            let listed = self.listed();
            if listed == next {
                return Ok(());
            }
            if let Ok(outcome) = outcome {
                outcome?;
                let members = listed.len();
                let needed = members - liars_tolerated(members);
                return Err(ServerError::AwaitsApprovals { needed, members });
            }
        }
    }

    pub(crate) async fn approve(&self, approval: Approval) -> Result<(), ServerError> {
        let (answerer, answer) = oneshot::channel();
        self.0.tell(|inbox| inbox.approval = Some((approval, answerer)));
        answer.await.unwrap_or(Err(ServerError::Timeout)).map(drop)
    }

    /// Resolves when the members are no longer `before`.
    pub(crate) async fn members_changed(&self, before: &[bft::Member]) {
        while self.listed() == before {
            tokio::time::sleep(APPROVAL_POLL).await;
        }
    }

    /// The id of the affected member, and the members after the change, by id.
    pub(crate) async fn next_members(
        &self,
        before: &[bft::Member],
        change: MembersChange,
    ) -> Result<(u64, Vec<bft::Member>), ServerError> {
        let mut newcomer = None;
        if let MembersChange::Add { peer_urls, is_learner: false, is_witness: false } = &change {
            newcomer = Some(self.newcomer(peer_urls.clone()).await?);
        }
        members_after(before, change, newcomer)
    }

    /// The joining member at these URLs, identified by the key certificate that it presents.
    async fn newcomer(&self, peer_urls: Vec<String>) -> Result<bft::Member, ServerError> {
        let url = check_urls(&peer_urls)?.clone();
        let shared = Arc::clone(&self.0);
        let ask = move || {
            let claims =
                shared.peers.hello_at(&url).and_then(|hello| claims_on(&hello, &shared.keys));
            claims.map_err(|error| {
                ServerError::Refused(format!(
                    "no new member with a certified key waits at {url}; start it first: {error:#}"
                ))
            })
        };
        let (claims, has_level) = tokio::task::spawn_blocking(ask).await.map_err(internal)??;
        if !has_level && self.is_finalized() {
            return Err(ServerError::Refused(format!(
                "the cluster is at feature level {FEATURE_LEVEL}: upgrade the new member first"
            )));
        }
        let key = claims.key.as_bytes();
        if self.0.origin.genesis.members.iter().any(|initial_member| initial_member.key == key) {
            return Err(ServerError::Refused("an initial member's key cannot join again".into()));
        }
        if self.0.revocations.lock().covers(&claims) {
            return Err(ServerError::Refused(format!("the key of {:?} is revoked", claims.member)));
        }
        let listing = Listing { name: claims.member.clone(), peer_urls, ..Listing::default() };
        Ok(listing.into_member(id_from(key), key))
    }
}

/// As [`BftHandle::next_members`]. `newcomer` is the member that the change adds.
pub(crate) fn members_after(
    before: &[bft::Member],
    change: MembersChange,
    newcomer: Option<bft::Member>,
) -> Result<(u64, Vec<bft::Member>), ServerError> {
    let (id, listed) = match change {
        MembersChange::Add { is_learner: true, .. }
        | MembersChange::Demote(_)
        | MembersChange::Promote(_) => {
            return Err(ServerError::Unimplemented("--consensus bft has no learners"));
        }
        MembersChange::Add { is_witness: true, .. } => {
            return Err(ServerError::Unimplemented("--consensus bft has no witnesses"));
        }
        MembersChange::Replace(_) => {
            return Err(ServerError::Unimplemented(
                "with --consensus bft, add the new member and then remove the old one",
            ));
        }
        MembersChange::Add { .. } => {
            let member = newcomer.ok_or(MembersError::NotFound)?;
            (member.id, Some(member))
        }
        MembersChange::Update { id, peer_urls } => {
            check_urls(&peer_urls)?;
            let old = before.iter().find(|member| member.id == id);
            let old = old.ok_or(MembersError::NotFound)?;
            (id, Some(Listing { peer_urls, ..Listing::of(old) }.into_member(id, &old.key)))
        }
        MembersChange::Remove(id) if before.iter().any(|it| it.id == id) => (id, None),
        MembersChange::Remove(_) => return Err(MembersError::NotFound.into()),
    };
    let mut next = before.to_vec();
    next.retain(|member| member.id != id);
    if let Some(member) = listed {
        let new = Listing::of(&member);
        for other in next.iter().map(Listing::of) {
            if other.peer_urls.iter().any(|url| new.peer_urls.contains(url)) {
                return Err(MembersError::UrlExists.into());
            }
            if other.name == new.name {
                return Err(ServerError::Refused(format!("a member is named {:?}", new.name)));
            }
        }
        next.push(member);
    }
    if next.len() < MEMBERS_MIN {
        let why = format!("--consensus bft needs at least {MEMBERS_MIN} members: add one first");
        return Err(ServerError::Refused(why));
    }
    next.shared_sort_by_key(|member| member.id);
    Ok((id, if is_finalized(before) { finalized(&next) } else { next }))
}

/// The members as etcd's API lists them, with the client URLs that `reader` has.
pub(crate) fn described(members: &[bft::Member], reader: &Reader) -> Vec<Member> {
    let mut announced = announcements(&**reader.view()).unwrap_or_default();
    let member = |member: &bft::Member| {
        let Listing { name, peer_urls, .. } = Listing::of(member);
        let client_ur_ls = announced.remove(&member.id).unwrap_or_default().client_urls;
        Member { id: member.id, name, peer_ur_ls: peer_urls, client_ur_ls, ..Member::default() }
    };
    members.iter().map(member).collect()
}

/// The first of these peer URLs, if all are valid.
fn check_urls(urls: &[String]) -> Result<&String, MembersError> {
    let is_valid = |url: &String| match url.split_once("://") {
        Some(("http" | "https", address)) => {
            address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
        }
        Some(("unix" | "unixs", path)) => !path.is_empty(),
        _ => false,
    };
    urls.first().filter(|_| urls.iter().all(is_valid)).ok_or(MembersError::BadUrls)
}

pub(crate) fn internal(error: impl std::fmt::Display) -> ServerError {
    ServerError::Internal(error.to_string())
}

fn mismatch() -> ServerError {
    internal("a request was answered with an outcome of another kind")
}
