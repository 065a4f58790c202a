//! The scheduler's replicated settings.

use serde::{Deserialize, Serialize};

/// The most moves, merges and transfers that can be allowed at a time.
const SCHEDULED_MOVES_MAX: u32 = 32;

/// Whether the scheduler's plans run. Plans that a client requested always do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SchedulerMode {
    /// They run at once.
    #[default]
    Auto,
    /// They wait for approval, except those of a drain.
    Ask,
    /// The scheduler makes no plans. Running ones finish.
    Paused,
}

/// The settings that an operator can change at run time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchedulerSettings {
    /// Whether plans run.
    pub mode: SchedulerMode,
    /// The plans made per minute, evenly spaced; 0 means no limit.
    pub plans_per_minute: u32,
    /// The most moves, merges and transfers that run at a time.
    pub moves: u32,
}

impl Default for SchedulerSettings {
    fn default() -> Self {
        Self { mode: SchedulerMode::Auto, plans_per_minute: 0, moves: 4 }
    }
}

/// New values for some of the [`SchedulerSettings`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SchedulerChange {
    /// [`SchedulerSettings::mode`].
    pub mode: Option<SchedulerMode>,
    /// [`SchedulerSettings::plans_per_minute`].
    pub plans_per_minute: Option<u32>,
    /// [`SchedulerSettings::moves`].
    pub moves: Option<u32>,
}

impl SchedulerSettings {
    /// Makes the change, unless a value is out of range.
    pub fn change(&mut self, change: SchedulerChange) -> Result<(), String> {
        if change.moves.is_some_and(|moves| !(1..=SCHEDULED_MOVES_MAX).contains(&moves)) {
            return Err(format!("moves must be from 1 to {SCHEDULED_MOVES_MAX}"));
        }
        self.mode = change.mode.unwrap_or(self.mode);
        self.plans_per_minute = change.plans_per_minute.unwrap_or(self.plans_per_minute);
        self.moves = change.moves.unwrap_or(self.moves);
        Ok(())
    }
}
