//! The signing keys of a demo's members, under `pki` in its directory.

use std::{path::Path, time::Duration};

use anyhow::ensure;
use quorate_keys::pki::{Applicant, HolderRole, PkiDirectory};

use super::node::{CLUSTER_TOKEN, Plan};
use crate::consensus::ConsensusMode;

/// Generates the keys at the first start, and adds the mode's flags to each member.
pub(super) fn provide(
    home: &Path,
    plans: &mut [Plan],
    mode: ConsensusMode,
    is_post_quantum: bool,
) -> anyhow::Result<()> {
    if mode == ConsensusMode::Raft {
        ensure!(!is_post_quantum, "--pq needs --consensus accountable or bft");
        return Ok(());
    }
    let path = home.join("pki");
    if path.exists() {
        let was_post_quantum = PkiDirectory::open(&path)?.root_algorithm().is_post_quantum();
        ensure!(
            was_post_quantum == is_post_quantum,
            "{} holds the keys of a demo {} --pq: start it the same way, or use another directory",
            path.display(),
            if was_post_quantum { "with" } else { "without" }
        );
    } else {
        let members: Vec<_> = plans.iter().filter(|it| it.is_member).map(applicant).collect();
        PkiDirectory::init(&path, CLUSTER_TOKEN, is_post_quantum, &members)?;
    }
    for plan in plans.iter_mut().filter(|plan| plan.is_member) {
        let own = path.join("members").join(&plan.name);
        plan.more_arguments.extend([
            format!("--consensus={}", mode.name()),
            format!("--signing-key-file={}", own.join("signing.key").display()),
            format!("--signing-cert-file={}", own.join("signing.crt").display()),
            format!("--trusted-root-file={}", path.join("root.pub").display()),
            format!("--require-post-quantum-evidence={is_post_quantum}"),
        ]);
    }
    Ok(())
}

fn applicant(plan: &Plan) -> Applicant {
    Applicant {
        role: HolderRole::Member,
        name: plan.name.clone(),
        member_id: None,
        hosts: vec!["127.0.0.1".to_owned()],
        validity: Duration::from_hours(24 * 365),
        suite: None,
    }
}
