//! Answers the console and `quorate ctl audit`.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use parking_lot::MutexGuard;
use quorate_accountable::{Conviction, JOURNAL_MAGIC, KeyState, RegistryChange, journal_frame};
use quorate_cli_common::evidence::{MemberSigner, holder_of};
use quorate_console::{ConsensusCall, ConsensusSource};
use quorate_etcd_api::{SiteVisitor, backend::Backend, errors::EtcdError};
use quorate_etcd_kv::Command;
use quorate_keys::pki::read_key_file;
use quorate_keys::signing::{KeyCertificate, KeyRevocation, MemberKeys, SigningKey};
use quorate_node::Envelope;
use serde_json::{Value, json};
use tonic::Status;

use super::{Accounting, Books, cluster::Cluster};

/// How long a call waits for the cluster; less than `ctl`'s default timeout.
const CALL_WAIT: Duration = Duration::from_secs(4);

const NOT_FIXED: &str = "the mode is not fixed in the replicated state yet: that needs a leader and \
                         feature level 4 (quorate ctl upgrade status)";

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
    fn answer(&self, call: ConsensusCall, visitor: &SiteVisitor) -> Result<Value, Status> {
        let books = &mut self.books.lock();
        settled(books)?;
        match call {
            ConsensusCall::Status => {}
            ConsensusCall::Ready => self.wait(books, NOT_FIXED, |it| it.registry.is_some())?,
            ConsensusCall::Statements => {
                let journal = [JOURNAL_MAGIC, &journal_frame(&books.accountant.records())].concat();
                return Ok(json!({ "file": BASE64_STANDARD.encode(journal) }));
            }
            ConsensusCall::Receipt(revision) => return self.receipt(books, revision, visitor),
            ConsensusCall::RotateKey => self.rotate(books)?,
            ConsensusCall::RevokeKey(pem) => self.revoke(books, &pem)?,
        }
        Ok(self.status(books))
    }
}

fn settled(books: &Books) -> Result<(), Status> {
    if books.is_settled { Ok(()) } else { Err(Status::unavailable("the journal has failed")) }
}

impl Accounting {
    fn wait(
        &self,
        books: &mut MutexGuard<'_, Books>,
        otherwise: &str,
        mut is_done: impl FnMut(&Books) -> bool,
    ) -> Result<(), Status> {
        let deadline = Instant::now() + CALL_WAIT;
        while !is_done(books) {
            if self.progress.wait_until(books, deadline).timed_out() {
                return Err(Status::unavailable(otherwise));
            }
            settled(books)?;
        }
        Ok(())
    }

    fn status(&self, books: &Books) -> Value {
        let (accountant, cluster) = (&books.accountant, Cluster::of(&self.handle, self.me));
        let figure = |name, value: u64| json!({ "name": name, "value": value.to_string() });
        let evidence = cluster.accused(accountant).map(|found| {
            let member = format!("{:x}", found.by.member);
            json!({ "member": member, "name": found.name(), "what": what(found), "advice": advice(found) })
        });
        let counters = accountant.counters().iter().map(|((peer, anomaly), count)| {
            let (peer, kind) = (format!("{peer:x}"), anomaly.name());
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
        let suite = books.keys.keys.key.suite().name();
        json!({
            "mode": "accountable",
            "notes": books.registry.is_none().then_some(NOT_FIXED).as_slice(),
            "figures": [
                figure("Committed index", self.handle.status().commit_index),
                figure("Attested index", accountant.attested_index()),
                { "name": "Signatures", "value": suite },
            ],
            "evidence": evidence.collect::<Value>(),
            "counters": counters.collect::<Value>(),
            "keys": keys.collect::<Value>(),
        })
    }

    /// A receipt shows the whole write, so it is for its own user and for `root`.
    fn receipt(
        &self,
        books: &mut MutexGuard<'_, Books>,
        revision: i64,
        visitor: &SiteVisitor,
    ) -> Result<Value, Status> {
        books.follow(&self.handle);
        let mut receipt = books.accountant.begin_receipt(revision).ok_or_else(|| {
            Status::not_found(format!(
                "no receipt for revision {revision}: this member did not take that write, or no longer keeps it"
            ))
        })?;
        let command = Envelope::open(&receipt.content).ok().map(|it| Command::decode(it.command));
        let is_own = matches!(command, Some(Ok(Command::By(by, _))) if Some(&by.user) == visitor.user.as_ref());
        if !is_own && !visitor.is_root {
            return Err(EtcdError::PermissionDenied.into());
        }
        let late = "the write is committed, but no majority has signed it yet";
        self.wait(books, late, |books| books.accountant.finish_receipt(&mut receipt))?;
        Ok(json!({ "file": BASE64_STANDARD.encode(receipt.encode_file()) }))
    }

    fn rotate(&self, books: &mut MutexGuard<'_, Books>) -> Result<(), Status> {
        let new =
            read_keys(books).map_err(|why| Status::failed_precondition(format!("{why:#}")))?;
        let change = RegistryChange::Register(new.certificate.as_bytes().to_vec());
        let Books { accountant, effects, keys, .. } = &mut **books;
        accountant.rotate(Arc::new(MemberSigner(new.clone())), effects);
        keys.keys = new;
        self.handle.change_key_registry(&change);
        self.wait(books, "the new key signs, and is not registered yet", Books::is_registered)
    }

    fn revoke(&self, books: &mut MutexGuard<'_, Books>, pem: &str) -> Result<(), Status> {
        let refused = |why: String| Status::invalid_argument(format!("the revocation: {why}"));
        let revocation = KeyRevocation::from_pem(pem).map_err(|it| refused(it.to_string()))?;
        let key = revocation.verify(&books.keys.keys.root).map_err(|it| refused(it.to_string()))?;
        if key.cluster != books.keys.keys.claims().cluster {
            return Err(refused(format!("it is for the cluster {:?}", key.cluster)));
        }
        self.wait(books, NOT_FIXED, |it| it.registry.is_some())?;
        let row = revocation.as_bytes().to_vec();
        let Books { accountant, effects, .. } = &mut **books;
        accountant.revoke(&row, effects);
        self.handle.change_key_registry(&RegistryChange::Revoke(row.clone()));
        let late = "the revocation holds at this member, and is not registered yet";
        self.wait(books, late, |it| it.registry.iter().any(|it| it.revocations.contains(&row)))
    }
}

/// The newer key in the member's key files.
fn read_keys(books: &Books) -> anyhow::Result<MemberKeys> {
    let (files, old) = (&books.keys, &books.keys.keys);
    anyhow::ensure!(books.registry.is_some(), NOT_FIXED);
    let key = read_key_file(&files.key_file, SigningKey::from_pem)?;
    let certificate = read_key_file(&files.cert_file, KeyCertificate::from_pem)?;
    let new = MemberKeys::new(key, certificate, old.root.clone(), old.requires_post_quantum)?;
    let (now, next) = (holder_of(old.claims()), holder_of(new.claims()));
    let file = files.cert_file.display();
    anyhow::ensure!(
        (&next.cluster, &next.name, new.claims().member_id)
            == (&now.cluster, &now.name, old.claims().member_id),
        "{file} is for another member or cluster"
    );
    anyhow::ensure!(
        next.serial > now.serial && books.accountant.key_state(&next) == KeyState::Current,
        "{file} has serial {}, which is revoked or not newer: put a new key into the member's key files first",
        next.serial
    );
    Ok(new)
}
