//! Tests from probe results to rendered output.

use std::time::Instant;

use quorate_duties::{Severity, codes::members::MEMBER_DOWN};
use quorate_etcd_proto::etcdserverpb::{Member, ResponseHeader, StatusResponse};
use ratatui::{buffer::Buffer, layout::Rect};

use super::{
    cluster::{Cluster, TOP_HISTORY_MAX},
    probe::Report,
    view::{self, Window},
};

fn url(id: u64) -> String {
    format!("http://n{id}:2379")
}

fn report(member_id: u64, raft_term: u64, leader: u64, raft_index: u64) -> Report {
    let member = |id| Member {
        id,
        name: format!("n{id}"),
        client_ur_ls: vec![url(id)],
        ..Member::default()
    };
    let raft_applied_index = raft_index;
    Report {
        header: ResponseHeader { cluster_id: 9, member_id, ..ResponseHeader::default() },
        status: StatusResponse {
            leader,
            raft_index,
            raft_term,
            raft_applied_index,
            ..StatusResponse::default()
        },
        members: (1..=3).map(member).collect(),
        ..Report::default()
    }
}

/// n1 does not know yet that n2 has taken over, and n3 is down.
fn troubled() -> Cluster {
    let mut cluster = Cluster::new(vec![url(1)]);
    let now = Instant::now();
    cluster.note(&url(1), Ok(report(1, 1, 1, 70)), now);
    cluster.note(&url(2), Ok(report(2, 2, 2, 100)), now);
    cluster.note(&url(3), Err("n3: \x1b[2Jrefused".into()), now);
    cluster.sample();
    cluster
}

#[test]
fn a_narrow_window_keeps_role_and_lag_and_the_highest_term_leads() {
    let text = view::text(&troubled(), 26);
    let table = "NAME  ROLE       TERM  LAG\n\
                 n1    deposed       1   30\n\
                 n2    leader        2    0\n\
                 n3    no answer     -    -\n";
    assert!(text.starts_with("n2 leads term 2") && text.contains(table), "{text}");
    assert!(text.contains("refused") && !text.contains('\x1b'), "{text:?}");
}

#[test]
fn equal_findings_are_one_problem() {
    let mut cluster = troubled();
    for id in [1, 2] {
        let findings = vec![MEMBER_DOWN.finding(Severity::Warning, "n3 is down.")];
        cluster.note(&url(id), Ok(Report { findings, ..report(id, 2, 2, 100) }), Instant::now());
    }
    assert!(view::text(&cluster, 80).contains("\nn1, n2: n3 is down. [member-down]"));
}

#[test]
fn a_window_of_any_size_is_drawn() {
    for (columns, lines) in [(0, 0), (1, 1), (5, 40), (30, 40), (31, 2), (300, 60)] {
        let mut window = Window { first_line: 1000, has_colour: false };
        window.draw(&troubled(), &mut Buffer::empty(Rect::new(0, 0, columns, lines)));
    }
}

#[test]
fn a_member_of_another_cluster_is_a_problem_and_leads_nothing() {
    let mut cluster = troubled();
    let mut foreign = report(3, 7, 3, 500);
    foreign.header.cluster_id = 8;
    cluster.note(&url(3), Ok(foreign), Instant::now());
    let text = view::text(&cluster, 80);
    assert!(text.starts_with("n2 leads") && text.contains("another cluster, 8"), "{text}");
}

#[test]
fn top_forgets_its_oldest_samples_and_events() {
    let mut cluster = troubled();
    for term in (3..).take(TOP_HISTORY_MAX) {
        cluster.note(&url(2), Ok(report(2, term, 2, 100)), Instant::now());
        cluster.sample();
    }
    assert_eq!([cluster.samples.len(), cluster.events.len()], [TOP_HISTORY_MAX; 2]);
}
