//! The tables of members and of their links. A narrow window drops whole columns, the least
//! important first.

use std::time::Duration;

use quorate_etcd_proto::{etcdserverpb::Member, inspect::PeerLink};
use quorate_raft::NodeId;
use quorate_sorted::SharedSort;
use ratatui::{
    style::{Style, Stylize},
    text::{Line, Span},
};

use crate::print::units::{latency, size};
use crate::{
    top::{cluster::Cluster, probe::Report},
    verbs::cluster::endpoint::network,
};

/// The space between two columns.
const GAP: usize = 2;
/// The failure detector's phi, in thousandths, above which a peer is most likely down.
const SUSPICIOUS_PHI_MILLI: u64 = 8000;

/// A title and a rank. Higher ranks are dropped first; rank 0 is never dropped and is left-aligned.
type Column = (&'static str, u8);

const MEMBER_COLUMNS: [Column; 18] = [
    ("NAME", 0),
    ("ROLE", 0),
    ("TERM", 2),
    ("COMMIT", 3),
    ("APPLIED", 6),
    ("LAG", 1),
    ("READS/S", 5),
    ("P50", 7),
    ("P99", 3),
    ("FSYNC P99", 3),
    ("DATA", 4),
    ("QUOTA", 4),
    ("FILE", 8),
    ("MEMORY", 6),
    ("CPU", 6),
    ("VERSION", 7),
    ("ID", 9),
    ("ENDPOINT", 9),
];

const NETWORK_COLUMNS: [Column; 7] = [
    ("FROM", 0),
    ("TO", 0),
    ("LINK", 0),
    ("ROUND TRIP", 1),
    ("JITTER", 4),
    ("LATE", 3),
    ("PHI", 2),
];

pub(super) fn members(cluster: &Cluster, width: u16) -> Vec<Line<'static>> {
    let row = |member: &Member| {
        let report = cluster.report(member.id);
        let Span { content: role, style } = role(cluster, member);
        let head = [Some(cluster.name(member.id)), Some(role.into_owned())];
        let figures = report.map_or_default(|report| figures(cluster, report));
        let tail = [Some(format!("{:x}", member.id)), cluster.endpoint_of(member).cloned()];
        let cells = head.into_iter().chain(figures).chain(tail);
        (style, cells.map(|cell| cell.unwrap_or_else(|| "-".into())).collect())
    };
    table(&MEMBER_COLUMNS, cluster.members.iter().map(row).collect(), width)
}

fn role(cluster: &Cluster, member: &Member) -> Span<'static> {
    let leads = cluster.leadership.is_some_and(|it| it.leader == member.id);
    match cluster.report(member.id).map(|report| &report.status) {
        None if NodeId(member.id).is_witness() => "witness".into(),
        None if member.client_ur_ls.is_empty() => "unstarted".yellow(),
        None => "no answer".red(),
        Some(_) if leads => "leader".green(),
        Some(status) if status.leader == member.id => "deposed".yellow(),
        Some(status) if status.leader == 0 => "no leader".yellow(),
        Some(status) if status.is_learner => "learner".into(),
        Some(_) => "follower".into(),
    }
}

fn figures(cluster: &Cluster, report: &Report) -> [Option<String>; 14] {
    let status = &report.status;
    let load = report.load.unwrap_or_default();
    // A report from a later round would make this member look a whole interval behind.
    let same_round = cluster.reports().filter(|other| other.round <= report.round);
    let commit = same_round.map(|other| other.status.raft_index).max();
    let quota_percent = status.db_size.saturating_mul(100).checked_div(status.db_size_quota);
    [
        Some(status.raft_term.to_string()),
        Some(status.raft_index.to_string()),
        Some(status.raft_applied_index.to_string()),
        commit.map(|commit| commit.saturating_sub(status.raft_applied_index).to_string()),
        load.reads_per_second.map(|rate| rate.to_string()),
        load.request_p50.map(latency),
        load.request_p99.map(latency),
        load.fsync_p99.map(latency),
        status.db_size.try_into().ok().map(size),
        quota_percent.map(|percent| format!("{percent}%")),
        report.file_bytes.map(size),
        report.memory_bytes.map(size),
        load.cpu_share.map(|share| format!("{:.0}%", share * 100.0)),
        Some(report.build.clone().unwrap_or_else(|| format!("etcd {}", status.version))),
    ]
}

pub(super) fn network(cluster: &Cluster, width: u16) -> Vec<Line<'static>> {
    let row = |from: u64, link: &PeerLink| {
        let state = match link.connected {
            false => "down".red(),
            true if link.phi_milli > SUSPICIOUS_PHI_MILLI => "silent".yellow(),
            true => "up".into(),
        };
        let head = [cluster.name(from), cluster.name(link.peer), state.content.into_owned()];
        // The last round trips of a peer that does not answer are not its present ones.
        let is_up = link.connected && link.phi_milli <= SUSPICIOUS_PHI_MILLI;
        let time = |ns| if is_up { latency(Duration::from_nanos(ns)) } else { "-".to_owned() };
        let times = [link.round_trip_ns, link.jitter_ns].map(time);
        let [_, _, late, phi] = network::figures(link);
        (state.style, head.into_iter().chain(times).chain([late, phi]).collect::<Vec<_>>())
    };
    let reports = cluster.members.iter().filter_map(|member| cluster.report(member.id));
    let mut rows: Vec<_> =
        reports.flat_map(|it| it.links.iter().map(|link| row(it.header.member_id, link))).collect();
    rows.shared_sort_by(|one, other| one.1.cmp(&other.1));
    table(&NETWORK_COLUMNS, rows, width)
}

/// Renders a table, or nothing if there are no rows.
fn table(
    columns: &[Column],
    mut rows: Vec<(Style, Vec<String>)>,
    width: u16,
) -> Vec<Line<'static>> {
    if rows.is_empty() {
        return Vec::new();
    }
    rows.insert(0, (Style::new().reversed(), columns.iter().map(|it| it.0.to_owned()).collect()));
    let widest = |at: usize| {
        let cells = rows.iter().filter_map(|(_, cells)| cells.get(at));
        cells.map(|cell| Span::raw(cell).width()).max().unwrap_or(0)
    };
    let mut shown: Vec<_> =
        (0..).zip(columns).map(|(at, (_, rank))| (*rank, at, widest(at))).collect();
    while shown.iter().map(|(_, _, widest)| widest + GAP).sum::<usize>() > usize::from(width) + GAP
        && let Some(&least @ (1.., ..)) = shown.iter().max()
    {
        shown.retain(|column| *column != least);
    }
    let line = |(style, cells): &(Style, Vec<String>)| {
        let padded = shown.iter().filter_map(|&(rank, at, widest)| {
            let cell = cells.get(at)?;
            let space = " ".repeat(widest - Span::raw(cell).width());
            Some(if rank == 0 { format!("{cell}{space}") } else { space + cell })
        });
        Span::styled(padded.collect::<Vec<_>>().join(&" ".repeat(GAP)), *style).into()
    };
    rows.iter().map(line).collect()
}
