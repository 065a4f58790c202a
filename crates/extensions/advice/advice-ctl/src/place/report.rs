//! Formats a plan and its candidates as rows and as JSON.

use quorate_advice::locality::{Candidate, DataApi, MonthlyCost, Topology};
use quorate_cli_common::go;
use quorate_ctl::print::PdListing;
use serde_json::{Value, json};

use super::Finding;

const PLAN_HEAD: &[&str] = &["PREFIX", "NOW", "PLANNED", "LATENCY", "COST", "REQUESTS"];
const CANDIDATE_HEAD: &[&str] = &["PREFIX", "CANDIDATE", "LATENCY", "COST", "VERDICT"];
/// The number of candidates shown per prefix, besides the current placement.
const EXPLAINED_CANDIDATES: usize = 12;

pub(super) fn plan(topology: &Topology, findings: &[Finding<'_>]) -> PdListing {
    let mut rows = Vec::new();
    let mut json = Vec::new();
    for finding in findings {
        let both = [finding.assessment.present.as_ref(), finding.assessment.choice()];
        let each = |text: &dyn Fn(&Candidate) -> String| both.map(|it| it.map_or("-".into(), text));
        let [now, planned] = each(&|it| name(topology, finding, it));
        let busy = finding.requests.iter().filter(|(_, rate)| *rate > 0.0);
        let busy: Vec<_> = busy.map(|(place, rate)| (topology.name(*place), *rate)).collect();
        let requests: Vec<_> =
            busy.iter().map(|(name, rate)| format!("{name} {rate:.1}/s")).collect();
        rows.push(vec![
            go::quoted_visibly(finding.data.prefix.as_bytes()),
            now,
            planned,
            each(&latency).join(" -> "),
            each(&|it| format!("{:.2}", it.cost.total())).join(" -> "),
            if requests.is_empty() { "none".to_owned() } else { requests.join(" + ") },
        ]);
        let [now, planned] = both.map(|it| it.map(|it| shape(topology, finding, it)));
        let requests: Value = busy.into_iter().collect();
        let prefix = &finding.data.prefix;
        json.push(
            json!({ "prefix": prefix, "now": now, "planned": planned, "requests": requests }),
        );
    }
    PdListing { head: PLAN_HEAD, rows, json: json.into() }
}

pub(super) fn candidates(topology: &Topology, findings: &[Finding<'_>]) -> PdListing {
    let mut rows = Vec::new();
    let mut json = Vec::new();
    for finding in findings {
        let assessment = &finding.assessment;
        let present = finding.assessment.present.as_ref();
        let others = assessment.candidates.iter().filter(|it| Some(*it) != present);
        for candidate in present.into_iter().chain(others.take(EXPLAINED_CANDIDATES)) {
            let verdict = match (&candidate.forbidden, assessment.choice()) {
                (Some(why), _) => format!("forbidden: {why}"),
                (None, Some(choice)) if choice == candidate => "chosen".to_owned(),
                (None, Some(choice)) if choice.cost.total() > candidate.cost.total() => {
                    "saves too little to move".to_owned()
                }
                (None, _) => "costs more".to_owned(),
            };
            let MonthlyCost { latency: waiting, traffic, storage } = candidate.cost;
            // An empty sum is -0.0, and would print its sign.
            let [waiting, traffic, storage] = [waiting, traffic, storage].map(|cost| cost + 0.0);
            let now = if Some(candidate) == present { " (now)" } else { "" };
            let prefix = &finding.data.prefix;
            let shape = shape(topology, finding, candidate);
            json.push(json!({ "prefix": prefix, "candidate": shape, "verdict": verdict }));
            rows.push(vec![
                go::quoted_visibly(prefix.as_bytes()),
                name(topology, finding, candidate) + now,
                latency(candidate),
                format!("{waiting:.2} waiting + {traffic:.2} traffic + {storage:.2} storage"),
                verdict,
            ]);
        }
    }
    PdListing { head: CANDIDATE_HEAD, rows, json: json.into() }
}

fn latency(candidate: &Candidate) -> String {
    format!("{:.1} ms", candidate.latency * 1e3)
}

fn name(topology: &Topology, finding: &Finding<'_>, candidate: &Candidate) -> String {
    let leader = topology.name(candidate.layout.leader);
    match (finding.data.api, candidate.site) {
        (DataApi::Etcd, None) => "the parent".to_owned(),
        (DataApi::Etcd, Some(_)) => leader.to_owned(),
        (DataApi::Tikv, _) => {
            let zones: Vec<_> =
                candidate.layout.voters.iter().map(|it| topology.name(*it)).collect();
            format!("{} led from {leader}", zones.join("+"))
        }
    }
}

fn shape(topology: &Topology, finding: &Finding<'_>, candidate: &Candidate) -> Value {
    let MonthlyCost { latency, traffic, storage } = candidate.cost;
    json!({
        "place": name(topology, finding, candidate),
        "latency_ms": candidate.latency * 1e3,
        "cost": { "latency": latency, "traffic": traffic, "storage": storage },
    })
}
