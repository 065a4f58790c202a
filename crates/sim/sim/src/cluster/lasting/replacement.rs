//! A damaged member's request to be replaced.
//!
//! The server's code decides and carries out each step. Only the daemon's loop around them, which
//! blocks on sockets, is repeated here as events.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use quorate_etcd_server::{ReplacementStatus, fate, needs_replacement};
use quorate_host::{Identity, OldCopy, RecoveredIdentity};
use quorate_vfs::Vfs;

use crate::{
    cluster::{
        member::{DATA_DIR, peer_urls},
        plan::{MS, SECOND},
        world::{Event, World},
    },
    core::world::{Judge, Violation},
};

/// The daemon's pause between two requests.
const PAUSE_NS: u64 = 300 * MS;
/// The time for which it asks while the others cannot replace the member, and in all.
const STUCK_NS: u64 = 3 * SECOND;
const WAIT_NS: u64 = 15 * SECOND;

/// The members that have met damage.
#[derive(Debug, Default)]
pub(super) struct Replacements {
    /// The damage for which a member's last process ended; `None` for an old copy.
    notes: BTreeMap<usize, Option<String>>,
    requests: BTreeMap<usize, Request>,
    /// The members that were replaced, which happens at most once a day.
    replaced: BTreeSet<usize>,
}

/// A process that asks for its replacement.
#[derive(Debug)]
struct Request {
    damage: Option<String>,
    began: u64,
    /// The last time that the others could have replaced it.
    replaceable_at: Option<u64>,
}

impl World {
    /// Notes the error of a process that ends, if it calls for a replacement.
    pub(in crate::cluster) fn note_damage(&mut self, member: usize, error: &anyhow::Error) {
        if self.lasting.harmed.contains(&member) && needs_replacement(error) {
            let damage = (!error.is::<OldCopy>()).then(|| format!("{error:#}"));
            self.lasting.replacements.notes.insert(member, damage);
        }
    }

    /// Begins the request that the last process has noted. Returns whether the member is asking.
    pub(super) fn resumes_replacement(&mut self, member: usize) -> bool {
        let Replacements { notes, requests, .. } = &mut self.lasting.replacements;
        let Some(damage) = notes.remove(&member) else { return requests.contains_key(&member) };
        requests.insert(member, Request { damage, began: self.now, replaceable_at: None });
        self.put(self.now, Event::Replacement(member));
        true
    }

    /// Asks the other members once.
    ///
    /// # Errors
    /// Their answers are malformed, or the directory cannot be handed over.
    pub(in crate::cluster) fn ask_for_replacement(
        &mut self,
        member: usize,
    ) -> Result<(), Violation> {
        let Some(mut request) = self.lasting.replacements.requests.remove(&member) else {
            return Ok(());
        };
        let Some(one) = self.members.get(member) else { return Ok(()) };
        let disk: Arc<dyn Vfs> = Arc::new(one.disk.clone());
        let remains = RecoveredIdentity::find(&disk, Path::new(DATA_DIR));
        let is_allowed = !self.lasting.replacements.replaced.contains(&member);
        let Some(remains) = remains.filter(|_| is_allowed) else {
            return self.start_process(member, request.damage);
        };
        let rosters = self.ask_peers(member, request.replaceable_at.map(|_| &remains))?;
        let (status, _) = fate(&remains, &peer_urls(member), &rosters)
            .map_err(|error| Violation::new(Judge::Contract, error))?;
        match status {
            ReplacementStatus::Replaced(successor) => {
                return self.succeed(member, &remains, successor, &disk);
            }
            ReplacementStatus::Replaceable => request.replaceable_at = Some(self.now),
            ReplacementStatus::Stuck(_) => {}
        }
        let is_stuck = self.now > request.replaceable_at.unwrap_or(request.began) + STUCK_NS;
        if is_stuck || self.now > request.began + WAIT_NS {
            self.chronicle.fault(self.now, Some(member), "is not replaced".into(), None);
            return self.start_process(member, request.damage);
        }
        self.lasting.replacements.requests.insert(member, request);
        self.put(self.now + PAUSE_NS, Event::Replacement(member));
        Ok(())
    }

    /// The rosters of the members that can be reached. With `damaged`, they are asked to replace
    /// it.
    fn ask_peers(
        &mut self,
        member: usize,
        damaged: Option<&RecoveredIdentity>,
    ) -> Result<Vec<Vec<u8>>, Violation> {
        let mut rosters = Vec::new();
        for peer in 0..self.members.len() {
            let is_cut = |from, to| self.network.is_cut(self.now, from, to);
            let is_reached = !is_cut(member, peer) && !is_cut(peer, member);
            let Some(one) = self.members.get(peer).filter(|_| is_reached) else { continue };
            let Some(running) = &one.running else { continue };
            one.tell_time(self.now);
            if let Some(damaged) = damaged {
                running.handle.replace(damaged.identity.me, damaged.directory);
            }
            rosters.push(running.handle.roster());
            self.after_event(peer)?;
        }
        Ok(rosters)
    }

    /// Hands the directory to the new member, and starts that.
    fn succeed(
        &mut self,
        member: usize,
        remains: &RecoveredIdentity,
        successor: Identity,
        disk: &Arc<dyn Vfs>,
    ) -> Result<(), Violation> {
        remains.leave_to(successor.clone(), disk, Path::new(DATA_DIR)).map_err(|error| {
            Violation::new(Judge::Recovery, format!("member {member} is replaced, but {error}"))
        })?;
        self.chronicle.fault(self.now, Some(member), "is replaced".into(), None);
        self.lasting.count("replacements");
        self.lasting.replacements.replaced.insert(member);
        self.lasting.old_copies.remove(&member);
        self.checker.forget(member);
        self.forget_arrivals(member);
        self.numbers.remove(&remains.identity.me);
        self.meet(successor.me, member);
        if let Some(one) = self.members.get_mut(member) {
            one.assume(successor);
        }
        self.start_process(member, None)
    }
}
