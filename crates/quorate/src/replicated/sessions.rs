//! Client sessions, which make a retried command take effect once.
//!
//! Whether a command is applied depends only on the log: time is a count of ticks in it, and the
//! least recently used session makes room for a new one. Which answers are kept may differ between
//! members, and decides nothing but the reply to a retry.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", 6.3.

use std::collections::BTreeMap;

use crate::{
    Error, RequestId,
    codec::{Decoder, Encoder},
};

/// The most sessions of a group.
const SESSIONS_MAX: usize = 16_384;
/// The most bytes of all kept answers of a group.
const SESSION_ANSWER_BYTES_MAX: usize = 8 << 20;

/// The sessions of one group.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Sessions {
    /// The group's version. It travels with the sessions: through snapshots, tails and restores,
    /// and never to a witness. [`super::library_state`] encodes it.
    pub(super) version: u32,
    ticks: u64,
    open: BTreeMap<u64, Session>,
    /// The id of each session, by the index of its last use.
    by_use: BTreeMap<u64, u64>,
    /// The last answer of some sessions, by the same index.
    answers: BTreeMap<u64, Vec<u8>>,
    answer_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Session {
    /// The last request that was applied; 0 before the first.
    sequence: u64,
    /// The checksum of its command.
    sum: u64,
    used_index: u64,
    used_tick: u64,
    idle_ticks_max: u64,
}

/// The decision on a request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admitted<'a> {
    /// It is applied now. Its answer goes to [`Sessions::keep`].
    New,
    /// It was applied before, with this answer.
    Repeated(&'a [u8]),
}

impl Sessions {
    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    /// Opens a session at `index`, and returns its id: `id`, or the next free one.
    pub(crate) fn open(&mut self, index: u64, mut id: u64, idle_ticks_max: u64) -> u64 {
        while self.open.contains_key(&id) {
            id = id.wrapping_add(1);
        }
        if self.open.len() >= SESSIONS_MAX
            && let Some((_, &oldest)) = self.by_use.first_key_value()
        {
            self.close(oldest);
        }
        let used_index = index;
        let used_tick = self.ticks;
        self.insert(id, Session { sequence: 0, sum: 0, used_index, used_tick, idle_ticks_max });
        id
    }

    pub(crate) fn close(&mut self, id: u64) {
        if let Some(session) = self.open.remove(&id) {
            self.by_use.remove(&session.used_index);
            self.take_answer(session.used_index);
        }
    }

    /// The timeout of the shortest session, in ticks.
    pub(crate) fn shortest(&self) -> u64 {
        self.open.values().map(|it| it.idle_ticks_max).min().unwrap_or(u64::MAX)
    }

    pub(crate) fn tick(&mut self) {
        self.advance(1, u64::MAX);
    }

    /// Ages the sessions by `count` ticks, except those that were used behind the index `after`.
    pub(crate) fn advance(&mut self, count: u64, after: u64) {
        self.ticks = self.ticks.saturating_add(count);
        for session in self.open.values_mut().filter(|it| it.used_index > after) {
            session.used_tick = self.ticks;
        }
        let is_expired = |it: &Session| self.ticks - it.used_tick > it.idle_ticks_max;
        let expired = self.open.iter().filter(|(_, session)| is_expired(session));
        for id in expired.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close(id);
        }
    }

    /// Decides on the request at `index`. A retry keeps its session alive too.
    pub(crate) fn admit(
        &mut self,
        index: u64,
        request: RequestId,
        command: &[u8],
    ) -> Result<Admitted<'_>, Error> {
        let RequestId { session: id, sequence } = request;
        let before = *self.open.get(&id).ok_or(Error::SessionExpired)?;
        let sum = u64::from(crc32c::crc32c(command));
        if sequence < before.sequence {
            return Err(Error::Unknown("a later request of its session was applied"));
        }
        if sequence == before.sequence && sum != before.sum {
            return Err(Error::AlreadyApplied);
        }
        self.by_use.remove(&before.used_index);
        let answer = self.take_answer(before.used_index);
        self.insert(
            id,
            Session { sequence, sum, used_index: index, used_tick: self.ticks, ..before },
        );
        if sequence > before.sequence {
            return Ok(Admitted::New);
        }
        self.keep(index, answer.ok_or(Error::AnswerLost)?);
        self.answers.get(&index).map(|answer| Admitted::Repeated(answer)).ok_or(Error::AnswerLost)
    }

    /// The kept answer to `request`, if it was applied last, and as `command`.
    pub(crate) fn answer_to(&self, request: RequestId, command: &[u8]) -> Option<&[u8]> {
        let session = self.open.get(&request.session)?;
        let sum = u64::from(crc32c::crc32c(command));
        let is_same = (session.sequence, session.sum) == (request.sequence, sum);
        self.answers.get(&session.used_index).filter(|_| is_same).map(Vec::as_slice)
    }

    /// Whether the session of `request` has applied it or a later one.
    pub(crate) fn has_reached(&self, request: RequestId) -> bool {
        self.open.get(&request.session).is_some_and(|it| it.sequence >= request.sequence)
    }

    /// Caches the answer to the request at `index`, evicting the oldest answers if necessary.
    pub(crate) fn keep(&mut self, index: u64, answer: Vec<u8>) {
        if answer.len() > SESSION_ANSWER_BYTES_MAX {
            return;
        }
        self.answer_bytes += answer.len();
        self.answers.insert(index, answer);
        while self.answer_bytes > SESSION_ANSWER_BYTES_MAX
            && let Some((_, oldest)) = self.answers.pop_first()
        {
            self.answer_bytes -= oldest.len();
        }
    }

    /// Whether an answer is kept that a snapshot at `index` lacks.
    pub(crate) fn has_answer_after(&self, index: u64) -> bool {
        self.answers.last_key_value().is_some_and(|(last, _)| *last > index)
    }

    fn insert(&mut self, id: u64, session: Session) {
        self.by_use.insert(session.used_index, id);
        self.open.insert(id, session);
    }

    fn take_answer(&mut self, index: u64) -> Option<Vec<u8>> {
        self.answers.remove(&index).inspect(|answer| self.answer_bytes -= answer.len())
    }

    pub(crate) fn encode<'e>(&self, to: &'e mut Encoder) -> &'e mut Encoder {
        to.u64(self.ticks).list(&self.open, |to, (id, it)| {
            to.u64(*id).u64(it.sequence).u64(it.sum);
            to.u64(it.used_index).u64(it.used_tick).u64(it.idle_ticks_max)
        });
        to.list(&self.answers, |to, (index, answer)| to.u64(*index).bytes(answer))
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        let mut sessions = Self { ticks: from.u64()?, ..Self::default() };
        from.list::<(), ()>(|from| {
            let id = from.u64()?;
            let sequence = from.u64()?;
            let sum = from.u64()?;
            let used_index = from.u64()?;
            let used_tick = from.u64()?;
            let idle_ticks_max = from.u64()?;
            sessions.insert(id, Session { sequence, sum, used_index, used_tick, idle_ticks_max });
            (used_tick <= sessions.ticks).then_some(())
        })?;
        from.list::<(), ()>(|from| {
            sessions.keep(from.u64()?, from.bytes()?.to_vec());
            Some(())
        })?;
        Some(sessions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first(session: u64) -> RequestId {
        RequestId { session, sequence: 1 }
    }

    #[test]
    fn the_least_recently_used_session_makes_room() {
        let mut sessions = Sessions::default();
        for id in 1..=SESSIONS_MAX as u64 {
            sessions.open(id, id, 10);
        }
        assert_eq!(sessions.admit(20_000, first(1), b"a"), Ok(Admitted::New));
        assert_eq!(sessions.open(20_001, 1, 10), SESSIONS_MAX as u64 + 1);
        assert_eq!(sessions.len(), SESSIONS_MAX);
        assert_eq!(sessions.admit(20_002, first(2), b"a"), Err(Error::SessionExpired));
        assert_eq!(sessions.admit(20_003, first(1).next(), b"a"), Ok(Admitted::New));
    }

    #[test]
    fn a_request_whose_answer_made_room_is_still_not_applied_again() {
        let mut sessions = Sessions::default();
        for id in 1..=3 {
            sessions.open(2 * id, id, 10);
            assert_eq!(sessions.admit(2 * id + 1, first(id), b"a"), Ok(Admitted::New));
            sessions.keep(2 * id + 1, vec![7; SESSION_ANSWER_BYTES_MAX / 2]);
        }
        assert_eq!(sessions.admit(8, first(1), b"a"), Err(Error::AnswerLost));
        assert!(matches!(sessions.admit(9, first(2), b"a"), Ok(Admitted::Repeated([7, ..]))));
        let encoded = Encoder::collect(|to| sessions.encode(to));
        assert_eq!(Decoder::whole(&encoded, Sessions::decode), Some(sessions));
    }

    #[test]
    fn ticks_do_not_age_a_session_that_was_used_during_their_count() {
        let mut sessions = Sessions::default();
        sessions.open(1, 1, 5);
        sessions.open(2, 2, 7);
        assert_eq!(sessions.shortest(), 5);
        for (count, after, left) in [(60, 1, 1), (7, 3, 1), (1, 4, 0)] {
            sessions.advance(count, after);
            assert_eq!(sessions.len(), left);
        }
    }

    #[test]
    fn only_an_idle_session_expires() {
        let mut sessions = Sessions::default();
        sessions.open(1, 1, 2);
        sessions.open(2, 2, 2);
        sessions.tick();
        sessions.tick();
        assert_eq!(sessions.admit(5, first(1), b"a"), Ok(Admitted::New));
        sessions.tick();
        assert_eq!(sessions.admit(7, first(2), b"a"), Err(Error::SessionExpired));
        assert_eq!(sessions.len(), 1);
    }
}
