//! The loop's part in revocations: it stores them, passes them on, and tells the engine.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use quorate_keys::signing::{KeyCertificate, KeyRevocation};
use tokio::sync::oneshot;

use super::BftNode;
use crate::shared::BftChannel;

/// The interval at which a member that knows of revocations sends one, and its own certificate.
const GOSSIP_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct KeyGossip {
    /// The number of revocations that this process has stored and sent.
    stored: usize,
    /// Counts the repetitions, which take the revocations in turn.
    turn: usize,
    sent_at: Option<Instant>,
}

impl BftNode {
    /// Takes a peer's revocation or certificate.
    pub(super) fn take_keys(&mut self, from: u64, bytes: &[u8]) {
        let shared = &self.handle.0;
        let take = || {
            let mut revocations = shared.revocations.lock();
            if let Ok(revocation) = KeyRevocation::from_bytes(bytes) {
                return revocations.hear(from, revocation, &shared.keys);
            }
            let member = self.members.iter().find(|member| member.id == from);
            let certificate = KeyCertificate::from_bytes(bytes)?;
            revocations.show(member.context("it is no member")?, certificate, &shared.keys)
        };
        if take().is_err() {
            self.handle.refuse(from, "keys");
        }
        self.enforce_revocations();
    }

    /// Makes new revocations durable, sends them to all members, and answers the calls that wait.
    ///
    /// # Errors
    /// The disk fails.
    pub(super) fn store_revocations(&mut self, revokers: Vec<oneshot::Sender<()>>) -> Result<()> {
        let shared = &self.handle.0;
        if shared.revocations.lock().list.len() > self.gossip.stored {
            let revocations = shared.revocations.lock().clone();
            self.files.store_revocations(revocations.encode())?;
            for revocation in revocations.list.iter().skip(self.gossip.stored) {
                let key = revocation.unverified_claims();
                tracing::info!(name = key.member, serial = key.serial, "a key is revoked");
                self.send_keys(revocation.as_bytes());
            }
            self.gossip.stored = revocations.list.len();
            self.enforce_revocations();
        }
        for revoker in revokers {
            // A caller that has given up needs no answer.
            let _ = revoker.send(());
        }
        Ok(())
    }

    /// Repeats the revocations for members that missed them.
    pub(super) fn spread_revocations(&mut self) {
        if self.gossip.sent_at.is_some_and(|at| at.elapsed() < GOSSIP_EVERY) {
            return;
        }
        let shared = &self.handle.0;
        let Some(turn) = self.gossip.turn.checked_rem(self.gossip.stored) else { return };
        let Some(revocation) = shared.revocations.lock().list.get(turn).cloned() else { return };
        self.send_keys(shared.keys.certificate.as_bytes());
        self.send_keys(revocation.as_bytes());
        (self.gossip.turn, self.gossip.sent_at) = (turn + 1, Some(Instant::now()));
    }

    /// Tells the engine which members to refuse.
    pub(super) fn enforce_revocations(&mut self) {
        let shared = &self.handle.0;
        let mut revocations = shared.revocations.lock();
        revocations.settle(&self.members, &shared.keys);
        self.engine.set_revoked(revocations.in_force.clone());
    }

    fn send_keys(&self, bytes: &[u8]) {
        let shared = &self.handle.0;
        let bytes = Bytes::copy_from_slice(bytes);
        for member in self.members.iter().filter(|it| it.id != shared.origin.member_id()) {
            shared.peers.send(member.id, BftChannel::Keys, bytes.clone());
        }
    }
}
