//! Keeps a copy of the stores' settings and zone rules in the key space, where every kind of backup
//! finds it. In a restored cluster that copy seeds the new stores.
//!
//! Each member with a store does this. It reads the copy's version, then the settings by a
//! linearizable read, and replaces that version. So a member that lags cannot bring old values back.

use std::{convert::Infallible, time::Duration};

use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{FEATURE_LEVEL_RECORDS, SETTING_BYTES_MAX, STORES_SETTING, SettingChange};
use quorate_etcd_server::Handle;
use quorate_tikv_pd::{PdAgent, SavedSettings};

use super::driver::Driver;

/// The pause after a failure, such as an election.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The copy in this member's state.
pub(super) fn read(handle: &Handle) -> anyhow::Result<SavedSettings> {
    let value = handle.reader().setting(STORES_SETTING)?.value;
    let saved = SavedSettings::decode(&value);
    if saved.is_none() && !value.is_empty() {
        tracing::warn!("the stores' saved settings cannot be read: the flags seed new stores");
    }
    saved.iter().for_each(warn_of_rules);
    Ok(saved.unwrap_or_default())
}

/// Updates the copy after each change.
pub(super) async fn keep(driver: &Driver, handle: &Handle) -> Infallible {
    loop {
        driver.wakeups.settings_changed.notified().await;
        let Some(agent) = driver.gate.agent() else { continue };
        while let Err(error) = update(agent, handle).await {
            tracing::debug!(error = format!("{error:#}"), "the stores' settings are not saved yet");
            driver.ports.runtime.sleep(RETRY_PAUSE).await;
        }
    }
}

async fn update(agent: &PdAgent, handle: &Handle) -> anyhow::Result<()> {
    if handle.reader().feature_level()? < FEATURE_LEVEL_RECORDS {
        return Ok(());
    }
    let mut replaced = None;
    loop {
        let stored = handle.reader().setting(STORES_SETTING)?;
        let differing = || {
            let saved = agent.settings_to_save()?.within(SETTING_BYTES_MAX);
            (saved.encode() != stored.value).then_some(saved)
        };
        // A change that has left the version as it was found no room among the settings.
        if differing().is_none() || replaced == Some(stored.version) {
            return Ok(());
        }
        agent.refresh_settings().await?;
        let Some(saved) = differing() else { return Ok(()) };
        warn_of_rules(&saved);
        let name = STORES_SETTING.to_owned();
        let value = saved.encode().into();
        handle.change_setting(SettingChange { name, version: stored.version, value }).await?;
        replaced = Some(stored.version);
    }
}

fn warn_of_rules(saved: &SavedSettings) {
    if saved.lacks_rules() {
        tracing::warn!(
            "the zone rules take more than {SETTING_BYTES_MAX} bytes, so only `quorate backup save` \
             saves them: after another kind of restore, set them again with `quorate ctl place`"
        );
    }
}
