//! The reply to an executed request. It depends only on the log, so all honest members sign the
//! same bytes: no flag, no term and not the signer's id goes into it. The one exception is a
//! member's revoked key: views differ until all members have the revocation.

use bytes::Bytes;
use prost::Message;
use quorate_bft as bft;
use quorate_etcd_api::{
    backend::{MembersChange, ServerError},
    errors::status_of,
};
use quorate_etcd_kv::{
    Budget, CutReply, Reply,
    auth::{Access, AuthError, Caller, Right},
};
use quorate_etcd_proto::etcdserverpb as pb;
use quorate_etcd_signed::wire::{Action, Answer, Answers, MemberKey, REPLY_BYTES_MAX, View};
use tokio::task::yield_now;

use super::{internal, port::ReplyPort};
use crate::{
    backend::described,
    members::{finalized, is_finalized},
    outcomes::{BlockState, Kept},
    shared::Approval,
    state::{Outcome, Step, cluster_hash, remaining_seconds},
};

/// The steps of a read between two yields to other calls.
const SLICE_STEPS: usize = 1_000;

type Response = Result<Vec<u8>, ServerError>;

/// Whether [`body`] waits for other members. Otherwise it only reads, and may be started over.
pub(super) fn waits_for_members(kept: &Kept) -> bool {
    let mut steps = kept.0.statement.iter().flat_map(|(_, steps)| steps);
    steps.any(|step| matches!(step, Step::ChangeMembers(_) | Step::Finalize | Step::Adopted))
}

/// The body of this member's confirmation; `None` if its responses need more than `bytes_max`.
///
/// # Errors
/// A failure of this member alone, which it must not sign.
pub(crate) async fn body(
    member: &impl ReplyPort,
    kept: &Kept,
    bytes_max: usize,
) -> Result<Option<Bytes>, ServerError> {
    let (executed, state) = &**kept;
    let cluster_id = member.cluster_id();
    let Some((caller, steps)) = &executed.statement else {
        let key = |it: &bft::Member| {
            let is_revoked = member.is_revoked(it);
            MemberKey { id: it.id, key: if is_revoked { Bytes::new() } else { it.key.clone() } }
        };
        let view = View {
            genesis: cluster_hash(&**state.reader.view(), member.genesis_hash())
                .map_err(internal)?
                .to_vec()
                .into(),
            clock_ms: state.clock_ms,
            revision: state.reader.revision(),
            requires_signatures: state.requires_signatures,
            members: state.members.iter().map(key).collect(),
            cluster_id,
        };
        return Ok(Some(view.encode_to_vec().into()));
    };
    let member_id = executed.origin;
    let room = REPLY_BYTES_MAX;
    let mut replier = Replier { state, caller, cluster_id, member_id, room, bytes_max };
    let mut list = Vec::with_capacity(steps.len());
    for step in steps {
        let response = match step {
            Step::Done(Err(error)) => {
                list.push(refusal(error));
                continue;
            }
            Step::Done(Ok(outcome)) => replier.written(outcome).await,
            Step::Renewed(id, ttl) => {
                let header = replier.header();
                let id = *id;
                let ttl = ttl.unwrap_or(0);
                Ok(pb::LeaseKeepAliveResponse { header, id, ttl }.encode_to_vec())
            }
            Step::Read(action) => replier.read(action).await,
            Step::ReadTxn(txn) => replier.txn(txn).await,
            Step::ChangeMembers(change) => {
                Box::pin(replier.change(member, change, executed.deadline_ms)).await?
            }
            Step::Finalize => {
                Box::pin(replier.finalize(member, executed.deadline_ms)).await?;
                Ok(replier.bare())
            }
            Step::Setting(_) => Ok(replier.bare()),
            Step::Adopted => {
                member.unsigned_approvals_voided().await?;
                Ok(replier.bare())
            }
        };
        list.push(match response {
            Ok(response) => {
                replier.room = replier.room.saturating_sub(response.len());
                Answer { response: response.into(), ..Answer::default() }
            }
            Err(error @ ServerError::Internal(_)) => return Err(error),
            Err(ServerError::ReadTooLarge(_)) => return Ok(None),
            Err(error) => refusal(&error),
        });
    }
    Ok(Some(Answers { list }.encode_to_vec().into()))
}

fn refusal(error: &ServerError) -> Answer {
    let status = status_of(error);
    Answer { code: status.code().into(), error: status.message().into(), response: Bytes::new() }
}

struct Replier<'a> {
    state: &'a BlockState,
    caller: &'a Caller,
    cluster_id: u64,
    /// The member that ordered the request.
    member_id: u64,
    /// The bytes left for responses.
    room: usize,
    /// The bytes of responses for which this member has memory. No signed byte depends on it.
    bytes_max: usize,
}

impl Replier<'_> {
    #[expect(clippy::unnecessary_wraps, reason = "it is the type of the field")]
    fn header(&self) -> Option<pb::ResponseHeader> {
        Some(self.complete(None))
    }

    /// Keeps the revision of a header that the key space has set.
    fn complete(&self, header: Option<pb::ResponseHeader>) -> pb::ResponseHeader {
        let revision = header.map_or(self.state.reader.revision(), |it| it.revision);
        let Self { cluster_id, member_id, .. } = *self;
        pb::ResponseHeader { cluster_id, member_id, revision, ..Default::default() }
    }

    /// Approves the feature level, and waits for it. Each member asks the others for their builds,
    /// and may get other answers, so no refusal is signed.
    async fn finalize(&self, member: &impl ReplyPort, deadline_ms: u64) -> Result<(), ServerError> {
        let before = &self.state.members;
        if is_finalized(before) {
            return Ok(());
        }
        member.check_builds(before).await?;
        self.approve(member, &finalized(before), deadline_ms).await
    }

    /// Approves `next` in place of the block's members, and waits until they have changed.
    async fn approve(
        &self,
        member: &impl ReplyPort,
        next: &[bft::Member],
        deadline_ms: u64,
    ) -> Result<(), ServerError> {
        let before = &self.state.members;
        if member.listed() == *before && before != next {
            let deadline_ms = Some(deadline_ms);
            let approval = Approval { before: before.clone(), next: next.to_vec(), deadline_ms };
            member.approve_and_wait(approval, before).await?;
        }
        if member.listed() != next {
            return Err(ServerError::Refused("the members have changed meanwhile".into()));
        }
        Ok(())
    }

    /// A response that has nothing but its header, which is the first field of all.
    fn bare(&self) -> Vec<u8> {
        pb::CompactionResponse { header: self.header() }.encode_to_vec()
    }

    fn access(&self) -> Result<Access<'_>, ServerError> {
        Ok(self.state.reader.access(Some(self.caller))?)
    }

    fn check_room(&self, bytes: usize) -> Result<(), ServerError> {
        if bytes <= self.room {
            let fits = REPLY_BYTES_MAX - self.room + bytes <= self.bytes_max;
            return fits.then_some(()).ok_or(ServerError::ReadTooLarge(self.bytes_max));
        }
        Err(ServerError::Refused(format!(
            "a confirmed response has at most {REPLY_BYTES_MAX} bytes: ask for fewer keys"
        )))
    }

    async fn written(&self, outcome: &Outcome) -> Response {
        macro_rules! completed {
            ($response:expr) => {{
                let mut response = $response.to_owned();
                response.header = Some(self.complete(response.header));
                response.encode_to_vec()
            }};
        }
        let Outcome::Reply(reply) = outcome else { return Ok(self.bare()) };
        let response = match reply {
            Reply::Put(it) => completed!(it),
            Reply::DeleteRange(it) => completed!(it),
            Reply::Txn(it) => completed!(it),
            Reply::Compaction(it) => completed!(it),
            Reply::LeaseGrant(it) => completed!(it),
            Reply::LeaseRevoke(it) => completed!(it),
            Reply::Alarm(it) => completed!(it),
            Reply::Auth | Reply::LeaseCheckpoint(_) | Reply::Members | Reply::Sites(_) => {
                self.bare()
            }
            Reply::Cut(cut) => completed!(self.read_cut(cut).await?),
        };
        self.check_room_after_apply(response.len()).map(|()| response)
    }

    async fn read_cut(&self, cut: &CutReply) -> Result<pb::TxnResponse, ServerError> {
        let mut reply = cut.complete();
        loop {
            let end = reply.advance(&mut Budget::new(SLICE_STEPS))?;
            // Also after the last slice: members end their slices at different pairs.
            self.check_room_after_apply(reply.held_bytes())?;
            if let Some(response) = end {
                return Ok(response);
            }
            yield_now().await;
        }
    }

    fn check_room_after_apply(&self, bytes: usize) -> Result<(), ServerError> {
        // Within `room`, only this member lacks memory, and it tries again with more.
        let checked = self.check_room(bytes);
        if bytes > self.room { checked.map_err(ServerError::after_apply) } else { checked }
    }

    async fn read(&self, action: &Action) -> Response {
        let header = self.header();
        let auth = self.state.reader.auth();
        let response = match action {
            Action::Range(request) => self.range(request).await?,
            Action::LeaseTimeToLive(request) => self.time_to_live(request).await?,
            Action::LeaseLeases(()) => self.leases().await?,
            Action::AuthStatus(()) => {
                let enabled = auth.is_enabled();
                let auth_revision = auth.revision();
                pb::AuthStatusResponse { header, enabled, auth_revision }.encode_to_vec()
            }
            Action::UserGet(name) => {
                self.access()?.user(name)?;
                let roles = auth.user(name).ok_or(AuthError::UserNotFound)?.roles.clone();
                pb::AuthUserGetResponse { header, roles }.encode_to_vec()
            }
            Action::UserList(()) => {
                self.access()?.root()?;
                pb::AuthUserListResponse { header, users: auth.user_names() }.encode_to_vec()
            }
            Action::RoleGet(name) => {
                self.access()?.role(name)?;
                let perm = auth.permissions(name).ok_or(AuthError::RoleNotFound)?;
                pb::AuthRoleGetResponse { header, perm }.encode_to_vec()
            }
            Action::RoleList(()) => {
                self.access()?.root()?;
                pb::AuthRoleListResponse { header, roles: auth.role_names() }.encode_to_vec()
            }
            Action::MemberList(()) => {
                let members = described(&self.state.members, &self.state.reader);
                pb::MemberListResponse { header, members }.encode_to_vec()
            }
            Action::Watch(start) => {
                let create = start.create.clone().unwrap_or_default();
                self.access()?.keys(Right::Read, &create.key, &create.range_end)?;
                self.bare()
            }
            Action::Command(_)
            | Action::LeaseKeepAlive(_)
            | Action::MemberAdd(_)
            | Action::MemberRemove(_)
            | Action::MemberUpdate(_)
            | Action::RequireSignatures(())
            | Action::RevokeKey(_) => return Err(internal("a change was taken for a read")),
        };
        self.check_room(response.len()).map(|()| response)
    }

    async fn range(&self, request: &pb::RangeRequest) -> Response {
        self.access()?.keys(Right::Read, &request.key, &request.range_end)?;
        let mut range = self.state.reader.clone().long_range(request)?;
        let mut kvs = Vec::new();
        loop {
            if let Some(end) = range.advance(&mut Budget::new(SLICE_STEPS), &mut kvs)? {
                let header = Some(self.complete(end.header));
                return Ok(pb::RangeResponse { header, kvs, ..end }.encode_to_vec());
            }
            self.check_room(range.held_bytes())?;
            yield_now().await;
        }
    }

    async fn txn(&self, request: &pb::TxnRequest) -> Response {
        self.access()?.txn(request)?;
        let mut txn = self.state.reader.clone().long_txn(request)?;
        loop {
            if let Some(end) = txn.advance(&mut Budget::new(SLICE_STEPS))? {
                self.check_room(end.encoded_len())?;
                let header = Some(self.complete(end.header));
                return Ok(pb::TxnResponse { header, ..end }.encode_to_vec());
            }
            self.check_room(txn.held_bytes())?;
            yield_now().await;
        }
    }

    async fn time_to_live(&self, request: &pb::LeaseTimeToLiveRequest) -> Response {
        let reader = &self.state.reader;
        let id = request.id;
        let mut keys = Vec::new();
        if request.keys {
            self.access()?.lease(Right::Read, id)?;
            let mut counted = 0;
            let mut bytes = 0;
            while !reader.more_lease_keys(id, &mut keys, &mut Budget::new(SLICE_STEPS))? {
                bytes += keys.iter().skip(counted).map(Bytes::len).sum::<usize>();
                counted = keys.len();
                self.check_room(bytes)?;
                yield_now().await;
            }
        }
        let left =
            remaining_seconds(&**reader.view(), id, self.state.clock_ms).map_err(internal)?;
        let header = self.header();
        let (ttl, granted_ttl) = left.unwrap_or((-1, 0));
        Ok(pb::LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys }.encode_to_vec())
    }

    async fn leases(&self) -> Response {
        let mut ids = Vec::new();
        let mut is_whole = false;
        while !is_whole {
            let known = ids.len();
            is_whole = self.state.reader.more_lease_ids(&mut ids, &mut Budget::new(SLICE_STEPS))?;
            for id in ids.iter().skip(known) {
                self.access()?.lease(Right::Read, *id)?;
            }
            self.check_room(size_of_val(&*ids))?;
            yield_now().await;
        }
        let leases = ids.into_iter().map(|id| pb::LeaseStatus { id }).collect();
        Ok(pb::LeaseLeasesResponse { header: self.header(), leases }.encode_to_vec())
    }

    /// Approves a change of the members, and waits until it has taken effect. The outer error is
    /// this member's own, and is not signed.
    async fn change(
        &self,
        member: &impl ReplyPort,
        change: &MembersChange,
        deadline_ms: u64,
    ) -> Result<Response, ServerError> {
        let is_add = matches!(change, MembersChange::Add { .. });
        let before = &self.state.members;
        let (id, next) = match member.next_members(before, change.clone()).await {
            // Each member asks the new one for its key, and may get another answer.
            Err(error @ (ServerError::Refused(_) | ServerError::Internal(_))) if is_add => {
                return Err(error);
            }
            Err(error) => return Ok(Err(error)),
            Ok(planned) => planned,
        };
        self.approve(member, &next, deadline_ms).await?;
        let header = self.header();
        let members = described(&next, &self.state.reader);
        Ok(Ok(if is_add {
            let member = members.iter().find(|member| member.id == id).cloned();
            pb::MemberAddResponse { header, member, members }.encode_to_vec()
        } else {
            // The response to an update has the same fields.
            pb::MemberRemoveResponse { header, members }.encode_to_vec()
        }))
    }
}
