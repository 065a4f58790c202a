//! A simulated operator, which uses only the documented remedies.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{EntryId, Index, Membership, Term};
use quorate_tikv_region::{
    RecoveryFacts, RecoveryStep, RegionDescriptor, RegionEpoch, ReplicaId, StoreId,
    SurvivingReplica, plan_recovery,
};

use crate::{
    regions::{REGIONS, Replica},
    world::{Violation, World},
};

impl World {
    /// `member replace`, with `--force` or without. The directory stays on the machine.
    pub(crate) fn replace_by_hand(&mut self, at: usize, is_forced: bool) {
        let store = self.table.of_member(self.machines[at].member).map(|row| row.id);
        if is_forced || store.is_none_or(|store| self.need(store).check_loss().is_ok()) {
            self.succeed(at);
            self.write_off_if_final();
        }
    }

    /// Puts every directory back, recovers the regions that still lack a majority, and reads.
    pub(crate) fn bring_back(&mut self) -> Result<(), Violation> {
        let good: Vec<_> = (0..REGIONS).map(|region| self.good_keys(region)).collect();
        let has_files = |store| self.newest(store).is_some();
        let intact: Vec<_> = self.regions.iter().map(|it| it.has_majority(has_files)).collect();
        self.put_back()?;
        let mut holders: Vec<_> = self.regions.iter().map(|it| it.voters.clone()).collect();
        let mut serves = Vec::new();
        for region in 0..REGIONS {
            self.replicate(region)?;
            serves.push(self.serves(region));
        }
        let is_helped = (0..REGIONS).all(|region| serves[region] || !intact[region]);
        self.recover(&mut holders, &mut serves);
        for (region, keys) in good.iter().enumerate() {
            let replicas =
                || holders[region].iter().filter_map(|it| self.open_replica(*it, region));
            let values = self.regions[region].values;
            let is_read = |key: &usize| replicas().any(|it| it.keys[*key] == Some(values[*key]));
            if !keys.iter().all(|key| serves[region] && is_read(key)) {
                return Err(Violation::KeyNotBroughtBack);
            }
        }
        if is_helped { Ok(()) } else { Err(Violation::PuttingBackDoesNotHelp) }
    }

    /// Each member gets the newest files of its store. Any other store gets a new member.
    fn put_back(&mut self) -> Result<(), Violation> {
        let newest = |store| Some((store, self.newest(store)?.clone()));
        let mut stores: BTreeMap<_, _> = (1..=self.table.last_id).filter_map(newest).collect();
        for machine in &mut self.machines {
            machine.stop();
            (machine.is_up, machine.is_full, machine.away) = (true, false, Vec::new());
            let row = self.table.of_member(machine.member);
            machine.directory = row.and_then(|row| stores.remove(&row.id));
        }
        for directory in stores.into_values() {
            self.add_machine(Some(directory));
        }
        self.run_until_idle()?;
        if !self.machines.iter().any(|machine| machine.is_open) {
            let directories = self.machines.iter_mut().filter_map(|it| it.directory.as_mut());
            directories.for_each(|directory| directory.found.is_forced = true);
        }
        self.run_until_idle()
    }

    /// `store recover`. A refounded region keeps its other survivors as learners, and reads from
    /// them the data that its voter cannot read.
    fn recover(&mut self, holders: &mut [BTreeSet<u32>], serves: &mut [bool]) {
        let open = (1..=self.table.last_id).filter(|store| self.host(*store).is_some());
        let stores: BTreeSet<_> = open.map(StoreId).collect();
        let descriptors = RegionDescriptor::bootstrap(&stores, &["m".into()]);
        // Placement comes back first, and alone.
        let mut refounded = BTreeMap::<usize, RegionDescriptor>::new();
        for _ in 0..2 {
            let mut replicas = Vec::new();
            for (region, descriptor) in descriptors.iter().enumerate() {
                let on = |store: &StoreId| {
                    Some(survivor(*store, descriptor, self.open_replica(store.0, region)?))
                };
                let mut found: Vec<_> = stores.iter().filter_map(on).collect();
                if let Some(now) = refounded.get(&region) {
                    let empty = self.regions[region].replica();
                    let id = ReplicaId::from(*now.members.voters.first().unwrap());
                    let members = now.members.clone();
                    let any = survivor(id.store(), now, &empty);
                    found = vec![SurvivingReplica { id, members, descriptor: now.clone(), ..any }];
                }
                replicas.append(&mut found);
            }
            let plan = plan_recovery(&RecoveryFacts {
                stores: stores.clone(),
                replicas,
                known_epoch: RegionEpoch { version: 1, conf_version: 1 },
                known_term: Term(1),
                first_free_id: 100,
                gives_up_damage: false,
            });
            for (_, step) in plan.steps {
                let (RecoveryStep::Refound { region: now, .. }
                | RecoveryStep::Create { region: now, .. }) = step
                else {
                    continue;
                };
                let Some(region) = descriptors.iter().position(|it| it.id == now.id) else {
                    continue;
                };
                self.seen.insert("recovery");
                holders[region] = now.replicas().map(|replica| replica.store().0).collect();
                serves[region] = true;
                refounded.insert(region, now);
            }
        }
    }
}

fn survivor(store: StoreId, region: &RegionDescriptor, replica: &Replica) -> SurvivingReplica {
    let voters = replica.voters.iter().map(|voter| ReplicaId::new(StoreId(*voter), 1).member());
    let members = Membership::of_voters(voters);
    let last = EntryId { term: Term(1), index: Index(replica.index) };
    SurvivingReplica {
        id: ReplicaId::new(store, 1),
        descriptor: RegionDescriptor { members: members.clone(), ..region.clone() },
        members,
        term: last.term,
        applied: last,
        last,
        has_unapplied: false,
        leads: false,
        is_damaged: replica.is_damaged(),
        is_stalled: false,
    }
}
