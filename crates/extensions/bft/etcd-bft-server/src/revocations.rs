//! The revoked keys that this member knows of.
//!
//! The root signs a revocation, so it needs no consensus: each member stores those that it sees,
//! and passes them on. A revocation names a member and a serial number, but the list of members has
//! only names and keys. So a member whose name has a revocation counts as revoked, unless it has
//! shown a certificate of its key that is not.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use prost::Message;
use quorate_bft as bft;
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
    shown: BTreeMap<u64, KeyCertificate>,
}

impl Revocations {
    /// Reads the output of [`Self::encode`], and adds those that `state` was restored with.
    ///
    /// # Errors
    /// It is malformed, or revokes this member's key.
    pub(crate) fn load(stored: &[u8], state: &Reader, keys: &MemberKeys) -> Result<Self> {
        let mut loaded = Self::decode(stored)?;
        let inherited = state.inherited_rows(IN_BACKUP)?;
        for revocation in inherited.values().filter_map(|it| KeyRevocation::from_bytes(it).ok()) {
            // Under a new root or cluster name, the same name and serial number are another key's.
            if revocation.verify(&keys.root).is_ok_and(|it| it.cluster == keys.claims().cluster) {
                loaded.add(revocation, keys)?;
            }
        }
        loaded.check_own(keys).map(|()| loaded)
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

    pub(crate) fn check_own(&self, keys: &MemberKeys) -> Result<()> {
        ensure!(
            !self.covers(keys.claims()),
            "this member's key is revoked: add a member with a new name and key, then remove this one"
        );
        Ok(())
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

    /// Forgets the certificates of all but `members`.
    pub(crate) fn keep_shown(&mut self, members: &[bft::Member]) {
        self.shown.retain(|id, _| members.iter().any(|member| member.id == *id));
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &RevokedKey> {
        self.list.iter().map(KeyRevocation::unverified_claims)
    }

    pub(crate) fn covers(&self, claims: &KeyClaims) -> bool {
        self.keys().any(|key| key.covers(claims))
    }

    pub(crate) fn is_revoked(&self, member: &bft::Member) -> bool {
        if let Some(certificate) = self.shown.get(&member.id) {
            return self.covers(certificate.unverified_claims());
        }
        let name = Listing::of(member).name;
        self.keys().any(|key| key.member == name)
    }
}
