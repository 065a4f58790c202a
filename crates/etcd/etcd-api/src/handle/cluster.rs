//! Cluster requests: listing and changing the members. Their headers have no revision, as in etcd.

use quorate_duties::{SubsystemRegistry, UnsafeStep};
use quorate_etcd_common::replacement::check_successor_urls;
use quorate_etcd_kv::{Reader, StoreTable};
use quorate_etcd_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, ResponseHeader,
};

use crate::{
    backend::{MembersChange, MembersError, ServerError},
    errors::status_of,
    front::Front,
    metrics::Counter,
};

/// The metadata key that, with the value `true`, forces a member's removal although regions need
/// its store, its replacement although it runs, and the reuse of a deleted user's name.
pub const FORCE_METADATA: &str = "quorate-force";

/// The subsystem that answers for the regions. A member has it only while it has a store.
const REGIONS_SUBSYSTEM: &str = "regions";

/// Lists the members.
///
/// # Errors
/// Those of a read barrier, for a linearizable list.
pub async fn member_list(
    front: &Front,
    request: MemberListRequest,
) -> Result<MemberListResponse, ServerError> {
    if request.linearizable {
        if let Some(view) = front.backend.consult_peer().await? {
            front.check_user()?;
            return Ok(MemberListResponse { header: Some(header(front)), members: view.members });
        }
        front.read_barrier().await?;
        front.check_user()?;
    }
    let members = members(front).await?;
    Ok(MemberListResponse { header: Some(header(front)), members })
}

async fn members(front: &Front) -> Result<Vec<Member>, ServerError> {
    front.look_up(&(), |front, ()| front.backend.members()).await
}

/// Adds a member and returns it.
///
/// # Errors
/// Those of [`Backend::change_members_for`](crate::backend::Backend::change_members_for).
pub async fn member_add(
    front: &Front,
    request: MemberAddRequest,
) -> Result<MemberAddResponse, ServerError> {
    let MemberAddRequest { peer_ur_ls: peer_urls, is_learner, is_witness } = request;
    let added = MembersChange::Add { peer_urls: peer_urls.clone(), is_learner, is_witness };
    let (id, members) = change(front, added).await?;
    // A new voter starts as a learner. The response shows the role that the client asked for.
    let member = Member { id, peer_ur_ls: peer_urls, is_learner, ..Member::default() };
    Ok(MemberAddResponse { header: Some(header(front)), member: Some(member), members })
}

/// Removes a member permanently.
///
/// # Errors
/// [`ServerError::StoreNeeded`], and those of [`Backend::change_members_for`](crate::backend::Backend::change_members_for).
pub async fn member_remove(
    front: &Front,
    request: MemberRemoveRequest,
) -> Result<MemberRemoveResponse, ServerError> {
    member_remove_as(front, request, false).await
}

/// The same. With `is_forced`, only etcd's own group can refuse it.
pub(crate) async fn member_remove_as(
    front: &Front,
    request: MemberRemoveRequest,
    is_forced: bool,
) -> Result<MemberRemoveResponse, ServerError> {
    front.ready().await?;
    let force = if is_forced { " --force" } else { "" };
    let change = MembersChange::Remove(request.id);
    front.audit(format_args!("member {}{force}", words(&change)));
    let relies_on = if is_forced { Vec::new() } else { check_removal(front, request.id).await? };
    let (_, members) = make(front, change, relies_on).await?;
    Ok(MemberRemoveResponse { header: Some(header(front)), members })
}

/// Removes a member, and adds one with its role at `peer_urls`. Both steps are checked before the
/// first. With `is_forced`, the member may be running, and regions may need its store.
pub(crate) async fn member_replace(
    front: &Front,
    MemberRemoveRequest { id: old }: MemberRemoveRequest,
    peer_urls: Vec<String>,
    is_forced: bool,
) -> Result<MemberRemoveResponse, ServerError> {
    front.ready().await?;
    front.read_barrier().await?;
    let table = front.look_up(&(), |front, ()| front.backend.reader().store_table()).await??;
    let stores = table.into_iter().flat_map(|table| table.joined).map(|store| store.peer_url);
    check_successor_urls(&peer_urls, old, &members(front).await?, &stores.collect::<Vec<_>>())
        .map_err(ServerError::Refused)?;
    let force = if is_forced { " --force" } else { "" };
    front.audit(format_args!("member replace {old:x} --peer-urls {}{force}", peer_urls.join(",")));
    let relies_on = if is_forced { Vec::new() } else { check_removal(front, old).await? };
    let addition = front.backend.plan_replacement(old, peer_urls, is_forced).await?;
    make(front, MembersChange::Remove(old), relies_on).await?;
    let (_, members) = make(front, addition, Vec::new()).await.map_err(|error| {
        ServerError::Refused(format!(
            "member {old:x} is removed, but adding its successor failed: {error}. Unless `quorate \
             ctl member list` shows the successor, run `quorate ctl member add`"
        ))
    })?;
    Ok(MemberRemoveResponse { header: Some(header(front)), members })
}

/// Refuses the removal of a member that is needed. Returns the members that it relies on.
async fn check_removal(front: &Front, id: u64) -> Result<Vec<u64>, ServerError> {
    let table = |front: &Front, (): &()| front.backend.reader().store_table();
    if front.look_up(&(), table).await??.is_some() {
        // The table must show an earlier removal that another member has answered.
        front.read_barrier().await?;
    }
    let others = |front: &Front, id: &u64| {
        other_store_members(&front.backend.reader(), &front.backend.members(), *id)
    };
    let relies_on = front.look_up(&id, others).await??;
    let table = front.look_up(&(), table).await??;
    check_member_loss(&front.metrics.subsystems, table.as_ref(), id)?;
    Ok(relies_on)
}

/// The members on whose stores [`check_member_loss`] counts; none if `leaving` has no store. Call
/// it before that check. The leader removes `leaving` only while all of them are members.
///
/// # Errors
/// The state cannot be read.
pub fn other_store_members(
    reader: &Reader,
    members: &[Member],
    leaving: u64,
) -> Result<Vec<u64>, ServerError> {
    let has_store = |table: &StoreTable| table.of_member(leaving).is_some_and(|it| it.is_created);
    let Some(table) = reader.store_table()?.filter(has_store) else { return Ok(Vec::new()) };
    let infos = reader.member_infos()?;
    // A removed member's store stays in the table until its tombstone is applied, so it counts. A
    // successor that has only been handed a store is no member yet, and that store is down.
    let is_or_was_member = |id: &u64| {
        members.iter().any(|it| it.id == *id)
            || infos.iter().any(|it| it.id == *id && it.attributes.is_some())
    };
    let others = table.stores.iter().filter(|row| row.is_created && row.member != leaving);
    Ok(others.map(|row| row.member).filter(is_or_was_member).collect())
}

/// Refuses the loss of `member` and its directory if a subsystem needs it. Every removal and
/// replacement calls this, whether by an operator, the adviser or a damaged member itself.
///
/// # Errors
/// [`ServerError::StoreNeeded`] for a member with a store; etcd's own for the last member.
pub fn check_member_loss(
    subsystems: &SubsystemRegistry,
    table: Option<&StoreTable>,
    member: u64,
) -> Result<(), ServerError> {
    let verdict = subsystems.check_member_loss(member);
    let Some(row) = table.and_then(|table| table.of_member(member)).filter(|row| row.is_created)
    else {
        return verdict.map_err(|why| {
            // The last member with the keys: etcd's clients match this error.
            if matches!(why, UnsafeStep::LastCopy { .. }) {
                return ServerError::Members(MembersError::NotEnoughStarted);
            }
            ServerError::Refused(format!(
                "member {member:x} is needed: {why}. `quorate ctl member remove --force` removes \
                 it all the same"
            ))
        });
    };
    let knows_regions = subsystems.all().iter().any(|it| it.name() == REGIONS_SUBSYSTEM);
    let reason = match verdict {
        Ok(()) if knows_regions => return Ok(()),
        Ok(()) => "only a member with --tikv and an open store can check whether regions need it"
            .to_owned(),
        Err(why @ (UnsafeStep::Majority { .. } | UnsafeStep::LastCopy { .. })) => {
            format!("regions would lose their majority or their data ({why})")
        }
        Err(why @ (UnsafeStep::Forbidden { .. } | UnsafeStep::Unknown { .. })) => why.to_string(),
    };
    Err(ServerError::StoreNeeded(row.id, reason))
}

/// Updates a member's peer URLs.
///
/// # Errors
/// Those of [`Backend::change_members_for`](crate::backend::Backend::change_members_for).
pub async fn member_update(
    front: &Front,
    request: MemberUpdateRequest,
) -> Result<MemberUpdateResponse, ServerError> {
    let MemberUpdateRequest { id, peer_ur_ls: peer_urls } = request;
    let (_, members) = change(front, MembersChange::Update { id, peer_urls }).await?;
    Ok(MemberUpdateResponse { header: Some(header(front)), members })
}

/// Promotes a learner to a voter.
///
/// # Errors
/// Those of [`Backend::change_members_for`](crate::backend::Backend::change_members_for).
pub async fn member_promote(
    front: &Front,
    request: MemberPromoteRequest,
) -> Result<MemberPromoteResponse, ServerError> {
    let failed = |error: &ServerError| {
        front.metrics.promotions_failed.feed([status_of(error).message()], Counter::increment);
    };
    let (_, members) =
        change(front, MembersChange::Promote(request.id)).await.inspect_err(failed)?;
    front.metrics.promotions.increment();
    Ok(MemberPromoteResponse { header: Some(header(front)), members })
}

/// Changes the membership. Returns the id of the affected member, and all members afterwards.
async fn change(front: &Front, change: MembersChange) -> Result<(u64, Vec<Member>), ServerError> {
    front.ready().await?;
    // Before the audit line, which would show a password.
    if let MembersChange::Add { peer_urls, .. } | MembersChange::Update { peer_urls, .. } = &change
        && !peer_urls.iter().all(|url| is_fit_to_show(url))
    {
        return Err(ServerError::Members(MembersError::BadUrls));
    }
    front.audit(format_args!("member {}", words(&change)));
    make(front, change, Vec::new()).await
}

async fn make(
    front: &Front,
    change: MembersChange,
    relies_on: Vec<u64>,
) -> Result<(u64, Vec<Member>), ServerError> {
    let id =
        front.backend.change_members_relying_on(front.caller.as_ref(), change, relies_on).await?;
    // A member that removed itself can no longer reach a quorum, and returns its local list.
    let _ = front.read_barrier().await;
    Ok((id, members(front).await.map_err(ServerError::after_apply)?))
}

/// Whether a peer URL is free of control characters and credentials. Logs and member lists show it.
fn is_fit_to_show(url: &str) -> bool {
    let has_credentials = !url.starts_with("unix") && url.contains(['@', '?']);
    !has_credentials && !url.contains(char::is_control)
}

/// A change as `ctl member` would ask for it.
fn words(change: &MembersChange) -> String {
    match change {
        MembersChange::Add { peer_urls, is_learner, is_witness } => {
            let learner = if *is_learner { " --learner" } else { "" };
            let witness = if *is_witness { " --witness" } else { "" };
            format!("add --peer-urls {}{learner}{witness}", peer_urls.join(","))
        }
        MembersChange::Remove(id) => format!("remove {id:x}"),
        MembersChange::Update { id, peer_urls } => {
            format!("update {id:x} --peer-urls {}", peer_urls.join(","))
        }
        MembersChange::Promote(id) => format!("promote {id:x}"),
        MembersChange::Demote(id) => format!("demote {id:x}"),
        MembersChange::Replace(id) => format!("replace {id:x}"),
    }
}

fn header(front: &Front) -> ResponseHeader {
    ResponseHeader { revision: 0, ..front.header() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_hold_no_credentials_or_control_characters() {
        for url in ["http://ann:secret@a:1", "http://a?secret:1", "http://a\n:1", "unix://a\u{1b}"]
        {
            assert!(!is_fit_to_show(url), "{url:?}");
        }
        assert!(is_fit_to_show("https://[::1]:1") && is_fit_to_show("unix:///run/etcd@1.sock"));
    }
}
