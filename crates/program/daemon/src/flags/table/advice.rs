//! The flags of predictions, recovery and tuning.

use quorate_advice_runner::AdviserSettings;
use quorate_cli_common::flags::values::ValueError;
use quorate_etcd_server::ServerConfig;

use super::{Flag, Kind, upkeep::flag};
use crate::flags::settings::Draft;

pub(super) const FLAGS: &[Flag] = &[
    flag(
        "advice",
        Kind::Text,
        "''",
        advice,
        "Modes of the families of advice, as FAMILY=MODE,...: off, shadow, advise or act. A mode alone is for all. Plain 'off' runs no adviser and keeps no history.",
    ),
    flag(
        "recovery-auto",
        Kind::Text,
        "'slow-disk:move-leader'",
        recovery_auto,
        "What recovery does without approval, as [SYMPTOM:]ACTION,...: move-leader, throttle, demote, rebuild, replace; or all, or none.",
    ),
    flag(
        "leader-preference",
        Kind::Text,
        "'allow'",
        leader_preference,
        "Whether this member should lead: prefer, allow or avoid. It comes before the measured round trips.",
    ),
    flag(
        "leader-hold-time",
        Kind::Duration,
        "'5m0s'",
        leader_hold_time,
        "How long another member must promise 15 % less latency before leadership moves there. At least 1s.",
    ),
];

fn leader_preference(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    text.parse::<quorate_advice::locality::LeaderPreference>()?;
    draft.upkeep.leader_preference = text.into();
    Ok(())
}

fn leader_hold_time(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    let time = quorate_cli_common::flags::values::duration(text)?;
    if time.as_secs() == 0 {
        return Err("less than 1s".to_owned());
    }
    draft.upkeep.leader_hold_time = time;
    Ok(())
}

fn advice(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    AdviserSettings::of(&ServerConfig { advice: text.into(), ..ServerConfig::default() })?;
    draft.upkeep.advice = text.into();
    Ok(())
}

fn recovery_auto(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    AdviserSettings::of(&ServerConfig { recovery_auto: text.into(), ..ServerConfig::default() })?;
    draft.upkeep.recovery_auto = text.into();
    Ok(())
}
