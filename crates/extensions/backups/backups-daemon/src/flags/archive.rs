//! Flags for the continuous backup, and for the feed that it reads.

use std::time::Duration;

use quorate_archive_target::TargetUrl;
use quorate_cli_common::flags::{
    human,
    values::{self, ValueError},
};

use quorate_daemon::flags::table::{
    Draft, Flag, Modes, Protects, duration, set_bool, switch, text,
};

use super::schedule;

const INTERVAL_MIN: Duration = Duration::from_millis(10);
const PERIOD_MIN: Duration = Duration::from_secs(1);
const FEED_BUFFER_BYTES_MIN: usize = 1 << 20;

pub(crate) const FLAGS: &[Flag] = &[
    text(
        "archive-to",
        "TARGET",
        "''",
        Modes::RAFT, Protects::Data, to,
        "Archive every change for point-in-time recovery, to a bucket or an NFS directory that all \
         members reach. Without it, nothing is archived.",
    )
    .own(),
    duration(
        "archive-interval",
        "'2s'",
        Modes::RAFT, Protects::Data, |draft, text| at_least(INTERVAL_MIN, text).map(|it| schedule(draft).archive.interval = it),
        "Interval at which new changes are archived. At least 10ms.",
    )
    .needs(&["archive-to"])
    .own(),
    duration(
        "archive-base-interval",
        "'6h'",
        Modes::RAFT, Protects::Nothing, |draft, text| at_least(PERIOD_MIN, text).map(|it| schedule(draft).archive.base_interval = it),
        "Interval between the archive's full backups. A restore loads one, and replays the changes \
         after it. At least 1s.",
    )
    .own(),
    duration(
        "archive-retention",
        "'168h'",
        Modes::RAFT, Protects::Data, retention,
        "How far back the archive keeps every restore point, not counting outages. At least 1s, or \
         `forever`. A shorter value takes effect only once all members have it.",
    )
    .needs(&["archive-to"])
    .retention()
    .own(),
    switch(
        "archive-regions",
        "'true'",
        Modes::RAFT, Protects::Nothing, |draft, value| set_bool(&mut schedule(draft).archive.has_regions, value),
        "Also archive the regions, if the cluster has stores.",
    )
    .own(),
    text(
        "feed-buffer-bytes",
        "BYTES",
        "'67108864'",
        Modes::RAFT, Protects::Nothing, feed_buffer_bytes,
        "Memory for changes that the archive or a standby has yet to take; unused without either. At least 1 MiB.",
    )
    .own(),
];

fn to(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    let target = (!text.is_empty()).then(|| TargetUrl::parse(text).map(|_| text.to_owned()));
    schedule(draft).archive.to = target.transpose()?;
    Ok(())
}

fn retention(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    schedule(draft).archive.retention =
        if text == "forever" { Duration::MAX } else { at_least(PERIOD_MIN, text)? };
    Ok(())
}

fn at_least(least: Duration, text: &str) -> Result<Duration, ValueError> {
    let duration = human::duration(text)?;
    if duration < least { Err(format!("less than {least:?}")) } else { Ok(duration) }
}

fn feed_buffer_bytes(draft: &mut Draft, text: &str) -> Result<(), ValueError> {
    draft.feed_buffer_bytes = values::number(text)?;
    if draft.feed_buffer_bytes < FEED_BUFFER_BYTES_MIN {
        return Err(format!("less than {FEED_BUFFER_BYTES_MIN}"));
    }
    Ok(())
}
