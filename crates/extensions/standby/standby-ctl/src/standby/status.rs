//! Prints `standby status`.

use quorate_cli_common::CliError;
use quorate_ctl::{
    client::session::Session,
    print::{Answer, Lines},
};
use quorate_duties::span_text;
use quorate_etcd_kv::standby::TakeoverStage as Stage;
use quorate_etcd_kv::standby::{Fault, MemberHash, Phase, StandbyRecord, StandbyStatus, Verdict};
use serde::Serialize;
use serde_json::json;

/// A standby that hears its source records that every 10 s. An older lag is not the present one.
const LAG_LIFE_MS: u64 = 15_000;

/// Prints the status. With `must_agree`, fails unless every member of the source agrees.
pub(super) fn show(
    session: &Session,
    status: StandbyStatus,
    must_agree: bool,
) -> Result<(), CliError> {
    let StandbyStatus { record, revision, now_ms, learner_url, .. } = status;
    let record = record.ok_or_else(|| {
        anyhow::anyhow!(
            "this cluster is not a standby; if it was started as one, see `quorate ctl doctor`"
        )
    })?;
    let shown = Shown { record, revision, now_ms, is_trial: !learner_url.is_empty() };
    session.show(&shown)?;
    if must_agree && !shown.agrees() {
        return Err(
            anyhow::anyhow!("not every member of the source agrees with the standby").into()
        );
    }
    Ok(())
}

struct Shown {
    record: StandbyRecord,
    revision: i64,
    now_ms: u64,
    /// It is a learner only for the take-over.
    is_trial: bool,
}

impl Shown {
    fn phase(&self) -> &'static str {
        match self.record.phase() {
            Phase::Following if !self.record.halt.is_empty() => "halted",
            Phase::Following if !self.record.is_loaded() => "loading",
            Phase::Following => match self.record.stage() {
                Stage::Following => "following",
                Stage::Returning => "going back",
                Stage::Fencing | Stage::Stopping | Stage::Drained | Stage::Serving => "taking over",
            },
            Phase::Serving => "serving",
        }
    }

    /// How it is connected to its source.
    fn follows_as(&self) -> &'static str {
        let is_learner = self.record.observation.as_ref().is_some_and(|it| it.learner_id != 0);
        let may_be_client = self.is_trial || self.record.source_kind != "etcd";
        if may_be_client && !is_learner { "client" } else { "learner" }
    }

    fn members(&self) -> &[MemberHash] {
        self.record.comparison.as_ref().map_or(&[], |comparison| &comparison.members)
    }

    fn agrees(&self) -> bool {
        !self.members().is_empty()
            && self.members().iter().all(|it| it.verdict() == Verdict::Agrees)
    }

    /// The reason why it does not follow; empty if it does.
    fn problem(&self) -> &str {
        match &self.record.observation {
            Some(seen) if self.record.halt.is_empty() && seen.fault() != Fault::None => {
                &seen.fault_text
            }
            _ => &self.record.halt,
        }
    }

    /// Whether the lag at the last contact may stand for the present one.
    fn is_lag_known(&self) -> bool {
        self.record.observation.as_ref().is_some_and(|seen| {
            seen.fault() != Fault::Unreachable && self.now_ms.abs_diff(seen.time_ms) <= LAG_LIFE_MS
        })
    }

    fn age(&self, time_ms: u64) -> String {
        span_text(self.now_ms.saturating_sub(time_ms) / 1000)
    }
}

fn verdict(member: &MemberHash) -> &'static str {
    match member.verdict() {
        Verdict::Unknown => "unknown",
        Verdict::Agrees => "agrees",
        Verdict::Differs => "differs",
    }
}

impl Answer for Shown {
    fn simple(&self, out: &mut Lines) {
        let StandbyRecord { source_kind, source_id, position, .. } = &self.record;
        out.line(format_args!("phase: {}", self.phase()));
        out.line(format_args!("source: {source_kind}, cluster {source_id:x}"));
        out.line(format_args!("position: entry {position}, revision {}", self.revision));
        // The last reports of the source would look current.
        if self.record.phase() == Phase::Serving {
            return;
        }
        out.line(format_args!("follows as: {}", self.follows_as()));
        if let Some(seen) = self.record.observation.as_ref().filter(|it| !it.version.is_empty()) {
            let age = self.age(seen.time_ms);
            let version = &seen.version;
            out.line(format_args!("version: {version}"));
            if seen.learner_id != 0 {
                out.line(format_args!("learner: {:x}", seen.learner_id));
            }
            let lag = seen.lag_entries;
            if self.is_lag_known() {
                out.line(format_args!("lag: {lag} entries, {age} ago"));
            } else {
                out.line(format_args!("lag: unknown, last heard {age} ago at {lag} entries"));
            }
        }
        if !self.problem().is_empty() {
            out.line(format_args!("problem: {}", self.problem()));
        }
        let Some(compared) = &self.record.comparison else {
            return out.line("hash: not compared yet");
        };
        let hash = compared.hash;
        let revision = compared.revision;
        let age = self.age(compared.time_ms);
        out.line(format_args!("hash: {hash} at revision {revision}, {age} ago"));
        for member in self.members() {
            let detail = match (member.verdict(), member.note.as_str()) {
                (Verdict::Agrees, _) => String::new(),
                (Verdict::Differs | Verdict::Unknown, "") => format!(" (hash {})", member.hash),
                (Verdict::Differs | Verdict::Unknown, note) => format!(" ({note})"),
            };
            out.line(format_args!("  {}: {}{detail}", member.name, verdict(member)));
        }
    }

    fn fields(&self, out: &mut Lines) {
        out.quoted("Phase", self.phase().as_bytes());
        out.field("SourceID", self.record.source_id);
        out.field("Position", self.record.position);
        out.field("Revision", self.revision);
        out.field("LagEntries", self.record.observation.as_ref().map_or(0, |it| it.lag_entries));
        out.field("LagKnown", self.is_lag_known());
        out.field("HeardMs", self.record.observation.as_ref().map_or(0, |it| it.time_ms));
        out.quoted("Problem", self.problem().as_bytes());
        out.field("Agrees", self.agrees());
    }

    fn json(&self) -> impl Serialize {
        let member = |it: &MemberHash| json!({ "id": it.id, "name": it.name, "verdict": verdict(it), "hash": it.hash, "note": it.note });
        let comparison = self.record.comparison.as_ref().map(|it| {
            let members: Vec<_> = it.members.iter().map(member).collect();
            json!({ "time_ms": it.time_ms, "revision": it.revision, "hash": it.hash, "members": members })
        });
        let link = self.record.observation.as_ref().map(|it| {
            json!({
                "time_ms": it.time_ms,
                "version": it.version,
                "learner_id": it.learner_id,
                "lag_entries": it.lag_entries,
                "lag_known": self.is_lag_known(),
            })
        });
        json!({
            "phase": self.phase(),
            "source_kind": self.record.source_kind,
            "follows_as": self.follows_as(),
            "source_id": self.record.source_id,
            "position": self.record.position,
            "revision": self.revision,
            "problem": self.problem(),
            "agrees": self.agrees(),
            "link": link,
            "comparison": comparison,
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_kv::standby::Observation;

    use super::*;

    #[test]
    fn lag_is_unknown_once_the_source_is_silent_or_unreachable() {
        let is_known = |now_ms, fault: Fault| {
            let observation = Some(Observation { fault: fault.into(), ..<_>::default() });
            let record = StandbyRecord { observation, ..<_>::default() };
            Shown { record, revision: 1, now_ms, is_trial: false }.is_lag_known()
        };
        assert!(is_known(LAG_LIFE_MS, Fault::None));
        assert!(!is_known(LAG_LIFE_MS + 1, Fault::None));
        assert!(!is_known(0, Fault::Unreachable));
    }
}
