//! Checkpoints: the host hashes its state, a quorum signs the hash, and the log can be cut.
//!
//! An epoch's last block is a checkpoint. A member enters the next epoch only with its certificate,
//! so it can always prove to a member that lags where the epoch ended.

use std::collections::BTreeMap;

use quorate_probe::rare;

use super::{Engine, Epoch};
use crate::{
    Crypto, Effect, Error, Hash, MemberId, OPEN_CHECKPOINTS_MAX, Refusal, State,
    protocol::{
        CheckpointCert, CheckpointShare, CommittedLedger, Message, QuorumCert, Statement,
        checkpoint::digest,
        codec::{Checked, frame, unframe},
        liars_tolerated,
    },
};

/// A checkpoint that waits for the host's hash or for its certificate.
#[derive(Debug, Clone)]
struct Open {
    ledger: CommittedLedger,
    /// The host's answer, and the digest of it with the ledger.
    own: Option<(State, Hash)>,
    cert: Option<CheckpointCert>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Checkpoints {
    /// The certificate that ended each earlier epoch, by epoch.
    pub(super) endings: Vec<CheckpointCert>,
    /// The newest checkpoint of which the host has the snapshot.
    pub(super) stable: Option<CheckpointCert>,
    open: BTreeMap<u64, Open>,
    /// Each member's highest shares of this epoch, by height.
    shares: BTreeMap<MemberId, BTreeMap<u64, (Hash, CheckpointShare)>>,
    /// Committed since the last checkpoint.
    blocks: u64,
    bytes: u64,
    diverged: Option<u64>,
}

impl Checkpoints {
    pub(super) fn stable_height(&self) -> u64 {
        self.stable.as_ref().map_or(0, |cert| cert.ledger.height)
    }

    pub(super) fn is_full(&self) -> bool {
        self.open.len() >= OPEN_CHECKPOINTS_MAX
    }

    pub(super) fn check_agreement(&self) -> Result<(), Error> {
        self.diverged.map_or(Ok(()), |height| Err(Error::Diverged { height }))
    }
}

impl<C: Crypto> Engine<C> {
    /// Whether a [verified](crate::verify_anchor) anchor passes through the end of each epoch that
    /// this member has left. One that does not is of another cluster with the same genesis.
    pub fn is_continued_by(&self, anchor: &[u8]) -> bool {
        let endings = &self.checkpoints.endings;
        unframe(self.config.genesis.cluster, anchor).is_ok_and(|chain: Vec<CheckpointCert>| {
            chain
                .iter()
                .take(endings.len())
                .map(|it| &it.ledger)
                .eq(endings.iter().map(|it| &it.ledger))
        })
    }

    /// Counts a committed block, and begins a checkpoint if one is due.
    pub(super) fn count_for_checkpoint(&mut self, bytes: usize) {
        let checkpoints = &mut self.checkpoints;
        let genesis = &self.config.genesis;
        checkpoints.blocks += 1;
        checkpoints.bytes += bytes as u64;
        if checkpoints.blocks >= genesis.checkpoint_blocks
            || checkpoints.bytes >= genesis.checkpoint_bytes
            || self.ledger.next_members.is_some()
        {
            (checkpoints.blocks, checkpoints.bytes) = (0, 0);
            let height = self.ledger.height;
            let ledger = self.ledger.clone();
            checkpoints.open.insert(height, Open { ledger, own: None, cert: None });
            self.out.push(Effect::Checkpoint { height });
        }
    }

    pub(super) fn on_checkpointed(&mut self, height: u64, state: State) {
        let Some(open) = self.checkpoints.open.get_mut(&height) else { return };
        let digest = digest(&self.signer, &open.ledger, state);
        open.own = Some((state, digest));
        let epoch = open.ledger.epoch;
        if epoch == self.ledger.epoch && self.is_member() {
            let signature = self.signer.sign(Statement::Checkpoint { height, digest });
            let share = CheckpointShare { signer: self.config.id, signature };
            self.broadcast(&Message::Share { epoch, height, digest, share: share.clone() });
            self.keep_share(height, digest, share);
        }
        self.gather(height);
        self.stabilize(height);
    }

    pub(super) fn repeat_shares(&mut self) {
        let own = self.checkpoints.shares.get(&self.config.id).cloned().unwrap_or_default();
        let epoch = self.ledger.epoch;
        for (height, (digest, share)) in own {
            self.broadcast(&Message::Share { epoch, height, digest, share });
        }
    }

    pub(super) fn on_share(
        &mut self,
        epoch: u64,
        height: u64,
        digest: Hash,
        share: CheckpointShare,
    ) -> Checked {
        let stable_height = self.checkpoints.stable_height();
        let kept = self.checkpoints.shares.get(&share.signer).and_then(|kept| kept.get(&height));
        // A certificate is made before the slowest shares arrive.
        if height == stable_height || kept.is_some_and(|(kept, _)| *kept == digest) {
            return Ok(());
        }
        self.check_epoch(epoch)?;
        Refusal::Replayed.unless(height > stable_height)?;
        let statement = Statement::Checkpoint { height, digest };
        self.signer.verify(&self.ledger.members, share.signer, statement, &share.signature)?;
        self.keep_share(height, digest, share);
        self.gather(height);
        Ok(())
    }

    /// Takes a verified certificate of this epoch, if this member has reached its height.
    pub(super) fn adopt(&mut self, cert: CheckpointCert) {
        let height = cert.ledger.height;
        let ends_epoch = cert.ledger.next_members.is_some();
        if ends_epoch {
            self.commit_through(cert.ledger.hash);
        }
        let Some(open) = self.checkpoints.open.get_mut(&height) else { return };
        if open.ledger != cert.ledger {
            self.checkpoints.diverged = Some(height);
            return;
        }
        open.cert = Some(cert.clone());
        if ends_epoch {
            self.persist_ending(&cert);
            self.checkpoints.endings.push(cert);
            self.ledger.turn_epoch();
            self.begin_epoch();
        }
        self.stabilize(height);
    }

    /// Sets up the ledger's epoch, in which this member has promised nothing yet.
    pub(super) fn begin_epoch(&mut self) {
        let ending = self.checkpoints.endings.last().map(|cert| &cert.ledger);
        let (height, hash) = ending.map_or((0, self.signer.genesis), |end| (end.height, end.hash));
        let epoch = self.ledger.epoch;
        let members = self.ledger.members.clone();
        self.signer.enter_epoch(&members, hash);
        self.sign_batches_again();
        let base = QuorumCert::base(epoch, height, hash);
        self.epoch = Epoch::new(base, &self.ledger, self.config.mutant);
        self.checkpoints.shares.clear();
        self.known.extend(members.iter().map(|member| member.id));
        self.progress_ms = self.now.mono_ms;
        self.next_heartbeat_ms = 0;
        self.out.push(Effect::Members { epoch, members });
        self.resend_batches();
    }

    fn keep_share(&mut self, height: u64, digest: Hash, share: CheckpointShare) {
        let kept = self.checkpoints.shares.entry(share.signer).or_default();
        kept.insert(height, (digest, share));
        if kept.len() > 2 * OPEN_CHECKPOINTS_MAX {
            rare!("signer has too many checkpoint shares");
            kept.pop_first();
        }
    }

    /// Builds the certificate if a quorum has signed the same state as this member.
    fn gather(&mut self, height: u64) {
        let Some(Open { ledger, own: Some((state, digest)), cert: None }) =
            self.checkpoints.open.get(&height)
        else {
            return;
        };
        let shares = self.checkpoints.shares.values().filter_map(|kept| kept.get(&height));
        let agreeing = shares.filter(|(signed, _)| signed == digest);
        let shares: Vec<_> = agreeing.map(|(_, share)| share.clone()).collect();
        if shares.len() >= ledger.members.len() - liars_tolerated(ledger.members.len()) {
            self.adopt(CheckpointCert { ledger: ledger.clone(), state: *state, shares });
        }
    }

    /// Notifies the host of a checkpoint that has both its hash and a certificate.
    fn stabilize(&mut self, height: u64) {
        let Some(Open { own: Some((state, _)), cert: Some(cert), .. }) =
            self.checkpoints.open.get(&height)
        else {
            return;
        };
        if *state != cert.state {
            self.checkpoints.diverged = Some(height);
            return;
        }
        let endings = self.checkpoints.endings.iter();
        let earlier = endings.take_while(|ending| ending.ledger.epoch < cert.ledger.epoch);
        let chain: Vec<CheckpointCert> = earlier.chain([cert]).cloned().collect();
        // The blocks since the checkpoint before stay, so a short lag needs no snapshot.
        self.epoch.tree.forget(self.checkpoints.stable_height());
        self.checkpoints.stable = chain.last().cloned();
        self.checkpoints.open.retain(|open, _| *open > height);
        for shares in self.checkpoints.shares.values_mut() {
            shares.retain(|share, _| *share > height);
        }
        // The host is about to drop the older records of this member's promises.
        self.persist_promises();
        let anchor = frame(self.config.genesis.cluster, &chain);
        self.out.push(Effect::Stable { height, anchor });
    }
}
