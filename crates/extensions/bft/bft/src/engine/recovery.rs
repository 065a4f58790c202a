//! The log's records, and the start from an anchor and those records.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{
    Engine, Epoch, catch_up::CatchUp, checkpoints::Checkpoints, incarnations::Incarnations,
    requests::Outbox,
};
use crate::{
    Config, Crypto, Effect, Error, Mutant, Now, Refusal,
    config::sorted_members,
    protocol::{
        Block, BlockSubject, CheckpointCert, CommittedLedger, QuorumCert, Signer, TimeoutCert,
        checkpoint::open_anchor,
        codec::{Checked, frame, unframe, wire_enum},
    },
};

enum Record {
    /// This member's promises. Their epoch is that of the QCs.
    Promises {
        incarnation: u64,
        voted_round: u64,
        high: QuorumCert,
        commit: QuorumCert,
        tc: Option<TimeoutCert>,
    },
    /// A block, after its parent. A fetched one has the QC for it.
    Block { block: Block, cert: Option<QuorumCert> },
    /// The end of an epoch, before any record of the next.
    Ending { cert: CheckpointCert },
}

wire_enum!(Record {
    65 => Promises { incarnation, voted_round, high, commit, tc },
    66 => Block { block, cert },
    67 => Ending { cert },
});

impl<C: Crypto> Engine<C> {
    /// Starts a member from its snapshot's anchor, if it has one, and all records of its log.
    ///
    /// The effects name the members and commit again the records' blocks above the anchor. The host
    /// must sync the record among them before the first step.
    pub fn start(
        config: Config,
        crypto: C,
        anchor: Option<Bytes>,
        records: Vec<Bytes>,
        now: Now,
        out: &mut Vec<Effect>,
    ) -> Result<Self, Error> {
        config.check()?;
        let signer = Signer::new(&config.genesis, crypto)?;
        let members = sorted_members(config.genesis.members.clone())?;
        let mut ledger = CommittedLedger::genesis(signer.genesis, members);
        let mut checkpoints = Checkpoints::default();
        if let Some(anchor) = anchor {
            checkpoints.endings = open_anchor(&config.genesis, &signer, &anchor)?;
            checkpoints.stable = checkpoints.endings.last().cloned();
            checkpoints.endings.retain(|cert| cert.ledger.next_members.is_some());
        }
        if let Some(stable) = &checkpoints.stable {
            ledger = stable.ledger.clone();
            ledger.turn_epoch();
        }
        let mut incarnations = Incarnations::default();
        let mut decoded = Vec::new();
        for (index, record) in records.into_iter().enumerate() {
            let record = unframe(config.genesis.cluster, &record);
            let record = record.map_err(|reason| Error::Record { index, reason })?;
            if let Record::Promises { incarnation, .. } = record {
                incarnations.record(incarnation);
            }
            decoded.push(record);
        }
        let executed = ledger.last_executed(config.id).incarnation;
        let lost_records = u64::from(incarnations.observe(executed));
        let former = checkpoints.endings.iter().flat_map(|cert| &cert.ledger.members);
        let mut engine = Self {
            known: former.map(|member| member.id).collect(),
            epoch: Epoch::new(QuorumCert::base(0, 0, signer.genesis), &ledger, config.mutant),
            outbox: Outbox::new(incarnations.begin(executed, &config)),
            incarnations,
            lost_records,
            revoked: BTreeSet::new(),
            config,
            signer,
            ledger,
            checkpoints,
            catch_up: CatchUp::default(),
            refusals: BTreeMap::new(),
            now,
            progress_ms: now.mono_ms,
            proposed_ms: now.mono_ms,
            next_heartbeat_ms: 0,
            out: Vec::new(),
        };
        engine.begin_epoch();
        for (index, record) in decoded.into_iter().enumerate() {
            engine.replay(record).map_err(|reason| Error::Record { index, reason })?;
        }
        engine.checkpoints.check_agreement()?;
        engine.out.retain(|effect| !matches!(effect, Effect::Persist { .. }));
        engine.epoch.failed_views = 0;
        // A cut log may begin with blocks whose votes it no longer has.
        engine.lost_records = lost_records;
        engine.persist_promises();
        out.append(&mut engine.out);
        Ok(engine)
    }

    /// Ends the engine of a stopped member, and commits the blocks up to its highest certified one.
    /// Returns that block's round, or 0 if the log has none.
    ///
    /// Another member may have committed and acknowledged these blocks, or the cluster may still
    /// discard them. So the result is for a backup, and must not be stored in the member.
    pub fn commit_certified(mut self, out: &mut Vec<Effect>) -> u64 {
        let Some(tip) = self.epoch.tree.chain_above(0).last().map(|held| held.subject) else {
            return 0;
        };
        self.commit_through(tip.hash);
        out.append(&mut self.out);
        tip.round
    }

    fn replay(&mut self, record: Record) -> Checked {
        let epoch = match &record {
            Record::Promises { high, .. } => high.subject.epoch,
            Record::Block { block, .. } => block.qc.subject.epoch,
            Record::Ending { cert } => cert.ledger.epoch,
        };
        if epoch < self.ledger.epoch {
            return Ok(());
        }
        // Going on without the promises of a later epoch could break them.
        Refusal::WrongEpoch.unless(epoch == self.ledger.epoch)?;
        match record {
            Record::Promises { voted_round, high, commit, tc, .. } => {
                if !self.has_bug(Mutant::ForgetVotes) {
                    self.epoch.rules.voted_round = voted_round;
                }
                self.on_qc(&commit);
                self.on_qc(&high);
                if let Some(tc) = tc {
                    self.on_tc(&tc);
                }
            }
            Record::Block { block, cert } => {
                if self.epoch.tree.holds(&block.qc.subject.hash) {
                    self.link(block.subject(&self.signer), block, cert.as_ref());
                }
            }
            Record::Ending { cert } => self.adopt(cert),
        }
        Ok(())
    }

    /// Adds a block whose parent is held to the log and the tree.
    pub(super) fn store(&mut self, subject: BlockSubject, block: Block, cert: Option<&QuorumCert>) {
        if !self.epoch.tree.holds(&subject.hash) {
            let record = Record::Block { block: block.clone(), cert: cert.cloned() };
            self.persist(subject.height, &record);
            self.link(subject, block, cert);
        }
    }

    fn link(&mut self, subject: BlockSubject, block: Block, cert: Option<&QuorumCert>) {
        let parent = block.qc.clone();
        self.epoch.tree.insert(subject, block);
        self.on_qc(&parent);
        if let Some(cert) = cert {
            self.on_qc(cert);
        }
        // The QC that commits this block may have come before it.
        self.commit_through(self.epoch.commit.subject.parent);
    }

    /// Its height is above every checkpoint so far, and each later one writes a newer record.
    pub(super) fn persist_promises(&mut self) {
        let record = Record::Promises {
            incarnation: self.outbox.incarnation(),
            voted_round: self.epoch.rules.voted_round,
            high: self.epoch.high.clone(),
            commit: self.epoch.commit.clone(),
            tc: self.epoch.tc.clone(),
        };
        self.persist(self.ledger.height + 1, &record);
    }

    pub(super) fn persist_ending(&mut self, cert: &CheckpointCert) {
        self.persist(cert.ledger.height, &Record::Ending { cert: cert.clone() });
    }

    fn persist(&mut self, height: u64, record: &Record) {
        let record = frame(self.config.genesis.cluster, record);
        self.out.push(Effect::Persist { height, record });
    }
}
