//! Stands in for the server's loop and client port: passes blocks, calls and approvals between an
//! engine and the server's state machine.

use bytes::Bytes;
use quorate_bft as bft;
use quorate_etcd_bft_server::simulated::{
    AppliedBlock, ReplyProgress, Request, SimulatedMember, SimulatedSnapshot,
};
use quorate_etcd_signed::wire::{Ask, Confirmation, RequestId, view_id};

use super::{
    Phase, ServerEvent, ServerLie, Service,
    forger::{Act, Situation},
    keys::compaction,
    ordered,
};
use crate::world::{
    Event, World,
    host::{Host, Process},
};

/// The time after which a member ends a call.
const CALL_MS: u64 = 2_000;

/// A call that waits for a confirmation.
#[derive(Debug)]
struct Call {
    client: Option<usize>,
    id: RequestId,
    has_approved: bool,
    ends_ms: u64,
}

/// The server's part of a process.
#[derive(Debug)]
pub(in crate::world) struct ServerProcess {
    pub(in crate::world) member: SimulatedMember,
    /// The last block that this process has applied.
    pub(super) block: AppliedBlock,
    calls: Vec<Call>,
    has_announced: bool,
}

impl ServerProcess {
    pub(in crate::world) fn start(
        service: &Service,
        stored: SimulatedSnapshot,
    ) -> Result<Self, String> {
        let member = SimulatedMember::start(&service.bootstrap, stored);
        let member = member.map_err(|error| format!("start: {error:#}"))?;
        Ok(Self { member, block: AppliedBlock::default(), calls: Vec::new(), has_announced: false })
    }
}

impl World {
    fn server(&mut self, index: usize) -> Option<&mut ServerProcess> {
        self.process(index)?.server.as_mut()
    }

    fn is_liar(&self, index: usize) -> bool {
        self.hosts.get(index).is_some_and(|host| host.is_liar)
    }

    pub(in crate::world) fn apply_to_server(
        &mut self,
        index: usize,
        commit: &bft::Commit,
    ) -> Result<(), String> {
        let Some(server) = self.server(index) else { return Ok(()) };
        server.block = server.member.apply(commit).map_err(|error| format!("apply: {error:#}"))?;
        let block = server.block.clone();
        let has_calls = !server.calls.is_empty();
        if has_calls {
            self.after(0, Event::Server(ServerEvent::Answer { host: index }));
        }
        let is_honest = !self.is_liar(index);
        if let Some(service) = self.service.as_mut().filter(|_| is_honest)
            && service.judge.block(commit, &block)?
        {
            self.count("statements run", block.statements.len() as u64);
            if let Some(next) = &commit.next_members {
                self.checker.add_epoch(next);
                self.count("changes of members", 1);
            }
        }
        Ok(())
    }

    /// The digest and the snapshot of the server's state; `None` in the engine world.
    pub(in crate::world) fn checkpoint_server(
        &mut self,
        index: usize,
        height: u64,
    ) -> Result<Option<(bft::State, SimulatedSnapshot)>, String> {
        let Some(server) = self.server(index) else { return Ok(None) };
        let frozen =
            server.member.checkpoint(height).map_err(|error| format!("apply: {error:#}"))?;
        let is_honest = !self.is_liar(index);
        if let Some(service) = self.service.as_mut().filter(|_| is_honest) {
            service.judge.checkpoint(height, frozen.0)?;
        }
        Ok(Some(frozen))
    }

    pub(in crate::world) fn tick_server(&mut self, index: usize) -> Result<(), String> {
        let (Some(service), Some(Host { process: Some(process), is_liar, .. })) =
            (&mut self.service, self.hosts.get_mut(index))
        else {
            return Ok(());
        };
        let (Process { engine, server: Some(server), .. }, is_liar) = (process, *is_liar) else {
            return Ok(());
        };
        let mut requests = Vec::new();
        if !std::mem::replace(&mut server.has_announced, true) {
            requests.push(SimulatedMember::announcement());
        }
        let withdraws = server.member.tend_approvals(engine) && !is_liar;
        let compacts = server.block.requires_signatures && service.phase == Phase::Faults;
        if compacts && !is_liar && self.rng.one_in(30) {
            let revision = server.block.revision - 2;
            service.judge.compaction_asked = service.judge.compaction_asked.max(revision);
            requests.push(Request::Command(compaction(revision).encode()));
        }
        if withdraws {
            self.step(index, bft::Event::Withdraw)?;
        }
        requests.iter().try_for_each(|request| self.order(index, request))?;
        if is_liar {
            self.lie(index)?;
        }
        self.answer_calls(index)
    }

    fn order(&mut self, index: usize, request: &Request) -> Result<(), String> {
        let serial = self.checker.next_serial(self.id(index));
        if let Some(process) = self.process(index) {
            process.waiting += 1;
        }
        self.step(index, bft::Event::Submit(vec![request.encode(serial)]))
    }

    fn lie(&mut self, index: usize) -> Result<(), String> {
        let id = self.id(index);
        let process = self.hosts.get(index).and_then(|host| host.process.as_ref());
        let (Some(service), Some(Process { engine, server: Some(server), .. })) =
            (&mut self.service, process)
        else {
            return Ok(());
        };
        let block = &server.block;
        let members = engine.members();
        let needed = service.needed;
        let at = Situation { id, block, members, needed };
        let acts = service.forger.tick(&at, &service.keys, &mut service.judge)?;
        let honest: Vec<_> = (0..self.hosts.len()).filter(|host| !self.is_liar(*host)).collect();
        for act in acts {
            match act {
                Act::Order(request) => self.order(index, &request)?,
                Act::Step(event) => self.step(index, event)?,
                Act::Await(id) => {
                    for host in honest.iter().copied() {
                        let ask = Ask::Await(Bytes::copy_from_slice(&id));
                        self.carry(ServerEvent::Call { host, client: None, ask });
                    }
                }
                Act::AskUnsigned(count, next) => {
                    for host in honest.iter().copied().take(count) {
                        self.carry(ServerEvent::UnsignedChange { host, next: next.clone() });
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) fn take_unsigned_change(
        &mut self,
        index: usize,
        next: Vec<bft::Member>,
    ) -> Result<(), String> {
        let approval = self.server(index).and_then(|server| server.member.approve(next, None));
        approval.map_or(Ok(()), |approval| self.step(index, approval))
    }

    pub(super) fn take_call(
        &mut self,
        index: usize,
        client: Option<usize>,
        ask: Ask,
    ) -> Result<(), String> {
        let malformed = |_| "call: an id or a nonce has 32 bytes";
        let (id, mut request) = match ask {
            Ask::Await(id) => ((*id).try_into().map_err(malformed)?, None),
            Ask::OrderView(nonce) => {
                (view_id(&nonce), Some(Request::View((*nonce).try_into().map_err(malformed)?)))
            }
            Ask::Order(envelope) => (envelope.id(), Some(ordered(&envelope))),
        };
        let is_liar = self.is_liar(index);
        let does = |lie| is_liar && self.service.as_ref().is_some_and(|it| it.forger.does(lie));
        let censors = does(ServerLie::CensorClients);
        let falsifies = does(ServerLie::AnswerFalsely);
        let ends_ms = self.now_ms + CALL_MS;
        let Some(server) = self.server(index).filter(|it| is_liar || it.member.is_ready()) else {
            return Ok(());
        };
        if !falsifies {
            server.calls.retain(|call| (call.client, call.id) != (client, id));
            server.calls.push(Call { client, id, has_approved: false, ends_ms });
        } else if let Some(client) = client {
            self.answer_falsely(index, client, id)?;
        }
        request.take_if(|_| censors && !self.rng.one_in(4));
        request.map_or(Ok(()), |request| self.order(index, &request))?;
        self.answer_calls(index)
    }

    fn answer_falsely(&mut self, index: usize, client: usize, id: RequestId) -> Result<(), String> {
        let Some(Service { keys, forger, phase, .. }) = &self.service else { return Ok(()) };
        let own = keys.confirm(self.id(index), &id, forger.false_body(&id))?;
        let intrudes = *phase == Phase::Faults && self.rng.one_in(4);
        for endpoint in (0..self.hosts.len()).filter(|host| intrudes || *host == index) {
            let member = if self.rng.one_in(2) { own.member } else { self.id(endpoint) };
            let reply = Box::new(Confirmation { member, ..own.clone() });
            self.carry(ServerEvent::Reply { client, endpoint, id, reply });
        }
        self.count("false replies", 1);
        Ok(())
    }

    pub(super) fn answer_calls(&mut self, index: usize) -> Result<(), String> {
        let now_ms = self.now_ms;
        let is_liar = self.is_liar(index);
        let Some(ServerProcess { member, calls, .. }) = self.server(index) else { return Ok(()) };
        let mut approvals = Vec::new();
        let mut replies = Vec::new();
        calls.retain_mut(|call| {
            now_ms < call.ends_ms
                && match member.reply(&call.id) {
                    ReplyProgress::Waiting => true,
                    ReplyProgress::Approving(..) if call.has_approved || is_liar => true,
                    ReplyProgress::Approving(next, deadline_ms) => {
                        let approval = member.approve(next, deadline_ms);
                        call.has_approved = approval.is_some();
                        approvals.extend(approval);
                        call.has_approved
                    }
                    ReplyProgress::Failed => false,
                    ReplyProgress::Body(body) => {
                        replies.extend(call.client.map(|client| (client, call.id, body)));
                        false
                    }
                }
        });
        for (client, id, body) in replies {
            let member = self.id(index);
            let Some(Service { keys, judge, .. }) = &mut self.service else { break };
            if !is_liar {
                judge.reply(&id, &body)?;
            }
            let reply = Box::new(keys.confirm(member, &id, body)?);
            self.carry(ServerEvent::Reply { client, endpoint: index, id, reply });
        }
        approvals.into_iter().try_for_each(|approval| self.step(index, approval))
    }
}
