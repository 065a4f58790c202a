//! The choice of the operator's next act, and the acts that keep the cluster's data in place.

use std::sync::Arc;

use anyhow::{Context, Result};
use quorate_etcd_api::{
    backend::{Backend, MembersChange, ServerError},
    handle::{kv, upgrade},
};
use quorate_etcd_kv::{
    COMMAND_VERSION, FEATURE_LEVEL_RECOVERY, FEATURE_LEVEL_STORES, FEATURE_LEVEL_TENANTS,
    auth::{Caller, ROOT},
};
use quorate_etcd_proto::{etcdserverpb::CompactionRequest, inspect::UpgradeFinalizeRequest};
use quorate_sites::{
    AdminRequest, GrantOrder, PrefixOrder, SiteChange, SiteCommand, SiteEnrolment,
};

use super::{
    Deployment,
    flags::{Flags, Role, SITE},
    invariants::{Counter, SITE_PREFIX},
};
use crate::{
    cluster::{member::peer_urls, plan::SECOND, workloads::warden},
    core::world::Judge,
};

/// Something that an operator does, or has to live through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Act {
    /// Some processes crash together, and start again.
    PowerCut,
    /// One member misses writes.
    Partition,
    Compact,
    EnableAuth,
    Finalize,
    AddWitness,
    /// The members restart one by one, with or without `--archive-to`.
    ToggleArchive,
    /// The same with `--tikv`.
    EnableRegions,
    /// The same with another `--advice`.
    ChangeAdvice,
    StartStandby,
    AddSite,
    RemoveSite,
    RestoreSnapshot,
    RestoreArchive,
    ForceNewCluster,
    TakeOver,
    RecoverStores,
    /// The archive's target goes wrong for a while, and members crash or are cut off meanwhile.
    FailTarget,
    /// The target loses or damages an object.
    HarmObject,
}

impl Deployment {
    /// Draws an act that makes sense now. A site is asked for even where it conflicts with another
    /// feature, since refusing it is the server's job.
    pub(super) fn draw_act(&mut self) -> Result<Act> {
        let Flags { has_archive, has_regions, .. } = self.flags;
        let reaches = |level: u8| self.expected.floor(Counter::FeatureLevel) >= level.into();
        let is_whole = !self.is_degraded;
        let has_spare = is_whole && self.members.len() >= 3;
        let is_plain = !has_regions && self.standby.is_none();
        let can_recover = reaches(FEATURE_LEVEL_RECOVERY);
        // A cluster gets both authentication and regions only at a level that has `tikv-auth`.
        let has_tenants = reaches(FEATURE_LEVEL_TENANTS);
        let has_auth = self.expected.has_auth;
        let allows_stores = reaches(FEATURE_LEVEL_STORES) && (has_tenants || !has_auth);
        let weights = [
            (Act::PowerCut, 2, true),
            (Act::Partition, 2, has_spare),
            (Act::Compact, 1, true),
            (Act::EnableAuth, 2, !has_auth && (has_tenants || !has_regions)),
            (Act::Finalize, 3, is_whole && !reaches(COMMAND_VERSION)),
            (Act::AddWitness, 1, has_spare && self.witness.is_none()),
            // A parent starts with the flag, and reports that it archives nothing.
            (Act::ToggleArchive, 2, self.site.is_none()),
            (Act::EnableRegions, 1, is_plain && allows_stores),
            (Act::ChangeAdvice, 1, true),
            (Act::StartStandby, 3, is_plain && self.site.is_none()),
            (Act::AddSite, 3, self.site.is_none()),
            (Act::RemoveSite, 3, self.site.is_some()),
            (Act::RestoreSnapshot, 2, true),
            (Act::RestoreArchive, 2, has_archive),
            (Act::ForceNewCluster, 1, has_spare),
            (Act::TakeOver, 3, self.standby.is_some()),
            (Act::RecoverStores, 6, has_regions && has_spare && can_recover),
        ];
        let possible = weights.into_iter().filter(|(.., is_possible)| *is_possible);
        let lots = possible.flat_map(|(act, weight, _)| std::iter::repeat_n(act, weight));
        self.rng.pick(&lots.collect::<Vec<_>>()).copied().context("no act is possible")
    }

    /// Performs an act, and checks the invariants.
    pub(super) fn perform(&mut self, act: Act) -> Result<()> {
        self.acts.push((self.datacenter.now(), act));
        match act {
            Act::PowerCut => self.cut_power(),
            Act::Partition => self.partition(),
            Act::Compact => self.compact(),
            Act::EnableAuth => self.enable_auth(),
            Act::Finalize => self.finalize(),
            Act::AddWitness => self.add_witness(),
            Act::ToggleArchive => self.restart_with(|flags| flags.has_archive ^= true),
            Act::EnableRegions => self.restart_with(|flags| flags.has_regions = true),
            Act::ChangeAdvice => {
                let advice = Flags::draw_advice(&mut self.rng);
                self.restart_with(|flags| flags.advice = advice)
            }
            Act::StartStandby => self.start_standby(),
            Act::AddSite => self.add_site(),
            Act::RemoveSite => self.remove_site(),
            Act::RestoreSnapshot => self.restore_snapshot(),
            Act::RestoreArchive => self.restore_archive(),
            Act::ForceNewCluster => self.force_new_cluster(),
            Act::TakeOver => self.take_over(),
            Act::RecoverStores => self.lose_placement(),
            Act::FailTarget => self.fail_target(),
            Act::HarmObject => self.harm_object(),
        }?;
        self.check()
    }

    fn cut_power(&mut self) -> Result<()> {
        // The archive and the standby do not have these writes yet.
        self.write()?;
        let others = [self.witness, self.standby, self.site].into_iter().flatten();
        let all = self.members.iter().copied().chain(others);
        let victims: Vec<_> = all.filter(|_| self.rng.chance(700_000)).collect();
        for victim in &victims {
            self.datacenter.crash(*victim);
        }
        for victim in victims {
            self.datacenter.pass(self.rng.below(SECOND / 2))?;
            self.datacenter.start(victim)?;
        }
        Ok(())
    }

    fn partition(&mut self) -> Result<()> {
        let victim = self.any_member()?;
        self.datacenter.isolate(victim)?;
        self.write()?;
        self.compact()?;
        self.datacenter.node(victim)?.is_isolated = false;
        Ok(())
    }

    pub(super) fn compact(&mut self) -> Result<()> {
        self.call("compact", async |front| {
            // A fresh revision makes the request safe to repeat.
            let revision = super::invariants::put(front, "compacted").await?;
            kv::compact(front, CompactionRequest { revision, physical: false }).await?;
            Ok(())
        })
    }

    fn enable_auth(&mut self) -> Result<()> {
        for change in warden::preparations() {
            self.call("enable auth", async |it| Ok(warden::change(it, change.clone()).await?))?;
        }
        self.expected.has_auth = true;
        Ok(())
    }

    fn finalize(&mut self) -> Result<()> {
        let request = UpgradeFinalizeRequest { feature_level: COMMAND_VERSION.into() };
        self.call("finalize", async |front| Ok(upgrade::finalize(front, request).await?))?;
        self.expected.expect_level(COMMAND_VERSION);
        Ok(())
    }

    fn add_witness(&mut self) -> Result<()> {
        let number = self.datacenter.next_number();
        let urls = peer_urls(number);
        let peers = [self.members.as_slice(), &[number]].concat();
        let flags = self.flags.dependent(Role::Main);
        let handle = self.any_process()?.handle().clone();
        let listed = || handle.members().into_iter().find(|it| it.peer_ur_ls == urls);
        let identity = self.eventually(Judge::Liveness, "add a witness", |this| {
            if listed().is_none() {
                let peer_urls = urls.clone();
                let add = MembersChange::Add { peer_urls, is_learner: false, is_witness: true };
                this.datacenter.wait(handle.change_members(add))??;
            }
            Ok(quorate_etcd_server::join(&flags.config(number, &peers), &[handle.roster()])?)
        })?;
        self.datacenter.add(flags, peers, identity);
        self.datacenter.start(number)?;
        self.witness = Some(number);
        self.eventually(Judge::Liveness, "promote the witness", |_| {
            listed().filter(|it| !it.is_learner).map(drop).context("it does not vote")
        })
    }

    /// A rolling restart.
    fn restart_with(&mut self, change: impl FnOnce(&mut Flags)) -> Result<()> {
        let mut flags = self.flags.clone();
        change(&mut flags);
        for member in self.members.clone() {
            self.restart(member, flags.clone())?;
            self.current_state(member)?;
        }
        self.flags = flags;
        Ok(())
    }

    /// Stops a member with a durable state, as a signal does, and starts it with `flags`.
    pub(super) fn restart(&mut self, member: usize, flags: Flags) -> Result<()> {
        self.datacenter.stop(member)?;
        self.datacenter.node(member)?.flags = flags;
        self.datacenter.start(member)
    }

    fn start_dependent(&mut self, role: Role) -> Result<usize> {
        let number = self.datacenter.next_number();
        self.datacenter.provide(&self.flags.dependent(role))?;
        self.datacenter.start(number)?;
        Ok(number)
    }

    fn start_standby(&mut self) -> Result<()> {
        self.standby = Some(self.start_dependent(Role::StandbyOf(self.members.clone()))?);
        Ok(())
    }

    fn add_site(&mut self) -> Result<()> {
        let enrolment = SiteEnrolment { name: SITE.to_owned(), ..SiteEnrolment::default() };
        if self.order(&SiteChange::Add(enrolment))?.is_err() {
            return Ok(());
        }
        self.site = Some(self.start_dependent(Role::SiteOf(self.members.clone()))?);
        let grant = GrantOrder { prefix: SITE_PREFIX.into(), site: SITE.to_owned(), term_ms: 0 };
        self.order(&SiteChange::Grant(grant))?.context("grant a prefix")
    }

    fn remove_site(&mut self) -> Result<()> {
        self.datacenter.crash(self.site.take().context("there is no site")?);
        let order = PrefixOrder { site: SITE.to_owned(), is_forced: true, ..Default::default() };
        self.order(&SiteChange::Remove(order))?.context("remove the site")
    }

    /// Gives an order about sites. The inner error is the server's refusal.
    fn order(&mut self, change: &SiteChange) -> Result<Result<(), ServerError>> {
        self.eventually(Judge::Liveness, "give an order about sites", |this| {
            let sites = quorate_sites_daemon::driver_of(&this.any_process()?.member);
            let sites = Arc::clone(sites.context("the member lacks sites")?);
            let command = Some(SiteCommand::new(0, change.clone()));
            let request = AdminRequest { command, listing: None };
            match this.datacenter.wait(sites.administer(Some(Caller::certified(ROOT)), request))? {
                Ok(_) => Ok(Ok(())),
                Err(refusal @ (ServerError::Refused(_) | ServerError::Sites(..))) => {
                    Ok(Err(refusal))
                }
                Err(error) => Err(error.into()),
            }
        })
    }
}
