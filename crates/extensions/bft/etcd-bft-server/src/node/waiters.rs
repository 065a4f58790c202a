//! This member's requests, from their submission until their block is applied.
//!
//! A request is held back while those in flight would fill a block's allowance of operations. A
//! request that a block defers is sent again at a later tick, for as long as its client waits.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_etcd_api::backend::{Admitted, ServerError};

use crate::{
    request::Request,
    shared::{Answerer, Submission, WAITERS_MAX},
    state::{BLOCK_OPERATIONS_MAX, Outcome},
};

/// The clients that wait for one request.
#[derive(Debug)]
enum Clients {
    /// The request holds its admission permit until it is answered.
    One(Answerer, Option<Admitted>),
    /// The reads of one round share a barrier. A request of the member itself has none.
    Reads(Vec<Answerer>),
}

#[derive(Debug)]
struct Waiting {
    request: Request,
    operations: usize,
    clients: Clients,
}

impl Waiting {
    fn is_given_up(&self) -> bool {
        match &self.clients {
            Clients::One(answerer, _) => answerer.is_closed(),
            Clients::Reads(reads) => !reads.is_empty() && reads.iter().all(Answerer::is_closed),
        }
    }

    fn clients(&self) -> usize {
        match &self.clients {
            Clients::One(..) => 1,
            Clients::Reads(reads) => reads.len(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Waiters {
    last_number: u64,
    /// Requests that the engine does not have yet, in sending order.
    held: VecDeque<(u64, Waiting)>,
    deferred: BTreeMap<u64, Waiting>,
    /// Those in `held` and `sent` that were deferred before.
    retried: BTreeSet<u64>,
    sent: BTreeMap<u64, Waiting>,
    /// The operations in `sent`.
    operations: usize,
    /// The number of clients in all three.
    count: usize,
    /// The number of the request whose commit makes this member ready.
    pub(super) announcement: Option<u64>,
}

impl Waiters {
    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Takes a request for which no client waits, and returns its number.
    pub(super) fn admit_own(&mut self, request: Request) -> u64 {
        self.hold(request, Clients::Reads(Vec::new()))
    }

    /// Whether the request with this number has yet to be answered.
    pub(super) fn is_pending(&self, number: u64) -> bool {
        self.sent.contains_key(&number)
            || self.deferred.contains_key(&number)
            || self.held.iter().any(|(held, _)| *held == number)
    }

    /// Takes the requests of clients.
    pub(super) fn admit(&mut self, submissions: Vec<Submission>) {
        let mut reads = Vec::new();
        for Submission { request, answerer, admitted } in submissions {
            if self.count >= WAITERS_MAX {
                drop(answerer.send(Err(ServerError::TooManyRequests)));
                continue;
            }
            self.count += 1;
            if request == Request::Barrier {
                reads.push(answerer);
            } else {
                self.hold(request, Clients::One(answerer, admitted));
            }
        }
        if !reads.is_empty() {
            self.hold(Request::Barrier, Clients::Reads(reads));
        }
    }

    fn hold(&mut self, request: Request, clients: Clients) -> u64 {
        self.last_number += 1;
        let waiting = Waiting { operations: request.operations(), request, clients };
        self.held.push_back((self.last_number, waiting));
        self.last_number
    }

    /// Whether [`Self::release`] would return a request.
    pub(super) fn can_release(&self) -> bool {
        !self.held.is_empty() && self.operations < BLOCK_OPERATIONS_MAX
    }

    /// The next requests for the engine, with their numbers.
    pub(super) fn release(&mut self) -> Vec<(u64, Bytes)> {
        let mut requests = Vec::new();
        while self.can_release()
            && let Some((number, waiting)) = self.held.pop_front()
        {
            if waiting.is_given_up() {
                self.retried.remove(&number);
                self.count -= waiting.clients();
            } else {
                requests.push((number, waiting.request.encode(number)));
                self.operations += waiting.operations;
                self.sent.insert(number, waiting);
            }
        }
        requests
    }

    /// Puts the oldest deferred requests before the held ones. Only half an allowance goes at a
    /// time, or they would block all others while this member owes work.
    pub(super) fn retry(&mut self) {
        for (_, waiting) in self.deferred.extract_if(.., |_, waiting| waiting.is_given_up()) {
            self.count -= waiting.clients();
        }
        if !self.retried.is_empty() {
            return;
        }
        let mut operations = 0;
        let mut group = Vec::new();
        while operations < BLOCK_OPERATIONS_MAX / 2
            && let Some((number, waiting)) = self.deferred.pop_first()
        {
            operations += waiting.operations;
            self.retried.insert(number);
            group.push((number, waiting));
        }
        for retried in group.into_iter().rev() {
            self.held.push_front(retried);
        }
    }

    /// The most bytes that may be read for the reply to this request.
    pub(super) fn reply_room(&self, number: u64) -> usize {
        match self.sent.get(&number).map(|waiting| &waiting.clients) {
            Some(Clients::One(_, Some(admitted))) => admitted.reply_bytes_max(),
            Some(_) | None => 0,
        }
    }

    pub(super) fn answer(&mut self, number: u64, answer: Result<Outcome, ServerError>) {
        let Some(waiting) = self.sent.remove(&number) else { return };
        self.operations -= waiting.operations;
        self.retried.remove(&number);
        if matches!(answer, Ok(Outcome::Deferred)) {
            self.deferred.insert(number, waiting);
            return;
        }
        self.announcement.take_if(|announcement| *announcement == number);
        self.count -= waiting.clients();
        match waiting.clients {
            Clients::One(answerer, _) => drop(answerer.send(answer)),
            Clients::Reads(reads) => {
                for read in reads {
                    let copy = answer.as_ref().map(|_| Outcome::Done);
                    drop(read.send(copy.map_err(|_| ServerError::TooManyRequests)));
                }
            }
        }
    }

    /// Abandons all requests. Their outcome is unknown, so their clients get a timeout.
    pub(super) fn abandon(&mut self) {
        *self = Self { last_number: self.last_number, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::{self, Receiver};

    use super::*;

    fn admit(
        waiters: &mut Waiters,
        requests: impl IntoIterator<Item = Request>,
    ) -> Vec<Receiver<Result<Outcome, ServerError>>> {
        let submission = |request| {
            let (answerer, answer) = oneshot::channel();
            (Submission { request, answerer, admitted: None }, answer)
        };
        let (submissions, answers) = requests.into_iter().map(submission).unzip();
        waiters.admit(submissions);
        answers
    }

    fn released(waiters: &mut Waiters) -> Vec<u64> {
        waiters.release().into_iter().map(|(number, _)| number).collect()
    }

    #[test]
    fn reads_share_a_barrier_and_waiters_are_bounded() {
        let mut waiters = Waiters::default();
        let mut answers = admit(&mut waiters, vec![Request::Barrier; WAITERS_MAX + 1]);
        assert_eq!((released(&mut waiters), waiters.len()), (vec![1], WAITERS_MAX));
        let refused = answers.pop().unwrap().try_recv();
        assert!(matches!(refused, Ok(Err(ServerError::TooManyRequests))));
        waiters.answer(1, Ok(Outcome::Done));
        assert!(answers.iter_mut().all(|it| matches!(it.try_recv(), Ok(Ok(Outcome::Done)))));
        assert_eq!(waiters.len(), 0);
    }

    #[test]
    fn requests_keep_to_the_allowance_and_deferred_ones_are_sent_while_their_clients_wait() {
        let mut waiters = Waiters::default();
        let half = vec![7; BLOCK_OPERATIONS_MAX / 2];
        let mut answers = admit(&mut waiters, vec![Request::Renew(half); 4]);
        assert_eq!(released(&mut waiters), [1, 2]);
        waiters.answer(1, Ok(Outcome::Deferred));
        waiters.answer(2, Ok(Outcome::Deferred));
        assert!(answers[0].try_recv().is_err());
        drop(answers.remove(1));
        waiters.retry();
        assert_eq!((released(&mut waiters), waiters.len()), (vec![1, 3], 3));
        waiters.answer(1, Ok(Outcome::Done));
        assert!(matches!(answers[0].try_recv(), Ok(Ok(Outcome::Done))));
        assert_eq!(released(&mut waiters), [4]);
    }

    #[test]
    fn deferred_requests_do_not_starve_later_ones() {
        let mut waiters = Waiters::default();
        let full = vec![7; BLOCK_OPERATIONS_MAX];
        let _costly = admit(&mut waiters, vec![Request::Renew(full); 3]);
        let _read = admit(&mut waiters, [Request::Barrier]);
        let mut sent = Vec::new();
        for _ in 0..8 {
            // A tick passes while each block is under way.
            let numbers = released(&mut waiters);
            waiters.retry();
            for &number in &numbers {
                let outcome = if number == 4 { Outcome::Done } else { Outcome::Deferred };
                waiters.answer(number, Ok(outcome));
            }
            sent.extend(numbers);
        }
        let retries = sent.iter().filter(|number| **number == 1).count() - 1;
        assert!(sent.contains(&4) && retries > 1, "{sent:?}");
    }
}
