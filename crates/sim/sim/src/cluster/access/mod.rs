//! Authentication under faults: no call succeeds that the linearized permissions refuse.
//!
//! Root turns authentication on and off, and changes users, roles and grants. Meanwhile root, two
//! other users and anonymous callers read, write, watch, take backups, and change members and
//! users. They call any member, with a preference for the one that started last, which is often cut
//! off just then. Some send their message seconds after their headers.
//!
//! Callers authenticate by certificate. Passwords and tokens are left out: they need threads, salts
//! and the system's clock.
//!
//! [`checker`] says exactly what must hold, by the model in [`rules`]; [`requests`] makes the
//! calls.

mod checker;
mod requests;
mod rules;

use std::{
    collections::BTreeMap,
    future::Future,
    pin::Pin,
    sync::{Arc, atomic::Ordering::SeqCst},
    task::{Context, Poll, Waker},
};

use quorate_etcd_kv::auth::ROOT;

use self::{
    checker::{Position, Record, State, Timeline},
    requests::{Client, Exchange, Reply, Request},
    rules::{PREFIXES, Rules, USERS},
};
use super::{
    call::Alarm,
    focus::Focus,
    plan::{MS, SECOND},
    world::{Event, World},
};
use crate::{
    core::world::{Judge, Violation},
    rng::Rng,
};

/// The interval at which calls are started, and those in flight are polled for their timers.
const TURN_NS: u64 = 100 * MS;
/// The most calls in flight, not counting the administrator's.
const CALLS_MAX: usize = 12;
/// The chances per turn that the administrator starts a change and another caller a call, in ppm.
const CHANGE_PPM: u32 = 250_000;
const CALL_PPM: u32 = 600_000;
/// The share of calls that delay their message, in ppm, and the longest delay.
const HELD_PPM: u32 = 200_000;
const HELD_NS_MAX: u64 = 4 * SECOND;
/// The share of starts at which the member is isolated, in ppm, and the longest isolation.
const CUT_OFF_PPM: u32 = 400_000;
const CUT_OFF_NS_MAX: u64 = 10 * SECOND;

/// The callers and their replies.
#[derive(Debug)]
pub(super) struct Access {
    rng: Rng,
    calls: Vec<Call>,
    timeline: Timeline,
    /// The index at which each member's state was last recorded.
    noted: BTreeMap<usize, u64>,
    /// The commit index when each member last started.
    starts: BTreeMap<usize, u64>,
    started_last: usize,
    records: Vec<Record>,
}

/// A call in flight.
struct Call {
    /// The call's record so far.
    record: Record,
    is_administrator: bool,
    send_at: u64,
    give_up_at: u64,
    exchange: Arc<Exchange>,
    alarm: Arc<Alarm>,
    running: Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send>>,
}

impl std::fmt::Debug for Call {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Call").field("record", &self.record).finish_non_exhaustive()
    }
}

impl Access {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: Rng::fork(seed, 0xacc_e55),
            calls: Vec::new(),
            timeline: Timeline::default(),
            noted: BTreeMap::new(),
            starts: BTreeMap::new(),
            started_last: 0,
            records: Vec::new(),
        }
    }

    /// Drops the calls of a process that has ended.
    pub(super) fn disconnect(&mut self, member: usize) {
        self.calls.retain(|call| call.record.member != member);
    }

    /// Checks every reply. Call it once everything is applied.
    ///
    /// # Errors
    /// The first reply that no state explains.
    pub(super) fn check(&self) -> Result<(), Violation> {
        self.records.iter().try_for_each(|record| self.timeline.check(record))
    }

    /// The numbers of all replies, of refusals, and of backups.
    #[cfg(test)]
    pub(super) fn counts(&self) -> [usize; 3] {
        let count = |is: fn(Reply) -> bool| self.records.iter().filter(|it| is(it.reply)).count();
        let backups = count(|reply| matches!(reply, Reply::Backup { .. }));
        [self.records.len(), count(|reply| reply == Reply::Refused), backups]
    }
}

impl World {
    /// Records a member's start, and sometimes isolates it.
    pub(super) fn note_start(&mut self, member: usize) {
        let access = &mut self.access;
        access.starts.insert(member, self.checker.committed());
        access.started_last = member;
        let until = self.now + access.rng.below(CUT_OFF_NS_MAX);
        if access.rng.chance(CUT_OFF_PPM) && self.now > SECOND && self.provokes(Focus::Access) {
            self.isolate(member, until);
        }
    }

    /// Records a member's rules, and polls its calls that were woken.
    ///
    /// # Errors
    /// Its rules differ from another member's; a backup can't be read.
    pub(super) fn wake_callers(&mut self, member: usize) -> Result<(), Violation> {
        if self.plan.focus != Some(Focus::Access) {
            return Ok(());
        }
        let Some(reader) = self.data_reader(member) else { return Ok(()) };
        let access = &mut self.access;
        let index = reader.applied().index;
        if access.noted.insert(member, index) != Some(index) {
            let auth_revision = reader.auth().revision();
            let rules = Rules::of(reader.auth());
            let state = State { revision: reader.revision(), auth_revision, rules };
            access.timeline.note(index, state)?;
        }
        drop(reader);
        let now = self.now;
        let Some(one) = self.members.get(member).filter(|one| one.paused_until <= now) else {
            return Ok(());
        };
        let position = Position { committed: self.checker.committed(), applied: index };
        let mut outcome = Ok(());
        let mut has_polled = false;
        access.calls.retain_mut(|call| {
            if call.record.member != member || !call.alarm.take() {
                return true;
            }
            one.tell_time(now);
            has_polled = true;
            let polled = call.poll(now, position, &mut access.records);
            if let Poll::Ready(Err(error)) = &polled {
                let detail = format!("a backup of member {member} can't be read: {error:#}");
                outcome = Err(Violation::new(Judge::Contract, detail));
            }
            polled.is_pending()
        });
        if has_polled {
            // The calls gave the member work, and it may have sent a request to the leader.
            self.carry(member)?;
            self.plan_rounds(member);
        }
        outcome
    }

    /// The callers' turn: drops expired calls, starts new ones, and polls those that wait for a
    /// timer.
    pub(super) fn turn_of_callers(&mut self) -> Result<(), Violation> {
        if self.healed_at.is_some() {
            self.access.calls.clear();
            return Ok(());
        }
        let now = self.now;
        self.put(now + TURN_NS, Event::Callers);
        let Access { rng, calls, .. } = &mut self.access;
        calls.retain(|call| call.give_up_at > now);
        let changes = rng.chance(CHANGE_PPM) && !calls.iter().any(|call| call.is_administrator);
        let others_call = rng.chance(CALL_PPM) && calls.len() < CALLS_MAX;
        if changes {
            self.begin_call(true);
        }
        if others_call {
            self.begin_call(false);
        }
        for member in 0..self.members.len() {
            let calls = self.access.calls.iter().filter(|call| call.record.member == member);
            if calls.inspect(|call| Waker::from(Arc::clone(&call.alarm)).wake()).count() > 0 {
                self.after_event(member)?;
            }
        }
        Ok(())
    }

    fn begin_call(&mut self, is_administrator: bool) {
        let Access { rng, timeline, started_last, .. } = &mut self.access;
        let change = timeline.newest().unwrap_or(&Rules::default()).draw_change(rng);
        let any = rng.position(self.members.len());
        let member = if !is_administrator && rng.chance(400_000) { *started_last } else { any };
        let (user, request) = if is_administrator {
            (Some(ROOT), Request::Change(change))
        } else {
            let [first, second] = USERS.map(Some);
            let user = rng.pick(&[None, Some(ROOT), first, first, second, second]).copied();
            let id = self.members.get(any).map_or(0, |one| one.id.0);
            (user.flatten(), draw_request(rng, change, id, any))
        };
        let is_held = !is_administrator && rng.chance(HELD_PPM);
        let send_at = self.now + if is_held { rng.below(HELD_NS_MAX) } else { 0 };
        let patience_ns = if is_administrator { SECOND } else { rng.within(SECOND, 6 * SECOND) };
        let Some(reader) = self.data_reader(member) else { return };
        let Some(running) = self.members.get(member).and_then(|one| one.served()) else { return };
        let opened =
            Position { committed: self.checker.committed(), applied: reader.applied().index };
        let start = self.access.starts.get(&member).copied().unwrap_or(0);
        let reply = Reply::Done;
        let exchange = Arc::<Exchange>::default();
        let front = Arc::clone(&running.front);
        let client = Client { front, user, exchange: Arc::clone(&exchange) };
        self.access.calls.push(Call {
            record: Record { member, user, request, reply, start, opened, sent: opened, end: 0 },
            is_administrator,
            send_at,
            give_up_at: send_at + patience_ns,
            exchange,
            alarm: Arc::default(),
            running: Box::pin(client.run(request)),
        });
    }
}

impl Call {
    /// Sends the message when it is due, and records the replies.
    fn poll(
        &mut self,
        now: u64,
        position: Position,
        records: &mut Vec<Record>,
    ) -> Poll<anyhow::Result<()>> {
        if now >= self.send_at && !self.exchange.is_sent.swap(true, SeqCst) {
            self.record.sent = position;
        }
        let waker = Waker::from(Arc::clone(&self.alarm));
        let polled = self.running.as_mut().poll(&mut Context::from_waker(&waker));
        let record = |reply| Record { reply, end: position.committed, ..self.record };
        records.extend(self.exchange.take_replies().into_iter().map(record));
        polled
    }
}

/// Draws a request for a caller other than the administrator.
fn draw_request(rng: &mut Rng, change: rules::Change, id: u64, number: usize) -> Request {
    let prefix = rng.pick(&PREFIXES).copied().unwrap_or_default();
    match rng.below(100) {
        0..30 => Request::Read { prefix, serializable: rng.chance(500_000) },
        30..42 => Request::Write(prefix),
        42..57 => Request::Watch(prefix),
        57..62 => Request::Status,
        62..66 => Request::MemberList,
        66..72 => Request::Hash,
        72..76 => Request::UserList,
        76..84 => Request::Backup,
        84..96 => Request::UpdateMember { id, number },
        _ => Request::Change(change),
    }
}
