//! Flags for predictions, automatic recovery and leader placement.

use quorate_advice_runner::AdviserSettings;
use quorate_cli_common::flags::values::ValueError;
use quorate_etcd_server::ServerConfig;

use super::{Flag, Modes, Protects, duration, text};
use crate::flags::settings::Draft;

pub(super) const FLAGS: &[Flag] = &[
    text(
        "advice",
        "FAMILY=MODE,...",
        "''",
        Modes::ALL,
        Protects::Nothing,
        advice,
        "The mode of each family of advice: off, shadow, advise or act. A bare mode applies to \
         all families; 'off' alone runs no adviser and keeps no history.",
    )
    .own(),
    text(
        "recovery-auto",
        "ACTIONS",
        "'slow-disk:move-leader'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        recovery_auto,
        "Recovery actions that run without approval: move-leader, throttle, demote, rebuild, \
         replace; or all, or none. SYMPTOM:ACTION allows one for that symptom only.",
    )
    .own(),
    text(
        "leader-preference",
        "PREFERENCE",
        "'allow'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        leader_preference,
        "Whether this member should lead: prefer, allow or avoid. Overrides the measured round \
         trips.",
    )
    .own(),
    duration(
        "leader-hold-time",
        "'5m0s'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        leader_hold_time,
        "Move leadership to a member once it has offered 15 % lower latency for this long. At \
         least 1s.",
    )
    .own(),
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
