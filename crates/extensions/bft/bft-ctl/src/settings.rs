//! The quota and automatic compaction with `--consensus bft`, where a change goes to each member.
//!
//! Members' reports are not signed, and f of them may lie. So no single report decides a value.

use std::{collections::BTreeMap, time::Instant};

use anyhow::anyhow;
use quorate_cli_common::{CliError, output};
use quorate_ctl::{
    client::{
        channel::Channel,
        session::{CallError, RESUME_PAUSE, Session},
    },
    print::shown_text,
    verbs::settings::{
        report,
        storage::{self, StorageFlag},
    },
};
use quorate_duties::{ProcessHealth, codes::members::QUOTA_ALARM};
use quorate_etcd_kv::{Setting, SettingChange, SettingRequest};
use quorate_etcd_signed::faulty;
use quorate_sorted::SharedSort;

use crate::signed;

/// A member that has reported its settings.
struct Reached {
    channel: Channel,
    report: ProcessHealth,
    /// Why it has not taken the change, or has not said so.
    problem: Option<String>,
}

/// The members at `--endpoints`.
struct Survey {
    /// By id.
    reached: BTreeMap<u64, Reached>,
    /// One for each endpoint that has reported nothing.
    problems: Vec<String>,
}

impl Survey {
    async fn of(session: &Session) -> Self {
        let mut reached = BTreeMap::new();
        let mut problems = Vec::new();
        for endpoint in session.endpoints() {
            let ask = async {
                let channel = session.connect_to(&endpoint).await?;
                let report = report(&channel).await?;
                Ok::<_, CallError>(Reached { channel, report, problem: None })
            };
            match ask.await {
                Ok(it) if storage::is_of_bft(&it.report) => {
                    reached.entry(it.report.member).or_insert(it);
                }
                Ok(it) => problems.push(format!("{endpoint}: {}", storage::why_none(&it.report))),
                Err(error) if error.text.starts_with(&endpoint) => problems.push(error.text),
                Err(error) => problems.push(format!("{endpoint}: {}", error.text)),
            }
        }
        Self { reached, problems }
    }

    fn reports(&self) -> impl Iterator<Item = &ProcessHealth> {
        self.reached.values().map(|it| &it.report)
    }

    /// The members' names by id, as most reports list them.
    fn names(&self) -> BTreeMap<u64, String> {
        let names = |report: &ProcessHealth| -> BTreeMap<_, _> {
            report.members.iter().map(|it| (it.id, shown_text(it.name.as_bytes()))).collect()
        };
        most_common(self.reports().map(names)).map_or_default(|it| it.0)
    }

    /// The ids of the members that report `value` as their stored one.
    fn holders(&self, flag: StorageFlag, value: &[u8]) -> Vec<u64> {
        let holds = |report: &&ProcessHealth| flag.stored(report).value == value;
        self.reports().filter(holds).map(|it| it.member).collect()
    }

    /// The quota that most members report as agreed.
    fn quota(&self) -> Option<u64> {
        most_common(self.reports().filter_map(storage::quota_in_force)).map(|it| it.0)
    }

    async fn refresh(&mut self) {
        for member in self.reached.values_mut().filter(|it| it.problem.is_none()) {
            match report(&member.channel).await {
                Ok(report) if report.member == member.report.member => member.report = report,
                Ok(_) => member.problem = Some("another member answers there".to_owned()),
                Err(error) => member.problem = Some(error.text),
            }
        }
    }
}

/// The most frequent item, and its count.
fn most_common<T: Ord>(items: impl Iterator<Item = T>) -> Option<(T, usize)> {
    let mut counts = BTreeMap::<T, usize>::new();
    for item in items {
        *counts.entry(item).or_default() += 1;
    }
    counts.into_iter().max_by_key(|it| it.1)
}

/// Warns of each setting in which the members at `--endpoints` differ.
pub(crate) async fn warn_of_differences(session: &Session) {
    let survey = Survey::of(session).await;
    let names = survey.names();
    for flag in StorageFlag::ALL {
        let mut holders = BTreeMap::<String, Vec<&str>>::new();
        for report in survey.reports() {
            if let (Some(own), Some(name)) = (flag.own(report), names.get(&report.member)) {
                holders.entry(shown_text(own.value.as_bytes())).or_default().push(name);
            }
        }
        if holders.len() > 1 {
            let told =
                holders.iter().map(|(value, names)| format!("{value} at {}", names.join(", ")));
            let told = told.collect::<Vec<_>>().join("; ");
            output::complain(format_args!("Warning: the members' {} differs: {told}", flag.name()));
        }
    }
}

/// Gives `text` to every member as the flag's value; `None` lets their flags count. Returns the
/// report of a member that has taken it.
pub(crate) async fn change(
    session: &Session,
    flag: StorageFlag,
    text: Option<&str>,
    is_forced: bool,
) -> Result<ProcessHealth, CliError> {
    let mut survey = Survey::of(session).await;
    let names = survey.names();
    survey.reached.retain(|id, _| names.contains_key(id));
    for problem in &survey.problems {
        output::complain(format_args!("Warning: {}", shown_text(problem.as_bytes())));
    }
    let count = names.len();
    let liars = faulty(names.len());
    let needed = count.saturating_sub(liars).max(1);
    if survey.reached.len() < needed {
        return Err(anyhow!(
            "nothing is changed: with --consensus bft at least {needed} of the {count} members \
             must take a change, and {} answered: name every member in --endpoints",
            survey.reached.len()
        )
        .into());
    }
    let (value, quota) = if flag == StorageFlag::Quota {
        let bytes = wanted_quota(&survey, text, liars, is_forced).await?;
        (text.map_or_default(|_| bytes.to_string()), Some(bytes))
    } else {
        (wanted_compaction(&survey, flag, text, is_forced)?, None)
    };
    give(session, &mut survey, flag, &value).await?;

    // Blocks bring a signed change, and the announcements of a quota, to each member in its time.
    let began = Instant::now();
    loop {
        survey.refresh().await;
        let holders = survey.holders(flag, value.as_bytes());
        let is_settled = |it: &Reached| {
            let has_quota = quota.is_none() || storage::quota_in_force(&it.report) == quota;
            it.problem.is_some() || (holders.contains(&it.report.member) && has_quota)
        };
        if survey.reached.values().all(is_settled)
            || began.elapsed() > session.global.command_timeout
        {
            break;
        }
        tokio::time::sleep(RESUME_PAUSE).await;
    }
    let holders = survey.holders(flag, value.as_bytes());
    tell_who(&survey, &names, &holders);
    let is_replicated = survey.reports().filter(|it| storage::are_replicated(it)).count() > liars;
    let is_missed = holders.len() < count && !is_replicated;
    let why_not = if holders.len() < needed {
        Some(format!("{} members have it, and {needed} must", holders.len()))
    } else if quota.is_some() && survey.quota() != quota {
        Some("the members have not agreed on it yet".to_owned())
    } else if quota.is_none() && is_missed && session.signer.is_none() {
        Some("a member that lacks it compacts by its old value whenever it leads".to_owned())
    } else {
        None
    };
    if let Some(why) = why_not {
        let way_out = "repeat the command when every member is up and named in --endpoints";
        return Err(anyhow!("the change is not in force: {why}; {way_out}").into());
    }
    let repeat = if is_missed { " Repeat the command when all members are up." } else { "" };
    output::complain(format_args!("The change is in force.{repeat}"));
    let taken = |report: &&ProcessHealth| holders.contains(&report.member);
    let report = survey.reports().find(taken).cloned().unwrap_or_default();
    if quota.is_some() && report.health.findings.iter().any(|it| it.code == QUOTA_ALARM.name) {
        output::complain(format_args!("Puts are refused until `quorate ctl alarm disarm`."));
    }
    Ok(report)
}

/// The quota after the change. After a reset, that is the (f+1)-th largest flag.
async fn wanted_quota(
    survey: &Survey,
    text: Option<&str>,
    liars: usize,
    is_forced: bool,
) -> Result<u64, CliError> {
    let wanted = survey.reports().map(|report| storage::wanted_quota(text, report));
    let mut quotas = wanted.collect::<Result<Vec<_>, _>>()?;
    quotas.shared_sort();
    let bytes = quotas.into_iter().nth_back(liars).ok_or_else(|| anyhow!("too few members"))?;
    let mut sizes = Vec::new();
    for member in survey.reached.values() {
        sizes.extend(storage::data_bytes(&member.channel).await.ok());
    }
    sizes.shared_sort();
    let size = sizes.into_iter().nth_back(liars);
    let size = size.ok_or_else(|| anyhow!("too few members tell the data's size: try again"))?;
    storage::check_size(size, bytes, is_forced)?;
    Ok(bytes)
}

/// The stored form of automatic compaction after the change, as most members' reports imply it.
fn wanted_compaction(
    survey: &Survey,
    flag: StorageFlag,
    text: Option<&str>,
    is_forced: bool,
) -> Result<String, CliError> {
    let mut values = Vec::new();
    let mut refusal = None;
    for report in survey.reports() {
        match storage::wanted_compaction(flag, text, &flag.stored(report), report, is_forced) {
            Ok(value) => values.push(value.unwrap_or_default()),
            // One member's flags are enough to delete history.
            Err(error) if text.is_none() => return Err(error),
            Err(error) => refusal = Some(error),
        }
    }
    match most_common(values.into_iter()) {
        Some((value, count)) if 2 * count > survey.reached.len() => Ok(value),
        Some((value, _)) if is_forced && refusal.is_none() => Ok(value),
        Some(_) | None => Err(refusal.unwrap_or_else(|| {
            anyhow!(
                "the members differ in their automatic compaction: set the retention to 0 with \
                 --force, then the mode, then the new retention"
            )
            .into()
        })),
    }
}

/// Sends one signed request, or an unsigned one to each member.
async fn give(
    session: &Session,
    survey: &mut Survey,
    flag: StorageFlag,
    value: &str,
) -> Result<(), CallError> {
    let name = flag.setting().to_owned();
    let value = value.to_owned().into();
    if let Some(signer) = signed::client(session) {
        return Ok(signer.change_setting(SettingChange { name, version: 0, value }).await?);
    }
    let request = SettingRequest { name, replace: Some(Setting { version: 0, value }) };
    let mut is_taken = false;
    let mut refusal = None;
    for member in survey.reached.values_mut() {
        match member.channel.unary(&request).await {
            Ok(_) => is_taken = true,
            Err(error) => (member.problem, refusal) = (Some(error.text.clone()), Some(error)),
        }
    }
    refusal.filter(|_| !is_taken).map_or(Ok(()), Err)
}

fn tell_who(survey: &Survey, names: &BTreeMap<u64, String>, holders: &[u64]) {
    let (have, lack): (Vec<_>, Vec<_>) = names.iter().partition(|(id, _)| holders.contains(id));
    let mut have: Vec<_> = have.into_iter().map(|(_, name)| name.as_str()).collect();
    have.shared_sort();
    if !have.is_empty() {
        output::complain(format_args!("Taken by {}.", have.join(", ")));
    }
    for (id, name) in lack {
        let why = match survey.reached.get(id).map(|it| &it.problem) {
            None => "it answered at none of --endpoints".to_owned(),
            Some(None) => "it still reports another value".to_owned(),
            Some(Some(problem)) => shown_text(problem.as_bytes()),
        };
        output::complain(format_args!("Not confirmed by {name}: {why}"));
    }
}
