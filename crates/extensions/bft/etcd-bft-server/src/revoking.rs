//! The operator's calls that revoke a key, and that list and save the revoked ones.

use anyhow::{Context, Result, ensure};
use quorate_bft::{self as bft, protocol::liars_tolerated};
use quorate_etcd_api::backend::Backend;
use quorate_etcd_disk::backup::Provenance;
use quorate_etcd_kv::Timeline;
use quorate_keys::signing::{KeyRevocation, RevokedKey};
use tokio::sync::oneshot;

use crate::{
    shared::{BftHandle, Shared},
    state::REPLICATED,
};

impl BftHandle {
    /// Takes a revocation, and resolves when it is durable here. This member then passes it on.
    ///
    /// # Errors
    /// It is invalid, is of this member's own key, or would leave the cluster without a quorum.
    pub async fn revoke_key(&self, pem: &str) -> Result<()> {
        let members = self.0.published.lock().members.clone();
        self.0.add_revocation(KeyRevocation::from_pem(pem)?, &members)?;
        let (revoker, stored) = oneshot::channel();
        self.0.tell(|inbox| inbox.revokers.push(revoker));
        stored.await.context("the member is stopping")
    }

    /// A backup's record of this cluster, with its revocations and its other protections.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn provenance(&self) -> Result<Provenance, quorate_engine::Error> {
        let mut protections = quorate_engine::protections(REPLICATED, &**self.reader().view())?;
        protections.extend(self.0.revocations.lock().protections());
        let version = self.0.config.reported_version.clone();
        let token =
            Timeline::stated_token(&self.0.config.initial_cluster_token, self.0.config.is_added);
        let timeline = self.0.origin.timeline(&self.reader(), token);
        Ok(Provenance { members: self.members(), version, protections, timeline })
    }

    /// The revoked keys that this member knows of.
    pub fn revoked_keys(&self) -> Vec<RevokedKey> {
        self.0.revocations.lock().keys().cloned().collect()
    }
}

impl Shared {
    fn add_revocation(&self, revocation: KeyRevocation, members: &[bft::Member]) -> Result<()> {
        let keys = &self.keys;
        let mut revocations = self.revocations.lock();
        let is_own = revocation.unverified_claims().covers(keys.claims());
        let is_of_member = !revocations.hit_by(&revocation, members).is_empty();
        let mut next = revocations.clone();
        next.add(revocation, keys)?;
        ensure!(!is_own, "it is of this member's key: ask another member");
        let after = next.revoked(members).len();
        ensure!(
            !is_of_member || after <= liars_tolerated(members.len()),
            "{after} of the {} members would be revoked, which leaves no quorum: replace one first",
            members.len()
        );
        *revocations = next;
        Ok(())
    }
}
