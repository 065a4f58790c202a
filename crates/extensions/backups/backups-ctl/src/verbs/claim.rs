//! `archive claim`: declares the cluster to be production, in every repository that it writes to.

use std::path::PathBuf;

use anyhow::{Context, anyhow};
use quorate_cli_common::CliError;
use quorate_ctl::{client::session::Session, print::Done};
use quorate_etcd_archive::lineage::Inventory;
use quorate_etcd_kv::TimelineRequest;
use quorate_etcd_proto::etcdserverpb::MemberListRequest;
use quorate_raft::NodeId;
use tokio::task::spawn_blocking;

use super::whole_backup::{at, endpoint_of};
use crate::upload::location;

const CLAIM: TimelineRequest =
    TimelineRequest { claims: true, saves_users: false, counts_start: false };

/// Claims `repository` from this machine, or else has each member claim its own.
pub(super) async fn run(session: &Session, repository: Option<PathBuf>) -> Result<(), CliError> {
    let lines = match repository {
        Some(repository) => vec![claim_here(session, repository).await?],
        None => claim_at_members(session).await?,
    };
    session.show(&Done { text: lines.join("\n"), header: None })
}

async fn claim_here(session: &Session, repository: PathBuf) -> Result<String, CliError> {
    let timeline = session.unary(&TimelineRequest::default()).await?.timeline.context(
        "the cluster has no timeline to claim. A standby has none until it takes over: see `quorate \
         ctl standby status`. Any other cluster records its timeline from feature level 6 on: see \
         `quorate ctl upgrade status`",
    )?;
    let claim = move || {
        anyhow::ensure!(
            !timeline.is_drill,
            "this cluster is a restore drill: restore without --drill to make production"
        );
        let url = location(&repository)?;
        let target = url.open()?;
        anyhow::ensure!(
            quorate_etcd_archive::copies::is_repository(&*target)?,
            "{url} holds no repository: give the target of `quorate backup save`"
        );
        let outcome = Inventory::claim(&*target, &timeline);
        Ok(format!("{url}: {}", outcome.with_context(|| format!("record the claim in {url}"))?))
    };
    Ok(spawn_blocking(claim).await.context("record the claim")??)
}

/// Members may have repositories of their own, so all are asked. The first endpoint goes first, so
/// that its refusal ends the command, and the others must be on its timeline.
async fn claim_at_members(session: &Session) -> Result<Vec<String>, CliError> {
    let first = session.unary(&CLAIM).await?;
    let mut lines = first.outcomes;
    let place = |line: &str| line.rsplit_once(": ").map(|(place, _)| place.to_owned());
    let members = session.unary(&MemberListRequest::default()).await?.members;
    for member in members.iter().filter(|it| !it.is_learner && !NodeId(it.id).is_witness()) {
        let Some(endpoint) = endpoint_of(session, member) else { continue };
        let own = at(session, vec![endpoint]);
        // After a restore or in a clone, a member's stored address may be another cluster's.
        let claimed = match own.unary(&TimelineRequest::default()).await {
            Ok(reply)
                if reply.timeline.as_ref().map(|it| it.id)
                    != first.timeline.as_ref().map(|it| it.id) =>
            {
                Err("it is on another timeline".to_owned())
            }
            Ok(_) => own.unary(&CLAIM).await.map_err(|it| it.text),
            Err(error) => Err(error.text),
        };
        match claimed {
            Ok(reply) => {
                let known: Vec<_> = lines.iter().map(|line| place(line)).collect();
                lines.extend(reply.outcomes.into_iter().filter(|it| !known.contains(&place(it))));
            }
            Err(why) => quorate_cli_common::output::complain(format_args!(
                "Warning: member {:x} has recorded no claim: {why}. Repeat this if it has a \
                 repository of its own",
                member.id
            )),
        }
    }
    if lines.is_empty() {
        let why = "no member has --archive-to or --backup-dir: give the repository as an argument";
        return Err(anyhow!(why).into());
    }
    Ok(lines)
}
