//! Flags for predictions, automatic recovery and leader placement.

use quorate_advice_runner::{AdviceFlags, AdviserSettings};
use quorate_cli_common::flags::values::ValueError;
use quorate_etcd_server::ServerConfig;

use quorate_daemon::flags::table::{Draft, Flag, Modes, Protects, duration, text};

pub(crate) const FLAGS: &[Flag] = &[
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
    draft.extensions.edit::<AdviceFlags>().leader_preference = text.into();
    Ok(())
}

fn leader_hold_time(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    let time = quorate_cli_common::flags::values::duration(text)?;
    if time.as_secs() == 0 {
        return Err("less than 1s".to_owned());
    }
    draft.extensions.edit::<AdviceFlags>().leader_hold_time = time;
    Ok(())
}

fn advice(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    check(AdviceFlags { advice: text.into(), ..AdviceFlags::default() })?;
    draft.extensions.edit::<AdviceFlags>().advice = text.into();
    Ok(())
}

fn recovery_auto(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    check(AdviceFlags { recovery_auto: text.into(), ..AdviceFlags::default() })?;
    draft.extensions.edit::<AdviceFlags>().recovery_auto = text.into();
    Ok(())
}

/// Checks one flag beside the defaults of the others, so that the error is about that flag.
fn check(flags: AdviceFlags) -> Result<(), ValueError> {
    let mut config = ServerConfig::default();
    config.extensions.set(flags);
    AdviserSettings::of(&config).map(drop)
}
