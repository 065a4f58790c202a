//! Simulated clients. Each sends one request at a time, and tries the next member after a failure.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate::{Error, RequestId};
use quorate_host::Waiter;
use quorate_node::Scope;

use crate::{
    AnswerOf, Random, Test,
    draft::MS,
    failure::Breach,
    judge::Read,
    sessions::ClientSession,
    witness::{Told, Witness, seal},
    world::{Event, World},
};

/// The share of operations that are reads, in percent.
const READS: u64 = 30;
/// The delay before a client retries at another member, in nanoseconds.
const AGAIN_NS: u64 = 50 * MS;
/// The first operation number of the clients that insist on one member.
const INSISTED: u64 = 1 << 40;
/// The first label of the random streams that belong to operations.
const OPERATIONS: u64 = 1 << 20;

/// The replies that clients have yet to process, each with its request's number.
pub(crate) type Heard<T> = Arc<Mutex<Vec<(u64, Reply<AnswerOf<T>>)>>>;

/// A reply from the library.
#[derive(Debug)]
pub(crate) enum Reply<A> {
    Command(Result<Told<A>, quorate_host::Error>),
    /// The read barrier has passed, so the state may be read.
    Read(Result<(), quorate_host::Error>),
    Opened(Result<RequestId, Error>),
    /// The reply to a command in a session.
    Once(Result<Told<A>, Error>),
    Operator(Result<(), Error>),
}

/// A simulated client.
#[derive(Debug)]
pub(crate) struct Client {
    /// The member that gets its requests.
    pub(crate) member: usize,
    /// Whether it retries at the same member until a request succeeds.
    insists: bool,
    pub(crate) question: Option<Question>,
    pub(crate) session: Option<ClientSession>,
}

/// A request in flight.
#[derive(Clone, Debug)]
pub(crate) struct Question {
    pub(crate) number: u64,
    /// The index of the newest acknowledged command when the request was sent.
    floor: u64,
    /// The random stream that selects the query, if this is a read.
    random: Random,
}

impl Client {
    /// A client that starts at this member.
    pub(crate) fn new(member: usize, has_session: bool) -> Self {
        Self {
            member,
            insists: false,
            question: None,
            session: has_session.then(ClientSession::default),
        }
    }

    /// A client that retries at this member until a request succeeds.
    pub(crate) fn insisting(member: usize) -> Self {
        Self { insists: true, ..Self::new(member, false) }
    }

    /// Whether the client has no request in flight or to retry.
    pub(crate) fn is_idle(&self) -> bool {
        !self.insists && self.question.is_none() && !self.repeats()
    }

    /// Whether it has a command to send again.
    fn repeats(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.unanswered.is_some())
    }
}

impl<T: Test> World<'_, T> {
    /// Adds a client and schedules its first turn for `at`.
    pub(crate) fn add_client(&mut self, client: Client, at: u64) {
        self.put(at, Event::Client(self.clients.len()));
        self.clients.push(client);
    }

    /// Sends the client's next request, if it has one.
    pub(crate) fn turn(&mut self, number: usize) -> Result<(), Breach> {
        let Some(client) = self.clients.get(number) else { return Ok(()) };
        if client.question.is_some() {
            return Ok(());
        }
        if self.members.get(client.member).is_none_or(|member| member.running.is_none()) {
            self.go_on(number, true);
            return Ok(());
        }
        if client.repeats() {
            return self.ask_once(number);
        }
        let insisted = client.insists.then_some(INSISTED + number as u64);
        let Some(operation) = insisted.or_else(|| self.operations.pop_front()) else {
            return Ok(());
        };
        let mut random = Random::fork(self.draft.seed, OPERATIONS + operation);
        let is_read = random.percent(READS) && insisted.is_none();
        self.ask(number, is_read, random)
    }

    fn ask(&mut self, number: usize, is_read: bool, mut random: Random) -> Result<(), Breach> {
        self.proposals += 1;
        let question = self.proposals;
        let Some(client) = self.clients.get_mut(number) else { return Ok(()) };
        let at = client.member;
        let floor = self.judge.acknowledged();
        let asked = Question { number: question, floor, random: random.clone() };
        if let Some(session) = client.session.as_mut().filter(|_| !is_read) {
            session.unanswered = Some((asked, self.test.command(&mut random)));
            return self.ask_once(number);
        }
        client.question = Some(asked);
        let Some(member) = self.members.get(at) else { return Ok(()) };
        member.tell_time(self.now);
        let Some(running) = &member.running else { return Ok(()) };
        let heard = Arc::clone(&self.heard);
        let who = format!("client {} asks member {}", number + 1, at + 1);
        if is_read {
            self.story.tell(self.now, format!("{who} to read"));
            let tell = move |outcome| heard.lock().push((question, Reply::Read(outcome)));
            running.sides.replica.read(Waiter::Call(Box::new(tell)));
        } else {
            let command = self.test.command(&mut random);
            self.story.tell(self.now, format!("{who}: {}", self.test.show(&command)));
            let tell = move |outcome| heard.lock().push((question, Reply::Command(outcome)));
            let waiter = Some((Waiter::Call(Box::new(tell)), None));
            let (replica, pending) = (&running.sides.replica, &running.sides.pending);
            replica.propose(pending, &seal(question, &command), Scope::Anywhere, waiter);
        }
        self.settle(at)
    }

    /// Starts a call of the library's API at a running member. The reply is recorded under the
    /// request number `asked`.
    pub(crate) fn call(
        &mut self,
        at: usize,
        asked: u64,
        call: impl AsyncFnOnce(quorate::Member<Witness<T::Machine>>) -> Reply<AnswerOf<T>> + 'static,
    ) {
        let Some(member) = self.members.get_mut(at) else { return };
        member.tell_time(self.now);
        let Some(running) = &mut member.running else { return };
        let (heard, handle) = (Arc::clone(&self.heard), running.member.clone());
        running.calls.push(Box::pin(async move {
            let reply = call(handle).await;
            heard.lock().push((asked, reply));
        }));
    }

    /// Delivers the recorded replies to their clients.
    pub(crate) fn hear(&mut self) -> Result<(), Breach> {
        let heard = std::mem::take(&mut *self.heard.lock());
        for (asked, reply) in heard {
            if let Reply::Operator(outcome) = reply {
                self.operated(outcome)?;
                continue;
            }
            let waits = |client: &Client| {
                client.question.as_ref().is_some_and(|question| question.number == asked)
            };
            let Some(number) = self.clients.iter().position(waits) else { continue };
            let client = self.clients.get_mut(number);
            let Some((at, question)) =
                client.and_then(|client| Some((client.member, client.question.take()?)))
            else {
                continue;
            };
            let outcome = match reply {
                Reply::Command(Ok(told)) => Ok(self.answered(&question, &told)?),
                Reply::Read(Ok(())) => Ok(self.look(at, question)?),
                Reply::Command(Err(error)) => {
                    let error = Error::from(error);
                    if error.has_no_effect() {
                        self.judge.refuse(asked)?;
                    }
                    Err(error)
                }
                Reply::Read(Err(error)) => Err(Error::from(error)),
                Reply::Opened(opened) => {
                    let client = self.clients.get_mut(number);
                    if let Some(session) = client.and_then(|client| client.session.as_mut()) {
                        session.request = opened.ok();
                    }
                    opened.map(|request| request.to_string())
                }
                Reply::Once(reply) => self.heard_once(number, &question, reply)?,
                Reply::Operator(_) => continue,
            };
            let words = outcome.as_ref().map_or_else(ToString::to_string, Clone::clone);
            self.story.tell(self.now, format!("client {} receives: {words}", number + 1));
            if let Some(client) = self.clients.get_mut(number).filter(|_| outcome.is_ok()) {
                client.insists = false;
                self.answered_at = self.now;
            }
            self.go_on(number, outcome.is_err());
        }
        Ok(())
    }

    pub(crate) fn answered(
        &mut self,
        question: &Question,
        told: &Told<AnswerOf<T>>,
    ) -> Result<String, Breach> {
        let answer = self.judge.answer_of(told)?;
        self.judge.answered(question.number, question.floor, told.index, &answer)?;
        Ok(format!("{answer:?} (index {})", told.index))
    }

    /// Reads the state of a member whose read barrier has passed.
    fn look(&mut self, at: usize, question: Question) -> Result<String, Breach> {
        let member = self.members.get(at).and_then(|member| member.running.as_ref());
        let Some(running) = member else { return Ok(String::new()) };
        let Question { floor, random, .. } = question;
        let machine = running.sides.machine.read();
        let said = self.test.read(&machine.machine, &mut random.clone());
        let index = machine.index;
        drop(machine);
        let words = format!("{said:?} (after index {index})");
        self.judge.read(Read { index, random, said, floor })?;
        Ok(words)
    }

    /// Schedules a client's next turn, at the next member if its request failed.
    fn go_on(&mut self, number: usize, is_disappointed: bool) {
        let count = self.members.len();
        let Some(client) = self.clients.get_mut(number) else { return };
        if is_disappointed && !client.insists {
            client.member = (client.member + 1) % count;
        }
        let wait = if is_disappointed { AGAIN_NS } else { self.random.below(2 * self.draft.pause) };
        self.put(self.now + wait, Event::Client(number));
    }

    /// Disconnects the clients of a crashed member. They never learn the outcome of their requests.
    pub(crate) fn lose_clients(&mut self, member: usize) {
        for number in 0..self.clients.len() {
            let client = self.clients.get_mut(number).filter(|client| client.member == member);
            if client.is_some_and(|client| client.question.take().is_some()) {
                self.story.tell(self.now, format!("client {} loses its connection", number + 1));
                self.go_on(number, true);
            }
        }
    }
}
