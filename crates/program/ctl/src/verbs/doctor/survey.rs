//! Gathers the reports of all members and joined stores.
//!
//! The given endpoints are asked first. The other members are asked through one of those, and at
//! their own URLs if that fails; passwords and tokens go to the given endpoints only.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cli_common::CliError;
use quorate_duties::{ClockOffset, HealthFinding, HealthReport, ListedMember, ProcessHealth};
use quorate_etcd_client::Cause;
use quorate_sorted::SharedSort;
use serde::Deserialize;
use serde_json::Value;

use crate::client::{
    adviser,
    health::{self, TimedHealth},
    pd_http::{PdHttp, endpoint_of},
    session::{CallError, Session},
};

/// The responses of all processes.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The reports, each with its process's name.
    pub(super) reports: Vec<(String, ProcessHealth)>,
    /// The offsets of those processes' clocks from the local one.
    pub(super) clocks: Vec<(String, ClockOffset)>,
    /// The names of the processes without a report, each with the reason.
    pub(super) unanswered: Vec<(String, CallError)>,
    /// The given endpoints that answered, by their members.
    pub(super) endpoints: BTreeMap<u64, String>,
}

/// The part of an adviser's status that `doctor` shows.
#[derive(Deserialize)]
struct AdviserStatus {
    member: String,
    findings: Vec<HealthFinding>,
}

type Answered = Result<TimedHealth, CallError>;

impl Survey {
    /// Queries every process. Fails if the user is rejected, or no endpoint returns a report.
    pub(super) async fn take(session: &Session) -> Result<Self, CliError> {
        let mut given = Vec::new();
        let mut failed = Vec::new();
        let asked = session.endpoints().into_iter().map(|endpoint| {
            let session = session.clone();
            async move { (ask_endpoint(&session, &endpoint).await, endpoint) }
        });
        for (answer, endpoint) in all_at_once(asked).await {
            match answer {
                Ok(timed) => given.push((endpoint, timed)),
                Err(error) if error.cause.is_access_denied() => return Err(error.into()),
                Err(error) => failed.push((endpoint, error)),
            }
        }
        let mut survey = Self::default();
        if given.is_empty() {
            return survey.without_reports(session, failed).await.map(|()| survey);
        }
        survey.endpoints = given.iter().map(|(at, it)| (it.0.member, at.clone())).collect();
        let known = survey.ask_members(session, &given).await;
        survey.ask_stores(session, &given).await;
        for (endpoint, timed) in given.into_iter().filter(|it| !known.contains(&it.1.0.member)) {
            survey.note(endpoint, Ok(timed));
        }
        if known.is_empty() {
            survey.unanswered.extend(failed);
        }
        survey.reports.shared_sort_by(|a, b| a.0.cmp(&b.0));
        Ok(survey)
    }

    fn note(&mut self, name: String, answer: Answered) {
        match answer {
            Ok((health, clock)) => {
                self.clocks.push((name.clone(), clock));
                self.reports.push((name, health));
            }
            Err(error) => self.unanswered.push((name, error)),
        }
    }

    async fn without_reports(
        &mut self,
        session: &Session,
        failed: Vec<(String, CallError)>,
    ) -> Result<(), CliError> {
        if let Some(why) = session.expired_certificate() {
            let error =
                CallError { cause: Cause::CertificateExpired, ..CallError::unanswered(why) };
            self.unanswered.extend(failed.into_iter().map(|(at, _)| (at, error.clone())));
            return Ok(());
        }
        if failed.iter().any(|(_, error)| error.cause == Cause::CertificateExpired) {
            self.unanswered.extend(failed);
            return Ok(());
        }
        if failed.iter().any(|(_, it)| it.cause == Cause::NoHealthReport || !it.is_transient) {
            return self.ask_adviser(session, None).await;
        }
        let texts: Vec<_> = failed.into_iter().map(|(_, error)| error.text).collect();
        Err(CallError::unanswered(texts.join("; ")).into())
    }

    /// Fetches the findings of an adviser of release 0.1.4, which cover all members.
    async fn ask_adviser(&mut self, session: &Session, at: Option<u64>) -> Result<(), CliError> {
        let answer = adviser::call(session, at, adviser::STATUS_CALL.to_owned(), true).await?;
        let answer: AdviserStatus = adviser::parse(&answer)?;
        let mut health = HealthReport::default();
        health.check("what the adviser of an older release sees", answer.findings);
        self.reports.push((answer.member, ProcessHealth { health, ..ProcessHealth::default() }));
        Ok(())
    }

    /// Queries every member that the `given` reports list, and returns their ids.
    async fn ask_members(
        &mut self,
        session: &Session,
        given: &[(String, TimedHealth)],
    ) -> BTreeSet<u64> {
        let mut members = BTreeMap::new();
        // Prefer members to joined stores, which cannot relay a request.
        for (endpoint, (health, _)) in given.iter().rev() {
            for member in &health.members {
                let via = (health.member != 0).then(|| endpoint.clone());
                let known = members.remove(&member.id).and_then(|(_, via)| via);
                members.insert(member.id, (member.clone(), via.or(known)));
            }
        }
        let ids = members.keys().copied().collect();
        let asked = members.into_values().map(|(member, via)| {
            let own = given.iter().map(|it| &it.1).find(|it| it.0.member == member.id).cloned();
            let session = session.clone();
            async move { (ask_member(&session, &member, via, own).await, member) }
        });
        for (answer, member) in all_at_once(asked).await {
            let may_be_older = answer.as_ref().is_err_and(|it| it.cause == Cause::NoHealthReport);
            if !may_be_older || self.ask_adviser(session, Some(member.id)).await.is_err() {
                self.note(member.name, answer);
            }
        }
        ids
    }

    async fn ask_stores(&mut self, session: &Session, given: &[(String, TimedHealth)]) {
        let reports = self.reports.iter().map(|it| &it.1).chain(given.iter().map(|it| &it.1.0));
        let ids: BTreeSet<u32> = reports.flat_map(|it| it.joined_stores.clone()).collect();
        if ids.is_empty() {
            return;
        }
        let listed = async { PdHttp::connect(session).await?.get::<Value>("stores").await }.await;
        let address_of = |id: u32| {
            let listed = listed.as_ref().map_err(|it| format!("its address is not known: {it}"))?;
            let stores = listed.get("stores").and_then(Value::as_array).into_iter().flatten();
            let mut stores = stores.filter_map(|it| it.get("store"));
            let store = stores.find(|it| it.get("id") == Some(&id.into()));
            let address = store.and_then(|it| it.get("address")?.as_str());
            let address = address.filter(|it| !it.is_empty()).ok_or("it has no address yet")?;
            Ok::<_, String>(endpoint_of(session, address))
        };
        let is_given = |endpoint: &String| {
            given.iter().any(|(given, (health, _))| given == endpoint && health.member == 0)
        };
        let stores = ids.into_iter().map(|id| (id, address_of(id)));
        let asked = stores.filter(|(_, it)| !it.as_ref().is_ok_and(is_given)).map(|(id, at)| {
            let session = session.anonymous();
            async move {
                let answer = match at {
                    Ok(endpoint) => ask_discovered(&session, &endpoint, 0).await,
                    Err(why) => Err(CallError::unanswered(why)),
                };
                (format!("store {id}"), answer)
            }
        });
        for (name, answer) in all_at_once(asked).await {
            self.note(name, answer);
        }
    }
}

async fn ask_endpoint(session: &Session, endpoint: &str) -> Answered {
    match health::report(&session.connect_to(endpoint).await?, None).await {
        // Authentication is impossible without a majority, or at a joined store.
        Err(error) if !error.cause.is_access_denied() && error.cause != Cause::NoHealthReport => {
            health::codes(session, endpoint).await.map_err(|_| error)
        }
        answer => answer,
    }
}

/// Fetches a member's report. `own` is its response as a given endpoint, and `via` is an endpoint
/// that may relay the request.
async fn ask_member(
    session: &Session,
    member: &ListedMember,
    via: Option<String>,
    own: Option<TimedHealth>,
) -> Answered {
    if let Some(own) = own.clone().filter(|own| !own.0.is_codes_only) {
        return Ok(own);
    }
    let mut answer = Err(CallError::unanswered("it has not started".into()));
    if let Some(via) = via {
        let relayed =
            async { health::report(&session.connect_to(&via).await?, Some(member.id)).await };
        answer = relayed.await;
    }
    if let (Err(_), Some(own)) = (&answer, own) {
        return Ok(own);
    }
    for url in &member.client_urls {
        if answer.as_ref().is_ok_and(|it| !it.0.is_codes_only) {
            break;
        }
        let direct = ask_discovered(&session.anonymous(), url, member.id).await;
        // An older release rejects an anonymous caller without revealing that it is older.
        if direct.is_ok() || answer.as_ref().is_err_and(|it| it.cause != Cause::NoHealthReport) {
            answer = direct;
        }
    }
    answer
}

/// Queries an address that the cluster advertises for `member`.
async fn ask_discovered(session: &Session, endpoint: &str, member: u64) -> Answered {
    let timed = match ask_endpoint(session, endpoint).await {
        Err(error) if error.cause.is_access_denied() => health::codes(session, endpoint).await?,
        answer => answer?,
    };
    if timed.0.member != member {
        return Err(CallError::unanswered(format!("another process answers at {endpoint}")));
    }
    Ok(timed)
}

/// Runs the calls concurrently, and returns their results in order.
pub(super) async fn all_at_once<T: Send + 'static>(
    calls: impl Iterator<Item = impl Future<Output = T> + Send + 'static>,
) -> Vec<T> {
    let mut answers = Vec::new();
    for task in calls.map(tokio::spawn).collect::<Vec<_>>() {
        answers.push(task.await.unwrap_or_else(|it| std::panic::resume_unwind(it.into_panic())));
    }
    answers
}
