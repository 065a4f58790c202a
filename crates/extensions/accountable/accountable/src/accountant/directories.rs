//! The data directories that members have signed.

use std::collections::{BTreeMap, BTreeSet};

use super::{Accountant, AccountantEffects, AccountedCluster};
use crate::{
    anomaly::PeerAnomaly, chain::sha256, codec::EvidenceError, directory::DirectoryClaim,
    journal::JournalRecord, keyring::KeyState, packet::DirectoryPacket,
};

/// The most claims that are kept of one member. A replayed one must leave room for the true one.
pub(crate) const DIRECTORY_CLAIMS_MAX: usize = 4;

impl Accountant {
    /// Signs this member's directory, unless its present key has done so.
    ///
    /// # Errors
    /// The key does not sign.
    pub fn claim_directory(
        &mut self,
        cluster: &dyn AccountedCluster,
        out: &mut AccountantEffects,
    ) -> Result<(), EvidenceError> {
        let by = self.me;
        let key = sha256(&[self.signer.certificate()]);
        if !self.directories.iter().any(|claim| (claim.by, claim.key) == (by, key)) {
            let mut claim = DirectoryClaim { by, key, met: cluster.met(), signature: Vec::new() };
            claim.signature = self.signer.sign(&claim.message())?;
            self.keep_directory(claim, out);
        }
        Ok(())
    }

    /// Keeps a claim in place of the earlier one for its directory.
    pub(super) fn keep_directory(&mut self, claim: DirectoryClaim, out: &mut AccountantEffects) {
        out.records.push(JournalRecord::Certificate(claim.encode()));
        out.must_sync = true;
        self.directories.retain(|old| old.by != claim.by);
        self.directories.push(claim);
    }

    /// Tells whether a claim is under its member's name, and agrees with this member's handshakes.
    fn belief<'a>(&'a self, cluster: &'a dyn AccountedCluster) -> impl Fn(&DirectoryClaim) -> bool {
        let mut known = cluster.met();
        known.insert(self.me.member, self.me.directory);
        move |claim| {
            let holder = self.keyring.holder(&claim.key);
            let holder = holder.filter(|it| self.keyring.state(it) != KeyState::Revoked);
            holder.is_some_and(|it| cluster.name(claim.by.member).as_ref() == Some(&it.name))
                && claim.by.cluster == self.me.cluster
                && claim.agrees_with(&known)
        }
    }

    /// The directories that each member has signed, as far as this member believes them.
    pub fn signed_directories(
        &self,
        cluster: &dyn AccountedCluster,
    ) -> BTreeMap<u64, BTreeSet<u64>> {
        let is_believed = self.belief(cluster);
        let mut signed = BTreeMap::<_, BTreeSet<_>>::new();
        for claim in self.directories.iter().filter(|claim| is_believed(claim)) {
            signed.entry(claim.by.member).or_default().insert(claim.by.directory);
        }
        signed
    }

    /// The packets that pass the voters' claims on. Release 0.1.4 does not read them.
    pub fn directory_packets(&self, cluster: &dyn AccountedCluster) -> Vec<Vec<u8>> {
        let is_believed = self.belief(cluster);
        let voters = cluster.voters();
        let is_passed = |it: &&DirectoryClaim| voters.contains(&it.by.member) && is_believed(it);
        let packet = |claim: &DirectoryClaim| {
            let certificate = self.keyring.certificate(&claim.key)?.to_vec();
            Some(DirectoryPacket { certificate, claim: claim.clone() }.encode())
        };
        self.directories.iter().filter(is_passed).filter_map(packet).collect()
    }

    pub(super) fn take_directory(
        &mut self,
        packet: DirectoryPacket,
        cluster: &dyn AccountedCluster,
        out: &mut AccountantEffects,
    ) -> Result<(), PeerAnomaly> {
        let DirectoryPacket { certificate, claim } = packet;
        self.learn(&certificate, out).ok_or(PeerAnomaly::Forged)?;
        let member = claim.by.member;
        let message = claim.message();
        let verified = self.keyring.verify_message(&claim.key, member, &message, &claim.signature);
        verified.or(Err(PeerAnomaly::Altered))?;
        let is_believed = self.belief(cluster);
        let rivals = self.directories.iter().filter(|it| it.by.member == member && is_believed(it));
        let rivals: Vec<_> = rivals.map(|it| it.by).collect();
        let is_new = is_believed(&claim) && !rivals.contains(&claim.by);
        drop(is_believed);
        if is_new && rivals.len() < DIRECTORY_CLAIMS_MAX {
            self.directories.retain(|it| it.by.member != member || rivals.contains(&it.by));
            self.keep_directory(claim, out);
        }
        Ok(())
    }
}
