//! Keeps clients' compactions out of the retention, with `--protect-retention`.
//!
//! The member lowers the revision before it proposes the compaction, so no command changes its
//! meaning. Automatic compaction later removes the rest.

use quorate_etcd_kv::{AutoCompaction, Dated, ReadError, Reader, RequestError, auth::Privilege};

use crate::{
    backend::{ServerError, layers::BackendLayers},
    clock::wall_clock_ms,
    front::Front,
};

/// The highest revision that can be compacted without cutting into `retention`. A revision whose
/// time is not recorded may be of any age, so it stays.
///
/// # Errors
/// The state can't be read.
pub fn floor(retention: AutoCompaction, reader: &Reader) -> Result<i64, ReadError> {
    Ok(match retention {
        AutoCompaction::Off | AutoCompaction::Revision(0) => i64::MAX,
        AutoCompaction::Revision(kept) => reader.revision().saturating_sub(kept),
        AutoCompaction::Periodic(age) => {
            let age_ms = age.as_millis().try_into().unwrap_or(u64::MAX);
            match reader.revision_at(wall_clock_ms().saturating_sub(age_ms))? {
                Dated::Known { revision, .. } => revision,
                Dated::Compacted { .. } | Dated::Unknown { .. } => 0,
            }
        }
    })
}

/// The revision to compact for a client that asks for `asked`. `None`: the retention needs all that
/// is left.
pub(super) async fn clamp(front: &Front, asked: i64) -> Result<Option<i64>, ServerError> {
    let protected = || front.backend.layers().and_then(BackendLayers::protected_retention);
    if protected().is_none() {
        return Ok(Some(asked));
    }
    // No proposal may follow, so its checks are made here, in the cluster's newest state.
    front.read_barrier().await?;
    front.confirm(Privilege::Maintenance).await?;
    front.backend.layers().map_or(Ok(()), |it| it.admit_read(false))?;
    let retention = protected().unwrap_or(AutoCompaction::Off);
    let look = move |front: &Front, (): &()| {
        let reader = front.backend.reader();
        floor(retention, &reader).map(|floor| (floor, reader.compact_revision(), reader.revision()))
    };
    let (floor, compacted, newest) = front.look_up(&(), look).await??;
    if asked <= compacted {
        Err(RequestError::Compacted.into())
    } else if asked > newest {
        Err(RequestError::FutureRevision.into())
    } else {
        Ok(Some(asked.min(floor)).filter(|revision| *revision > compacted.max(0)))
    }
}
