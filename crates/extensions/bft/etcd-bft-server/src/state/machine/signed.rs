//! Runs the statements that clients have signed, and refuses unsigned changes once the cluster
//! requires signatures.
//!
//! Until it does, a signed request other than the adoption changes nothing, and counts as one
//! operation. That is how a member of an earlier release treats it.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use bytes::Bytes;
use prost::Message;
use quorate_bft::protocol::liars_tolerated;
use quorate_engine::View;
use quorate_etcd_api::backend::{MembersChange, ServerError};
use quorate_etcd_kv::{
    Command, SettingChange,
    auth::{AuthChange, AuthCommand, Caller, ROOT, Right},
    check,
};
use quorate_etcd_proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use quorate_etcd_signed::wire::{
    Action, DEADLINE_MS_MAX, ENVELOPE_OPERATIONS_MAX, Envelope, LEVEL_SETTING, Operation,
    Operations, REPLY_BYTES_MAX, RequestId, SettingOperation, Statement,
};
use quorate_keys::signing::UserClaims;

use super::{Answer, Machine, Outcome, Queued};
use crate::{
    members::FEATURE_LEVEL,
    mutant::SignedBug,
    request::{PUT_KEY_BYTES_MAX, Traits},
    settings,
    state::{
        ADOPTED_ROOT, BLOCK_OPERATIONS_MAX, TOTALS,
        signers::{Certificates, REVOKED_KEYS_MAX, session_of},
    },
};

/// The statements of one origin that may fail verification in a block; its later ones are deferred.
/// An honest member orders only those that it has verified.
pub(crate) const BLOCK_FORGERIES_MAX: usize = 4;
const NONCE_KEY: &[u8] = b"nonce";

/// The refusal of an unsigned change.
pub(crate) fn unsigned() -> ServerError {
    ServerError::Refused(
        "this cluster takes only signed changes: give `quorate ctl` or `quorate grpc-proxy start` \
         a key from `quorate pki issue --user` with --signing-key-file"
            .into(),
    )
}

/// Whether a member may order this command by itself. A key for tokens is accepted once, and gives
/// a member nothing that it cannot read anyway.
pub(crate) fn needs_no_signature(whole: &Command) -> bool {
    let command = if let Command::By(_, inner) = whole { &**inner } else { whole };
    matches!(command, Command::Auth(AuthCommand { change: Some(AuthChange::TokenKey(_)) }))
        || matches!(command, Command::Alarm(alarm) if alarm.action == AlarmAction::Get as i32)
}

/// The caller that a certificate stands for.
pub(crate) fn caller_of(claims: &UserClaims) -> Caller {
    Caller::certified(if claims.is_administrator { ROOT } else { &claims.user })
}

/// The value by which a statement names the cluster in the state of `view`: the hash of the
/// `genesis`, or the nonce of a cluster whose genesis has none.
pub(crate) fn cluster_hash(view: &dyn View, genesis: [u8; 32]) -> Result<[u8; 32]> {
    Ok(stored_nonce(view)?.unwrap_or(genesis))
}

fn stored_nonce(view: &dyn View) -> Result<Option<[u8; 32]>> {
    let row = view.get(TOTALS, NONCE_KEY)?;
    row.map(|row| (*row).try_into().context("the cluster's nonce is malformed")).transpose()
}

/// The facts of the bootstrap that statements are checked against.
#[derive(Debug)]
pub(crate) struct Trust {
    /// The SHA-256 of the genesis.
    pub(crate) genesis: [u8; 32],
    /// This member's root, for the adoption.
    pub(crate) certificates: Certificates,
}

/// The part of the machine that is not replicated.
#[derive(Debug, Default)]
pub(super) struct Verification {
    trust: Option<Trust>,
    /// By origin, in this block.
    forgeries: BTreeMap<u64, usize>,
    bug: Option<SignedBug>,
    /// The state was restored from a cluster that required signatures.
    is_inherited: bool,
    /// An earlier cluster may have had the same genesis.
    lacks_nonce: bool,
    /// A copy of its row: see [`cluster_hash`].
    nonce: Option<[u8; 32]>,
}

impl Verification {
    pub(super) fn of(state: &quorate_etcd_kv::Reader) -> Result<Self> {
        let root = state.inherited_row(ADOPTED_ROOT.table, ADOPTED_ROOT.prefix)?;
        Ok(Self {
            is_inherited: root.is_some(),
            nonce: stored_nonce(&**state.view())?,
            ..Self::default()
        })
    }
}

/// The result of one operation.
#[derive(Debug)]
pub(crate) enum Step {
    Done(Answer),
    /// The lease's id, and its time to live if it exists.
    Renewed(i64, Option<i64>),
    /// To be answered from the state after the block.
    Read(Box<Action>),
    /// The same for a transaction of ranges.
    ReadTxn(pb::TxnRequest),
    /// An administrator asks for it. Each member approves it when the client asks for its answer.
    ChangeMembers(MembersChange),
    /// An administrator asks for the feature level, which is approved in the same way.
    Finalize,
    /// An administrator asks for it below the feature level. Each member stores it beside the
    /// state, before it confirms.
    Setting(SettingChange),
    /// Signatures are required. It is confirmed once the earlier approvals are withdrawn.
    Adopted,
}

/// A request whose reply every member can confirm.
#[derive(Debug)]
pub(crate) struct Executed {
    pub(crate) id: RequestId,
    /// The member that ordered it.
    pub(crate) origin: u64,
    /// The statement's deadline on the lease clock.
    pub(crate) deadline_ms: u64,
    /// The caller and the operations' results; `None` for a request for the view.
    pub(crate) statement: Option<(Caller, Vec<Step>)>,
}

/// The place of a queued command's result in the block's output.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    request: usize,
    step: usize,
    pub(super) reply_bytes_max: usize,
}

impl Machine {
    /// Lets it verify statements. `from_genesis`: the cluster was bootstrapped to require them.
    pub(crate) fn trust(&mut self, trust: Trust, from_genesis: bool) {
        if from_genesis || self.verification.is_inherited {
            self.signers.adopt(&trust.certificates, &mut self.own_writes);
        }
        self.verification.trust = Some(trust);
    }

    /// Has statements name a nonce from the feature level on, since the genesis has none.
    pub(crate) fn require_nonce(&mut self) {
        self.verification.lacks_nonce = true;
    }

    /// That nonce, once the cluster has it.
    pub(crate) fn nonce(&self) -> Option<[u8; 32]> {
        self.verification.nonce
    }

    pub(crate) fn requires_signatures(&self) -> bool {
        self.signers.adopted.is_some()
    }

    pub(crate) fn inject(&mut self, bug: Option<SignedBug>) {
        self.verification.bug = bug;
    }

    /// Whether this bug is injected, in a build that has the bugs.
    pub(crate) fn has(&self, bug: SignedBug) -> bool {
        quorate_probe::injected!(self.verification.bug == Some(bug))
    }

    pub(super) fn begin_signed(&mut self) {
        self.verification.forgeries.clear();
        if self.is_finalized && self.verification.lacks_nonce && self.nonce().is_none() {
            // The last epoch's checkpoint has the agreed time, so no other cluster has this hash.
            let nonce = self.verification.nonce.insert(self.layers.hash());
            self.own_writes.put(TOTALS, NONCE_KEY, nonce.as_slice());
        }
        self.signers.expire(self.leases.clock_ms, &mut self.own_writes);
    }

    pub(super) fn refuses_unsigned(&self) -> bool {
        self.requires_signatures() && !self.has(SignedBug::UnsignedCounts)
    }

    /// Refuses a member's own command. A compaction counts as its vote, and takes effect as far as
    /// f+1 members ask for it, so that a liar cannot discard history.
    pub(super) fn unsigned_command(
        &mut self,
        whole: &Command,
        origin: u64,
        members: usize,
    ) -> Answer {
        let command = if let Command::By(_, inner) = whole { &**inner } else { whole };
        let Command::Compaction(asked) = command else {
            return self.skip(origin, "unsigned", Err(unsigned()));
        };
        let liars =
            if self.has(SignedBug::OneMemberCompacts) { 0 } else { liars_tolerated(members) };
        let is_member = |id| self.announced.contains_key(&id);
        let batch = &mut self.own_writes;
        let agreed = self.signers.ask_compaction((origin, asked.revision), is_member, liars, batch);
        if let Some(revision) = agreed {
            self.queue_own(Command::Compaction(pb::CompactionRequest {
                revision,
                physical: false,
            }));
        }
        Err(unsigned())
    }

    /// Runs an envelope, and returns the answer for the member that ordered it.
    pub(super) fn signed(&mut self, bytes: Bytes, origin: u64, members: usize) -> Result<Answer> {
        let forgeries = self.verification.forgeries.get(&origin).copied().unwrap_or(0);
        if forgeries >= BLOCK_FORGERIES_MAX || !self.allowances.has_steps(origin) {
            return Ok(self.defer(origin));
        }
        let (id, claims, Statement { operations, deadline_ms, .. }) =
            match self.admit(bytes, origin) {
                Ok(admitted) => admitted,
                Err((kind, why)) => {
                    return Ok(self.skip(origin, kind, Err(ServerError::Refused(why.into()))));
                }
            };
        let list = Operations::decode(operations).map_or_default(|it| it.list);
        // An envelope with too many gets one answer, the refusal of a malformed operation.
        let list = if list.len() > ENVELOPE_OPERATIONS_MAX { vec![Bytes::new()] } else { list };
        let actions = list.iter().map(|it| Operation::decode(it.clone()).ok()?.action);
        let count = |it: &Option<Action>| {
            if let Some(Action::Command(command)) = it { Command::operations(command) } else { 1 }
        };
        let actions: Vec<_> = actions.map(|action| (count(&action), action)).collect();
        let request = self.output.executed.len();
        self.output.executed.push(Executed {
            id,
            origin,
            deadline_ms,
            statement: Some((caller_of(&claims), Vec::with_capacity(actions.len()))),
        });
        // Only transactions read for their replies.
        let txns = actions.iter().filter(|(operations, _)| *operations > 1).count();
        let reply_bytes_max = REPLY_BYTES_MAX / txns.max(1);
        let mut used = 0;
        for (step, (operations, action)) in actions.into_iter().enumerate() {
            let slot = Slot { request, step, reply_bytes_max };
            // A queued command's result replaces this.
            self.set_step(slot, Step::Done(Ok(Outcome::Done)));
            used += operations;
            let result = if used > BLOCK_OPERATIONS_MAX {
                Some(refusal(format!(
                    "with --consensus bft, a transaction has at most {BLOCK_OPERATIONS_MAX} \
                     comparisons and operations, and a change of users at most {} bytes",
                    4 * BLOCK_OPERATIONS_MAX
                )))
            } else if action.is_none()
                && let Some(Ok(SettingOperation { change: Some(change) })) =
                    list.get(step).cloned().map(SettingOperation::decode)
            {
                Some(self.setting(change, &claims, deadline_ms))
            } else {
                self.operation(action, &claims, slot, origin, members)?
            };
            if let Some(result) = result {
                self.set_step(slot, result);
            }
        }
        self.allowances.use_operations(origin, used);
        Ok(Ok(Outcome::Done))
    }

    pub(super) fn set_step(&mut self, slot: Slot, result: Step) {
        let executed = self.output.executed.get_mut(slot.request);
        if let Some((_, steps)) = executed.and_then(|it| it.statement.as_mut()) {
            match steps.get_mut(slot.step) {
                Some(step) => *step = result,
                None => steps.push(result),
            }
        }
    }

    /// Decides whether a statement runs, and records that it does. The cheap checks come first. No
    /// refusal is confirmed to the client, since a liar may have altered or delayed the envelope.
    fn admit(
        &mut self,
        bytes: Bytes,
        origin: u64,
    ) -> Result<(RequestId, UserClaims, Statement), (&'static str, &'static str)> {
        let malformed = ("request", "the signed request is malformed");
        let envelope = Envelope::decode(bytes).map_err(|_| malformed)?;
        let statement = Statement::decode(envelope.statement.clone()).map_err(|_| malformed)?;
        let session = session_of(&statement).ok_or(malformed)?;
        let trust = self.verification.trust.as_ref();
        let is_ours =
            trust.is_some_and(|trust| *statement.genesis == self.nonce().unwrap_or(trust.genesis));
        let clock_ms = self.leases.clock_ms;
        let is_in_time = (clock_ms..=clock_ms + DEADLINE_MS_MAX).contains(&statement.deadline_ms);
        let is_adopted = self.requires_signatures();
        if !is_ours && !self.has(SignedBug::AnyGenesis) {
            return Err(("forged", "the request is signed for another founding of the cluster"));
        } else if !is_adopted && statement.operations != adoption() {
            return Err(("request", "the cluster does not take signed requests yet"));
        } else if !is_in_time && !self.has(SignedBug::AnyDeadline) {
            return Err(("expired", "the request's deadline has passed, or is too far ahead"));
        } else if self.signers.has_run(&session, statement.sequence)
            && !self.has(SignedBug::AnySequence)
        {
            return Err(("duplicate", "this or a later request of its session has run"));
        } else if !self.signers.has_room(&session) {
            return Err(("sessions", "too many sessions are open: reuse one client, or a proxy"));
        }
        let verified = self.verify(&envelope, &statement);
        let Some((id, claims)) = verified.filter(|(_, it)| is_adopted || it.is_administrator)
        else {
            *self.verification.forgeries.entry(origin).or_default() += 1;
            return Err(("forged", "the request has no signature that counts"));
        };
        self.signers.note(session, &statement, &mut self.own_writes);
        Ok((id, claims, statement))
    }

    fn verify(
        &mut self,
        envelope: &Envelope,
        statement: &Statement,
    ) -> Option<(RequestId, UserClaims)> {
        let own = self.verification.trust.as_mut().map(|trust| &mut trust.certificates);
        let claims = self.signers.adopted.as_mut().or(own)?.claims(&statement.certificate).ok()?;
        if self.signers.is_revoked(&claims) && !self.has(SignedBug::RevokedKeyCounts) {
            return None;
        }
        let unchecked = || self.has(SignedBug::AnySignature).then(|| envelope.id());
        Some((envelope.verify(&claims.key).ok().or_else(unchecked)?, claims))
    }

    /// Returns the result, unless it follows when the run is applied.
    fn operation(
        &mut self,
        action: Option<Action>,
        claims: &UserClaims,
        slot: Slot,
        origin: u64,
        members: usize,
    ) -> Result<Option<Step>> {
        let done = Step::Done(Ok(Outcome::Done));
        Ok(Some(match action {
            None => refusal("the operation is malformed, or of a later release"),
            Some(Action::Command(bytes)) => {
                return self.signed_command(&bytes, claims, slot, origin, members);
            }
            Some(Action::LeaseKeepAlive(id)) => self.signed_renewal(id, &caller_of(claims))?,
            Some(
                read @ (Action::Range(_)
                | Action::LeaseTimeToLive(_)
                | Action::LeaseLeases(())
                | Action::AuthStatus(())
                | Action::UserGet(_)
                | Action::UserList(())
                | Action::RoleGet(_)
                | Action::RoleList(())
                | Action::MemberList(())
                | Action::Watch(_)),
            ) => Step::Read(Box::new(read)),
            Some(action) if !self.administers(claims, &audited(&action)) => not_an_administrator(),
            Some(Action::MemberAdd(request)) => {
                let pb::MemberAddRequest { peer_ur_ls: peer_urls, is_learner, is_witness } =
                    request;
                Step::ChangeMembers(MembersChange::Add { peer_urls, is_learner, is_witness })
            }
            Some(Action::MemberRemove(id)) => Step::ChangeMembers(MembersChange::Remove(id)),
            Some(Action::MemberUpdate(pb::MemberUpdateRequest { id, peer_ur_ls: peer_urls })) => {
                Step::ChangeMembers(MembersChange::Update { id, peer_urls })
            }
            Some(Action::RequireSignatures(())) => {
                if let Some(trust) = &self.verification.trust {
                    self.signers.adopt(&trust.certificates, &mut self.own_writes);
                }
                Step::Adopted
            }
            Some(Action::RevokeKey(fingerprint)) => match (*fingerprint).try_into() {
                Ok(fingerprint) if self.signers.revoke(fingerprint, &mut self.own_writes) => done,
                Ok(_) => refusal(format!("at most {REVOKED_KEYS_MAX} keys can be revoked")),
                Err(_) => refusal("a key's fingerprint has 32 bytes"),
            },
        }))
    }

    /// Changes nothing here below the feature level, so the state stays that of earlier releases.
    fn setting(&mut self, change: SettingChange, claims: &UserClaims, deadline_ms: u64) -> Step {
        let is_level = change.name == LEVEL_SETTING;
        if is_level && change.value != FEATURE_LEVEL.to_string() {
            return refusal(format!("--consensus bft has only the feature level {FEATURE_LEVEL}"));
        } else if !is_level && let Err(error) = settings::check(&change) {
            return Step::Done(Err(error));
        }
        let value = String::from_utf8_lossy(&change.value);
        let audited = format!("setting {} to {value:.64}", change.name);
        if !self.administers(claims, &audited) {
            refusal(
                "a change of a setting needs an administrator's signature: `quorate pki issue \
                 --administrator` makes such a key",
            )
        } else if is_level {
            Step::Finalize
        } else if self.is_finalized {
            self.settings.set(&change, deadline_ms, &mut self.own_writes);
            Step::Done(Ok(Outcome::Done))
        } else {
            Step::Setting(change)
        }
    }

    /// Whether the signer may make an administrator's change. Logs it if so.
    fn administers(&self, claims: &UserClaims, change: &str) -> bool {
        if claims.is_administrator {
            tracing::info!(administrator = claims.user, change, "audit: a signed change");
        }
        claims.is_administrator || self.has(SignedBug::AnybodyAdministers)
    }

    fn signed_command(
        &mut self,
        bytes: &[u8],
        claims: &UserClaims,
        slot: Slot,
        origin: u64,
        members: usize,
    ) -> Result<Option<Step>> {
        let (caller, command) = match Command::decode(bytes) {
            Ok(Command::By(caller, inner)) if self.has(SignedBug::CallerFromRequest) => {
                (caller, *inner)
            }
            Ok(Command::By(..)) | Err(_) => return Ok(Some(refusal("the command is malformed"))),
            Ok(Command::Txn(txn)) if check::is_read_only(&txn) => {
                return Ok(Some(Step::ReadTxn(txn)));
            }
            Ok(Command::Auth(AuthCommand { change }))
                if !self.administers(claims, &audited_auth(change.as_ref())) =>
            {
                return Ok(Some(not_an_administrator()));
            }
            Ok(command) => (caller_of(claims), command),
        };
        let Some(traits) = Traits::of(&command) else {
            return Ok(Some(refusal(format!(
                "with --consensus bft, a key has at most {PUT_KEY_BYTES_MAX} bytes, and a client \
                 sends only etcd's commands"
            ))));
        };
        let command = Command::By(caller, Box::new(command));
        let queued = Queued { command: command.encode(), waiter: None, slot: Some(slot) };
        let traits = Traits { is_auth: false, ..traits };
        let answer = self.command(queued, &command, traits, origin, members)?;
        Ok(answer.map(|answer| match answer {
            // The statement has run, so it cannot be sent again.
            Ok(Outcome::Deferred) => Step::Done(Err(ServerError::TooManyRequests)),
            answer => Step::Done(answer),
        }))
    }

    fn signed_renewal(&mut self, id: i64, caller: &Caller) -> Result<Step> {
        self.flush()?;
        let reader = self.store.reader();
        match reader.access(Some(caller)).and_then(|access| access.lease(Right::Write, id)) {
            Ok(()) => {}
            Err(quorate_etcd_kv::ReadError::Request(refusal)) => {
                return Ok(Step::Done(Err(refusal.into())));
            }
            Err(error) => return Err(error.into()),
        }
        let ttl = self.leases.renew(id);
        self.metrics.leases_renewed.add(ttl.is_some().into());
        Ok(Step::Renewed(id, ttl))
    }
}

/// The operations of the only statement that runs before the adoption.
fn adoption() -> Vec<u8> {
    Operations { list: vec![Action::RequireSignatures(()).into_bytes()] }.encode_to_vec()
}

/// A change of members or keys, in the words of `quorate ctl`.
fn audited(action: &Action) -> String {
    if let Action::MemberAdd(request) = action {
        format!("member add {}", request.peer_ur_ls.join(","))
    } else if let Action::MemberRemove(id) = action {
        format!("member remove {id:x}")
    } else if let Action::MemberUpdate(request) = action {
        format!("member update {:x} {}", request.id, request.peer_ur_ls.join(","))
    } else if let Action::RevokeKey(_) = action {
        "auth revoke-key".into()
    } else {
        "auth require-signatures".into()
    }
}

/// The same for a change of users or roles.
fn audited_auth(change: Option<&AuthChange>) -> String {
    change.map_or_else(|| "unknown".into(), |change| format!("{change:?}"))
}

fn refusal(why: impl Into<String>) -> Step {
    Step::Done(Err(ServerError::Refused(why.into())))
}

fn not_an_administrator() -> Step {
    refusal(
        "changes of members, users, roles and keys need an administrator's signature: `quorate pki \
         issue --administrator` makes such a key",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_names_a_change_as_its_command_does() {
        assert_eq!(audited(&Action::MemberRemove(0xab)), "member remove ab");
        assert_eq!(audited_auth(Some(&AuthChange::Enable(false))), "auth disable");
    }
}
