//! The verbs of `member`, and `member list` itself.

use clap::{Args, Subcommand};
use prost::Message;
use quorate_cli_common::CliError;
use quorate_etcd_client::cause;
use quorate_etcd_proto::etcdserverpb::{Member, MemberListRequest, MemberListResponse};
use quorate_raft::NodeId;
use serde::Serialize;

use super::member_change::{self, AddArgs, IdArgs, RemoveArgs, ReplaceArgs, UpdateArgs};
use crate::{
    client::session::Session,
    print::{Answer, Lines, Table, json},
    verbs::{
        keys::kv::is_serializable,
        remedies::{self, Needs},
    },
};

/// `member`
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum MemberVerb {
    /// List all members in the cluster
    List(ListArgs),
    /// Add a member to the cluster
    Add(AddArgs),
    /// Remove a member from the cluster
    Remove(RemoveArgs),
    /// Update a member's peer URLs
    Update(UpdateArgs),
    /// Promote a learner to a voter
    Promote(IdArgs),
    /// Remove a member whose data is lost, and add a new one in its place (not in etcdctl)
    Replace(ReplaceArgs),
    /// Wait until a new member has caught up and is a voter (not in etcdctl)
    Wait(IdArgs),
}

/// `member list`
#[derive(Clone, Debug, Args)]
pub(crate) struct ListArgs {
    /// Consistency: l (linearizable) or s (serializable)
    #[arg(long, default_value = "l")]
    consistency: String,
}

/// Runs a verb of `member`.
pub(crate) async fn run(session: &Session, verb: MemberVerb) -> Result<(), CliError> {
    match verb {
        MemberVerb::List(args) => list(session, &args).await,
        MemberVerb::Add(args) => member_change::add(session, &args).await,
        MemberVerb::Remove(args) => member_change::remove(session, &args).await,
        MemberVerb::Update(args) => member_change::update(session, &args).await,
        MemberVerb::Promote(args) => member_change::promote(session, &args).await,
        MemberVerb::Wait(args) => member_change::wait(session, &args).await,
        MemberVerb::Replace(args) => {
            let replace = Box::pin(member_change::replace(session, &args));
            remedies::on_failure(session, Needs::Members, replace).await
        }
    }
}

async fn list(session: &Session, args: &ListArgs) -> Result<(), CliError> {
    let linearizable = !is_serializable(&args.consistency)?;
    let answer = session.unary(&MemberListRequest { linearizable }).await.inspect_err(|error| {
        if let Some(count) = cause::founding_members(&error.text) {
            session.show_cause(&format!("founding-{count}"));
        }
    })?;
    session.show(&List { answer, hex: session.global.hex })
}

fn row(member: &Member) -> Vec<String> {
    let status = match &*member.name {
        "" => "unstarted",
        _ if NodeId(member.id).is_witness() => "witness",
        _ => "started",
    };
    vec![
        format!("{:x}", member.id),
        status.to_owned(),
        member.name.clone(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
        member.is_learner.to_string(),
    ]
}

struct List {
    answer: MemberListResponse,
    hex: bool,
}

impl Answer for List {
    fn simple(&self, out: &mut Lines) {
        self.answer.members.iter().for_each(|member| out.line(row(member).join(", ")));
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.answer.header.as_ref());
        for member in &self.answer.members {
            out.id("ID", member.id);
            out.quoted("Name", member.name.as_bytes());
            member.peer_ur_ls.iter().for_each(|url| out.quoted("PeerURL", url.as_bytes()));
            member.client_ur_ls.iter().for_each(|url| out.quoted("ClientURL", url.as_bytes()));
            out.field("IsLearner", member.is_learner);
            out.line("");
        }
    }

    fn json(&self) -> impl Serialize {
        let member = |member: &Member| MemberJson::of(member, self.hex);
        let header = json::header_in(self.answer.header.as_ref(), self.hex);
        ListJson { header, members: self.answer.members.iter().map(member).collect() }
    }

    fn table(&self) -> Option<Table> {
        let head = ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
        Some(Table::new(&head, self.answer.members.iter().map(row)))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.answer.encode_to_vec())
    }
}

#[derive(Serialize)]
struct ListJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    header: Option<json::Header>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    members: Vec<MemberJson>,
}

/// A member in the `json` format.
#[derive(Serialize)]
pub(crate) struct MemberJson {
    #[serde(rename = "ID", skip_serializing_if = "json::is_zero")]
    id: json::Id,
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(rename = "peerURLs", skip_serializing_if = "Vec::is_empty")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs", skip_serializing_if = "Vec::is_empty")]
    client_urls: Vec<String>,
    #[serde(rename = "isLearner", skip_serializing_if = "json::is_zero")]
    is_learner: bool,
}

impl MemberJson {
    pub(crate) fn of(member: &Member, hex: bool) -> Self {
        Self {
            id: json::Id::new(member.id, hex),
            name: member.name.clone(),
            peer_urls: member.peer_ur_ls.clone(),
            client_urls: member.client_ur_ls.clone(),
            is_learner: member.is_learner,
        }
    }
}
