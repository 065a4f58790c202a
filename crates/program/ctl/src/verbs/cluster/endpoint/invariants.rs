//! `endpoint invariants`: fetches each member's Raft state twice, and checks Raft's invariants.
//!
//! It changes nothing, and needs no leader. [`judge`] has the invariants.

use quorate_cli_common::{CliError, output};
use quorate_etcd_client::Cause;
use quorate_etcd_common::invariants::{
    ASK_AGAIN_AFTER, RaftReport, Ruling, StateHash, Survey, Surveyed, judge,
};
use quorate_etcd_proto::{
    etcdserverpb::HashKvRequest,
    inspect::{RaftRequest, RaftResponse},
};
use quorate_raft::NodeId;
use serde::Serialize;

use crate::{
    args::coded,
    client::{
        channel::Channel,
        session::{CallError, Session},
    },
    exit,
    print::{Answer, Lines, Table},
};

/// Attempts to fetch comparable hashes, since members compact at different times.
const HASH_TRIES: usize = 5;

/// An endpoint that answered.
#[derive(Clone)]
struct Member {
    endpoint: String,
    channel: Channel,
    id: u64,
    /// Equal to `id` for a witness that is queried through another member; otherwise 0.
    witness: u64,
    cluster: u64,
    revision: i64,
}

/// Queries the members, checks the invariants and prints the result. The exit code is 1 if an
/// invariant is broken, and otherwise [`exit::UNKNOWN`] if an invariant or a member could not be
/// checked.
///
/// # Errors
/// No member responds, or the endpoints belong to different clusters.
pub(super) async fn run(session: &Session, endpoints: Vec<String>) -> Result<(), CliError> {
    let mut cluster = Survey::default();
    let mut members = first_round(session, endpoints, &mut cluster).await;
    if members.is_empty() {
        return Err(coded(exit::UNKNOWN, cluster.missing.join("; ")));
    }
    check_same_cluster(&members)?;
    query_witnesses(&mut members, &mut cluster).await;
    tokio::time::sleep(ASK_AGAIN_AFTER).await;
    second_round(&mut members, &mut cluster).await;
    // Witnesses have no state.
    members.retain(|member| !NodeId(member.id).is_witness());
    hash(&mut members, &mut cluster).await;
    let report = Report {
        verdicts: judge(&cluster),
        members: cluster.members.len(),
        silent: cluster.silent().len(),
    };
    session.show(&report)?;
    for silent in cluster.missing.iter().chain(&cluster.lost) {
        output::complain(format_args!("no answer: {silent}"));
    }
    match (report.count("broken"), report.count("unknown") + report.silent) {
        (0, 0) => Ok(()),
        (0, _) => Err(CliError::Silent(exit::UNKNOWN)),
        (_, _) => Err(CliError::Silent(1)),
    }
}

/// Rejects members of different clusters, whose states cannot be compared.
fn check_same_cluster(members: &[Member]) -> Result<(), CliError> {
    let cluster = members.first().map(|first| first.cluster);
    let of_another = |member: &&Member| Some(member.cluster) != cluster;
    match members.iter().find(of_another) {
        None => Ok(()),
        Some(Member { endpoint, cluster, .. }) => Err(coded(
            exit::ARGUMENTS,
            format!("endpoint {endpoint} is of another cluster: {cluster:x}"),
        )),
    }
}

/// Queries every endpoint for the first time. A member with two endpoints counts once.
async fn first_round(
    session: &Session,
    endpoints: Vec<String>,
    cluster: &mut Survey,
) -> Vec<Member> {
    let mut members: Vec<Member> = Vec::new();
    for endpoint in endpoints {
        let (member, answer) = match query_endpoint(session, &endpoint).await {
            Ok(queried) => queried,
            Err(error) => {
                cluster.missing.push(error.text);
                continue;
            }
        };
        if members.iter().all(|known| known.id != member.id) {
            let first = RaftReport::from(&answer);
            cluster.members.push(Surveyed { id: member.id, endpoint, first, second: None });
            members.push(member);
        }
    }
    members
}

/// Witnesses have no client URLs, so each is queried through the first member that reaches it.
async fn query_witnesses(members: &mut Vec<Member>, cluster: &mut Survey) {
    let direct = members.clone();
    'witnesses: for id in cluster.silent().into_iter().filter(|id| NodeId(*id).is_witness()) {
        let endpoint = format!("witness {id:x}");
        for through in &direct {
            let Ok(answer) = raft_state(&endpoint, &through.channel, id).await else { continue };
            let first = RaftReport::from(&answer);
            members.push(Member { endpoint: endpoint.clone(), id, witness: id, ..through.clone() });
            cluster.members.push(Surveyed { id, endpoint, first, second: None });
            continue 'witnesses;
        }
        cluster.missing.push(format!("{endpoint}: no member reaches it"));
    }
}

async fn query_endpoint(
    session: &Session,
    endpoint: &str,
) -> Result<(Member, RaftResponse), CallError> {
    let channel = session.connect_to(endpoint).await?;
    let answer = raft_state(endpoint, &channel, 0).await?;
    let header = answer.header.unwrap_or_default();
    let member = Member {
        endpoint: endpoint.to_owned(),
        channel,
        id: header.member_id,
        witness: 0,
        cluster: header.cluster_id,
        revision: header.revision,
    };
    Ok((member, answer))
}

/// Fetches one member's Raft state.
async fn raft_state(
    endpoint: &str,
    channel: &Channel,
    witness: u64,
) -> Result<RaftResponse, CallError> {
    channel.unary(&RaftRequest { witness }).await.map_err(|mut error| {
        if error.cause == Cause::Unimplemented {
            error.text = format!("it is not Quorate, or is an older release ({})", error.text);
        }
        at(endpoint, &error)
    })
}

/// Prefixes an error with its endpoint.
fn at(endpoint: &str, error: &CallError) -> CallError {
    CallError::unanswered(format!("endpoint {endpoint}: {}", error.text))
}

/// Queries the members that responded a second time.
async fn second_round(members: &mut [Member], cluster: &mut Survey) {
    for (member, seen) in members.iter_mut().zip(&mut cluster.members) {
        match raft_state(&member.endpoint, &member.channel, member.witness).await {
            Ok(answer) => {
                member.revision = answer.header.unwrap_or_default().revision;
                seen.second = Some(RaftReport::from(&answer));
            }
            Err(error) => cluster.lost.push(error.text),
        }
    }
}

/// Fetches each member's hash at a revision that all have reached, with equal compaction revisions.
async fn hash(members: &mut [Member], cluster: &mut Survey) {
    for _ in 0..HASH_TRIES {
        let revision = members.iter().map(|member| member.revision).min().unwrap_or_default();
        cluster.hashes.clear();
        cluster.hashes_missing.clear();
        for member in &mut *members {
            match hash_of(member, revision).await {
                Ok(hash) => cluster.hashes.push(hash),
                Err(error) => cluster.hashes_missing.push(at(&member.endpoint, &error).text),
            }
        }
        let compacted = |hash: &StateHash| hash.compact_revision;
        let first = cluster.hashes.first().map(compacted);
        let agree = cluster.hashes.iter().all(|hash| Some(compacted(hash)) == first);
        if agree && cluster.hashes_missing.is_empty() {
            return;
        }
        tokio::time::sleep(ASK_AGAIN_AFTER).await;
        for member in &mut *members {
            if let Ok(answer) = raft_state(&member.endpoint, &member.channel, member.witness).await
            {
                member.revision = answer.header.unwrap_or_default().revision;
            }
        }
    }
}

async fn hash_of(member: &Member, revision: i64) -> Result<StateHash, CallError> {
    let answer = member.channel.unary(&HashKvRequest { revision }).await?;
    Ok(StateHash {
        endpoint: member.endpoint.clone(),
        value: answer.hash,
        revision: answer.hash_revision,
        compact_revision: answer.compact_revision,
    })
}

/// The command's output.
struct Report {
    verdicts: Vec<(&'static str, Ruling)>,
    members: usize,
    /// The number of voters that did not respond.
    silent: usize,
}

impl Report {
    fn count(&self, word: &str) -> usize {
        self.verdicts.iter().filter(|(_, verdict)| verdict.words().0 == word).count()
    }

    fn counts(&self) -> [(&'static str, usize); 6] {
        [
            ("invariants", self.verdicts.len()),
            ("ok", self.count("ok")),
            ("broken", self.count("broken")),
            ("unknown", self.count("unknown")),
            ("members", self.members),
            ("silent", self.silent),
        ]
    }
}

impl Answer for Report {
    fn simple(&self, out: &mut Lines) {
        for (name, verdict) in &self.verdicts {
            let (word, why) = verdict.words();
            match why {
                None => out.line(format_args!("{name}: {word}")),
                Some(why) => out.line(format_args!("{name}: {word}: {why}")),
            }
        }
        let counts = self.counts().map(|(name, count)| format!("{name}={count}"));
        out.line(counts.join(" "));
    }

    fn fields(&self, out: &mut Lines) {
        for (name, verdict) in &self.verdicts {
            let (word, why) = verdict.words();
            out.quoted("Invariant", name.as_bytes());
            out.quoted("Verdict", word.as_bytes());
            out.quoted("Why", why.unwrap_or_default().as_bytes());
            out.line("");
        }
        for (name, count) in self.counts() {
            out.field(name, count);
        }
    }

    fn json(&self) -> impl Serialize {
        let invariants = self.verdicts.iter().map(|(name, verdict)| {
            let (verdict, why) = verdict.words();
            InvariantJson { name, verdict, why }
        });
        let [_, (_, ok), (_, broken), (_, unknown), (_, members), (_, silent)] = self.counts();
        ReportJson { invariants: invariants.collect(), ok, broken, unknown, members, silent }
    }

    fn table(&self) -> Option<Table> {
        let row = |(name, verdict): &(&'static str, Ruling)| {
            let (word, why) = verdict.words();
            vec![(*name).to_owned(), word.to_owned(), why.unwrap_or_default().to_owned()]
        };
        Some(Table::new(&["INVARIANT", "VERDICT", "WHY"], self.verdicts.iter().map(row)))
    }
}

#[derive(Serialize)]
struct ReportJson<'a> {
    invariants: Vec<InvariantJson<'a>>,
    ok: usize,
    broken: usize,
    unknown: usize,
    members: usize,
    silent: usize,
}

#[derive(Serialize)]
struct InvariantJson<'a> {
    name: &'a str,
    verdict: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<&'a str>,
}
