//! The operator's switch to the mode's [feature level](FEATURE_LEVEL).
//!
//! It is a change of the members' list, and needs a quorum's approvals like any other. A member
//! approves only if all members say that they support the level, since one that does not would be
//! left behind.

use std::sync::Arc;

use quorate_bft as bft;
use quorate_etcd_api::backend::{Backend, ServerError};
use quorate_etcd_kv::{FEATURE_LEVEL_FIRST, auth::Caller};
use quorate_etcd_proto::inspect::MemberBuild;

use crate::{
    bootstrap::claims_on,
    members::{FEATURE_LEVEL, Listing, finalized, is_finalized},
    shared::{BftHandle, Shared},
};

impl BftHandle {
    /// Whether the cluster is at the feature level, as of the last applied block.
    pub(crate) fn is_finalized(&self) -> bool {
        is_finalized(&self.0.published.lock().members)
    }

    /// Approves the switch for an unsigned request.
    pub(crate) async fn finalize(
        &self,
        caller: Option<&Caller>,
        level: u32,
    ) -> Result<(), ServerError> {
        if level != u32::from(FEATURE_LEVEL) {
            let why = format!("--consensus bft has only the level {FEATURE_LEVEL}");
            return Err(ServerError::LevelRefused(level, why));
        }
        self.read_barrier().await?;
        self.reader().access(caller)?.root()?;
        let before = self.listed();
        if is_finalized(&before) {
            return Ok(());
        }
        self.check_unsigned_approval(caller)?;
        self.check_builds(&before).await?;
        let next = finalized(&before);
        self.approve_unsigned(caller, before, next).await
    }

    /// Refuses the switch unless each of `members` says now that it supports the level.
    pub(crate) async fn check_builds(&self, members: &[bft::Member]) -> Result<(), ServerError> {
        for MemberBuild { name, feature_level_max, .. } in self.builds_of(members).await {
            let why = match feature_level_max {
                0 => "does not answer: start it, or replace it",
                level if level < FEATURE_LEVEL.into() => {
                    "runs an earlier release: upgrade it first"
                }
                _ => continue,
            };
            let why = format!("member {name:?} {why}");
            return Err(ServerError::LevelRefused(FEATURE_LEVEL.into(), why));
        }
        Ok(())
    }

    /// Asks `members` for their hellos, all at once.
    pub(crate) async fn builds_of(&self, members: &[bft::Member]) -> Vec<MemberBuild> {
        let ask = |member: &bft::Member| {
            let shared = Arc::clone(&self.0);
            let member = member.clone();
            tokio::task::spawn_blocking(move || build_of(&shared, &member))
        };
        let asked: Vec<_> = members.iter().map(ask).collect();
        let mut builds = Vec::new();
        for (member, answer) in members.iter().zip(asked) {
            let (build, level) = answer.await.ok().flatten().unwrap_or_default();
            let name = Listing::of(member).name;
            builds.push(MemberBuild {
                id: member.id,
                name,
                build,
                feature_level_max: level.into(),
            });
        }
        builds
    }
}

/// A member's build as far as its hello tells, and its highest level. It may wait for some seconds.
fn build_of(shared: &Shared, member: &bft::Member) -> Option<(String, u8)> {
    if member.id == shared.origin.member_id() {
        return Some((shared.config.build.clone(), FEATURE_LEVEL));
    }
    let hello = shared.peers.hello_at(Listing::of(member).peer_urls.first()?).ok()?;
    let (claims, has_level) = claims_on(&hello, &shared.keys).ok()?;
    (member.key == claims.key.as_bytes()).then(|| {
        if has_level {
            ("a build after 0.5.0".to_owned(), FEATURE_LEVEL)
        } else {
            (String::new(), FEATURE_LEVEL_FIRST)
        }
    })
}
