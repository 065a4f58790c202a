//! The values of `--advice` and `--recovery-auto`.

use std::time::Duration;

use quorate_advice::{
    AdviceMode, Adviser, placement::LeaderPreference, recovery::AutomaticRemedies,
};
use quorate_duties::{Feature, Features};
use quorate_etcd_server::{ExtensionConfig, ServerConfig};

use crate::{families, knobs};

/// The values of the adviser's flags.
#[derive(Clone, Debug)]
pub struct AdviceFlags {
    /// `--advice`.
    pub advice: String,
    /// `--recovery-auto`.
    pub recovery_auto: String,
    /// `--leader-preference`.
    pub leader_preference: String,
    /// How long another member has to be the better leader.
    pub leader_hold_time: Duration,
}

impl Default for AdviceFlags {
    fn default() -> Self {
        Self {
            advice: String::new(),
            recovery_auto: "slow-disk:move-leader".into(),
            leader_preference: "allow".into(),
            leader_hold_time: Duration::from_mins(5),
        }
    }
}

impl ExtensionConfig for AdviceFlags {
    fn features(&self) -> Features {
        Features::default().set(Feature::Advice, !matches!(self.advice.as_str(), "" | "off"))
    }
}

/// The adviser's configuration.
#[derive(Clone, Debug, Default)]
pub struct AdviserSettings {
    /// Families, or `all`, with their modes, in the order in which they were given.
    pub modes: Vec<(String, AdviceMode)>,
    /// The remedies that recovery runs without approval.
    pub automatic: AutomaticRemedies,
    /// Whether this member should lead.
    pub preference: LeaderPreference,
}

impl AdviserSettings {
    /// Parses the flags' values. Returns `None` if the adviser is off.
    ///
    /// # Errors
    /// A family, a mode or a remedy is unknown.
    pub fn of(config: &ServerConfig) -> Result<Option<Self>, String> {
        let flags: AdviceFlags = config.extensions.of();
        let automatic = flags.recovery_auto.parse()?;
        let preference = flags.leader_preference.parse()?;
        if flags.advice == "off" {
            return Ok(None);
        }
        let items = flags.advice.split(',').map(str::trim).filter(|item| !item.is_empty());
        let modes = items.map(|item| {
            let (family, mode) = item.split_once('=').unwrap_or(("all", item));
            Ok((family.to_owned(), mode.parse()?))
        });
        let settings = Self { modes: modes.collect::<Result<_, String>>()?, automatic, preference };
        settings.adviser(config, 0)?;
        Ok(Some(settings))
    }

    pub(crate) fn adviser(&self, config: &ServerConfig, seed: u64) -> Result<Adviser, String> {
        let mut adviser = Adviser::new(families::all(config, self, seed), knobs::specs(config));
        for (family, mode) in &self.modes {
            adviser.set_mode(family, *mode)?;
        }
        Ok(adviser)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_name_families_and_modes_that_exist() {
        let of = |advice: &str| {
            let mut config = ServerConfig::default();
            config.extensions.edit::<AdviceFlags>().advice = advice.into();
            AdviserSettings::of(&config)
        };
        assert!(of("off").unwrap().is_none());
        let modes = of("shadow, recovery=act").unwrap().unwrap().modes;
        assert_eq!(
            modes,
            [("all".into(), AdviceMode::Shadow), ("recovery".into(), AdviceMode::Act)]
        );
        assert!(of("recover=act").unwrap_err().starts_with("\"recover\" is not a family"));
        assert!(of("recovery=on").unwrap_err().starts_with("\"on\" is not a mode"));
    }
}
