//! `ctl recovery log`, `why`, `dry-run` and `approve`, and the family's report.

use std::collections::BTreeMap;

use super::{
    RecoveryManager, SILENT_FOR_MS,
    log::{Record, Stage},
    remedy::Remedy,
};
use crate::{
    AdviceMode, FamilyContext, FamilyReport, HealthFinding, ReportTable, Severity, SymptomKind,
    codes, observe::duration_text,
};

pub(super) fn run(
    manager: &mut RecoveryManager,
    cx: &mut FamilyContext<'_>,
    words: &[String],
) -> Result<FamilyReport, String> {
    let id = |text: &str| text.parse().map_err(|_| format!("{text:?} is not a recovery id"));
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["log"] => Ok(log(manager, cx.now_ms)),
        ["why", number] => Ok(why(manager.log.get(id(number)?)?, cx.now_ms)),
        ["dry-run"] => Ok(dry_run(manager, cx)),
        ["approve", number] => approve(manager, cx, id(number)?, None),
        ["approve", number, remedy] => {
            approve(manager, cx, id(number)?, Some(Remedy::named(remedy)?))
        }
        _ => Err("the commands are log, why ID, dry-run, and approve ID [ACTION]".into()),
    }
}

fn headline(record: &Record) -> String {
    let Record { id, remedy, kind, name, stage, .. } = record;
    format!("recovery {id}, {} for {} on {name}: {}", remedy.name(), kind.name(), stage.name())
}

fn ago(now_ms: u64, then_ms: u64) -> String {
    format!("{} ago", duration_text((now_ms.saturating_sub(then_ms) / 1000) as f64))
}

fn log(manager: &RecoveryManager, now_ms: u64) -> FamilyReport {
    let row = |it: &Record| {
        vec![
            it.id.to_string(),
            ago(now_ms, it.began_ms),
            it.name.clone(),
            it.kind.name().to_owned(),
            it.remedy.name().to_owned(),
            it.stage.name().to_owned(),
            format!("{:.0} s", it.took_seconds),
            format!("{:.1} s", it.cost_seconds),
        ]
    };
    let rows: Vec<_> = manager.log.records().map(row).collect();
    let columns = ["id", "began", "member", "symptom", "action", "outcome", "took", "cost"];
    FamilyReport {
        state: format!("recoveries in the log: {}", rows.len()),
        tables: vec![ReportTable::new("Log", &columns, rows)],
        ..FamilyReport::default()
    }
}

fn why(record: &Record, now_ms: u64) -> FamilyReport {
    let ranked = record.alternatives.iter().map(|(it, text)| vec![it.name().into(), text.clone()]);
    let events =
        record.events.iter().map(|(at_ms, event)| vec![ago(now_ms, *at_ms), event.clone()]);
    FamilyReport {
        state: headline(record),
        evidence: vec![(record.kind.name().to_owned(), record.evidence.clone())],
        tables: vec![
            ReportTable::new(
                "Choice, the lowest score first",
                &["action", "then"],
                ranked.collect(),
            ),
            ReportTable::new("Steps", &["when", "what"], events.collect()),
        ],
        ..FamilyReport::default()
    }
}

fn dry_run(manager: &RecoveryManager, cx: &FamilyContext<'_>) -> FamilyReport {
    let mut tables = Vec::new();
    for symptom in cx.symptoms {
        let candidates = manager.candidates(cx, symptom);
        let pick = manager.pick(cx, symptom, &candidates).map(|(it, runs)| (it.remedy, runs));
        let is_early = symptom.kind == SymptomKind::Silent
            && cx.now_ms.saturating_sub(symptom.since_ms) < SILENT_FOR_MS;
        let rows = candidates.iter().map(|it| {
            let chosen = match pick.filter(|(remedy, _)| *remedy == it.remedy) {
                Some(_) if is_early => "after 2 min",
                Some((_, true)) => "automatic",
                Some((_, false)) => "asks first",
                None => "-",
            };
            let steps = it.plan.iter().flat_map(|plan| {
                let back =
                    plan.back.map(|step| format!("roll-back: {}", step.describe(cx.cluster)));
                plan.forward.iter().map(|step| step.describe(cx.cluster)).chain(back)
            });
            let steps = steps.collect::<Vec<_>>().join("; ");
            vec![it.remedy.name().to_owned(), chosen.to_owned(), it.text(), steps]
        });
        let title = format!("{} on {}", symptom.kind.name(), cx.cluster.name(symptom.member));
        tables.push(ReportTable::new(
            &title,
            &["action", "chosen", "record", "steps"],
            rows.collect(),
        ));
    }
    let state = match (tables.len(), cx.obstacle()) {
        (0, _) => "no member has a symptom: nothing would be done".to_owned(),
        (_, Some(obstacle)) => {
            format!("nothing was changed; no action could begin now: {obstacle}")
        }
        (_, None) => "nothing was changed".to_owned(),
    };
    FamilyReport { state, tables, ..FamilyReport::default() }
}

/// The preconditions are checked again: the cluster may have changed since the proposal.
fn approve(
    manager: &mut RecoveryManager,
    cx: &mut FamilyContext<'_>,
    id: u64,
    other: Option<Remedy>,
) -> Result<FamilyReport, String> {
    let record = manager.log.get(id)?;
    if record.stage != Stage::Proposed {
        return Err(format!("only a proposal can be approved, and not {}", headline(record)));
    }
    if cx.mode == AdviceMode::Shadow {
        return Err(
            "recovery is in shadow: `quorate ctl advice mode recovery advise` ends that".into()
        );
    }
    let remedy = other.unwrap_or(record.remedy);
    let wanted = (record.member, record.kind);
    if manager.run.is_some() || manager.log.runs_elsewhere(cx.now_ms) {
        return Err("another recovery is running".into());
    }
    cx.obstacle().map_or(Ok(()), Err)?;
    let symptom = cx.symptoms.iter().find(|it| (it.member, it.kind) == wanted);
    let candidates = manager.candidates(cx, symptom.ok_or("the symptom is gone")?);
    let chosen = candidates.iter().find(|it| it.remedy == remedy);
    let chosen = chosen
        .ok_or_else(|| format!("{} is not a remedy for {}", remedy.name(), wanted.1.name()))?;
    if let Err(why) = &chosen.plan {
        return Err(format!("{} is not possible: {why}", remedy.name()));
    }
    manager.begin(cx, id, chosen, "approved");
    Ok(FamilyReport { state: headline(manager.log.get(id)?), ..FamilyReport::default() })
}

pub(super) fn report(manager: &RecoveryManager) -> FamilyReport {
    let log = &manager.log;
    let mut open = log.records().filter(|it| matches!(it.stage, Stage::Proposed | Stage::Running));
    let mut tallies = BTreeMap::<_, (u32, u32, f32, f32)>::new();
    for record in log.attempts() {
        let (tried, helped, took, cost) = tallies.entry((record.kind, record.remedy)).or_default();
        *tried += 1;
        *helped += u32::from(record.stage == Stage::Helped);
        *took += record.took_seconds;
        *cost += record.cost_seconds;
    }
    let record = tallies.into_iter().map(|((kind, remedy), (tried, helped, took, cost))| {
        let took = took / tried as f32;
        let cost = cost / tried as f32;
        let text =
            format!("helped {helped} of {tried} times; mean time {took:.0} s, cost {cost:.1} s");
        (format!("{} for {}", remedy.name(), kind.name()), text)
    });
    let proposals = open.clone().filter(|it| it.stage == Stage::Proposed).map(|it| HealthFinding {
        code: codes::RECOVERY_PENDING.name.to_owned(),
        severity: Severity::Warning,
        what: format!(
            "Recovery {} waits for approval: {} for {}.",
            it.id,
            it.remedy.name(),
            it.name
        ),
        remedy: format!(
            "Read `quorate ctl recovery why {0}`; `quorate ctl recovery approve {0}` runs it.",
            it.id
        ),
    });
    let demoted = log.demoted().map(|it| HealthFinding {
        code: codes::RECOVERY_PENDING.name.to_owned(),
        severity: Severity::Note,
        what: format!("Recovery {} has made {} a learner.", it.id, it.name),
        remedy: "It gets its vote back after a minute without a symptom.".into(),
    });
    FamilyReport {
        findings: proposals.chain(demoted).collect(),
        state: open.next().map_or_else(|| "nothing is proposed or running".to_owned(), headline),
        evidence: vec![("without approval".to_owned(), manager.automatic.text())],
        record: record.collect(),
        tables: Vec::new(),
    }
}
