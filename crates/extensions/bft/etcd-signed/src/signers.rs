//! Decides whose signatures count. Nothing here does IO.
//!
//! A view lists the keys that confirm it, so it must not be its own only authority. A client's
//! first view needs 2f+1 certified keys. Each later one needs f+1 keys of the view before it.

use std::collections::BTreeMap;

use prost::Message;
use quorate_keys::signing::{KeyCertificate, RootPublicKey, SigningError, UserKeys, VerifyingKey};

use crate::{
    bugs::{ClientBug, has},
    quorum::faulty,
    wire::{Confirmation, RequestId, View},
};

/// The size of an encoded view, which is decoded before it is confirmed.
pub(crate) const VIEW_BYTES_MAX: usize = 1 << 20;

fn check_signature(
    reply: &Confirmation,
    key: Option<&VerifyingKey>,
    id: &RequestId,
    index: u64,
) -> Result<(), String> {
    let is_signed = |id| key.is_some_and(|key| reply.is_signed(key, id, index));
    let is_valid = is_signed(id)
        || has(ClientBug::AnySignature)
        || (has(ClientBug::AnyRequest) && is_signed(&[0; 32]));
    is_valid.then_some(()).ok_or_else(|| "no member signed its answer".to_owned())
}

/// The keys of a confirmed view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Signers {
    keys: BTreeMap<u64, VerifyingKey>,
    /// f+1.
    pub(crate) needed: usize,
}

impl Signers {
    /// A member whose key is revoked counts for f, but cannot confirm. The view lacks the keys that
    /// the members know to be revoked, and `root` may know of more.
    pub(crate) fn of(
        view: &View,
        endpoints: usize,
        root: &RootPublicKey,
    ) -> Result<Self, SigningError> {
        let listed = view.members.iter().filter(|it| !it.key.is_empty());
        let keys = listed.map(|it| Ok((it.id, VerifyingKey::from_bytes(&it.key)?)));
        let mut keys = keys.collect::<Result<BTreeMap<_, _>, SigningError>>()?;
        keys.retain(|_, key| !root.revokes_key(key));
        let liars = faulty(view.members.len().max(endpoints));
        Ok(Self { keys, needed: liars + usize::from(!has(ClientBug::OneConfirmationFewer)) })
    }

    pub(crate) fn key(&self, member: u64) -> Option<&VerifyingKey> {
        self.keys.get(&member)
    }

    /// Verifies a reply to the request `id`. Returns how many members must sign its body.
    pub(crate) fn check(&self, reply: &Confirmation, id: &RequestId) -> Result<usize, String> {
        check_signature(reply, self.key(reply.member), id, 0).map(|()| self.needed)
    }
}

/// One request for the view.
#[derive(Debug)]
pub(crate) struct ViewRequest<'a> {
    pub(crate) id: RequestId,
    pub(crate) user: &'a UserKeys,
    /// Of the last confirmed view.
    pub(crate) known: Option<&'a Signers>,
    pub(crate) endpoints: usize,
    /// Every member that has a key must confirm it.
    pub(crate) needs_all: bool,
}

impl ViewRequest<'_> {
    /// Verifies a reply. Returns how many members must sign its body.
    pub(crate) fn check(&self, reply: &Confirmation) -> Result<usize, String> {
        let key = self.certified_key(reply)?;
        check_signature(reply, Some(&key), &self.id, 0)?;
        if reply.body.len() > VIEW_BYTES_MAX {
            return Err("its list of members is too long".to_owned());
        }
        let view = View::decode(reply.body.clone()).map_err(|error| error.to_string())?;
        let listed = view.members.iter().find(|it| it.key == key.as_bytes());
        if listed.is_none_or(|it| it.id != reply.member) && !has(ClientBug::UnlistedKeyCounts) {
            return Err("it is not a member".to_owned());
        }
        let liars = faulty(view.members.len().max(self.endpoints));
        let needed = match self.known {
            None if has(ClientBug::SmallFirstQuorum) => liars + 1,
            None => 2 * liars + 1,
            Some(known)
                if known.keys.values().any(|it| *it == key) || has(ClientBug::RemovedKeyCounts) =>
            {
                known.needed.max(liars + 1)
            }
            Some(_) => {
                return Err("the last confirmed list of members lacks its key; if the members \
                            were replaced since, restart this client"
                    .to_owned());
            }
        };
        let all = view.members.iter().filter(|it| self.needs_all && !it.key.is_empty());
        Ok(needed.max(all.count()))
    }

    fn certified_key(&self, reply: &Confirmation) -> Result<VerifyingKey, String> {
        let refused = |error| format!("its key certificate is refused: {error}");
        let certificate = KeyCertificate::from_bytes(&reply.certificate).map_err(refused)?;
        let claims = if has(ClientBug::AnyRoot) {
            certificate.unverified_claims()
        } else {
            certificate.verify(&self.user.root).map_err(refused)?
        };
        if claims.cluster != self.user.claims().cluster && !has(ClientBug::AnyCluster) {
            return Err(format!("it belongs to the cluster {:?}", claims.cluster));
        }
        Ok(claims.key.clone())
    }
}

/// The signatures of one stream of a watch: one member signs each response with all before it.
#[derive(Debug)]
pub(crate) struct Chain {
    id: RequestId,
    index: u64,
    member: Option<u64>,
}

impl Chain {
    pub(crate) fn new(id: RequestId) -> Self {
        Self { id, index: 0, member: None }
    }

    /// Verifies the stream's next reply.
    pub(crate) fn check(&mut self, signers: &Signers, reply: &Confirmation) -> Result<(), String> {
        let member = *self.member.get_or_insert(reply.member);
        let key = signers.keys.get(&member).filter(|_| member == reply.member);
        if self.index == 0 || !has(ClientBug::UnchainedWatch) {
            check_signature(reply, key, &self.id, self.index)?;
        }
        (self.id, self.index) = (reply.next_id(&self.id), self.index + 1);
        Ok(())
    }
}
