//! Makes the logs of a forced cluster go on from the time of day, as those of a restore do.
//!
//! The forced member cannot know which indexes the old cluster has given out. So each replica gets
//! a *forced snapshot* at the new index: its last snapshot, with the commands of its log as a tail.
//! No state machine is needed for that. The first one that opens applies the tail at its old
//! indexes, and writes an ordinary snapshot.

use anyhow::{Context, ensure};
use quorate_host::{Host, HostBuilder};
use quorate_node::GroupLog;
use quorate_raft::{EntryId, EntryMeta, Index, Membership, Term};

use super::restore::{PLAUSIBLE_MICROS, UNTIMED_STEP, micros, wall_time};
use crate::{Config, FatalKind, process::Group, replicated::StoredCopy, snapshot::Head};

/// Checks that a start does force a cluster if it is asked to, and splits none. It changes nothing.
pub(super) fn check(config: &Config, opening: &mut HostBuilder) -> anyhow::Result<()> {
    let refusal = |why: &str| FatalKind::Config.error(format!("no cluster is forced: {why}"));
    if !opening.forces() {
        ensure!(
            !config.forces_new_cluster,
            refusal("this member was replaced, and has no data yet. Force another survivor")
        );
        return Ok(());
    }
    let host = opening.host();
    ensure!(
        PLAUSIBLE_MICROS.contains(&micros(wall_time(host))),
        refusal("its indexes go on from the time of day, so set this host's clock first")
    );
    let me = host.identity.me;
    ensure!(
        !opening.was_forced() || opening.newest_membership()?.members().into_iter().eq([me]),
        refusal(
            "the last start had `Start::Force` too, and members were added since. Start with \
             `Start::Resume`. If the majority is lost again, stop after that start, and force"
        )
    );
    Ok(())
}

/// The index after which a log goes on that has come to `last`.
fn next_base(last: u64, now_micros: u64) -> u64 {
    if now_micros > last {
        return now_micros;
    }
    tracing::warn!(last, "the clock is behind the log, so indexes may repeat: check the clock");
    // The rest of the time keeps two survivors apart.
    let step = UNTIMED_STEP / 2;
    last.saturating_add(step).next_multiple_of(step).saturating_add(now_micros % step)
}

fn forced_head(host: &Host, last: EntryId) -> Head {
    let index = Index(next_base(last.index.0, micros(wall_time(host))));
    Head {
        applied: EntryId { term: last.term.max(Term(1)), index },
        installed: Some(Membership::of_voters([host.identity.me])),
        ..Head::default()
    }
}

/// Gives `group` its forced snapshot. The host then installs that in place of the `log`.
pub(super) fn skip_indexes(group: &Group, log: &GroupLog<EntryMeta>) -> anyhow::Result<()> {
    let applied = group.store.applied();
    let is_followed = log.term_at(applied.index) == Some(applied.term);
    let is_installed = group.store.installed().is_some() && applied.index >= log.base().index;
    // A damaged replica goes on only by a recovery, which skips indexes itself.
    if group.store.check().is_err() || !(is_followed || is_installed) {
        return Ok(());
    }
    let last = if is_followed { log.last() } else { applied };
    let head = forced_head(&group.replica.host, last);
    let saved =
        StoredCopy::of(group, applied, last.index).and_then(|it| it.save_forced(group, head));
    saved.with_context(|| {
        format!("write the snapshot of group {}; the next start tries again", group.replica.group)
    })?;
    group.replica.set_applied(group.store.applied().index.0);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_forcing_begins_higher_even_behind_the_log() {
        let now = PLAUSIBLE_MICROS.start + 5_000;
        assert_eq!(next_base(9, now), now);
        let [first, second] = [now, now + 1_000].map(|time| next_base(now + 1_000, time));
        assert!(first > now + UNTIMED_STEP / 2 && second == first + 1_000);
    }
}
