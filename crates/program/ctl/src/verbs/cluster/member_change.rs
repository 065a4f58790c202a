//! `member add remove update promote replace`.

use anyhow::Context;
use clap::Args;
use prost::Message;
use quorate_cli_common::{CliError, output};
use quorate_etcd_client::Cause;
use quorate_etcd_common::replacement::{SUCCESSOR_METADATA, check_successor_urls};
use quorate_etcd_proto::{
    etcdserverpb::{
        Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
        MemberPromoteRequest, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
        MemberUpdateResponse, ResponseHeader,
    },
    inspect::RaftRequest,
};
use quorate_raft::NodeId;
use serde::Serialize;
use tonic::metadata::MetadataValue;

use super::{approvals, member::MemberJson, member_id, member_store, member_wait};
use crate::{
    args::{bad_arguments, coded},
    client::{
        channel::Channel,
        rpc::Call,
        session::{CallError, Session},
    },
    print::{Answer, Lines, json},
};

/// `member add`
#[derive(Clone, Debug, Args)]
pub(crate) struct AddArgs {
    /// Name of the new member
    arguments: Vec<String>,
    /// Comma-separated peer URLs of the new member
    #[arg(long, default_value = "")]
    peer_urls: String,
    /// Add a learner, which does not vote until it is promoted
    #[arg(long)]
    learner: bool,
    /// Add a witness, which votes but stores no data
    #[arg(long, conflicts_with = "learner")]
    witness: bool,
}

/// `member update`
#[derive(Clone, Debug, Args)]
pub(crate) struct UpdateArgs {
    /// Member ID in hexadecimal, or member name
    arguments: Vec<String>,
    /// The member's new comma-separated peer URLs
    #[arg(long, default_value = "")]
    peer_urls: String,
}

/// `member remove`
#[derive(Clone, Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Member ID in hexadecimal, or member name
    arguments: Vec<String>,
    /// Remove the member even if regions need its store; see `store recover` (not in etcdctl)
    #[arg(long)]
    force: bool,
}

/// `member promote` and `wait`
#[derive(Clone, Debug, Args)]
pub(crate) struct IdArgs {
    /// Member ID in hexadecimal, or member name
    arguments: Vec<String>,
}

/// `member replace`
#[derive(Clone, Debug, Args)]
pub(crate) struct ReplaceArgs {
    /// Member ID in hexadecimal, or member name
    arguments: Vec<String>,
    /// Comma-separated peer URLs of the new member, if they differ from the old member's
    #[arg(long, default_value = "")]
    peer_urls: String,
    /// Wait until the new member has started, has caught up and, unless it is a learner, votes
    #[arg(long)]
    wait: bool,
    /// Replace the member even if it is running, or if regions need its store; see `store recover`
    #[arg(long)]
    force: bool,
}

/// Adds a member. The `simple` format prints the settings to start it with.
pub(crate) async fn add(session: &Session, args: &AddArgs) -> Result<(), CliError> {
    let [name] = &args.arguments[..] else {
        return Err(bad_arguments("member name not provided"));
    };
    let peer_urls =
        urls(&args.peer_urls).ok_or_else(|| bad_arguments("member peer urls not provided"))?;
    let is_learner = args.learner;
    let is_witness = args.witness;
    let request = MemberAddRequest { peer_ur_ls: peer_urls, is_learner, is_witness };
    let answer = approvals::ask(session, Call::of(&request)).await?;
    session.show(&Added { name: name.clone(), answer, store: Vec::new(), hex: session.global.hex })
}

/// Removes a member.
pub(crate) async fn remove(session: &Session, args: &RemoveArgs) -> Result<(), CliError> {
    let id = id_of(session, &args.arguments).await?;
    let answer: MemberRemoveResponse = approvals::ask(session, removal(id, args.force)).await?;
    session.show(&Changed {
        id,
        what: "removed from",
        header: answer.header,
        members: answer.members,
        hex: session.global.hex,
    })
}

fn removal(id: u64, is_forced: bool) -> Call {
    Call::of(&MemberRemoveRequest { id }).forced(is_forced)
}

/// Changes a member's peer URLs.
pub(crate) async fn update(session: &Session, args: &UpdateArgs) -> Result<(), CliError> {
    let id = id_of(session, &args.arguments).await?;
    let peer_ur_ls =
        urls(&args.peer_urls).ok_or_else(|| bad_arguments("member peer urls not provided"))?;
    let request = MemberUpdateRequest { id, peer_ur_ls };
    let answer: MemberUpdateResponse = approvals::ask(session, Call::of(&request)).await?;
    session.show(&Changed {
        id,
        what: "updated in",
        header: answer.header,
        members: answer.members,
        hex: session.global.hex,
    })
}

/// Promotes a learner.
pub(crate) async fn promote(session: &Session, args: &IdArgs) -> Result<(), CliError> {
    let id = id_of(session, &args.arguments).await?;
    let answer = session.unary(&MemberPromoteRequest { id }).await?;
    session.show(&Changed {
        id,
        what: "promoted in",
        header: answer.header,
        members: answer.members,
        hex: session.global.hex,
    })
}

/// Replaces a lost member with a new one of the same name and role. The old one is removed first,
/// so that it does not count towards the quorum.
pub(crate) async fn replace(session: &Session, args: &ReplaceArgs) -> Result<(), CliError> {
    let id = id_of(session, &args.arguments).await?;
    let channel = session.connect().await?;
    let listed = channel.unary(&MemberListRequest { linearizable: true }).await?;
    let old = listed.members.iter().find(|member| member.id == id).cloned();
    let Member { name, peer_ur_ls, is_learner, .. } =
        old.with_context(|| format!("member {id:x} is not in the cluster"))?;
    let peer_ur_ls = urls(&args.peer_urls).unwrap_or(peer_ur_ls);
    check_successor_urls(&peer_ur_ls, id, &listed.members, &[]).map_err(|why| coded(1, why))?;
    let is_learner = is_learner && !is_to_vote(&channel, id).await?;
    let is_witness = NodeId(id).is_witness();
    let store = if is_witness { Vec::new() } else { member_store::settings(session, &name).await };
    let mut call = removal(id, args.force);
    let successor = MetadataValue::try_from(peer_ur_ls.join(",")).context("send the peer URLs")?;
    call.metadata.insert(SUCCESSOR_METADATA, successor);
    let MemberRemoveResponse { header, members } = channel.start(call).await?;
    let is_successor = |member: &&Member| member.id != id && member.peer_ur_ls == peer_ur_ls;
    let answer = if let Some(successor) = members.iter().find(is_successor) {
        // A new voter is listed as a learner until it has caught up.
        let member = Some(Member { is_learner, ..successor.clone() });
        MemberAddResponse { header, member, members }
    } else {
        // etcd and 0.6.0 have only removed the old member.
        let request = MemberAddRequest { peer_ur_ls, is_learner, is_witness };
        channel.unary(&request).await.map_err(|CallError { text, .. }| {
            coded(
                1,
                format!("member {id:x} is removed, and none is added in its place yet: {text}"),
            )
        })?
    };
    let added = Added { name, answer, store, hex: session.global.hex };
    session.show(&added)?;
    if !added.store.is_empty() {
        output::complain(format_args!(
            "also give the new member the old one's other --tikv-* flags"
        ));
    }
    if args.wait { member_wait::run(session, added.member().id, !is_learner).await } else { Ok(()) }
}

/// Whether a member that is listed as a learner was added as a voter. etcd has no such learners.
async fn is_to_vote(channel: &Channel, id: u64) -> Result<bool, CallError> {
    let raft = match channel.unary(&RaftRequest::default()).await {
        Err(error) if error.cause == Cause::Unimplemented => return Ok(false),
        raft => raft?,
    };
    // It may have been promoted since it was listed.
    Ok(raft.awaiting_vote.contains(&id) || raft.voters.contains(&id))
}

/// Waits until a member is a voter.
pub(crate) async fn wait(session: &Session, args: &IdArgs) -> Result<(), CliError> {
    member_wait::run(session, id_of(session, &args.arguments).await?, true).await
}

async fn id_of(session: &Session, arguments: &[String]) -> Result<u64, CliError> {
    let [id] = arguments else { return Err(bad_arguments("member ID is not provided")) };
    member_id::resolve(session, id).await
}

fn urls(text: &str) -> Option<Vec<String>> {
    (!text.is_empty()).then(|| text.split(',').map(str::to_owned).collect())
}

struct Added {
    name: String,
    answer: MemberAddResponse,
    /// The variables that give it a store like that of the member which it replaces.
    store: Vec<(&'static str, String)>,
    hex: bool,
}

impl Added {
    fn member(&self) -> Member {
        self.answer.member.clone().unwrap_or_default()
    }

    /// The new member's `--initial-cluster`.
    fn initial_cluster(&self) -> String {
        let own = self.member().id;
        let of = |member: &Member| {
            let name = if member.id == own { &self.name } else { &member.name };
            member.peer_ur_ls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>()
        };
        self.answer.members.iter().flat_map(of).collect::<Vec<_>>().join(",")
    }
}

impl Answer for Added {
    fn simple(&self, out: &mut Lines) {
        let cluster = self.answer.header.as_ref().map_or(0, |header| header.cluster_id);
        let member = self.member();
        let role = if member.is_learner { " as learner" } else { "" };
        out.line(format!("Member {:16x} added{role} to cluster {cluster:16x}", member.id));
        out.line("");
        out.line(format!("ETCD_NAME={:?}", self.name));
        out.line(format!("ETCD_INITIAL_CLUSTER={:?}", self.initial_cluster()));
        let advertised = member.peer_ur_ls.join(",");
        out.line(format!("ETCD_INITIAL_ADVERTISE_PEER_URLS={advertised:?}"));
        out.line("ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
        for (variable, value) in &self.store {
            out.line(format!("{variable}={value:?}"));
        }
    }

    fn fields(&self, out: &mut Lines) {
        let member = self.member();
        out.header(self.answer.header.as_ref());
        out.id("ID", member.id);
        out.quoted("Name", self.name.as_bytes());
        member.peer_ur_ls.iter().for_each(|url| out.quoted("PeerURL", url.as_bytes()));
    }

    fn json(&self) -> impl Serialize {
        AddedJson {
            header: json::header_in(self.answer.header.as_ref(), self.hex),
            member: MemberJson::of(&self.member(), self.hex),
            members: self.answer.members.iter().map(|one| MemberJson::of(one, self.hex)).collect(),
        }
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.answer.encode_to_vec())
    }
}

#[derive(Serialize)]
struct AddedJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    header: Option<json::Header>,
    member: MemberJson,
    members: Vec<MemberJson>,
}

struct Changed {
    id: u64,
    what: &'static str,
    header: Option<ResponseHeader>,
    members: Vec<Member>,
    hex: bool,
}

impl Answer for Changed {
    fn simple(&self, out: &mut Lines) {
        let cluster = self.header.as_ref().map_or(0, |header| header.cluster_id);
        out.line(format!("Member {:16x} {} cluster {cluster:16x}", self.id, self.what));
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.header.as_ref());
    }

    fn json(&self) -> impl Serialize {
        ChangedJson {
            header: json::header_in(self.header.as_ref(), self.hex),
            members: self.members.iter().map(|one| MemberJson::of(one, self.hex)).collect(),
        }
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(
            MemberListResponse { header: self.header, members: self.members.clone() }
                .encode_to_vec(),
        )
    }
}

#[derive(Serialize)]
struct ChangedJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    header: Option<json::Header>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    members: Vec<MemberJson>,
}
