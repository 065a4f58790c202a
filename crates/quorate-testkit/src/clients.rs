//! Simulated clients. Each sends one request at a time, and tries the next member after a failure.

use std::{rc::Rc, sync::Arc};

use parking_lot::Mutex;
use quorate::{Error, RequestId, StateMachine, simulation};

use crate::{
    AnswerOf, Random, Test, deploy,
    draft::MS,
    failure::Breach,
    judge::{Judge, Read},
    recorder::{Held, Recorder, Told, seal},
    sessions::ClientSession,
    story::in_group,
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
/// The first label of the random streams that choose the operations' groups.
const ROUTES: u64 = 1 << 50;
/// The share of a further group's operations that go to a member that has or had it, in percent.
const WELL_ROUTED: u64 = 90;

/// The replies that clients have yet to process, each with its request's number.
pub(crate) type Heard<T> = Arc<Mutex<Vec<(u64, Reply<<T as Test>::Machine>)>>>;

/// A member's handle of one group.
pub(crate) type Handle<T> = quorate::Member<Recorder<<T as Test>::Machine>>;

/// A reply from the library.
pub(crate) enum Reply<M: StateMachine> {
    Command(Told<M::Answer>),
    /// The read barrier has passed, so this state may be read.
    Read(Held<M>),
    Opened(RequestId),
    /// The reply to a command in a session.
    Once(Told<M::Answer>),
    /// The error of any request of a client.
    Failed(Error),
    Operator(Result<(), Error>),
}

/// A simulated client.
#[derive(Debug)]
pub(crate) struct Client {
    /// The member that gets its requests.
    pub(crate) member: usize,
    /// The group that it asks at the same member until a request succeeds.
    insists: Option<u64>,
    pub(crate) question: Option<Question>,
    pub(crate) session: Option<ClientSession>,
}

/// A request in flight.
#[derive(Clone, Debug)]
pub(crate) struct Question {
    pub(crate) number: u64,
    pub(crate) group: u64,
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
            insists: None,
            question: None,
            session: has_session.then(ClientSession::default),
        }
    }

    /// A client that asks this member and group until a request succeeds.
    pub(crate) fn insisting(member: usize, group: u64) -> Self {
        Self { insists: Some(group), ..Self::new(member, false) }
    }

    /// Whether the client has no request in flight or to retry.
    pub(crate) fn is_idle(&self) -> bool {
        self.insists.is_none() && self.question.is_none() && !self.repeats()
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
        let group = client.insists;
        let insisted = group.map(|_| INSISTED + number as u64);
        let Some(operation) = insisted.or_else(|| self.operations.pop_front()) else {
            return Ok(());
        };
        let mut random = Random::fork(self.draft.seed, OPERATIONS + operation);
        let is_read = random.percent(READS) && insisted.is_none();
        let group = group.unwrap_or_else(|| self.route(number, operation));
        self.ask(number, group, is_read, random)
    }

    /// Chooses the group of an operation, and usually takes the client to a member that has it.
    fn route(&mut self, number: usize, operation: u64) -> u64 {
        let mut random = Random::fork(self.draft.seed, ROUTES + operation);
        let group = random.below(self.draft.groups + 1);
        let members = self.members.iter().enumerate();
        let holders: Vec<_> = members.filter(|(_, it)| it.index(group).is_some()).collect();
        if let Some((member, _)) = holders.get(random.position(holders.len()))
            && let Some(client) = self.clients.get_mut(number)
            && group != 0
            && random.percent(WELL_ROUTED)
        {
            client.member = *member;
        }
        group
    }

    fn ask(
        &mut self,
        number: usize,
        group: u64,
        is_read: bool,
        mut random: Random,
    ) -> Result<(), Breach> {
        self.proposals += 1;
        let asked = self.proposals;
        let Some(client) = self.clients.get_mut(number) else { return Ok(()) };
        let at = client.member;
        let runs_earlier = self.members.get(at).is_some_and(|member| member.runs_earlier);
        let floor = self.judges.of(group).acknowledged();
        let question = Question { number: asked, group, floor, random: random.clone() };
        if let Some(session) = client.session.as_mut().filter(|_| !is_read) {
            session.unanswered =
                Some((question, deploy::command(self.test, runs_earlier, &mut random)));
            return self.ask_once(number);
        }
        client.question = Some(question);
        let who = format!("client {} asks member {}{}", number + 1, at + 1, in_group(group));
        if is_read {
            self.story.tell(self.now, format!("{who} to read"));
            self.call(at, group, asked, async |member| {
                simulation::read(&member, |recorder| Reply::Read(Arc::clone(&recorder.state))).await
            });
        } else {
            let command = deploy::command(self.test, runs_earlier, &mut random);
            self.story.tell(self.now, format!("{who}: {}", self.test.show(&command)));
            self.call(at, group, asked, async move |member| {
                simulation::propose(&member, None, seal(asked, &command)).await.map(Reply::Command)
            });
        }
        self.after_event(at)
    }

    /// Starts a call of the library's API, with a running member's handle of `group`. The reply is
    /// recorded under the request number `asked`.
    pub(crate) fn call(
        &mut self,
        at: usize,
        group: u64,
        asked: u64,
        call: impl AsyncFnOnce(Handle<T>) -> Result<Reply<T::Machine>, Error> + 'static,
    ) {
        let Some(member) = self.members.get_mut(at) else { return };
        member.tell_time(self.now);
        let Some(running) = &mut member.running else { return };
        let heard = Arc::clone(&self.heard);
        let first = running.member.clone();
        let handles = Rc::clone(&running.handles);
        running.calls.push(Box::pin(async move {
            let attempt = async {
                let kept = handles.borrow().get(&group).cloned();
                let handle = match kept {
                    _ if group == 0 => first,
                    Some(handle) => handle,
                    None => simulation::replica(&first, group).ok_or(Error::NotHere)?,
                };
                handles.borrow_mut().insert(group, handle.clone());
                call(handle).await
            };
            let reply = attempt.await.inspect_err(|_| drop(handles.borrow_mut().remove(&group)));
            heard.lock().push((asked, reply.unwrap_or_else(Reply::Failed)));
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
            let question = self.clients.iter_mut().enumerate().find_map(|(number, client)| {
                Some((number, client.question.take_if(|question| question.number == asked)?))
            });
            let Some((number, question)) = question else { continue };
            let group = question.group;
            let outcome = self.check(number, question, reply).map_err(|it| it.of_group(group))?;
            let words = outcome.as_ref().map_or_else(ToString::to_string, Clone::clone);
            self.story.tell(self.now, format!("client {} receives: {words}", number + 1));
            if let Some(client) = self.clients.get_mut(number).filter(|_| outcome.is_ok()) {
                client.insists = None;
                self.answered_at = self.now;
            }
            self.go_on(number, outcome.is_err());
        }
        Ok(())
    }

    /// Checks a reply against its group's history, and returns the outcome that the client sees.
    fn check(
        &mut self,
        number: usize,
        question: Question,
        reply: Reply<T::Machine>,
    ) -> Result<Result<String, Error>, Breach> {
        let repeats = self.clients.get(number).is_some_and(Client::repeats);
        Ok(match reply {
            Reply::Command(told) => Ok(self.answered(&question, &told)?),
            Reply::Read(state) => Ok(self.look(&state, question)?),
            Reply::Opened(request) => {
                let client = self.clients.get_mut(number);
                if let Some(session) = client.and_then(|client| client.session.as_mut()) {
                    session.requests.insert(question.group, request);
                }
                Ok(request.to_string())
            }
            Reply::Once(told) => self.heard_once(number, &question, Ok(told))?,
            Reply::Failed(error) if repeats => self.heard_once(number, &question, Err(error))?,
            Reply::Failed(error) => {
                if error.has_no_effect() {
                    self.judges.of_mut(question.group).refuse(question.number)?;
                }
                Err(error)
            }
            Reply::Operator(outcome) => outcome.map(|()| String::new()),
        })
    }

    pub(crate) fn answered(
        &mut self,
        question: &Question,
        told: &Told<AnswerOf<T>>,
    ) -> Result<String, Breach> {
        let judge = self.judges.of_mut(question.group);
        let answer = Judge::<T>::answer_of(told)?;
        judge.answered(question.number, question.floor, told.index, &answer)?;
        Ok(format!("{answer:?} (index {})", told.index))
    }

    /// Reads a state whose read barrier has passed.
    fn look(&mut self, state: &Held<T::Machine>, question: Question) -> Result<String, Breach> {
        let Question { group, floor, random, .. } = question;
        let state = state.lock();
        let said = self.test.read(&state.machine, &mut random.clone());
        let index = state.index;
        let words = format!("{said:?} (after index {index})");
        self.judges.of_mut(group).read(Read { index, random, said, floor })?;
        Ok(words)
    }

    /// Schedules a client's next turn, at the next member if its request failed.
    fn go_on(&mut self, number: usize, is_disappointed: bool) {
        let count = self.members.len();
        let Some(client) = self.clients.get_mut(number) else { return };
        if is_disappointed && client.insists.is_none() {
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
