//! Answers the console and `quorate ctl audit`.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use parking_lot::MutexGuard;
use quorate_accountable::{Conviction, JOURNAL_MAGIC, KeyState, RegistryChange, journal_frame};
use quorate_accountable_keys::{MemberSigner, holder_of};
use quorate_console::{ConsensusCall, ConsensusSource};
use quorate_etcd_api::{ConsoleVisitor, backend::Backend, errors::EtcdError};
use quorate_etcd_kv::{Command, FEATURE_LEVEL_RECOVERY};
use quorate_keys::pki::read_key_file;
use quorate_keys::signing::{KeyCertificate, KeyRevocation, MemberKeys, SigningKey};
use quorate_node::Envelope;
use serde_json::{Value, json};
use tonic::Status;

use super::{AccountState, Accounting, cluster::Cluster};

/// The time that a call waits for the cluster; below `ctl`'s default timeout.
const CALL_WAIT: Duration = Duration::from_secs(4);

const NOT_FIXED: &str = "the mode is not fixed in the replicated state yet: that needs a leader, \
                         every member to have connected, and feature level 4 (quorate ctl upgrade \
                         status)";

/// The alarm for a proved misdeed, with the proposed removal.
pub(super) fn alarm(found: &Conviction) -> String {
    format!("misdeed proved: member {} {}; {}", found.name(), what(found), advice(found))
}

fn what(found: &Conviction) -> String {
    format!("{} (term {})", found.misdeed.description(), found.term)
}

fn advice(found: &Conviction) -> String {
    format!("confirm its removal with: quorate ctl audit confirm {:x}", found.by.member)
}

impl ConsensusSource for Accounting {
    fn answer(&self, call: ConsensusCall, visitor: &ConsoleVisitor) -> Result<Value, Status> {
        let state = &mut self.state.lock();
        settled(state)?;
        match call {
            ConsensusCall::Status => {}
            ConsensusCall::Ready => self.wait(state, NOT_FIXED, |it| it.registry.is_some())?,
            ConsensusCall::Statements => {
                let journal = [JOURNAL_MAGIC, &journal_frame(&state.accountant.records())].concat();
                return Ok(json!({ "file": BASE64_STANDARD.encode(journal) }));
            }
            ConsensusCall::Receipt(revision) => return self.receipt(state, revision, visitor),
            ConsensusCall::RotateKey => self.rotate(state)?,
            ConsensusCall::RevokeKey(pem) => self.revoke(state, &pem)?,
            ConsensusCall::CertifyCommits => self.certify_commits(state)?,
        }
        Ok(self.status(state))
    }
}

fn settled(state: &AccountState) -> Result<(), Status> {
    if state.is_settled { Ok(()) } else { Err(Status::unavailable("the journal has failed")) }
}

impl Accounting {
    fn wait(
        &self,
        state: &mut MutexGuard<'_, AccountState>,
        otherwise: &str,
        mut is_done: impl FnMut(&AccountState) -> bool,
    ) -> Result<(), Status> {
        let deadline = Instant::now() + CALL_WAIT;
        while !is_done(state) {
            if self.progress.wait_until(state, deadline).timed_out() {
                return Err(Status::unavailable(otherwise));
            }
            settled(state)?;
        }
        Ok(())
    }

    fn status(&self, state: &AccountState) -> Value {
        let accountant = &state.accountant;
        let cluster = Cluster::of(&self.handle, self.me);
        let figure = |name, value: u64| json!({ "name": name, "value": value.to_string() });
        let evidence = cluster.accused(accountant).map(|found| {
            let member = format!("{:x}", found.by.member);
            json!({ "member": member, "name": found.name(), "what": what(found), "advice": advice(found) })
        });
        let counters = accountant.counters().iter().map(|((peer, anomaly), count)| {
            let peer = format!("{peer:x}");
            let kind = anomaly.name();
            json!({ "peer": peer, "kind": kind, "count": count, "explanation": anomaly.explanation() })
        });
        let keys = accountant.keys().into_iter().map(|(holder, state)| {
            let state = match state {
                KeyState::Current => "current",
                KeyState::Retired => "retired",
                KeyState::Revoked => "revoked",
            };
            json!({ "name": holder.name, "serial": holder.serial, "state": state })
        });
        let suite = state.keys.keys.key.suite().name();
        json!({
            "mode": "accountable",
            "notes": state.registry.is_none().then_some(NOT_FIXED).as_slice(),
            "figures": [
                figure("Committed index", self.handle.status().commit_index),
                figure("Attested index", accountant.attested_index()),
                { "name": "Certified commits", "value": if accountant.certifies() { "on" } else { "off" } },
                figure("Signed directories", accountant.signed_directories(&cluster).len() as u64),
                { "name": "Signatures", "value": suite },
            ],
            "evidence": evidence.collect::<Value>(),
            "counters": counters.collect::<Value>(),
            "keys": keys.collect::<Value>(),
        })
    }

    /// A receipt reveals the whole write, so only the write's user and `root` may read it.
    fn receipt(
        &self,
        state: &mut MutexGuard<'_, AccountState>,
        revision: i64,
        visitor: &ConsoleVisitor,
    ) -> Result<Value, Status> {
        state.follow(&self.handle);
        let mut receipt = state.accountant.begin_receipt(revision).ok_or_else(|| {
            Status::not_found(format!(
                "no receipt for revision {revision}: this member did not receive that write, or no longer keeps it"
            ))
        })?;
        let command = Envelope::open(&receipt.content).ok().map(|it| Command::decode(it.command));
        let is_own = matches!(command, Some(Ok(Command::By(by, _))) if Some(&by.user) == visitor.user.as_ref());
        if !is_own && !visitor.is_root {
            return Err(EtcdError::PermissionDenied.into());
        }
        let late = "the write is committed, but no majority has signed it yet";
        self.wait(state, late, |state| state.accountant.finish_receipt(&mut receipt))?;
        Ok(json!({ "file": BASE64_STANDARD.encode(receipt.encode_file()) }))
    }

    fn certify_commits(&self, state: &mut MutexGuard<'_, AccountState>) -> Result<(), Status> {
        if !self.handle.reader().feature_level().is_ok_and(|it| it >= FEATURE_LEVEL_RECOVERY) {
            return Err(Status::failed_precondition(
                "certified commits need feature level 5: upgrade all members, and run \
                 `quorate ctl upgrade finalize LEVEL`",
            ));
        }
        self.wait(state, NOT_FIXED, |it| it.registry.is_some())?;
        self.handle.change_key_registry(&RegistryChange::CertifyCommits);
        self.wait(state, "no majority has signed the change yet: run the command again", |it| {
            let from = it.registry.as_ref().and_then(|registry| registry.certifies_from);
            from.is_some_and(|from| it.accountant.attested_index() >= from)
        })
    }

    fn rotate(&self, state: &mut MutexGuard<'_, AccountState>) -> Result<(), Status> {
        let new =
            read_keys(state).map_err(|why| Status::failed_precondition(format!("{why:#}")))?;
        let change = RegistryChange::Register(new.certificate.as_bytes().to_vec());
        let AccountState { accountant, effects, keys, .. } = &mut **state;
        accountant.rotate(Arc::new(MemberSigner(new.clone())), effects);
        keys.keys = new;
        self.handle.change_key_registry(&change);
        self.wait(
            state,
            "the new key is in use, but is not registered yet",
            AccountState::is_registered,
        )
    }

    fn revoke(&self, state: &mut MutexGuard<'_, AccountState>, pem: &str) -> Result<(), Status> {
        let refused = |why: String| Status::invalid_argument(format!("the revocation: {why}"));
        let revocation = KeyRevocation::from_pem(pem).map_err(|it| refused(it.to_string()))?;
        let key = revocation.verify(&state.keys.keys.root).map_err(|it| refused(it.to_string()))?;
        if key.cluster != state.keys.keys.claims().cluster {
            return Err(refused(format!("it is for the cluster {:?}", key.cluster)));
        }
        self.wait(state, NOT_FIXED, |it| it.registry.is_some())?;
        let row = revocation.as_bytes().to_vec();
        let AccountState { accountant, effects, .. } = &mut **state;
        accountant.revoke(&row, effects);
        self.handle.change_key_registry(&RegistryChange::Revoke(row.clone()));
        let late = "the revocation is in force on this member, but is not registered yet";
        self.wait(state, late, |it| it.registry.iter().any(|it| it.revocations.contains(&row)))
    }
}

/// The newer key in the member's key files.
fn read_keys(state: &AccountState) -> anyhow::Result<MemberKeys> {
    let files = &state.keys;
    let old = &state.keys.keys;
    anyhow::ensure!(state.registry.is_some(), NOT_FIXED);
    let key = read_key_file(&files.key_file, SigningKey::from_pem)?;
    let certificate = read_key_file(&files.cert_file, KeyCertificate::from_pem)?;
    let new = MemberKeys::new(key, certificate, old.root.clone(), old.requires_post_quantum)?;
    let now = holder_of(old.claims());
    let next = holder_of(new.claims());
    let file = files.cert_file.display();
    anyhow::ensure!(
        (&next.cluster, &next.name, new.claims().member_id)
            == (&now.cluster, &now.name, old.claims().member_id),
        "{file} is for another member or cluster"
    );
    anyhow::ensure!(
        next.serial > now.serial
            && !new.is_revoked
            && state.accountant.key_state(&next) == KeyState::Current,
        "{file} has serial {}, which is revoked or not newer: put a new key into the member's key files first",
        next.serial
    );
    Ok(new)
}
