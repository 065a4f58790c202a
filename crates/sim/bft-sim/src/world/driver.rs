//! Drives each engine as a real host would: passes events in, and executes effects in the order
//! that durability requires.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_bft::{self as bft, ORIGIN_BATCHES_MAX, protocol::liars_tolerated, verify_anchor};

use super::{
    Event, Lie, SKEW_MS, TICK_MS, WALL_MS, World,
    checker::ensure,
    host::{Application, Host, Process},
    server::ServerProcess,
};
use crate::stand_in::{StandInKey, members};

/// Far more blocks than the checkpoints of a run let a member keep.
const BLOCKS_HELD: usize = 400;

impl World {
    pub(super) fn start(&mut self, index: usize) -> Result<(), String> {
        let now = self.now(index);
        let Some(host) = self.hosts.get_mut(index) else { return Ok(()) };
        let (anchor, application) = host.snapshot.clone().unzip();
        let records = host.records.iter().map(|(_, record)| record.clone()).collect();
        let key = StandInKey(host.config.id);
        let mut out = Vec::new();
        let engine = bft::Engine::start(host.config.clone(), key, anchor, records, now, &mut out);
        let mut application: Application = application.unwrap_or_default();
        let stored = application.server.take().map_or_default(|(_, stored)| stored);
        let server = self.service.as_ref().map(|service| ServerProcess::start(service, stored));
        host.incarnation += 1;
        host.process = Some(Process {
            engine: engine.map_err(|error| format!("start: {error}"))?,
            application,
            server: server.transpose()?,
            checkpoints: BTreeMap::new(),
            held: Vec::new(),
            stable: None,
            is_syncing: false,
            waiting: 0,
            has_probed: false,
            has_approved: false,
        });
        let incarnation = host.incarnation;
        let first_ms = self.rng.below(TICK_MS);
        self.after(first_ms, Event::Tick { host: index, incarnation });
        self.carry_out(index, out)?;
        self.sync(index)
    }

    pub(super) fn tick(&mut self, index: usize) -> Result<(), String> {
        // It withdraws before the member submits, so a request that is committed proves that.
        let is_ready = self.process(index).is_some_and(|process| {
            process.server.as_ref().is_none_or(|server| server.member.is_ready())
        });
        self.tick_server(index)?;
        let Some(Host { config, incarnation, is_liar, process: Some(process), .. }) =
            self.hosts.get_mut(index)
        else {
            return Ok(());
        };
        let id = config.id;
        let incarnation = *incarnation;
        let is_liar = *is_liar;
        let status = process.engine.status();
        let mut events = vec![bft::Event::Tick];
        let is_healed = self.now_ms >= self.plan.heal_ms;
        let submits = if is_healed { !process.has_probed } else { self.rng.one_in(self.idleness) };
        if status.is_member && is_ready && submits && (is_healed || self.plan.submissions.take()) {
            let requests: Vec<_> =
                (0..=self.rng.below(3)).map(|_| self.checker.request(id)).collect();
            process.waiting += requests.len();
            process.has_probed = is_healed;
            events.insert(0, bft::Event::Submit(requests));
        }
        if let Some((at_ms, list)) = &self.change
            && (self.now_ms >= *at_ms && status.epoch == 0 && status.is_member)
            && !std::mem::replace(&mut process.has_approved, true)
        {
            // A liar approves a membership of its own choice.
            let list = if is_liar { members([id, 21, 22, 23]) } else { list.clone() };
            events.insert(0, bft::Event::Approve(list));
        }
        let batches_most = process.engine.members().len() * ORIGIN_BATCHES_MAX;
        ensure(status.batches_held <= batches_most && status.blocks_held <= BLOCKS_HELD, || {
            format!("memory: {id} is at {status:?}")
        })?;
        self.after(TICK_MS, Event::Tick { host: index, incarnation });
        if is_liar {
            let mut sends = Vec::new();
            self.adversary.tick(id, &mut sends);
            self.transmit(index, sends);
        }
        events.into_iter().try_for_each(|event| self.step(index, event))
    }

    pub(super) fn deliver(
        &mut self,
        index: usize,
        from: bft::MemberId,
        bytes: Bytes,
    ) -> Result<(), String> {
        if let Some(Host { is_liar: true, process: Some(process), config, .. }) =
            self.hosts.get(index)
        {
            let count = process.engine.members().len();
            let mut sends = Vec::new();
            let quorum = count - liars_tolerated(count);
            let passes = self.adversary.hear(config.id, quorum, &bytes, &mut sends);
            self.transmit(index, sends);
            if !passes {
                return Ok(());
            }
        }
        self.step(index, bft::Event::Message { from, bytes })
    }

    pub(super) fn step(&mut self, index: usize, event: bft::Event) -> Result<(), String> {
        let now = self.now(index);
        let mut out = Vec::new();
        let Some(process) = self.process(index) else { return Ok(()) };
        process.engine.step(now, event, &mut out).map_err(|error| format!("step: {error}"))?;
        self.carry_out(index, out)
    }

    fn carry_out(&mut self, index: usize, effects: Vec<bft::Effect>) -> Result<(), String> {
        for effect in effects {
            let Some(Host { process: Some(process), records, incarnation, is_liar, .. }) =
                self.hosts.get_mut(index)
            else {
                break;
            };
            let host = index;
            let incarnation = *incarnation;
            let delay_ms = 1 + self.rng.below(self.delay_ms);
            match effect {
                bft::Effect::Persist { height, record } => records.push((height, record)),
                bft::Effect::Send { to, bytes, after_sync: true } => process.held.push((to, bytes)),
                bft::Effect::Send { to, bytes, after_sync: false } => {
                    self.send(index, to, bytes)?;
                }
                bft::Effect::Commit(commit) => {
                    process.application.apply(&commit);
                    ensure(process.application.height == commit.height, || "order: a gap".into())?;
                    if !*is_liar {
                        let own = commit.batches.iter().filter(|batch| batch.own);
                        let own: usize = own.map(|batch| batch.requests.len()).sum();
                        process.waiting = process.waiting.saturating_sub(own);
                        self.checker.commit(commit.clone(), WALL_MS + SKEW_MS + self.now_ms)?;
                    }
                    self.apply_to_server(index, &commit)?;
                }
                bft::Effect::Checkpoint { height } => {
                    let kept = process.application.clone();
                    let kept =
                        Application { server: self.checkpoint_server(index, height)?, ..kept };
                    if let Some(process) = self.process(index) {
                        process.checkpoints.insert(height, kept);
                    }
                    self.after(delay_ms, Event::Hash { host, incarnation, height });
                }
                bft::Effect::Stable { height, anchor } => {
                    let kept =
                        process.checkpoints.get(&height).ok_or("order: no such checkpoint")?;
                    process.stable = Some((anchor, kept.clone()));
                    process.checkpoints.retain(|other, _| *other > height);
                }
                bft::Effect::Members { members, .. } => {
                    if let Some(server) = &mut process.server {
                        server.member.change_members(members);
                    }
                }
                bft::Effect::NeedSnapshot { from } => {
                    self.after(delay_ms, Event::Download { host, incarnation, from: from.id });
                }
            }
            if let Some(process) = self.process(index)
                && (!process.held.is_empty() || process.stable.is_some())
                && !std::mem::replace(&mut process.is_syncing, true)
            {
                self.after(delay_ms / 2, Event::Sync { host, incarnation });
            }
        }
        Ok(())
    }

    pub(super) fn sync(&mut self, index: usize) -> Result<(), String> {
        let held = self.hosts.get_mut(index).map_or_default(Host::sync);
        let has_promised = !held.is_empty();
        held.into_iter().try_for_each(|(to, bytes)| self.send(index, to, bytes))?;
        // A crash right after a vote or timeout is the hardest test of its durability.
        if has_promised && self.now_ms + 5 < self.plan.heal_ms && self.rng.one_in(150) {
            self.crash(index, 5);
        }
        Ok(())
    }

    /// Fetches a peer's snapshot, and restarts from it if its anchor proves it.
    pub(super) fn download(&mut self, index: usize, from: bft::MemberId) -> Result<(), String> {
        let side = self.hosts.get(index).map(|host| host.side);
        let serves = |peer: &&Host| {
            peer.config.id == from && peer.process.is_some() && Some(peer.side) == side
        };
        let Some(peer) = self.hosts.iter().find(serves) else { return Ok(()) };
        let Some((mut anchor, mut application)) = peer.snapshot.clone() else { return Ok(()) };
        let is_false = peer.is_liar && self.adversary.does(Lie::FalseSnapshot);
        if is_false {
            let genuine = application.state().hash;
            application.hash.reverse();
            // Half of the time, the anchor is altered to match.
            let at = anchor.windows(genuine.len()).position(|window| window == genuine);
            if let Some(at) = at.filter(|_| self.rng.one_in(2)) {
                let before = anchor.slice(..at);
                let after = anchor.slice(at + genuine.len()..);
                anchor = [&before, &application.state().hash[..], &after].concat().into();
            }
        }
        let proved = verify_anchor(&peer.config.genesis, &StandInKey(0), &anchor);
        let Some(proved) = proved.ok().filter(|proved| proved.state == application.state()) else {
            self.count("false snapshots refused", 1);
            return ensure(is_false, || "snapshot: a genuine one was refused".into());
        };
        ensure(!is_false, || "snapshot: a false one was taken".into())?;
        if self.process(index).is_some_and(|process| process.application.height < proved.height) {
            self.count_refusals(index);
            self.count("snapshots installed", 1);
            if let Some(host) = self.hosts.get_mut(index) {
                host.snapshot = Some((anchor, application));
            }
            self.start(index)?;
        }
        Ok(())
    }
}
