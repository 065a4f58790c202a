//! The flags of the store of regions and of TiKV's API, which etcd does not have.

use std::{ops::RangeInclusive, time::Duration};

use quorate_cli_common::flags::values::{self, ValueError};

use super::{Effect, Flag, Kind, tls::turn, used::text};
use crate::flags::settings::Draft;

/// A smaller region would be split at nearly every write.
const SPLIT_BYTES_MIN: u64 = 1 << 10;
const REPLICAS: RangeInclusive<usize> = 1..=7;
/// A transaction must be able to read at its start timestamp for a while.
const GC_LIFE_TIME_MIN: Duration = Duration::from_secs(1);

pub(super) const FLAGS: &[Flag] = &[
    Flag {
        name: "tikv",
        default: "'false'",
        kind: Kind::Bool,
        effect: Effect::Set(
            |draft, value| turn(&mut draft.tikv.is_enabled, value),
            "Keep a store of regions, and serve TiKV's and PD's APIs on the client port.",
        ),
    },
    Flag {
        name: "tikv-without-auth",
        default: "'false'",
        kind: Kind::Bool,
        effect: Effect::Set(
            |draft, value| turn(&mut draft.tikv.ignores_auth, value),
            "Serve TiKV's API to every client, even while etcd's authentication is on.",
        ),
    },
    text(
        "tikv-region-split-size",
        "'100663296'",
        split_size,
        "Bytes above which a region is split.",
    ),
    text("tikv-replicas", "'3'", replicas, "Replicas of each region, if there are as many stores."),
    Flag {
        name: "tikv-gc-life-time",
        default: "'10m'",
        kind: Kind::Duration,
        effect: Effect::Set(gc_life_time, "How long a transaction can read old versions."),
    },
];

impl Draft {
    /// Warns of these flags if `--tikv` is off.
    pub(in crate::flags) fn warn_of_unused_tikv_flags(&mut self) {
        let unused =
            self.given.iter().filter(|it| it.starts_with("tikv-") && !self.tikv.is_enabled);
        self.warnings.extend(unused.map(|flag| format!("--{flag}: not used without --tikv")));
    }
}

fn split_size(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.tikv.split_bytes = values::number(text)?;
    if draft.tikv.split_bytes < SPLIT_BYTES_MIN {
        return Err(format!("less than {SPLIT_BYTES_MIN}"));
    }
    Ok(())
}

fn replicas(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.tikv.replicas = values::number(text)?;
    if !REPLICAS.contains(&draft.tikv.replicas) {
        return Err(format!("not from {} to {}", REPLICAS.start(), REPLICAS.end()));
    }
    Ok(())
}

fn gc_life_time(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.tikv.gc_life_time = values::duration(text)?;
    if draft.tikv.gc_life_time < GC_LIFE_TIME_MIN {
        return Err(format!("less than {GC_LIFE_TIME_MIN:?}"));
    }
    Ok(())
}
