//! The revoked keys that this member knows of.
//!
//! The root signs a revocation, so it needs no consensus: each member stores those that it sees,
//! and passes them on. A revocation names a member and a serial number, but the list of members has
//! only names and keys. So a member whose name has a revocation counts as revoked, unless it has
//! shown a certificate of its key that is not.
//!
//! Without consensus, members can take revocations that are harmless one by one, and together leave
//! no quorum. So only the knowledge is permanent. What is in force follows from it, whatever the
//! order: the revoked members are refused while they are at most f, and otherwise none is. A choice
//! among them could spare one that is down. For the same reason a revoked member keeps running.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use prost::Message;
use quorate_bft::{self as bft, protocol::liars_tolerated};
use quorate_engine::{RowMap, Table, protection_key};
use quorate_etcd_kv::Reader;
use quorate_keys::signing::{
    KeyCertificate, KeyClaims, KeyRevocation, MemberKeys, RevokedKey, sha256,
};

use crate::members::Listing;

/// The most revocations that a member keeps.
pub(crate) const REVOCATIONS_MAX: usize = 1_024;
/// They are in no replicated table, and a backup lists them under this name.
const IN_BACKUP: Table = Table("bft_revocation");

#[derive(Clone, PartialEq, Message)]
struct RevocationsRecord {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    revocations: Vec<Bytes>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Revocations {
    /// Each is verified.
    pub(crate) list: Vec<KeyRevocation>,
    /// The certificate that each current member has shown of its key.
    pub(crate) shown: BTreeMap<u64, KeyCertificate>,
    /// The members that are refused, as of the last [`Self::settle`].
    pub(crate) in_force: BTreeSet<u64>,
    /// The other members that the list or the root's file revokes.
    pub(crate) waiting: BTreeSet<u64>,
}

impl Revocations {
    /// Reads the output of [`Self::encode`], and adds those that `state` was restored with.
    ///
    /// # Errors
    /// It is malformed, or the backup revokes this member's key.
    pub(crate) fn load(stored: &[u8], state: &Reader, keys: &MemberKeys) -> Result<Self> {
        let mut loaded = Self::decode(stored)?;
        let inherited = state.inherited_rows(IN_BACKUP)?;
        for revocation in inherited.values().filter_map(|it| KeyRevocation::from_bytes(it).ok()) {
            // Under a new root or cluster name, the same name and serial number are another key's.
            if revocation.verify(&keys.root).is_ok_and(|it| it.cluster == keys.claims().cluster) {
                ensure!(
                    !revocation.unverified_claims().covers(keys.claims()),
                    "this member's key is revoked: add a member with a new name and key, then \
                     remove this one"
                );
                loaded.add(revocation, keys)?;
            }
        }
        Ok(loaded)
    }

    fn decode(stored: &[u8]) -> Result<Self> {
        let stored = RevocationsRecord::decode(stored)?.revocations;
        let list: Result<_, _> = stored.iter().map(|it| KeyRevocation::from_bytes(it)).collect();
        Ok(Self { list: list.context("read the revocations")?, ..Self::default() })
    }

    /// Reads the list of a member that may have lied. Returns the revocations that `is_genuine`
    /// accepts, and whether those are all.
    pub(crate) fn salvage(
        stored: &[u8],
        is_genuine: impl Fn(&KeyRevocation) -> bool,
    ) -> (Self, bool) {
        let Ok(RevocationsRecord { revocations: stored }) = Message::decode(stored) else {
            return (Self::default(), false);
        };
        let parsed = stored.iter().take(REVOCATIONS_MAX).map(|it| KeyRevocation::from_bytes(it));
        let list: Vec<_> = parsed.flatten().filter(is_genuine).collect();
        let is_whole = list.len() == stored.len();
        (Self { list, ..Self::default() }, is_whole)
    }

    /// Their rows in a backup.
    pub(crate) fn protections(&self) -> RowMap {
        let all = self.list.iter().map(KeyRevocation::as_bytes);
        all.map(|it| (protection_key(IN_BACKUP, &sha256(&[it])), it.to_vec())).collect()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let revocations = self.list.iter().map(|it| Bytes::copy_from_slice(it.as_bytes()));
        RevocationsRecord { revocations: revocations.collect() }.encode_to_vec()
    }

    /// Takes the revocations in the root's file, and decides which are in force. If the file would
    /// make the revoked members more than f, its revocations of further members all wait.
    pub(crate) fn settle(&mut self, members: &[bft::Member], keys: &MemberKeys) {
        self.shown.retain(|id, _| members.iter().any(|member| member.id == *id));
        let me = members.iter().find(|it| it.key == keys.claims().key.as_bytes());
        if let Some(me) = me {
            // After a failure this member counts by its name, as the others do.
            let _ = self.show(me, keys.certificate.clone(), keys);
        }
        let tolerated = liars_tolerated(members.len());
        let known = self.revoked(members);
        let mut named = known.clone();
        // `keys` lacks the revocation of this member's own key.
        named.extend(me.filter(|_| keys.is_revoked).map(|it| it.id));
        named.extend(keys.revocations().flat_map(|it| self.hit_by(it, members)));
        for revocation in keys.revocations() {
            if named.len() <= tolerated || self.hit_by(revocation, members).is_subset(&known) {
                // The root has signed it, so only a full list refuses it. Then its member waits.
                let _ = self.add(revocation.clone(), keys);
            }
        }
        let revoked = self.revoked(members);
        self.in_force = if revoked.len() <= tolerated { revoked } else { BTreeSet::new() };
        self.waiting = &named - &self.in_force;
    }

    /// Takes a revocation that a peer passes on. A refused peer could end its refusal with one.
    ///
    /// # Errors
    /// Those of [`Self::add`].
    pub(crate) fn hear(
        &mut self,
        from: u64,
        revocation: KeyRevocation,
        keys: &MemberKeys,
    ) -> Result<()> {
        if self.in_force.contains(&from) { Ok(()) } else { self.add(revocation, keys) }
    }

    /// Adds a revocation, unless its key is revoked already.
    ///
    /// # Errors
    /// This cluster's root has not signed it for this cluster, or there are too many.
    pub(crate) fn add(&mut self, revocation: KeyRevocation, keys: &MemberKeys) -> Result<()> {
        if self.list.contains(&revocation) {
            return Ok(());
        }
        let key = revocation.verify(&keys.root)?;
        ensure!(key.cluster == keys.claims().cluster, "it is for the cluster {:?}", key.cluster);
        if self.keys().all(|known| known != key) {
            ensure!(
                self.list.len() < REVOCATIONS_MAX,
                "{REVOCATIONS_MAX} keys are revoked already"
            );
            self.list.push(revocation);
        }
        Ok(())
    }

    /// Notes the certificate that `member` shows.
    ///
    /// # Errors
    /// It is not a valid one of that member's key.
    pub(crate) fn show(
        &mut self,
        member: &bft::Member,
        certificate: KeyCertificate,
        keys: &MemberKeys,
    ) -> Result<()> {
        if self.shown.get(&member.id) != Some(&certificate) {
            let claims = keys.admit(&certificate)?;
            ensure!(member.key == claims.key.as_bytes(), "it is for another key");
            self.shown.insert(member.id, certificate);
        }
        Ok(())
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &RevokedKey> {
        self.list.iter().map(KeyRevocation::unverified_claims)
    }

    pub(crate) fn covers(&self, claims: &KeyClaims) -> bool {
        self.keys().any(|key| key.covers(claims))
    }

    /// The members that the list revokes, in force or not.
    pub(crate) fn revoked(&self, members: &[bft::Member]) -> BTreeSet<u64> {
        members.iter().filter(|it| self.is_revoked(it)).map(|it| it.id).collect()
    }

    pub(crate) fn is_revoked(&self, member: &bft::Member) -> bool {
        self.keys().any(|key| self.is_of(key, member))
    }

    /// The members that `revocation` would revoke.
    pub(crate) fn hit_by(
        &self,
        revocation: &KeyRevocation,
        members: &[bft::Member],
    ) -> BTreeSet<u64> {
        let key = revocation.unverified_claims();
        members.iter().filter(|it| self.is_of(key, it)).map(|it| it.id).collect()
    }

    fn is_of(&self, key: &RevokedKey, member: &bft::Member) -> bool {
        match self.shown.get(&member.id) {
            Some(certificate) => key.covers(certificate.unverified_claims()),
            None => key.member == Listing::of(member).name,
        }
    }
}
