//! Compares every member's reply with the confirmed one, also those that arrive after it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};

use crate::{
    dissent::DissentLog,
    proof::{LieProof, contradicts},
    quorum::{Heard, Replies},
    signers::{Signers, ViewRequest},
    wire::{Confirmation, RequestId},
};

/// How long slower members may still answer after a confirmation. Servers limit stream resets.
const GRACE: Duration = Duration::from_secs(1);
/// The bytes of the statements and replies that are kept during that time.
const REVIEWED_BYTES_MAX: usize = 64 << 20;

/// A confirmed request.
#[derive(Debug)]
pub(crate) enum Subject {
    /// A request for the view, with its nonce. Honest members' views may differ.
    View(Bytes),
    /// An encoded statement.
    Statement(Bytes),
}

/// The comparison of the replies to one request.
#[derive(Debug)]
struct Review {
    id: RequestId,
    subject: Subject,
    signers: Arc<Signers>,
    truth: Heard,
    /// The valid replies with the confirmed body, by member, without that body.
    agreeing: BTreeMap<u64, Confirmation>,
    log: Arc<DissentLog>,
}

impl Review {
    fn take(&mut self, heard: Heard) {
        if !heard.has_body_of(&self.truth) {
            return self.judge(heard);
        }
        // A further confirmation of a statement is not worth the check of its signature.
        if heard.is_verified || self.is_certified_view(&heard.reply) {
            let reply = Confirmation { body: Bytes::new(), ..heard.reply };
            self.agreeing.entry(reply.member).or_insert(reply);
        }
        if let Subject::View(nonce) = &self.subject
            && self.agreeing.len() + 1 >= 2 * self.signers.needed
        {
            let body = &self.truth.reply.body;
            let whole = |it: &Confirmation| Confirmation { body: body.clone(), ..it.clone() };
            let views = self.agreeing.values().map(whole).collect();
            *self.log.certified_view.lock() = (nonce.clone(), views);
        }
    }

    fn is_certified_view(&self, reply: &Confirmation) -> bool {
        let user = &self.log.user;
        let request =
            ViewRequest { id: self.id, user, known: None, endpoints: 0, needs_all: false };
        matches!(self.subject, Subject::View(_)) && request.check(reply).is_ok()
    }

    fn judge(&self, Heard { endpoint, reply, is_whole, .. }: Heard) {
        // The member may have joined since the last view.
        if self.signers.key(reply.member).is_none() {
            return;
        }
        if is_whole && self.signers.check(&reply, &self.id).is_err() {
            return self.log.forged(endpoint);
        }
        let Subject::Statement(statement) = &self.subject else { return };
        let truth = &self.truth.reply.body;
        if is_whole && self.truth.is_whole && contradicts(statement, &reply.body, truth) {
            let proof = LieProof {
                statement: statement.clone(),
                truth: truth.clone(),
                confirmations: self.agreeing.values().cloned().collect(),
                lie: Some(reply),
                ..LieProof::default()
            };
            self.log.lie(endpoint, proof);
        } else {
            self.log.unproved(endpoint);
        }
    }
}

/// Runs one client's reviews.
#[derive(Debug)]
pub(crate) struct Reviewer {
    pub(crate) log: Arc<DissentLog>,
    pub(crate) room: Arc<Semaphore>,
    /// The rest of [`DissentReporting::wait`](crate::DissentReporting::wait).
    wait: Mutex<Duration>,
}

impl Reviewer {
    pub(crate) fn new(log: DissentLog, wait: Duration) -> Self {
        let room = Arc::new(Semaphore::new(REVIEWED_BYTES_MAX));
        Self { log: Arc::new(log), room, wait: Mutex::new(wait) }
    }

    /// Judges the replies that have arrived, and leaves the others to a task.
    pub(crate) async fn review(
        &self,
        id: RequestId,
        subject: Subject,
        signers: Arc<Signers>,
        Replies { deciding, earlier, mut pending }: Replies,
    ) {
        let (Subject::View(request) | Subject::Statement(request)) = &subject;
        let bytes = u32::try_from(request.len() + deciding.reply.body.len()).unwrap_or(u32::MAX);
        let is_statement = matches!(subject, Subject::Statement(_));
        let log = Arc::clone(&self.log);
        let truth = deciding.clone();
        let mut review = Review { id, subject, signers, truth, agreeing: BTreeMap::new(), log };
        // A proof needs the confirmations, so they come first.
        let (same, other): (Vec<_>, Vec<_>) =
            earlier.into_iter().partition(|it| it.has_body_of(&deciding));
        for heard in same.into_iter().chain([deciding]).chain(other) {
            review.take(heard);
        }
        let room = Arc::clone(&self.room).try_acquire_many_owned(bytes);
        let mut kept = room.ok().map(|room| (review, room));
        let rest = tokio::spawn(timeout(GRACE, async move {
            while let Some(ended) = pending.join_next().await {
                if let Some((review, _room)) = &mut kept
                    && let Ok((endpoint, _, Ok((reply, _)))) = ended
                {
                    review.take(Heard::of(endpoint, &reply, false));
                }
            }
        }));
        let wait = *self.wait.lock();
        if is_statement && !wait.is_zero() {
            let began = Instant::now();
            drop(timeout(wait, rest).await);
            let mut left = self.wait.lock();
            *left = left.saturating_sub(began.elapsed());
        }
    }
}
