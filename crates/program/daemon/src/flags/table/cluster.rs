//! Flags for bootstrapping a cluster and changing its members.

use quorate_cli_common::flags::values::{self, ValueError};

use super::{Flag, Modes, OLD_NAME, Protects, switch, text};
use crate::flags::settings::Draft;

pub(super) const FLAGS: &[Flag] = &[
    text(
        "initial-cluster",
        "NAME=URL,...",
        "'default=http://localhost:2380'",
        Modes::MEMBERS,
        Protects::Cluster,
        initial_cluster,
        "The name and peer URL of every initial member.",
    ),
    text(
        "initial-cluster-state",
        "STATE",
        "'new'",
        Modes::MEMBERS,
        Protects::Cluster,
        cluster_state,
        "'new' to bootstrap a cluster, or 'existing' to join or rejoin one.",
    ),
    text(
        "initial-cluster-token",
        "TOKEN",
        "'etcd-cluster'",
        Modes::ALL,
        Protects::Cluster,
        cluster_token,
        "Distinguishes clusters that are bootstrapped with the same peer URLs.",
    ),
    text(
        "max-learners",
        "N",
        "'1'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        max_learners,
        "Maximum number of learners (non-voting members).",
    ),
    text(
        "experimental-max-learners",
        "N",
        "'1'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        max_learners,
        OLD_NAME,
    ),
    switch(
        "strict-reconfig-check",
        "'true' under the name etcd, else 'false'",
        Modes::RAFT_MEMBERS,
        Protects::Nothing,
        strict_reconfig,
        "Allow membership changes only while a majority has been connected for 4.5 s. A change \
         that would lose the majority is always refused.",
    ),
    switch(
        "replace-damaged",
        "'true'",
        Modes::ALL,
        Protects::Data,
        replace_damaged,
        "If this member's files are damaged, ask the others to replace it, and rejoin as the new \
         member.",
    )
    .own(),
    switch(
        "force-new-cluster",
        "'false'",
        Modes::RAFT,
        Protects::Nothing,
        force_new_cluster,
        "After a majority is permanently lost, form a one-member cluster from this member's \
         data. Use it for one start only.",
    ),
    text(
        "force-new-cluster-bump-revision",
        "N",
        "''",
        Modes::RAFT,
        Protects::Data,
        forced_bump_revision,
        "In a forced new cluster, advance the revision by this much and compact there, so that \
         clients that saw later data resync. By default it is at least 1000000000, and the \
         history is first set aside. 0 gives revisions out again, as etcd does.",
    )
    .own(),
];

fn initial_cluster(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.initial_cluster = values::cluster(value)?;
    Ok(())
}

fn cluster_state(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.existing = match value {
        "new" => false,
        "existing" => true,
        _ => return Err("neither new nor existing".to_owned()),
    };
    Ok(())
}

#[allow(clippy::unnecessary_wraps, reason = "all setters share one signature")]
fn cluster_token(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    value.clone_into(&mut draft.initial_cluster_token);
    Ok(())
}

fn max_learners(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.learners_max = values::number(value)?;
    Ok(())
}

fn strict_reconfig(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.upkeep.changes_need_connections = values::boolean(value)?;
    Ok(())
}

fn replace_damaged(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.replaces_damaged = values::boolean(value)?;
    Ok(())
}

fn forced_bump_revision(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.forced_bump_revisions = (!value.is_empty()).then(|| values::number(value)).transpose()?;
    Ok(())
}

fn force_new_cluster(draft: &mut Draft, value: &str) -> Result<(), ValueError> {
    draft.forces_new_cluster = values::boolean(value)?;
    Ok(())
}
