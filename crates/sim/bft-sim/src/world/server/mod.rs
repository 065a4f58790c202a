//! The server world: each engine runs with the server's state machine, and clients sign requests.
//!
//! An administrator adopts signatures, sets up users and moves members, while two users put and
//! get. The [`ServerLie`]s come on top of the faults and lies of the engine world. Once the network
//! has healed, every client must get its requests confirmed. Then the deadlines pass, and the liars
//! try to complete the administrator's last change.
//!
//! `client` and `forger` act, `judge` checks, and `member` stands in for the server's loop.

mod client;
mod forger;
mod judge;
mod keys;
mod member;

use std::fmt;

use prost::Message;
use quorate_bft::{self as bft, protocol::liars_tolerated};
use quorate_etcd_bft_server::simulated::{Request, SignedBug, SimulatedBootstrap};
use quorate_etcd_signed::{
    faulty,
    wire::{Ask, Confirmation, Envelope, RequestId},
};
use quorate_random::SplitMix64;

pub use self::forger::ServerLie;
pub(super) use self::member::ServerProcess;
use self::{
    client::{Client, Job},
    forger::Forger,
    judge::Judge,
    keys::{GENESIS, Keys},
};
use super::{Event, TICK_MS, World};

/// The time that the liars have for their last attempt.
const LAST_ATTEMPT_MS: u64 = 500;

/// An injected bug of the server world.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ServerBug {
    /// A bug of all members.
    Member(SignedBug),
    /// The simulated client accepts the first reply.
    OneConfirmation,
    /// The simulated client does not check the signatures of replies.
    UncheckedConfirmation,
}

impl ServerBug {
    /// Every bug.
    pub fn all() -> Vec<Self> {
        let of_members = SignedBug::ALL.into_iter().map(Self::Member);
        of_members.chain([Self::OneConfirmation, Self::UncheckedConfirmation]).collect()
    }
}

/// Its name on the command line.
impl fmt::Debug for ServerBug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member(bug) => bug.fmt(f),
            Self::OneConfirmation => f.write_str("OneConfirmation"),
            Self::UncheckedConfirmation => f.write_str("UncheckedConfirmation"),
        }
    }
}

#[derive(Debug)]
pub(super) enum ServerEvent {
    /// The clients' timer.
    Tick,
    /// A call reaches a member. `client` is `None` for a liar.
    Call { host: usize, client: Option<usize>, ask: Ask },
    /// A liar, as `root`, asks a member for an unsigned change of the members.
    UnsignedChange { host: usize, next: Vec<bft::Member> },
    /// A member has applied a block, and answers the calls that wait.
    Answer { host: usize },
    /// A reply reaches a client, on its connection to the host `endpoint`.
    Reply { client: usize, endpoint: usize, id: RequestId, reply: Box<Confirmation> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The users work while the network is faulty.
    Faults,
    /// The clients make their last requests.
    Finishing,
    /// The deadlines of the changes of members pass.
    Expiring,
    /// Each honest member commits one more request, which follows its withdrawal.
    Fencing,
    /// The liars try to complete a change, until this time.
    LastAttempt(u64),
}

/// The part of a run that the engine world lacks.
#[derive(Debug)]
pub(super) struct Service {
    keys: Keys,
    bootstrap: SimulatedBootstrap,
    /// The administrator, then the users.
    clients: Vec<Client>,
    forger: Forger,
    judge: Judge,
    /// The honest approvals that make a quorum together with the liars'.
    needed: usize,
    phase: Phase,
}

fn ordered(envelope: &Envelope) -> Request {
    Request::Signed(envelope.encode_to_vec().into())
}

impl World {
    pub(super) fn begin_service(&mut self) -> Result<(), String> {
        let members = self.hosts.first().map(|host| host.config.genesis.members.clone());
        let members = members.unwrap_or_default();
        let keys = Keys::new(&members).map_err(|error| format!("keys: {error}"))?;
        let bootstrap = SimulatedBootstrap {
            genesis: GENESIS,
            keys: keys.member(1)?.clone(),
            requires_signatures: self.rng.one_in(3),
            bug: if let Some(ServerBug::Member(bug)) = self.plan.server_bug {
                Some(bug)
            } else {
                None
            },
        };
        let ids: Vec<_> = members.iter().map(|member| member.id).collect();
        let needed = ids.len() - liars_tolerated(ids.len()) - self.checker.liars.len();
        let mut administrator = Client::new(&keys.administrator, &ids, &mut self.rng);
        administrator.jobs.extend([Job::Adopt, Job::SetUp]);
        if self.plan.changes.take() {
            let honest = ids.iter().copied().filter(|id| !self.checker.liars.contains(id));
            let moves = [Job::Move, Job::FailedMove(honest.take(needed).collect())];
            administrator.jobs.extend(moves.into_iter().filter(|_| self.rng.one_in(2)));
        }
        let users = [(); 2].map(|()| Client::new(&keys.user, &ids, &mut self.rng));
        let lies = ServerLie::ALL.into_iter().filter(|_| !self.rng.one_in(3));
        let lies: Vec<_> = lies.filter(|_| self.plan.lies.take()).collect();
        for lie in &lies {
            self.count(&format!("runs with {lie:?}"), 1);
        }
        self.service = Some(Service {
            clients: [administrator].into_iter().chain(users).collect(),
            forger: Forger::new(lies, SplitMix64::new(self.rng.draw())),
            judge: Judge::new(members, bootstrap.requires_signatures),
            keys,
            bootstrap,
            needed,
            phase: Phase::Faults,
        });
        self.after(0, Event::Server(ServerEvent::Tick));
        Ok(())
    }

    pub(super) fn serve(&mut self, event: ServerEvent) -> Result<(), String> {
        match event {
            ServerEvent::Tick => {
                self.after(TICK_MS, Event::Server(ServerEvent::Tick));
                self.tick_clients()
            }
            ServerEvent::Call { host, client, ask } => self.take_call(host, client, ask),
            ServerEvent::UnsignedChange { host, next } => self.take_unsigned_change(host, next),
            ServerEvent::Answer { host } => self.answer_calls(host),
            ServerEvent::Reply { client, endpoint, id, reply } => {
                self.take_reply(client, endpoint, &id, *reply)
            }
        }
    }

    fn tick_clients(&mut self) -> Result<(), String> {
        let Some(Service { keys, clients, forger, judge, phase, .. }) = &mut self.service else {
            return Ok(());
        };
        let mut calls = Vec::new();
        for (index, client) in clients.iter_mut().enumerate() {
            let is_idle = index > 0 && client.jobs.is_empty() && *phase == Phase::Faults;
            if is_idle && self.rng.one_in(3) && self.plan.submissions.take() {
                client.jobs.push_back(if self.rng.one_in(3) { Job::Get } else { Job::Put });
            }
            if let Some((envelope, task, deadline_ms)) =
                client.advance(self.now_ms, keys, &mut self.rng)?
            {
                judge.note_signed(envelope.id(), task.clone(), deadline_ms);
                forger.see(envelope, task);
            }
            calls.extend(client.calls(self.now_ms).into_iter().map(|call| (index, call)));
        }
        for (client, (member, ask)) in calls {
            if let Some(host) = self.hosts.iter().position(|host| host.config.id == member) {
                self.carry(ServerEvent::Call { host, client: Some(client), ask });
            }
        }
        Ok(())
    }

    fn take_reply(
        &mut self,
        client: usize,
        endpoint: usize,
        id: &RequestId,
        reply: Confirmation,
    ) -> Result<(), String> {
        let has = |bug| cfg!(feature = "mutants") && self.plan.server_bug == Some(bug);
        let members = self.hosts.first().map_or(0, |host| host.config.genesis.members.len());
        let needed = if has(ServerBug::OneConfirmation) { 1 } else { faulty(members) + 1 };
        let Some(Service { keys, clients, judge, .. }) = &mut self.service else { return Ok(()) };
        let Some(client) = clients.get_mut(client).filter(|it| it.awaited() == Some(*id)) else {
            return Ok(());
        };
        if !keys.is_signed(&reply, id) && !has(ServerBug::UncheckedConfirmation) {
            self.count("forged confirmations refused", 1);
        } else if client.count(endpoint, reply, needed, self.now_ms, judge)? {
            self.count("statements confirmed", 1);
        }
        Ok(())
    }

    /// Sends a call or a reply. Clients reach both sides of a partition.
    fn carry(&mut self, event: ServerEvent) {
        if self.loss == 0 || !self.rng.one_in(self.loss) {
            let delay_ms = 1 + self.rng.below(self.delay_ms);
            self.after(delay_ms, Event::Server(event));
        }
    }

    /// Moves through the phases after the healing. Returns what the run still waits for.
    pub(super) fn unfinished_service(&mut self) -> Option<String> {
        let of_engines = self.unfinished();
        let Some(service) = &mut self.service else { return of_engines };
        let honest = self.hosts.iter_mut().filter(|host| !host.is_liar);
        let mut honest: Vec<_> = honest.map(|host| host.process.as_mut()).collect();
        match service.phase {
            Phase::Faults => {
                for user in service.clients.iter_mut().skip(1) {
                    user.jobs.extend([Job::Put, Job::Get]);
                }
                service.phase = Phase::Finishing;
            }
            Phase::Finishing => match service.clients.iter().find_map(|it| it.jobs.front()) {
                Some(job) => return Some(format!("a client's {job:?} is not confirmed")),
                None => service.phase = Phase::Expiring,
            },
            Phase::Expiring => {
                let end_ms = service.judge.changes_end_ms();
                let mut servers = honest.iter().map(|process| process.as_ref()?.server.as_ref());
                if servers.all(|server| server.is_some_and(|it| it.block.clock_ms >= end_ms)) {
                    honest.iter_mut().flatten().for_each(|process| process.has_probed = false);
                    service.phase = Phase::Fencing;
                }
            }
            Phase::Fencing if of_engines.is_some() => return of_engines,
            Phase::Fencing => {
                service.judge.are_changes_over = true;
                service.forger.revive_last_change();
                service.phase = Phase::LastAttempt(self.now_ms + LAST_ATTEMPT_MS);
            }
            Phase::LastAttempt(ends_ms) if self.now_ms >= ends_ms => return None,
            Phase::LastAttempt(_) => {}
        }
        Some(format!("the run is in the phase {:?}", service.phase))
    }
}
