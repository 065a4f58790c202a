//! `endpoint network`: the quality of each peer link, as the members measure it.

use std::time::Duration;

use quorate_cli_common::{CliError, go, output};
use quorate_etcd_proto::inspect::{NetworkRequest, NetworkResponse, PeerLink};
use serde::Serialize;

use crate::{
    client::session::{CallError, Session},
    print::{Answer, Lines, Table},
};

const HEAD: [&str; 7] = ["MEMBER", "PEER", "CONNECTED", "ROUND TRIP", "JITTER", "LATE", "PHI"];

/// Prints the links of each endpoint. The exit code is 1 if any does not respond.
///
/// # Errors
/// The output is closed.
pub(super) async fn run(session: &Session, endpoints: Vec<String>) -> Result<(), CliError> {
    let mut links = Links(Vec::new());
    let mut is_whole = true;
    for endpoint in endpoints {
        match ask(session, &endpoint).await {
            Ok(answer) => {
                let member = answer.header.map_or(0, |header| header.member_id);
                links.0.extend(answer.peers.into_iter().map(|link| Link { member, link }));
            }
            Err(error) => {
                output::complain(format_args!("no answer: {}", error.text));
                is_whole = false;
            }
        }
    }
    session.show(&links)?;
    if is_whole { Ok(()) } else { Err(CliError::Silent(1)) }
}

async fn ask(session: &Session, endpoint: &str) -> Result<NetworkResponse, CallError> {
    let client = session.connect_to(endpoint).await?;
    client.unary(&NetworkRequest {}).await
}

/// All reported links. Each direction is its own link.
struct Links(Vec<Link>);

struct Link {
    member: u64,
    link: PeerLink,
}

impl Link {
    fn row(&self) -> Vec<String> {
        let PeerLink { peer, connected, .. } = self.link;
        let head = [format!("{:x}", self.member), format!("{peer:x}"), connected.to_string()];
        head.into_iter().chain(figures(&self.link)).collect()
    }
}

/// Formats a link's round-trip time, jitter, share of late pings and phi.
pub(crate) fn figures(link: &PeerLink) -> [String; 4] {
    let PeerLink { connected, round_trip_ns, jitter_ns, late_ppm, phi_milli, .. } = *link;
    let time = |ns: u64| go::duration(Duration::from_micros(ns / 1000));
    // The peer has never been heard from.
    let is_unknown = !connected && phi_milli == 0;
    let phi = format!("{}.{}", phi_milli / 1000, phi_milli / 100 % 10);
    // The round trip of a closed connection is not the present one.
    let trip = if round_trip_ns == 0 || !connected { "-".to_owned() } else { time(round_trip_ns) };
    [
        trip,
        time(jitter_ns),
        format!("{}.{}%", late_ppm / 10_000, late_ppm / 1_000 % 10),
        if is_unknown { "-".to_owned() } else { phi },
    ]
}

impl Answer for Links {
    fn simple(&self, out: &mut Lines) {
        self.0.iter().for_each(|link| out.line(link.row().join(", ")));
    }

    fn fields(&self, out: &mut Lines) {
        for link in &self.0 {
            for (name, value) in HEAD.iter().zip(link.row()) {
                out.quoted(name, value.as_bytes());
            }
            out.line("");
        }
    }

    fn json(&self) -> impl Serialize {
        let link = |Link { member, link }: &Link| LinkJson {
            member: *member,
            peer: link.peer,
            connected: link.connected,
            round_trip_ns: link.round_trip_ns,
            jitter_ns: link.jitter_ns,
            late_ppm: link.late_ppm,
            phi_milli: link.phi_milli,
        };
        self.0.iter().map(link).collect::<Vec<_>>()
    }

    fn table(&self) -> Option<Table> {
        Some(Table::new(&HEAD, self.0.iter().map(Link::row)))
    }
}

#[derive(Serialize)]
struct LinkJson {
    member: u64,
    peer: u64,
    connected: bool,
    round_trip_ns: u64,
    jitter_ns: u64,
    late_ppm: u64,
    phi_milli: u64,
}
