//! The adviser as the rest of the process and the other members reach it.
//!
//! A question between members is a zero byte and JSON. Its answer is a zero byte and the content,
//! or a one and the reason of a refusal; anything else comes from a member without an adviser.

use std::{
    fmt, io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_advice::{AdviceAnswer, AdviceCall, Adviser, SeriesHistory};
use quorate_etcd_api::{
    JsonAnswer, backend::Backend, handle::advice::AdviceService, metrics::Metrics,
};
use quorate_etcd_proto::inspect::AdviceRequest;
use quorate_etcd_server::{Handle, Respond, Respondent, ServerConfig};
use quorate_raft::NodeId;
use quorate_tasks::{Job, Moment, Runtime};
use quorate_vfs::Vfs;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, mpsc};
use tonic::Status;

use crate::{
    AdviserSettings,
    driver::{Driver, VITALS_AGE},
    duties::AdviserDuties,
};

/// The longest call, as JSON. A question between members has room for it.
const ADVICE_CALL_BYTES_MAX: usize = 1000;
/// The calls that wait for the loop. More are refused.
const ADVICE_CALLS_WAITING_MAX: usize = 32;

/// Makes this process move its files aside and continue as a new member, or returns the reason why
/// it cannot. It must not block.
pub type RebuildHook = Box<dyn Fn() -> Result<(), String> + Send + Sync>;

/// A request from one member to another member's adviser.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PeerQuestion {
    Vitals,
    /// The asking member has checked the caller.
    Call(AdviceCall),
    Rebuild {
        leader: u64,
    },
}

/// A question that waits for the loop.
pub(crate) type WaitingQuestion = (PeerQuestion, Respond);

/// The adviser of this member.
pub struct MemberAdviser {
    pub(crate) runtime: Runtime,
    pub(crate) handle: Handle,
    pub(crate) adviser: Mutex<Adviser>,
    /// The answer to [`PeerQuestion::Vitals`], and when it was made.
    pub(crate) vitals: Mutex<Option<(Moment, Bytes)>>,
    /// The error of the last failed file write.
    pub(crate) write_error: Arc<Mutex<Option<String>>>,
    pub(crate) rebuild: RebuildHook,
    pub(crate) region_requests: OnceLock<Box<dyn Fn() -> u64 + Send + Sync>>,
    pub(crate) stopping: Notify,
    questions: mpsc::Sender<WaitingQuestion>,
    /// The system's clock is read once, so that time never goes back.
    pub(crate) began: (Moment, Duration),
    running: Mutex<Option<Job<()>>>,
}

impl MemberAdviser {
    /// Starts its threads. `None`: `--advice off`.
    ///
    /// # Errors
    /// The settings are wrong, or there is no thread.
    pub fn start(
        runtime: &Runtime,
        vfs: Arc<dyn Vfs>,
        handle: &Handle,
        metrics: &Arc<Metrics>,
        config: &ServerConfig,
        rebuild: RebuildHook,
    ) -> io::Result<Option<Arc<Self>>> {
        let Some(settings) = AdviserSettings::of(config).map_err(io::Error::other)? else {
            return Ok(None);
        };
        let adviser = settings.adviser(config, handle.identity().member_id);
        let (questions, inbox) = mpsc::channel(ADVICE_CALLS_WAITING_MAX);
        let this = Arc::new(Self {
            runtime: runtime.clone(),
            handle: handle.clone(),
            adviser: Mutex::new(adviser.map_err(io::Error::other)?),
            vitals: Mutex::default(),
            write_error: Arc::default(),
            rebuild,
            region_requests: OnceLock::new(),
            stopping: Notify::new(),
            questions,
            began: (runtime.now(), Duration::from_millis(runtime.wall_ms())),
            running: Mutex::default(),
        });
        let thread = runtime.thread("advice")?;
        let driver = Driver::new(&this, thread.clone(), vfs, metrics, config)?;
        *this.running.lock() = Some(thread.spawn(driver.run(inbox)));
        handle.set_adviser(Arc::<Self>::downgrade(&this));
        metrics.subsystems.register(AdviserDuties::new(&this));
        Ok(Some(this))
    }

    /// Counts the requests to this member's store as load. `total` gives their number so far.
    pub fn count_region_requests(&self, total: impl Fn() -> u64 + Send + Sync + 'static) {
        self.region_requests.get_or_init(|| Box::new(total));
    }

    /// Saves the families' state, and ends the threads.
    pub async fn stop(&self) {
        self.stopping.notify_one();
        let running = self.running.lock().take();
        if let Some(running) = running
            && running.await.is_none()
        {
            tracing::warn!("the adviser had failed");
        }
    }

    /// All reports. It waits for a tick that is under way.
    ///
    /// # Errors
    /// None so far.
    pub fn status(&self) -> Result<AdviceAnswer, String> {
        self.adviser.lock().answer(self.now_ms(), &AdviceCall::Status(None))
    }

    /// Calls `read` with the time and the history, unless a long tick is under way.
    pub fn with_history<T>(&self, read: impl FnOnce(u64, &SeriesHistory) -> T) -> Option<T> {
        let adviser = self.adviser.try_lock_for(Duration::from_millis(20))?;
        Some(read(self.now_ms(), adviser.history()))
    }

    pub(crate) fn now_ms(&self) -> u64 {
        (self.began.1 + self.runtime.elapsed(self.began.0))
            .as_millis()
            .try_into()
            .unwrap_or(u64::MAX)
    }
}

impl fmt::Debug for MemberAdviser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberAdviser").finish_non_exhaustive()
    }
}

impl Respondent for MemberAdviser {
    fn respond(self: Arc<Self>, question: &[u8], respond: Respond) {
        match serde_json::from_slice(question.get(1..).unwrap_or_default()) {
            Err(error) => {
                respond(reply(Err(format!("it does not understand the request: {error}"))));
            }
            Ok(PeerQuestion::Vitals) => {
                let fresh = self
                    .vitals
                    .lock()
                    .clone()
                    .filter(|(at, _)| self.runtime.elapsed(*at) < VITALS_AGE);
                respond(fresh.map_or_else(|| reply(Err("no vitals".into())), |(_, reply)| reply));
            }
            Ok(question) => enqueue(&self.questions, (question, respond)),
        }
    }
}

fn enqueue(questions: &mpsc::Sender<WaitingQuestion>, question: WaitingQuestion) {
    if let Err(refused) = questions.try_send(question) {
        refused.into_inner().1(reply(Err("the adviser is busy, or has stopped".into())));
    }
}

impl AdviceService for MemberAdviser {
    fn call(self: Arc<Self>, request: AdviceRequest, may_change: bool) -> JsonAnswer {
        Box::pin(async move {
            let call = parse(&request.call, may_change)?;
            let me = self.handle.identity().member_id;
            let is_read = !may_change;
            let question = PeerQuestion::Call(call);
            let named = Some(request.member).filter(|member| *member != 0);
            let member = named.or(self.handle.status().leader).unwrap_or(me);
            let mut answer = ask(&self.handle, member, &question).await;
            // The leader itself may be the faulty member.
            if answer.is_err() && is_read && named.is_none() && member != me {
                answer = ask(&self.handle, me, &question).await;
            }
            answer.map_err(Status::failed_precondition)
        })
    }
}

/// A placeholder for a member that cannot have an adviser. It refuses every call with the reason.
#[derive(Debug)]
pub struct AbsentAdviser(pub &'static str);

impl AdviceService for AbsentAdviser {
    fn call(self: Arc<Self>, _: AdviceRequest, _: bool) -> JsonAnswer {
        Box::pin(std::future::ready(Err(Status::failed_precondition(self.0))))
    }
}

fn parse(json: &str, may_change: bool) -> Result<AdviceCall, Status> {
    if json.len() > ADVICE_CALL_BYTES_MAX {
        return Err(Status::invalid_argument(format!(
            "a call to the adviser has at most {ADVICE_CALL_BYTES_MAX} bytes"
        )));
    }
    let call = serde_json::from_str(json)
        .map_err(|error| Status::invalid_argument(format!("not a call to the adviser: {error}")))?;
    if !may_change && !matches!(call, AdviceCall::Status(_)) {
        return Err(Status::invalid_argument("this call belongs to the method Change"));
    }
    Ok(call)
}

/// An answer as it is sent.
pub(crate) fn reply(answer: Result<Vec<u8>, String>) -> Bytes {
    match answer {
        Ok(content) => [&[0], &content[..]].concat().into(),
        Err(why) => [&[1], why.as_bytes()].concat().into(),
    }
}

/// Asks the adviser of a member, which may be this one.
pub(crate) async fn ask(
    handle: &Handle,
    member: u64,
    question: &PeerQuestion,
) -> Result<Bytes, String> {
    let patience = if matches!(question, PeerQuestion::Vitals) { 800 } else { 2000 };
    let json = serde_json::to_vec(question).map_err(|error| error.to_string())?;
    let body = [&[0], &json[..]].concat();
    let patience = Duration::from_millis(patience);
    let answer = handle.question(NodeId(member), body.into(), patience).await.unwrap_or_default();
    match answer.split_first() {
        Some((0, _)) => Ok(answer.slice(1..)),
        Some((1, why)) => Err(String::from_utf8_lossy(why).into_owned()),
        Some(_) | None => Err(format!(
            "member {member:x} does not answer: it is down, has --advice off, or is an older release"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_takes_no_change_and_no_call_is_long() {
        for change in [r#"{"mode":["all","off"]}"#, r#"{"command":["recovery",["approve","1"]]}"#] {
            assert!(parse(change, true).is_ok());
            assert!(parse(change, false).unwrap_err().message().contains("Change"));
        }
        let padded = |bytes: usize| format!("{:bytes$}", r#"{"status":null}"#);
        assert!(parse(&padded(ADVICE_CALL_BYTES_MAX), false).is_ok());
        assert!(parse(&padded(ADVICE_CALL_BYTES_MAX + 1), false).is_err());
    }

    #[test]
    fn calls_beyond_the_advisers_queue_are_refused() {
        let (questions, _inbox) = mpsc::channel(ADVICE_CALLS_WAITING_MAX);
        let (answered, answers) = std::sync::mpsc::channel();
        for _ in 0..=ADVICE_CALLS_WAITING_MAX {
            let answered = answered.clone();
            let respond = Box::new(move |answer| answered.send(answer).unwrap());
            enqueue(&questions, (PeerQuestion::Vitals, respond));
        }
        assert_eq!(answers.try_iter().map(|answer: Bytes| answer[0]).collect::<Vec<_>>(), [1]);
    }
}
