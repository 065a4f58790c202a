//! Damaged data costs only the replicas in its range, which are replaced by new ones.
//!
//! A damaged replica deletes nothing itself. It keeps voting and logging, and notifies the other
//! members. The leader removes it only once `copies` has verified an intact copy. While there is
//! none, `patches` repairs the replicas from each other.
//!
//! A stalled replica can't cut its log: while another store is down, that log is the only second
//! copy of new writes. So once it has filled the budget, the leader refuses the region's writes
//! until it has removed the replica. Membership changes still go through.

use std::{collections::BTreeSet, fmt::Display};

use quorate_engine::Batch;
use quorate_lsm::IngestFiles;
use quorate_node::NodeEvent;
use quorate_probe::rare;
use quorate_tikv_region::{PLACEMENT_REGION, RegionId, ReplicaId};

use crate::{
    RegionStore, StoreError, StoreEvent,
    coordinator::{Health, RegionReplica, nanos},
    disk::records,
    wire::StoreMessage,
};

impl RegionStore {
    pub(crate) fn note_damage(&mut self, region: RegionId, health: Health, why: &dyn Display) {
        let Some(replica) = self.replicas.get_mut(region).filter(|it| it.health < health) else {
            return;
        };
        if std::mem::replace(&mut replica.health, health) == Health::Sound {
            tracing::error!(%region, %why, "a replica's data is damaged; its leader will replace it");
            self.events.push(StoreEvent::Damaged(region, why.to_string()));
        }
        if health == Health::Stalled {
            self.abandon_requests(region);
        }
        self.upkeep.damaged.insert(region);
        self.ask_for_replacement(region);
    }

    /// Damage costs the replica. Any other error of the engine stops the store.
    pub(crate) fn note_read_error(
        region: RegionId,
        error: quorate_engine::Error,
    ) -> Result<(), StoreError> {
        if !matches!(error, quorate_engine::Error::Corrupt { .. }) {
            return Err(error.into());
        }
        // The view may be older than the replica's data. The next sweep asks the engine.
        tracing::warn!(%region, %error, "a read found damage");
        Ok(())
    }

    /// Marks the replicas in the ranges where reads or compactions have found damage.
    pub(super) fn find_damage(&mut self) -> Result<(), StoreError> {
        let mut unowned = Vec::new();
        let mut unreadable = BTreeSet::new();
        for range in self.engine.lsm.damaged() {
            let why = format!("a file of table {} fails its checksum", range.table.0);
            if records::TABLES.contains(&range.table) {
                let location = range.table.0.to_owned();
                let what = "the store's own records fail their checksum".to_owned();
                return Err(quorate_engine::Error::Corrupt { location, offset: 0, what }.into());
            }
            let regions = if self.env.machine.tables(PLACEMENT_REGION).contains(&range.table) {
                vec![PLACEMENT_REGION]
            } else {
                let end = range.end.as_deref().unwrap_or_default();
                self.replicas.ranges.overlapping(&range.start, end).collect()
            };
            if regions.iter().all(|region| self.replicas.get(*region).is_none()) {
                unowned.push(range);
            }
            for region in regions {
                unreadable.insert(region);
                self.note_damage(region, Health::Damaged, &why);
            }
        }
        // A damaged block can span a gap between replicas, which no replacement clears.
        if !unowned.is_empty() {
            rare!("damage lies between replicas");
            self.engine.replace(&unowned, IngestFiles::default(), Batch::new())?;
        }
        for region in self.upkeep.damaged.difference(&unreadable) {
            if let Some(it) =
                self.replicas.get_mut(*region).filter(|it| it.health == Health::Damaged)
                && it.recorded_at <= self.engine.durable
            {
                (it.health, it.paused_until) = (Health::Sound, it.paused_until.min(self.now));
                tracing::info!(%region, "a replica's data is intact again");
            }
        }
        self.upkeep.damage_reports.retain(|_, until| self.now < *until);
        let is_damaged = |region: &RegionId| {
            self.replicas.get(*region).is_some_and(|it| it.health != Health::Sound)
        };
        self.upkeep.damaged.retain(is_damaged);
        for region in self.upkeep.damaged.clone() {
            self.wake(region, false)?;
            self.ask_for_replacement(region);
            self.seek_patches(region)?;
            self.report_full_log(region);
            // A stalled replica does not apply its own removal.
            self.query_members(region);
        }
        Ok(())
    }

    fn report_full_log(&mut self, region: RegionId) {
        let budget = self.config.log_bytes_max;
        let share = budget / 2 / (self.upkeep.damaged.len() as u64).max(1);
        if let Some(replica) = self.replicas.get(region)
            && let Some(leader) = replica.leader
            && self.log.live_bytes > budget
            && replica.unapplied_bytes > share
        {
            rare!("stalled replica fills the log");
            self.outbox.push(leader.store(), StoreMessage::LogFull { region, replica: replica.id });
        }
    }

    /// A report comes with every sweep, and outlasts the loss of one.
    pub(crate) fn note_full_log(&mut self, region: RegionId, member: ReplicaId) {
        let until = self.now.after(3 * nanos(self.config.election_timeout));
        if let Some(replica) = self.replicas.get_mut(region)
            && replica.full_member.replace((member, until)).is_none_or(|(known, _)| known != member)
        {
            let store = member.store();
            tracing::warn!(%region, %store, "writes are refused until a damaged replica is replaced");
        }
    }

    pub(crate) fn has_full_member(&self, replica: &RegionReplica) -> bool {
        replica.full_member.is_some_and(|(member, until)| {
            self.now < until && replica.descriptor.members.contains(member.member())
        })
    }

    /// A report comes with every sweep, and outlasts the loss of one.
    pub(crate) fn note_damage_report(&mut self, region: RegionId, member: ReplicaId) {
        let own = self.replicas.get(region);
        if own.is_some_and(|own| own.descriptor.members.contains(member.member())) {
            let until = self.now.after(3 * nanos(self.config.election_timeout));
            self.upkeep.damage_reports.insert((region, member), until);
            self.replace_damaged(region, member);
        }
    }

    /// Whether `member`, which may be `own` itself, has reported itself as damaged.
    pub(super) fn is_known_damaged(&self, own: &RegionReplica, member: ReplicaId) -> bool {
        (member == own.id && own.health != Health::Sound)
            || self.upkeep.damage_reports.contains_key(&(own.region(), member))
    }

    /// Notifies the other members. A leader also transfers leadership, unless that helps no client.
    fn ask_for_replacement(&mut self, region: RegionId) {
        let Some(replica) = self.replicas.get(region) else { return };
        let members = replica.descriptor.replicas().chain(replica.leader);
        let stores: BTreeSet<_> = members.map(ReplicaId::store).collect();
        for store in stores.into_iter().filter(|store| *store != self.id) {
            self.outbox.push(store, StoreMessage::Damaged { region, replica: replica.id });
        }
        let Some(view) = self.node.view(region.group()).filter(|_| replica.leads()) else { return };
        let voters = view.membership.voters.iter().copied();
        let (damaged, mut others): (Vec<_>, Vec<_>) = voters
            .filter(|voter| *voter != view.id && self.is_current(replica, (*voter).into()))
            .partition(|voter| self.is_known_damaged(replica, (*voter).into()));
        if others.is_empty() && replica.health == Health::Stalled {
            others = damaged;
        }
        // Another one at each sweep, in case the first choice is ill too.
        let sweep = self.now.0 / nanos(self.config.election_timeout).max(1);
        let turn = usize::try_from(sweep).unwrap_or_default().checked_rem(others.len());
        if let Some(&to) = turn.and_then(|turn| others.get(turn)) {
            self.step(NodeEvent::TransferLeader { group: region.group(), to });
        }
    }
}
