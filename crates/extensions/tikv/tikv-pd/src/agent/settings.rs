//! The cluster's settings: seeded once from the members' flags, and then changed only on request.
//!
//! Until then each member uses its flags. A joined store's flags must not cost data, so while it
//! leads placement it keeps the regions' replicas and all old versions.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_duties::{ClusterSetting, SettingOrigin};
use quorate_tikv_placement::{
    PlacementCommand, PlacementQuery, PlacementReply, ReplicatedSettings, SettingName, SettingSeed,
};
use quorate_tikv_region::PLACEMENT_REGION;

use super::{Core, PdAgent, State, message::Message, unexpected_reply};
use crate::{PdError, SavedSettings};

/// The time that a request waits for a new cluster's settings.
const SEED_WAIT: Duration = Duration::from_secs(3);

impl PdAgent {
    /// The cluster's settings beside this store's flags; none until they are seeded.
    pub fn cluster_settings(&self) -> Vec<ClusterSetting> {
        let config = &self.core.config;
        let settings = self.core.state.lock().settings.clone();
        let setting = |(name, value): (SettingName, u64)| ClusterSetting {
            name: name.flag().to_owned(),
            value: name.text(value),
            flag: config.given_flags.contains(&name).then(|| name.text(config.flag(name))),
            origin: SettingOrigin::Cluster,
        };
        settings.values.into_iter().map(setting).collect()
    }

    /// Numbers that change whenever [`Self::settings_to_save`] does.
    pub fn settings_revisions(&self) -> (u64, u64) {
        let state = self.core.state.lock();
        (state.settings.revision, state.catalog.revision)
    }

    /// The settings and zone rules as this store knows them; `None` until they are seeded.
    pub fn settings_to_save(&self) -> Option<SavedSettings> {
        let state = self.core.state.lock();
        let is_seeded = state.settings.revision > 0;
        is_seeded.then(|| SavedSettings::new(&state.settings.values, state.catalog.rules.clone()))
    }

    /// `tikv-gc-life-time`, if this store can know it.
    pub fn gc_life_time_ms(&self) -> Option<u64> {
        self.core.gc_life_time(&self.core.state.lock())?.as_millis().try_into().ok()
    }

    /// Brings them up to date, by a linearizable read.
    ///
    /// # Errors
    /// Placement has no leader, or its settings are not seeded.
    pub async fn refresh_settings(&self) -> Result<(), PdError> {
        self.core.refresh().await
    }
}

impl Core {
    /// The value in force.
    pub(super) fn setting(&self, state: &State, name: SettingName) -> u64 {
        let flag = || {
            let placement = state.table.get(PLACEMENT_REGION);
            let kept =
                placement.filter(|_| name == SettingName::Replicas && !self.config.is_member);
            self.config
                .flag(name)
                .max(kept.map_or(0, |it| it.descriptor.members.voters.len() as u64))
        };
        state.settings.values.get(&name).copied().unwrap_or_else(flag)
    }

    pub(crate) fn known_setting(&self, name: SettingName) -> u64 {
        self.setting(&self.state.lock(), name)
    }

    pub(super) fn replicas_in(&self, state: &State) -> usize {
        self.setting(state, SettingName::Replicas).try_into().unwrap_or(usize::MAX)
    }

    pub(crate) fn replicas(&self) -> usize {
        self.replicas_in(&self.state.lock())
    }

    pub(crate) fn store_down_time(&self) -> Duration {
        Duration::from_millis(self.setting(&self.state.lock(), SettingName::StoreDownTime))
    }

    /// `None`: this store cannot know it.
    pub(super) fn gc_life_time(&self, state: &State) -> Option<Duration> {
        (self.config.is_member || state.settings.revision > 0)
            .then(|| Duration::from_millis(self.setting(state, SettingName::GcLifeTime)))
    }

    /// Gives the scheduler the values in force.
    pub(super) fn configure_scheduler(&self, state: &mut State) {
        // Until the settings are seeded, another store may know of a shared connection.
        let is_unknown = |name| name == SettingName::RawSplits && state.settings.revision == 0;
        let config = self
            .config
            .scheduler(|name| if is_unknown(name) { 0 } else { self.setting(state, name) });
        state.scheduler.configure(config);
    }

    /// Adopts settings if they are newer, and returns whether they were.
    pub(super) fn adopt_settings(&self, state: &mut State, settings: ReplicatedSettings) -> bool {
        let is_newer = settings.revision > state.settings.revision;
        if is_newer {
            state.settings = settings;
            state.watch.settings_since = self.now();
            if let Ok(store) = self.store() {
                store.set_split_bytes(self.setting(state, SettingName::SplitSize));
                store.set_snapshot_rate(self.setting(state, SettingName::SnapshotRate));
            }
        }
        is_newer
    }

    pub(super) fn publish_settings(&self, state: &mut State, settings: ReplicatedSettings) {
        if self.adopt_settings(state, settings) {
            for store in state.peers.up() {
                self.send(store, Message::Settings(state.settings.clone()));
            }
        }
    }

    /// The command that seeds the settings, once every store that is up has shown its flags. That
    /// also proves that they can read the command.
    pub(super) fn seed_duty(&self, state: &State) -> Option<PlacementCommand> {
        if state.settings.revision > 0 || !self.has_status_level() {
            return None;
        }
        // The rules come first, so that seeded settings show that a restore's rules are in force.
        let restored = self.config.restored.rules();
        if state.catalog.rules.is_empty() && !restored.is_empty() {
            return Some(PlacementCommand::SetRules(restored.to_vec()));
        }
        let mut best = self.seeds();
        let mut are_all_heard = true;
        for peer in state.peers.others.values() {
            if peer.condition.is_up && peer.seeds.is_none() {
                return None;
            }
            are_all_heard &= peer.seeds.is_some();
            for (name, seed) in peer.seeds.iter().flatten() {
                best.entry(*name).and_modify(|best| *best = *seed.max(best));
            }
        }
        let is_sound = are_all_heard || best.values().all(|seed| seed.is_of_member);
        let values = best.into_iter().map(|(name, SettingSeed { value, .. })| (name, value));
        is_sound.then(|| PlacementCommand::SetSettings { values: values.collect(), is_seed: true })
    }

    /// The settings by a linearizable read, after setting `values`.
    pub(crate) async fn cluster_settings(
        self: &Arc<Self>,
        values: BTreeMap<SettingName, u64>,
    ) -> Result<BTreeMap<SettingName, u64>, PdError> {
        values.iter().try_for_each(|(name, value)| name.check(*value)).map_err(PdError::Invalid)?;
        let command = (!values.is_empty())
            .then_some(PlacementCommand::SetSettings { values, is_seed: false });
        Ok(self.settings_after(command).await?.values)
    }

    /// Brings this store's catalog and settings up to date, at any feature level.
    pub(crate) async fn refresh(self: &Arc<Self>) -> Result<(), PdError> {
        self.settings().await?;
        if self.has_status_level() {
            self.settings_after(None).await?;
        }
        Ok(())
    }

    /// The settings after a command that changes them. It waits until all stores can read it.
    pub(super) async fn settings_after(
        self: &Arc<Self>,
        command: Option<PlacementCommand>,
    ) -> Result<ReplicatedSettings, PdError> {
        let is_seeded = || (self.state.lock().settings.revision > 0).then_some(());
        if self.wait_for(SEED_WAIT, is_seeded).await?.is_none() {
            return Err(PdError::Unavailable(format!(
                "the settings are not replicated yet, so the members' flags count. They will be \
                 when the cluster has feature level 5 (it has {}), every store runs this release, \
                 and placement has a leader",
                self.store()?.feature_level()
            )));
        }
        let reply = match command {
            Some(command) => self.write(command).await?,
            None => self.read(PlacementQuery::Settings).await?,
        };
        let PlacementReply::Settings(settings) = reply else { return Err(unexpected_reply()) };
        self.publish_settings(&mut self.state.lock(), settings.clone());
        Ok(settings)
    }
}
