//! A member that lies to real ones, for tests. Shipped builds lack it.
//!
//! It is an honest member whose messages pass through [`BftLiar`]. Each is followed by a corrupt or
//! replayed one, some members receive a conflicting block from the leader, and each vote brings a
//! signed batch of the most expensive `requests`. `signed` has its lies to clients.

mod requests;
pub(crate) mod signed;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, Weak},
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_bft::protocol::{BatchNumber, Message, Proposal, SignedBatch, Signer, Statement};
use quorate_random::SplitMix64;

#[cfg(test)]
pub(crate) use self::requests::HOSTILE_KINDS;
pub(crate) use self::requests::hostile;
use crate::{
    crypto::MemberCrypto,
    shared::{BftChannel, BftHandle, BftPeers, Shared},
};

/// One in this many blocks is proposed in two forms.
const EQUIVOCATION_ROUNDS: u64 = 16;

#[derive(Debug)]
struct Progress {
    random: SplitMix64,
    /// The batches made so far.
    batches: u64,
    /// The round in which the last was made.
    round: u64,
    /// An earlier message, to replay.
    kept: Bytes,
}

/// A proxy between a member and its peers.
#[derive(Debug)]
pub struct BftLiar {
    peers: Arc<dyn BftPeers>,
    member: OnceLock<Weak<Shared>>,
    progress: Mutex<Progress>,
}

impl BftLiar {
    /// It passes messages on unchanged until [`Self::begin`].
    pub fn new(peers: Arc<dyn BftPeers>) -> Self {
        let random = SplitMix64::new(1);
        let kept = Bytes::new();
        let progress = Mutex::new(Progress { random, batches: 0, round: 0, kept });
        Self { peers, member: OnceLock::new(), progress }
    }

    /// Lies from now on, with the key of `member`.
    pub fn begin(&self, member: &BftHandle) {
        member.0.outcomes.lies.store(true, std::sync::atomic::Ordering::Relaxed);
        self.member.get_or_init(|| Arc::downgrade(&member.0));
    }

    /// Returns the message that `to` gets in place of `body`, if it differs.
    fn lie(&self, member: &Arc<Shared>, to: u64, body: &Bytes) -> Option<Bytes> {
        let genesis = &member.origin.genesis;
        let me = member.origin.member_id();
        let signer = Signer::new(genesis, MemberCrypto::new(&member.keys.key)).ok()?;
        let message = Message::decode(genesis.cluster, body).ok()?;
        let (round, proposal) = if let Message::Proposal { proposal } = message {
            (proposal.block.round, Some(proposal))
        } else {
            let Message::Vote { subject, .. } = message else { return None };
            (subject.round, None)
        };
        let mut progress = self.progress.lock();
        // These batches would displace its own, which carry its forgeries of signed requests.
        let forges = member.outcomes.are_required.load(std::sync::atomic::Ordering::Relaxed);
        if std::mem::replace(&mut progress.round, round) != round && !forges {
            let requests = hostile(progress.batches, member.reader.load().revision());
            progress.batches += 1;
            // The first batch of a later start may always execute next. The member's own engine
            // follows each, by at most 2^32.
            let number =
                BatchNumber { incarnation: (1 << 62) + (progress.batches << 34), sequence: 1 };
            let batch = SignedBatch::of_requests(&signer, me, number, requests);
            let message = Message::Batch { batch }.encode(genesis.cluster);
            if proposal.is_some() {
                BftHandle(Arc::clone(member)).deliver(me, BftChannel::Engine, message);
            } else {
                self.peers.send(to, BftChannel::Engine, message);
            }
        }
        let is_deceived = round % EQUIVOCATION_ROUNDS == 0 && progress.random.draw() & 1 == 0;
        let Proposal { mut block, tc, .. } = proposal.filter(|_| is_deceived)?;
        block.batches.pop()?;
        let signature = signer.sign(Statement::Proposal { subject: block.subject(&signer) });
        let proposal = Proposal { block, tc, signature };
        Some(Message::Proposal { proposal }.encode(genesis.cluster))
    }

    /// A message derived from `body`, on any channel.
    fn noise(&self, channel: BftChannel, body: &Bytes) -> (BftChannel, Bytes) {
        let mut progress = self.progress.lock();
        let [kind, value, ..] = progress.random.draw().to_le_bytes();
        let at = usize::try_from(progress.random.draw() >> 32).unwrap_or(0) % body.len().max(1);
        let flipped = |at: usize| {
            let mut bytes = body.to_vec();
            bytes.get_mut(at).into_iter().for_each(|byte| *byte ^= value | 1);
            Bytes::from(bytes)
        };
        match kind % 6 {
            0 => (channel, body.slice(..at)),
            1 => (channel, flipped(at)),
            // The cluster's id, and the end of a signature.
            2 => (channel, flipped(1)),
            3 => (channel, flipped(body.len().saturating_sub(1))),
            4 => (BftChannel::numbered(u32::from(value % 5) + 1).unwrap_or(channel), body.clone()),
            _ => (channel, std::mem::replace(&mut progress.kept, body.clone())),
        }
    }
}

impl BftPeers for BftLiar {
    fn send(&self, to: u64, channel: BftChannel, body: Bytes) {
        let Some(member) = self.member.get().and_then(Weak::upgrade) else {
            return self.peers.send(to, channel, body);
        };
        let (other_channel, noise) = self.noise(channel, &body);
        self.peers.send(to, other_channel, noise);
        if let Some(other) = self.lie(&member, to, &body) {
            self.peers.send(to, channel, other);
        }
        self.peers.send(to, channel, body);
    }

    fn meet(&self, peers: &BTreeMap<u64, String>) {
        self.peers.meet(peers);
    }

    fn learn_names(&self, names: &BTreeMap<u64, String>) {
        self.peers.learn_names(names);
    }

    fn hello_at(&self, url: &str) -> anyhow::Result<Vec<u8>> {
        self.peers.hello_at(url)
    }
}
