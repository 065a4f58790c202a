//! Ends a copy of a directory that was started at another address while its member runs.
//!
//! The peers dial only the member's address, so they store no start of such a copy. But its
//! connections would displace the member's.

use std::sync::Arc;

use quorate_host::nanoseconds;
use quorate_raft::Mono;

use super::{Process, Roster};
use crate::{FatalKind, transport::Link};

/// The progress of the search for another process of this member.
#[derive(Debug, Default)]
pub(super) enum SecondStart {
    #[default]
    Unknown,
    Searching,
    /// The last look has found none, at this time. The member may have been restarting.
    NotFound(Mono),
    /// This process has had a leader, so it is the member.
    Needless,
    /// The member runs at this address.
    Found(String),
}

impl Process {
    /// Looks in a job after each election timeout, while this member reaches a peer and has heard
    /// of no leader.
    ///
    /// # Errors
    /// An earlier look has found the member running elsewhere.
    pub(crate) fn check_only_start(self: &Arc<Self>, link: &Arc<dyn Link>) -> anyhow::Result<()> {
        let mut state = self.second_start.lock();
        let looked_at = match &*state {
            SecondStart::Unknown => None,
            SecondStart::NotFound(at) => Some(*at),
            SecondStart::Searching | SecondStart::Needless => return Ok(()),
            SecondStart::Found(address) => {
                anyhow::bail!(FatalKind::Mismatch.error(format!(
                    "member {} is running at {address}, so {} is a copy of its directory. To look \
                     at the copy's data, force a new cluster from it. To move the member, stop it, \
                     and copy its directory again",
                    self.config.me,
                    self.config.data_dir.display()
                )));
            }
        };
        let Some(since) = self.first.replica.status.leaderless_since() else {
            *state = SecondStart::Needless;
            return Ok(());
        };
        let due = looked_at.unwrap_or(since).after(nanoseconds(self.config.election_timeout));
        let Some(peer) = self.reached_address().filter(|_| due <= self.host.clock.now()) else {
            return Ok(());
        };
        *state = SecondStart::Searching;
        drop(state);
        let this = Arc::clone(self);
        let link = Arc::clone(link);
        let search = move || {
            let found = this.find_other_process(&*link, &peer).map(SecondStart::Found);
            *this.second_start.lock() =
                found.unwrap_or(SecondStart::NotFound(this.host.clock.now()));
        };
        if self.host.jobs.run("inquire", Box::new(search)).is_err() {
            *self.second_start.lock() = SecondStart::Unknown;
        }
        Ok(())
    }

    /// The address at which `peer` lists this member, if another process answers there as it.
    fn find_other_process(&self, link: &dyn Link, peer: &str) -> Option<String> {
        let roster = |address: &str| Roster::decode(&link.inquire(address, None).ok()?);
        let me = self.host.identity.me;
        let address = roster(peer)?.known.into_iter().find(|it| it.node == me)?.address;
        let there = (address != self.config.address()).then(|| roster(&address))??;
        let [member, process] = self.teller_marks().map(|mark| there.started.contains(&mark));
        (member && !process).then_some(address)
    }
}
