//! One link's protocol. Its first key and every later one take the same three steps:
//!
//! ```text
//! dialler                                     listener
//!   OFFER (key id, confirmation)  ->            asks its KME for the key
//!                                 <-  SWITCH    sends under the new key from here on; or DECLINE
//!   SWITCH                        ->            the dialler does so too
//! ```
//!
//! After the handshake nothing waits: the listener asks on another thread, and each step leaves
//! with the next message or ping. Data flows under the old key meanwhile.

use std::{
    fmt, io,
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use quorate_tls::LinkCipher;

use crate::{
    KmeError, SaeId,
    client::QuantumKey,
    ids::is_key_id,
    links::{Standing, count},
    records::{ChainSecret, Direction, QKD_RECORD_BYTES_MAX},
    supply::offered_key,
};

const DATA: u8 = 0;
const HELLO: u8 = 1;
const OFFER: u8 = 2;
const NO_KEY: u8 = 3;
const SWITCH: u8 = 4;
const DECLINE: u8 = 5;

/// The time that a new link waits for a pool that is being refilled.
const POOL_PATIENCE: Duration = Duration::from_secs(1);
/// A key is fresh for its interval and this long, in which pings carry the next one's steps.
const REKEY_GRACE: Duration = Duration::from_secs(10);

pub(crate) struct Session {
    standing: Standing,
    dials: bool,
    /// The peer's id, once it has sent it.
    peer: Option<SaeId>,
    secret: ChainSecret,
    sending: Direction,
    receiving: Direction,
    step: Step,
    /// When the last key was taken into use.
    keyed_at: Option<Instant>,
    /// Records of the protocol that wait to be sent, and bytes of the peer's next record.
    unsent: Vec<u8>,
    received: Vec<u8>,
}

enum Step {
    Idle,
    /// The dialler waits for the answer to its offer.
    Offered(ChainSecret),
    /// The listener waits for its KME. The bytes are the offer's confirmation.
    Fetching(JoinHandle<Result<QuantumKey, KmeError>>, [u8; 32]),
    /// The listener sends under this secret, and waits for the dialler to do so.
    Switched(ChainSecret),
}

impl Session {
    pub(crate) fn new(standing: Standing, dials: bool, exporter: &[u8; 32]) -> io::Result<Self> {
        let secret = ChainSecret::first(exporter);
        let mut unsent = Vec::new();
        let mut sending = secret.direction(dials)?;
        let receiving = secret.direction(!dials)?;
        sending.seal(HELLO, standing.member.settings.own.to_string().as_bytes(), &mut unsent)?;
        let peer = None;
        let step = Step::Idle;
        let keyed_at = None;
        let received = Vec::new();
        Ok(Self {
            standing,
            dials,
            peer,
            secret,
            sending,
            receiving,
            step,
            keyed_at,
            unsent,
            received,
        })
    }

    /// Takes the steps that are due, and applies the policy.
    pub(crate) fn advance(&mut self, now: Instant) -> io::Result<()> {
        let interval = self.standing.member.settings.rekey_interval;
        let age = self.keyed_at.map(|at| now.saturating_duration_since(at));
        if age.is_some_and(|age| age > interval.saturating_add(REKEY_GRACE)) {
            self.degrade("no new quantum key came in time")?;
        }
        let is_due = self.dials && self.is_established() && age.is_none_or(|age| age >= interval);
        match &self.step {
            Step::Idle if is_due => self.offer(Duration::ZERO).map(drop),
            Step::Fetching(fetch, _) if fetch.is_finished() => self.answer(),
            Step::Idle | Step::Offered(_) | Step::Fetching(..) | Step::Switched(_) => Ok(()),
        }
    }

    fn take_record(&mut self, kind: u8, body: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        let is_first = !self.is_established();
        let has_met = self.peer.is_some();
        if kind == DATA && !is_first {
            out.extend_from_slice(body);
            return Ok(());
        }
        match (kind, std::mem::replace(&mut self.step, Step::Idle)) {
            (HELLO, Step::Idle) if !has_met => {
                let peer = str::from_utf8(body).ok().and_then(|id| id.parse().ok());
                self.peer = Some(peer.ok_or_else(unexpected)?);
                if self.dials && !self.offer(POOL_PATIENCE)? {
                    self.degrade(self.unlisted().unwrap_or("no quantum key is available"))?;
                    self.sending.seal(NO_KEY, &[], &mut self.unsent)?;
                }
                Ok(())
            }
            (OFFER, Step::Idle) if has_met && !self.dials => {
                self.fetch(body)?;
                if is_first { self.answer() } else { Ok(()) }
            }
            (NO_KEY, Step::Idle) if has_met && is_first && !self.dials => {
                self.degrade("the peer has no quantum key")
            }
            (SWITCH, Step::Offered(next)) => {
                self.switch_sending(&next)?;
                self.complete(next)
            }
            (SWITCH, Step::Switched(next)) => self.complete(next),
            (DECLINE, Step::Offered(_)) => {
                let pools = &self.standing.member.pools;
                if let Some(pool) = self.peer.as_ref().and_then(|peer| pools.get(peer)) {
                    pool.note_declined(body == [1]);
                }
                if is_first { self.degrade("the peer did not get the quantum key") } else { Ok(()) }
            }
            _ => Err(unexpected()),
        }
    }

    /// Whether the pool had a key.
    fn offer(&mut self, patience: Duration) -> io::Result<bool> {
        let pool = self.peer.as_ref().and_then(|peer| self.standing.member.pools.get(peer));
        let Some(key) = pool.and_then(|pool| pool.take(patience)) else { return Ok(false) };
        let next = self.secret.with(&key)?;
        let body = [&next.confirmation()?, key.id.as_bytes()].concat();
        self.sending.seal(OFFER, &body, &mut self.unsent)?;
        self.step = Step::Offered(next);
        Ok(true)
    }

    /// Asks the KME, but only for keys of a listed peer.
    fn fetch(&mut self, offer: &[u8]) -> io::Result<()> {
        let (confirmation, id) = offer.split_first_chunk().ok_or_else(unexpected)?;
        let id =
            str::from_utf8(id).ok().filter(|id| is_key_id(id)).ok_or_else(unexpected)?.to_owned();
        let Some(peer) = self.peer.clone().filter(|_| self.unlisted().is_none()) else {
            return self.decline(false, self.unlisted().unwrap_or_default());
        };
        let kme = Arc::clone(&self.standing.member.kme);
        let fetch = thread::Builder::new().name("qkd-key".into());
        self.step =
            Step::Fetching(fetch.spawn(move || offered_key(&*kme, &peer, &id))?, *confirmation);
        Ok(())
    }

    /// Waits for the KME, if it is being asked, and answers the offer.
    fn answer(&mut self) -> io::Result<()> {
        let Step::Fetching(fetch, expected) = std::mem::replace(&mut self.step, Step::Idle) else {
            return Ok(());
        };
        let next = match fetch.join().map_err(|_| io::Error::other("asking the KME panicked"))? {
            Ok(key) => self.secret.with(&key)?,
            Err(error) => {
                count(&self.standing.member.counts.kme_failures);
                let is_lost = matches!(error, KmeError::Refused { status: 400 | 404, .. });
                return self.decline(is_lost, &error.to_string());
            }
        };
        if verify_slices_are_equal(&next.confirmation()?, &expected).is_err() {
            return self.decline(false, "the two KMEs gave different keys for one id");
        }
        self.switch_sending(&next)?;
        self.step = Step::Switched(next);
        Ok(())
    }

    /// A link whose key is still fresh stays as it is. A new one is refused only after the peer was
    /// notified, so that it can drop keys that are lost.
    fn decline(&mut self, is_lost: bool, why: &str) -> io::Result<()> {
        self.sending.seal(DECLINE, &[is_lost.into()], &mut self.unsent)?;
        match self.standing.is_keyed {
            Some(true) => tracing::warn!(why, "a new quantum key of a peer cannot be used"),
            Some(false) => {}
            None => {
                if let Err(error) = self.degrade(why) {
                    tracing::warn!(%error, "a peer link is refused");
                }
            }
        }
        Ok(())
    }

    fn switch_sending(&mut self, next: &ChainSecret) -> io::Result<()> {
        self.sending.seal(SWITCH, &[], &mut self.unsent)?;
        self.sending = next.direction(self.dials)?;
        Ok(())
    }

    fn complete(&mut self, next: ChainSecret) -> io::Result<()> {
        self.receiving = next.direction(!self.dials)?;
        (self.secret, self.keyed_at) = (next, Some(Instant::now()));
        self.standing.note_key(self.peer.as_ref());
        Ok(())
    }

    fn degrade(&mut self, why: &str) -> io::Result<()> {
        self.standing.degrade(self.peer.as_ref(), why)
    }

    fn unlisted(&self) -> Option<&'static str> {
        let is_listed =
            self.peer.as_ref().is_some_and(|it| self.standing.member.pools.contains_key(it));
        (!is_listed).then_some("the peer's SAE id is not in --qkd-peers")
    }
}

impl LinkCipher for Session {
    fn is_established(&self) -> bool {
        self.standing.is_keyed.is_some()
    }

    fn seal(&mut self, plain: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        if !plain.is_empty() && !self.is_established() {
            return Err(unexpected());
        }
        self.advance(Instant::now())?;
        out.append(&mut self.unsent);
        plain.chunks(QKD_RECORD_BYTES_MAX).try_for_each(|part| self.sending.seal(DATA, part, out))
    }

    fn open(&mut self, sealed: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        self.advance(Instant::now())?;
        let mut received = std::mem::take(&mut self.received);
        let mut taken = 0;
        received.extend_from_slice(sealed);
        while let Some((size, kind, body)) =
            self.receiving.open(received.get_mut(taken..).unwrap_or_default())?
        {
            self.take_record(kind, body, out)?;
            taken += size;
        }
        received.drain(..taken);
        self.received = received;
        if self.unsent.len() > QKD_RECORD_BYTES_MAX {
            return Err(io::Error::other("the peer offers keys without waiting for answers"));
        }
        Ok(())
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("peer", &self.peer).finish_non_exhaustive()
    }
}

fn unexpected() -> io::Error {
    io::Error::other("a record of the QKD layer is malformed or out of turn")
}
