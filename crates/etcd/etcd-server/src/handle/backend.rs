//! The backend of etcd's services.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Poll,
    time::Duration,
};

use quorate_etcd_api::{
    Division,
    backend::{
        Admitted, Backend, Identity, LeaseTimeToLive, MembersChange, MembersError, PeerView,
        Replication, ServerError, SnapshotStream, Status,
    },
    layers::BackendLayers,
    metrics::Gauge,
    open_views::OpenViews,
    watches::Watches,
};
use quorate_etcd_disk::backup::Export;
use quorate_etcd_kv::{
    Command, HashKv, ReadError, Reader, Reply, RequestError,
    auth::{AuthStore, Caller, ROOT},
};
use quorate_etcd_kv::{auth::Privilege, lessor::lease_owner};
use quorate_etcd_member::{Bug, later_member_id};
use quorate_etcd_proto::{
    etcdserverpb::Member,
    inspect::{MemberBuild, RaftResponse},
};
use quorate_host::{
    Waiter, nanoseconds,
    oneshot::{Slot, Wait},
};
use quorate_raft::NodeId;

use super::forwarding::ASK_AGAIN_AFTER;
use super::{Handle, layers::grows};
use crate::maintenance::{defragment, erasure, space_alarm};
use crate::members::{changes, health_check, promotion, strict_reconfig};
use crate::messages::{Answer, Call, ChangeOutcome, ForwardedChange, Requester, TimeLeft};
use crate::peer_calls::inspection;
use crate::shared::{MachineInput, Shared, key_count, reply, server_error};
use crate::{diagnostics, members, readiness, upgrade};

/// A leader check that takes longer is counted as slow (etcd: `readIndexRetryTime`).
const SLOW_READ: Duration = Duration::from_millis(500);

/// A leader hears from every live member within this many heartbeats.
const HEARD_WITHIN: u32 = 3;

/// The election timeouts that a leadership transfer may take. The core aborts it after one; the old
/// leader may then be gone, and an election takes two.
const TRANSFER_ELECTIONS_MAX: u32 = 3;

/// A scrape waits this long for the Raft loop, and then goes without its figures.
const SCRAPE_WAIT_MAX: Duration = Duration::from_secs(1);

impl Backend for Handle {
    fn identity(&self) -> Identity {
        let identity = &self.0.host.identity;
        Identity { cluster_id: identity.cluster_id, member_id: identity.me.0 }
    }

    fn reader(&self) -> Reader {
        self.0.host.turns.interleave();
        // In this order, since certificates are required before an uncertified state is stored.
        let mut reader = self.0.state.reader.copy();
        if let Some(certified) = &*self.0.certified.reader.load() {
            reader = Reader::clone(certified);
        }
        self.0.host.turns.interleave();
        reader
    }

    fn makes(&self, bug: quorate_etcd_api::HandlerBug) -> bool {
        self.0.makes(Bug::Handler(bug))
    }

    fn raft_term(&self) -> u64 {
        self.0.replica.status.term().0
    }

    async fn ready(&self) -> Result<(), ServerError> {
        self.note_call();
        readiness::wait(&self.0).await
    }

    fn note_call(&self) {
        self.0.host.idleness.note_work();
    }

    fn catching_up(&self) -> Option<String> {
        readiness::obstacle(&self.0)
    }

    fn redirects(&self) -> bool {
        self.0.redirect.is_on()
    }

    async fn consult_peer(&self) -> Result<Option<PeerView>, ServerError> {
        if self.must_consult() { Box::pin(self.consult()).await.map(Some) } else { Ok(None) }
    }

    fn read_refusal(&self) -> Option<ServerError> {
        let why = "its log conflicts with the leader's, so it answers no reads";
        self.0.replica.has_conflict().then(|| ServerError::CatchingUp(why.to_owned()))
    }

    fn receives_snapshot(&self) -> bool {
        self.0.replica.receives_snapshot()
    }

    async fn propose(
        &self,
        command: &Command,
        admit: impl Future<Output = Result<Admitted, ServerError>> + Send,
    ) -> Result<Reply, ServerError> {
        if self.is_witness() {
            return Err(ServerError::Witness);
        }
        readiness::refuse_if_paused(&self.0)?;
        self.admit_command(command)?;
        self.check_room(command, 0)?;
        let _counted = GaugeGuard::new(&self.0.metrics.proposals_pending);
        let clock = &self.0.host.clock;
        let mut begun = None;
        if let Some(delay) = self.write_delay() {
            let until = begun.insert(clock.now()).after(nanoseconds(delay));
            Box::pin(clock.sleep_until(until)).await;
        }
        let mut admit = pin!(admit);
        // The common case needs no timer: the node times out the proposals that it has.
        let at_once = poll_fn(|cx| Poll::Ready(admit.as_mut().poll(cx))).await;
        if let Poll::Ready(admitted) = at_once {
            return self.propose_admitted(command, admitted?).await;
        }
        let later = async { self.propose_admitted(command, admit.await?).await };
        let begun = begun.unwrap_or_else(|| clock.now());
        let deadline = begun.after(nanoseconds(self.0.request_timeout()));
        Box::pin(clock.before(deadline, later)).await.unwrap_or(Err(ServerError::Timeout))
    }

    async fn read_barrier(&self) -> Result<(), ServerError> {
        #[cfg(feature = "mutants")]
        if self.0.config.breaks.stale_reads
            && self.0.replica.status.leader() == Some(self.0.host.identity.me)
        {
            return Ok(());
        }
        if self.0.makes(Bug::ReadUnconfirmed) && self.0.replica.status.leads().is_some() {
            return Ok(());
        }
        readiness::refuse_if_paused(&self.0)?;
        let slot = Slot::here();
        let begun = self.0.host.clock.now();
        let ask = || self.0.replica.read(Waiter::Task(Arc::clone(&slot)));
        self.0.host.put_then_run_inline(ask);
        let confirmed = Wait(slot).await;
        if self.0.host.clock.elapsed(begun) > SLOW_READ {
            self.0.metrics.read_indexes_slow.increment();
        }
        if confirmed.is_ok() && self.0.certified.is_required() {
            return Box::pin(self.await_certificate()).await;
        }
        confirmed.map_err(|error| self.read_refusal().unwrap_or_else(|| server_error(error)))
    }

    fn status(&self) -> Status {
        let standing = &self.0.replica.status;
        let known = standing.leadership();
        let members = self.0.replica.members();
        let me = self.0.host.identity.me;
        // A joining member is a learner, even before it has the entry that says so.
        let is_joining = !members.contains(me) && !self.serves();
        let mut errors = self.0.replica.errors();
        errors.extend(diagnostics::disk_error(&self.0));
        errors.extend(self.0.readiness.is_closed().then(|| readiness::PAUSED.to_owned()));
        errors.extend(diagnostics::damage_error(&self.0));
        errors.extend(crate::repair::describe(&self.0));
        errors.extend(self.0.account.iter().flat_map(|account| account.alarms()));
        Status {
            leader: known.leader.map(|leader| leader.0),
            raft_term: known.term.0,
            commit_index: standing.commit(),
            applied_index: standing.applied(),
            is_learner: is_joining || members.learners.contains(&me),
            view_bytes: self.0.state.sizes.held_for_views(),
            file_bytes: self.0.state.sizes.total.load(Relaxed),
            db_size_bytes: self.0.state.sizes.live.load(Relaxed),
            quota_bytes: self.0.quota_bytes(),
            errors,
            warnings: self.0.replica.losses(),
        }
    }

    async fn raft(&self) -> Result<RaftResponse, ServerError> {
        let slot = Slot::here();
        self.0.replica.inspect(Waiter::Task(Arc::clone(&slot)));
        let found = Wait(slot).await.map_err(server_error)?;
        let awaiting_vote = members::awaiting_vote(&self.0).iter().map(|node| node.0).collect();
        let response = inspection::response(found, self.0.config.build.clone());
        Ok(RaftResponse { awaiting_vote, ..response })
    }

    async fn replication(&self) -> Option<Replication> {
        let slot = Slot::here();
        self.0.replica.inspect(Waiter::Task(Arc::clone(&slot)));
        let clock = &self.0.host.clock;
        let deadline = clock.now().after(nanoseconds(SCRAPE_WAIT_MAX));
        let found = clock.before(deadline, Wait(slot)).await?.ok()?;
        let last = found.last.index.0;
        let lags = found.peers.iter().map(|it| (it.node.0, last.saturating_sub(it.match_index.0)));
        let log_entries = last.saturating_sub(found.base.index.0);
        Some(Replication { log_entries, peer_lags: lags.collect() })
    }

    async fn raft_of_witness(&self, id: u64) -> Result<RaftResponse, ServerError> {
        inspection::ask_witness(&self.0, NodeId(id)).await
    }

    async fn examine_peer(&self, member: u64, question: &'static [u8]) -> Option<bytes::Bytes> {
        self.question(NodeId(member), question.into(), Duration::from_secs(2)).await
    }

    async fn builds(&self) -> Vec<MemberBuild> {
        upgrade::builds(&self.0).await
    }

    async fn raise_level(&self, caller: Option<&Caller>, level: u32) -> Result<(), ServerError> {
        self.require_root_now(caller).await?;
        upgrade::raise_level(&self.0, level, self.require_root_now(caller)).await
    }

    async fn move_leader(&self, to: u64) -> Result<(), ServerError> {
        self.move_leader_for(Some(&Caller::certified(ROOT)), to).await
    }

    async fn move_leader_for(&self, caller: Option<&Caller>, to: u64) -> Result<(), ServerError> {
        let Shared { host, replica, config, .. } = &*self.0;
        let status = &replica.status;
        let clock = &host.clock;
        let to = NodeId(to);
        if status.leads().is_none() {
            return Err(ServerError::NotLeader);
        }
        if !replica.members().voters.contains(&to) || to.is_witness() {
            return Err(ServerError::BadLeaderTransferee);
        }
        health_check::transferee(&self.0, to).await?;
        self.reader().access(caller)?.privilege(Privilege::Maintenance)?;
        replica.transfer_leader(to);
        let wait = config.election_timeout * TRANSFER_ELECTIONS_MAX;
        let deadline = clock.now().after(nanoseconds(wait));
        while status.leader() != Some(to) {
            if clock.now() >= deadline {
                return Err(ServerError::TransferTimeout);
            }
            clock.sleep_until(clock.now().after(nanoseconds(ASK_AGAIN_AFTER))).await;
        }
        Ok(())
    }

    fn leaderless_for(&self) -> Option<Duration> {
        let since = self.0.replica.status.leaderless_since()?;
        Some(Duration::from_nanos(self.0.host.clock.now().since(since)))
    }

    fn is_witness(&self) -> bool {
        self.0.host.identity.me.is_witness()
    }

    fn members(&self) -> Vec<Member> {
        members::list(&self.0)
    }

    async fn change_members_for(
        &self,
        caller: Option<&Caller>,
        change: MembersChange,
    ) -> Result<u64, ServerError> {
        self.change_members_relying_on(caller, change, Vec::new()).await
    }

    async fn change_members_relying_on(
        &self,
        caller: Option<&Caller>,
        change: MembersChange,
        relies_on: Vec<u64>,
    ) -> Result<u64, ServerError> {
        self.admit_member_change(&change)?;
        strict_reconfig::check(&self.0, &change)?;
        let level = || self.reader().feature_level();
        if matches!(change, MembersChange::Demote(_))
            && level()? < quorate_etcd_kv::FEATURE_LEVEL_STORES
        {
            return Err(ServerError::Unimplemented("a demotion needs feature level 4"));
        }
        let drawn = |peer_urls: &[String], is_witness| {
            let salt = self.0.host.vfs.random();
            let salt = salt.map_err(|error| ServerError::Internal(error.to_string()))?;
            Ok::<_, ServerError>(later_member_id(
                peer_urls,
                &self.0.config.initial_cluster_token,
                salt,
                is_witness,
            ))
        };
        let id = match &change {
            MembersChange::Add { peer_urls, is_witness, .. } => drawn(peer_urls, *is_witness)?,
            MembersChange::Replace(old) => drawn(&[], NodeId(*old).is_witness())?,
            MembersChange::Remove(id)
            | MembersChange::Update { id, .. }
            | MembersChange::Demote(id)
            | MembersChange::Promote(id) => *id,
        };
        let members = self.0.replica.members();
        let was_member = members.contains(NodeId(id));
        let promotes = matches!(change, MembersChange::Promote(_));
        let promotes = promotes && members.learners.contains(&NodeId(id));
        let removes = matches!(change, MembersChange::Remove(_));
        let requester = Requester::Client(caller.cloned());
        let call = Call::Members(ForwardedChange { id, change, requester, relies_on });
        let clock = &self.0.host.clock;
        let beats = self.0.config.heartbeat_interval * HEARD_WITHIN;
        let awaiting = removes.then(|| members::awaiting_vote(&self.0));
        let asked_at = clock.now();
        let mut answer = self.ask_leader(&call).await?;
        if let Answer::Members(ChangeOutcome::Refused(
            MembersError::LearnerNotReady | MembersError::NotEnoughStarted,
        )) = answer
            && clock.elapsed(asked_at) < beats
        {
            // A leader of release 0.1.3 refuses at once, by heartbeats that it counts anew with
            // each election timeout.
            clock.sleep_until(clock.now().after(nanoseconds(beats))).await;
            answer = self.ask_leader(&call).await?;
        }
        if let Some(awaiting) = awaiting
            && answer == Answer::Members(ChangeOutcome::Refused(MembersError::NotEnoughStarted))
            && promotion::await_votes(&self.0, awaiting).await
        {
            answer = self.ask_leader(&call).await?;
        }
        match answer {
            Answer::Members(ChangeOutcome::Done) => Ok(id),
            // The answer to an earlier call was lost.
            Answer::Members(ChangeOutcome::Refused(MembersError::NotFound))
                if removes && was_member =>
            {
                Ok(id)
            }
            Answer::Members(ChangeOutcome::Refused(MembersError::NotLearner)) if promotes => Ok(id),
            Answer::Members(ChangeOutcome::Refused(error)) => Err(error.into()),
            Answer::Members(_) => Err(ServerError::Timeout),
            Answer::Denied(why) => Err(why.into()),
            Answer::Failed(words) => Err(ServerError::Internal(words)),
            Answer::TryAgain
            | Answer::Hash(_)
            | Answer::Inspected(_)
            | Answer::Rows(_)
            | Answer::NoRows(_)
            | Answer::Renewed(_)
            | Answer::TimeToLive(_) => Err(ServerError::LeaderChanged),
        }
    }

    async fn plan_replacement(
        &self,
        old: u64,
        peer_urls: Vec<String>,
        is_forced: bool,
    ) -> Result<MembersChange, ServerError> {
        let node = NodeId(old);
        if node == self.0.host.identity.me {
            return Err(ServerError::Refused(format!(
                "member {old:x} is running, and would stop before it could add its successor: ask \
                 another member"
            )));
        }
        // A connection outlasts a machine that has lost its power, so the member must answer.
        if !is_forced
            && self.0.connections.opened_at().contains_key(&node)
            && inspection::ask(&self.0, node, self.0.config.election_timeout).await.is_some()
        {
            return Err(ServerError::Refused(format!(
                "member {old:x} is running, and its replacement would leave the cluster with one \
                 replica less: add the new member first, and then remove this one. If its data is \
                 bad, stop it first, or use `quorate ctl member replace --force`"
            )));
        }
        let addition = changes::plan_successor(&self.0, node, peer_urls)?;
        self.admit_member_change(&addition)?;
        Ok(addition)
    }

    async fn leases_renew(&self, ids: Vec<i64>) -> Result<Vec<Option<i64>>, ServerError> {
        self.admit_lease_call()?;
        let count = ids.len();
        match self.ask_leader(&Call::Renew { ids: ids.into() }).await? {
            Answer::Renewed(ttls) if ttls.len() == count => Ok(ttls),
            Answer::Failed(words) => Err(ServerError::Internal(words)),
            Answer::Renewed(_)
            | Answer::TryAgain
            | Answer::Denied(_)
            | Answer::Hash(_)
            | Answer::Inspected(_)
            | Answer::Rows(_)
            | Answer::NoRows(_)
            | Answer::TimeToLive(_)
            | Answer::Members(_) => Err(ServerError::LeaderChanged),
        }
    }

    async fn lease_time_to_live(&self, id: i64) -> Result<Option<LeaseTimeToLive>, ServerError> {
        self.admit_lease_call()?;
        let left = match self.ask_leader(&Call::TimeToLive { id }).await? {
            Answer::TimeToLive(left) => left,
            Answer::Failed(words) => return Err(ServerError::Internal(words)),
            Answer::TryAgain
            | Answer::Hash(_)
            | Answer::Inspected(_)
            | Answer::Rows(_)
            | Answer::NoRows(_)
            | Answer::Renewed(_)
            | Answer::Denied(_)
            | Answer::Members(_) => {
                return Err(ServerError::LeaderChanged);
            }
        };
        Ok(left.map(|TimeLeft { remaining_ttl, granted_ttl }| LeaseTimeToLive {
            remaining_ttl,
            granted_ttl,
        }))
    }

    fn limits(&self) -> Option<Arc<AuthStore>> {
        self.0.state.division.is_divided().then(|| self.0.state.reader.auth())
    }

    fn division(&self) -> Division {
        self.0.state.division.clone()
    }

    fn lease_count_of(&self, user: &str) -> usize {
        self.0.lease_holdings.of(lease_owner(user))
    }

    fn lease_count(&self) -> usize {
        // The lessor may be locked for seconds.
        usize::try_from(self.0.metrics.leases.get()).unwrap_or(0)
    }

    fn key_count(&self) -> Option<i64> {
        key_count::get(&self.0)
    }

    async fn defragment_idle(&self) {
        defragment::wait_until_idle(&self.0).await;
    }

    async fn defragment(&self) -> Result<(), ServerError> {
        erasure::run(&self.0).await
    }

    fn watches(&self) -> &Arc<Watches> {
        &self.0.watches
    }

    fn views(&self) -> &Arc<OpenViews> {
        &self.0.views
    }

    fn layers(&self) -> Option<&dyn BackendLayers> {
        Some(self)
    }

    fn compaction_hash(&self, revision: i64) -> Option<HashKv> {
        self.0.hashes.at(revision)
    }

    async fn purged(&self, revision: i64) -> Result<(), ServerError> {
        let slot = Slot::here();
        self.0.tell_machine(MachineInput::Purged(revision, Waiter::Task(Arc::clone(&slot))));
        Wait(slot).await.map_err(server_error)
    }

    fn snapshot(&self) -> Result<SnapshotStream, ServerError> {
        let reader = self.reader();
        self.refuse_if_loading(&reader)?;
        self.warn_if_backup_lacks_regions();
        let mut export = Export::new(reader, self.provenance());
        let next = move || {
            let chunk = export.next()?.map_err(|error| ReadError::Store(error).into());
            Some(chunk.map(|chunk| (chunk, export.size_bytes())))
        };
        Ok(SnapshotStream { chunks: Box::new(std::iter::from_fn(next)) })
    }
}

/// Adds one to a gauge until dropped, which includes a client's disconnect.
struct GaugeGuard<'a>(&'a Gauge);

impl<'a> GaugeGuard<'a> {
    fn new(gauge: &'a Gauge) -> Self {
        gauge.add(1);
        Self(gauge)
    }
}

impl Drop for GaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.add(-1);
    }
}

impl Handle {
    /// Refuses a command that would grow the state beyond its quota, and raises the alarm that
    /// makes all members refuse such commands. `kept_bytes` are the bytes of old values that the
    /// command rewrites. Also refuses one that would use the disk's reserve, unless the module
    /// `room` lets the cluster grow.
    ///
    /// Source: etcd `server/etcdserver/api/v3rpc/quota.go`.
    pub(super) fn check_room(&self, command: &Command, kept_bytes: u64) -> Result<(), ServerError> {
        let shared = &self.0;
        let bytes = || command.record_len().saturating_add(kept_bytes.try_into().unwrap_or(0));
        if grows(command)
            && !shared.config.disk.keys.admit(bytes)
            && !shared.grows_into_reserve.load(Relaxed)
        {
            return Err(RequestError::NoSpace.into());
        }
        let live_bytes = shared.state.sizes.live.load(Relaxed);
        let quota_bytes = shared.quota_bytes();
        // Requests are measured only near the quota, since that traverses each one.
        let kept = live_bytes + kept_bytes;
        if kept + u64::from(shared.config.max_request_bytes) <= quota_bytes
            || !grows(command)
            || kept + command.record_len() as u64 <= quota_bytes
        {
            return Ok(());
        }
        space_alarm::raise(shared, live_bytes);
        Err(RequestError::NoSpace.into())
    }

    async fn propose_admitted(
        &self,
        command: &Command,
        admitted: Admitted,
    ) -> Result<Reply, ServerError> {
        if admitted.kept_bytes() > 0 {
            self.0.account.as_ref().map_or(Ok(()), |account| account.check_rewrite(command))?;
            self.check_room(command, admitted.kept_bytes())?;
        }
        let slot = Slot::here();
        let waiter = Waiter::Task(Arc::clone(&slot));
        let mut trace = None;
        let propose = || trace = self.0.propose_admitted(command, waiter, admitted);
        self.0.host.put_then_run_inline(propose);
        reply(Wait(slot).await)
    }
}
