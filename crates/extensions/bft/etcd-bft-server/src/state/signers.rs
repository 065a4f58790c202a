//! The replicated state of signed requests: the adopted root, sessions and revoked keys.
//!
//! A session is kept until the latest deadline of its statements has passed. After that none of
//! them can run, so forgetting it allows no replay.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
};

use anyhow::{Context, Result};
use bytes::Buf;
use quorate_engine::{ALL_KEYS, Batch, Direction, View};
use quorate_etcd_signed::wire::Statement;
use quorate_keys::signing::{
    MemberKeys, RootPublicKey, SigningError, UserCertificate, UserClaims, sha256,
};
use quorate_sorted::SharedSort;

use super::SIGNERS;

/// The most sessions of one certificate.
pub(crate) const USER_SESSIONS_MAX: usize = 8_192;
/// The most sessions of all users.
pub(crate) const SESSIONS_MAX: usize = 262_144;
/// The most revoked keys of users.
pub(crate) const REVOKED_KEYS_MAX: usize = 65_536;
/// How many verified certificates are kept.
const CERTIFICATES_KEPT: usize = 1_024;

/// The first byte of a row's key.
pub(super) const ROOT_ROW: u8 = b'r';
pub(super) const SESSION_ROW: u8 = b's';
pub(super) const REVOKED_ROW: u8 = b'k';
pub(super) const COMPACTION_ROW: u8 = b'c';

type Hash = [u8; 32];
/// The hash of a certificate, and the session's id.
pub(super) type SessionKey = (Hash, [u8; 16]);

/// The session of a statement, if its id is well-formed.
pub(super) fn session_of(statement: &Statement) -> Option<SessionKey> {
    Some((sha256(&[&statement.certificate]), (*statement.session).try_into().ok()?))
}

/// Whether an administrator has revoked the key in these claims.
pub(crate) fn is_revoked(
    view: &dyn View,
    claims: &UserClaims,
) -> Result<bool, quorate_engine::Error> {
    Ok(view.get(SIGNERS, &row(REVOKED_ROW, &claims.key.fingerprint()))?.is_some())
}

/// Whether this statement or a later one of its session has run. Known only until its deadline.
pub(crate) fn has_run(
    view: &dyn View,
    statement: &Statement,
) -> Result<bool, quorate_engine::Error> {
    let Some(session) = session_of(statement) else { return Ok(false) };
    let row = view.get(SIGNERS, &session_row(&session))?;
    Ok(row.is_some_and(|mut row| row.try_get_u64().ok().is_none_or(|it| it >= statement.sequence)))
}

fn row(kind: u8, rest: &[u8]) -> Vec<u8> {
    [&[kind], rest].concat()
}

/// Verifies users' certificates, and remembers the valid ones.
#[derive(Clone, Debug)]
pub(crate) struct Certificates {
    root: RootPublicKey,
    cluster: String,
    known: BTreeMap<Hash, UserClaims>,
}

impl Certificates {
    pub(crate) fn new(keys: &MemberKeys) -> Self {
        let root = keys.root.clone();
        let cluster = keys.claims().cluster.clone();
        Self { root, cluster, known: BTreeMap::new() }
    }

    pub(crate) fn claims(&mut self, certificate: &[u8]) -> Result<UserClaims, SigningError> {
        let hash = sha256(&[certificate]);
        if let Some(claims) = self.known.get(&hash) {
            return Ok(claims.clone());
        }
        let claims = UserCertificate::from_bytes(certificate)?.verify(&self.root)?.clone();
        if claims.cluster != self.cluster {
            let found = claims.cluster;
            let expected = self.cluster.clone();
            return Err(SigningError::WrongCluster { found, expected });
        }
        if self.known.len() >= CERTIFICATES_KEPT {
            self.known.clear();
        }
        self.known.insert(hash, claims.clone());
        Ok(claims)
    }

    /// Whether the root has signed `revocation` for this cluster.
    pub(crate) fn has_signed(&self, revocation: &quorate_keys::signing::KeyRevocation) -> bool {
        revocation.verify(&self.root).is_ok_and(|key| key.cluster == self.cluster)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        [self.root.as_bytes(), self.cluster.as_bytes()].concat()
    }

    pub(crate) fn decode(stored: &[u8]) -> Option<Self> {
        let (root, cluster) = stored.split_first_chunk::<33>()?;
        let root = RootPublicKey::from_bytes(root).ok()?;
        let cluster = str::from_utf8(cluster).ok()?;
        Some(Self { root, cluster: cluster.to_owned(), known: BTreeMap::new() })
    }
}

#[derive(Clone, Copy, Debug)]
struct Session {
    sequence: u64,
    deadline_ms: u64,
}

/// The table `bft_signer` in memory. Each change is written to the given batch too.
#[derive(Debug, Default)]
pub(super) struct Signers {
    /// Set once the cluster requires signatures. The root is stored, so that no later change of a
    /// flag can make members differ.
    pub(super) adopted: Option<Certificates>,
    sessions: BTreeMap<SessionKey, Session>,
    by_deadline: BTreeSet<(u64, SessionKey)>,
    sessions_of_user: BTreeMap<Hash, usize>,
    revoked: BTreeSet<Hash>,
    /// The revision that each member's automatic compaction has asked for.
    compactions: BTreeMap<u64, i64>,
}

impl Signers {
    pub(super) fn load(view: &dyn View) -> Result<Self> {
        let mut signers = Self::default();
        let mut outcome = Some(());
        view.scan(SIGNERS, ALL_KEYS, Direction::Forward, &mut |key, value| {
            outcome = outcome.and_then(|()| signers.load_row(key, value));
            ControlFlow::Continue(())
        })?;
        outcome.map(|()| signers).context("a row about signed requests is malformed")
    }

    fn load_row(&mut self, key: &[u8], mut value: &[u8]) -> Option<()> {
        match key.split_first()? {
            (&ROOT_ROW, []) => self.adopted = Some(Certificates::decode(value)?),
            (&SESSION_ROW, key) => {
                let (user, id) = key.split_first_chunk()?;
                let sequence = value.try_get_u64().ok()?;
                let deadline_ms = value.try_get_u64().ok()?;
                self.keep((*user, id.try_into().ok()?), Session { sequence, deadline_ms });
            }
            (&REVOKED_ROW, key) => drop(self.revoked.insert(key.try_into().ok()?)),
            (&COMPACTION_ROW, mut member) => {
                self.compactions.insert(member.try_get_u64().ok()?, value.try_get_i64().ok()?);
            }
            _ => return None,
        }
        Some(())
    }

    /// Requires signatures under the root of `certificates`, unless they are required already.
    pub(super) fn adopt(&mut self, certificates: &Certificates, batch: &mut Batch) {
        if self.adopted.is_none() {
            batch.put(SIGNERS, [ROOT_ROW], certificates.encode());
            self.adopted = Some(certificates.clone());
        }
    }

    /// Whether this or a later statement of the session has run.
    pub(super) fn has_run(&self, key: &SessionKey, sequence: u64) -> bool {
        self.sessions.get(key).is_some_and(|session| session.sequence >= sequence)
    }

    pub(super) fn has_room(&self, key: &SessionKey) -> bool {
        let of_user = self.sessions_of_user.get(&key.0).copied().unwrap_or(0);
        self.sessions.contains_key(key)
            || (of_user < USER_SESSIONS_MAX && self.sessions.len() < SESSIONS_MAX)
    }

    /// Records that a statement runs.
    pub(super) fn note(&mut self, key: SessionKey, statement: &Statement, batch: &mut Batch) {
        let earlier_ms = self.sessions.get(&key).map_or(0, |session| session.deadline_ms);
        let sequence = statement.sequence;
        let deadline_ms = statement.deadline_ms.max(earlier_ms);
        self.keep(key, Session { sequence, deadline_ms });
        let value = [sequence, deadline_ms].map(u64::to_be_bytes);
        batch.put(SIGNERS, session_row(&key), value.as_flattened());
    }

    fn keep(&mut self, key: SessionKey, session: Session) {
        match self.sessions.insert(key, session) {
            Some(old) => drop(self.by_deadline.remove(&(old.deadline_ms, key))),
            None => *self.sessions_of_user.entry(key.0).or_default() += 1,
        }
        self.by_deadline.insert((session.deadline_ms, key));
    }

    /// Forgets the sessions whose deadlines are before `clock_ms`.
    pub(super) fn expire(&mut self, clock_ms: u64, batch: &mut Batch) {
        while let Some(&(_, key)) = self.by_deadline.first().filter(|first| first.0 < clock_ms) {
            self.by_deadline.pop_first();
            self.sessions.remove(&key);
            if let Some(count @ 2..) = self.sessions_of_user.remove(&key.0) {
                self.sessions_of_user.insert(key.0, count - 1);
            }
            batch.delete(SIGNERS, session_row(&key));
        }
    }

    pub(super) fn is_revoked(&self, claims: &UserClaims) -> bool {
        self.revoked.contains(&claims.key.fingerprint())
    }

    /// Revokes a key, unless too many are revoked.
    pub(super) fn revoke(&mut self, fingerprint: Hash, batch: &mut Batch) -> bool {
        let fits = self.revoked.len() < REVOKED_KEYS_MAX;
        if fits {
            self.revoked.insert(fingerprint);
            batch.put(SIGNERS, row(REVOKED_ROW, &fingerprint), [1]);
        }
        fits
    }

    /// Records that `member` asks for a compaction. Returns the highest revision that more than
    /// `liars` of the present members ask for.
    pub(super) fn ask_compaction(
        &mut self,
        (member, revision): (u64, i64),
        is_member: impl Fn(u64) -> bool,
        liars: usize,
        batch: &mut Batch,
    ) -> Option<i64> {
        for (gone, _) in self.compactions.extract_if(.., |id, _| !is_member(*id)) {
            batch.delete(SIGNERS, row(COMPACTION_ROW, &gone.to_be_bytes()));
        }
        self.compactions.insert(member, revision);
        batch.put(SIGNERS, row(COMPACTION_ROW, &member.to_be_bytes()), revision.to_be_bytes());
        let mut revisions: Vec<_> = self.compactions.values().copied().collect();
        revisions.shared_sort();
        revisions.into_iter().nth_back(liars)
    }
}

fn session_row((user, id): &SessionKey) -> Vec<u8> {
    [&[SESSION_ROW][..], user, id].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_and_revoked_keys_are_bounded() {
        let mut signers = Signers::default();
        let mut batch = Batch::new();
        let key = |number: usize| {
            let user = u8::try_from(number / USER_SESSIONS_MAX).unwrap();
            ([user; 32], (number as u128).to_be_bytes())
        };
        for number in 0..SESSIONS_MAX {
            assert!(signers.has_room(&key(number)));
            let deadline_ms = if number == 0 { 5 } else { 9 };
            signers.keep(key(number), Session { sequence: 1, deadline_ms });
            if number + 1 == USER_SESSIONS_MAX {
                assert!(!signers.has_room(&([0; 32], [9; 16])) && signers.has_room(&key(0)));
            }
        }
        for (clock_ms, has_room) in [(5, false), (6, true)] {
            signers.expire(clock_ms, &mut batch);
            assert_eq!(signers.has_room(&key(SESSIONS_MAX)), has_room);
        }
        signers.revoked = (1..REVOKED_KEYS_MAX).map(|it| sha256(&[&it.to_be_bytes()])).collect();
        assert!(signers.revoke([0; 32], &mut batch) && !signers.revoke([1; 32], &mut batch));
    }
}
