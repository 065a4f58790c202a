//! `watch`: prints the events of one range, or of several in interactive mode.
//!
//! If its server fails or loses the leader, a watch resumes at the next endpoint, from the first
//! revision that it has not shown. [`Position`] tracks that revision.

use std::{ffi::OsString, io, process::Command, sync::Arc, thread};

use clap::{Args, Parser};
use prost::Message;
use quorate_cli_common::{CliError, go, output};
use quorate_etcd_client::Responses;
use quorate_etcd_proto::{
    etcdserverpb::{
        WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
        watch_request::RequestUnion,
    },
    mvccpb::{Event, event::EventType},
};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::txn;
use crate::{
    args::{bad_arguments, bytes, coded, no_end, prefix_end, syntax},
    client::{
        channel::Channel,
        session::{CallError, RESUME_PAUSE, Session, within},
    },
    exit,
    print::{Answer, Lines, json},
};

/// `watch`
#[derive(Clone, Debug, Args)]
pub(crate) struct WatchArgs {
    /// Key or prefix, and optionally a range end
    arguments: Vec<OsString>,
    /// Read watch commands from standard input
    #[arg(short, long)]
    interactive: bool,
    #[command(flatten)]
    options: WatchOptions,
    /// Command to run for each event
    #[arg(last = true)]
    exec: Vec<OsString>,
}

#[derive(Clone, Debug, Args)]
struct WatchOptions {
    /// Watch all keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// Include the previous key-value pair in each event
    #[arg(long)]
    prev_kv: bool,
    /// Request periodic progress notifications
    #[arg(long)]
    progress_notify: bool,
    /// Start watching at this revision
    #[arg(long, default_value_t = 0)]
    rev: i64,
}

/// One line of interactive mode.
#[derive(Debug, Parser)]
struct LineArgs {
    #[command(flatten)]
    watch: WatchArgs,
}

/// Watches until the server ends it.
pub(crate) async fn run(session: &Session, args: WatchArgs) -> Result<(), CliError> {
    if args.interactive {
        return interactive(&Arc::new(session.clone())).await;
    }
    let request = request(args.arguments, &args.options)?;
    Watch::new(request, Consumer::User { exec: args.exec }).run(session).await
}

/// Sends all events to `consumer`, until the server ends the watch.
pub(crate) async fn follow(
    session: &Session,
    request: WatchCreateRequest,
    consumer: mpsc::Sender<WatchResponse>,
) -> Result<(), CliError> {
    Watch::new(request, Consumer::Command(consumer)).run(session).await
}

/// Key and end, which come from the arguments or from the environment.
fn keys(arguments: Vec<OsString>) -> Result<Vec<OsString>, CliError> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    match (variable("ETCDCTL_WATCH_KEY"), variable("ETCDCTL_WATCH_RANGE_END")) {
        (None, None) => Ok(arguments),
        (None, Some(end)) => Err(bad_arguments(format!(
            "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={}",
            go::quoted(end.as_encoded_bytes())
        ))),
        (Some(key), end) if arguments.is_empty() => Ok([key].into_iter().chain(end).collect()),
        (Some(_), _) => {
            Err(bad_arguments("bad number of arguments (found conflicting environment key)"))
        }
    }
}

fn request(
    arguments: Vec<OsString>,
    options: &WatchOptions,
) -> Result<WatchCreateRequest, CliError> {
    let mut arguments = keys(arguments)?.into_iter().map(bytes);
    let (Some(key), end, None) = (arguments.next(), arguments.next(), arguments.next()) else {
        return Err(bad_arguments("bad number of arguments"));
    };
    if options.prefix && end.is_some() {
        return Err(bad_arguments("`range_end` and `--prefix` are mutually exclusive"));
    }
    let range_end = if options.prefix { prefix_end(&key) } else { end.unwrap_or_default() };
    Ok(WatchCreateRequest {
        key: if key.is_empty() { no_end() } else { key },
        range_end,
        start_revision: options.rev,
        progress_notify: options.progress_notify,
        prev_kv: options.prev_kv,
        ..WatchCreateRequest::default()
    })
}

/// Reads `watch ...` and `progress` lines, and runs the watches concurrently.
async fn interactive(session: &Arc<Session>) -> Result<(), CliError> {
    let mut lines = input_lines()?;
    let (failures, mut failed) = mpsc::unbounded_channel();
    let mut watches: Vec<mpsc::Sender<()>> = Vec::new();
    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            Some(failure) = failed.recv() => return Err(failure),
        };
        let Some(line) = line else {
            return Err(coded(exit::INPUT, "error reading watch request line: EOF"));
        };
        match line_watch(&line)? {
            Line::Watch(mut watch) => {
                let (sender, requests) = mpsc::channel(1);
                watches.push(sender);
                watch.progress_requests = Some(requests);
                let session = Arc::clone(session);
                let failures = failures.clone();
                tokio::spawn(async move {
                    if let Err(failure) = watch.run(&session).await {
                        // The receiver is gone once the program is exiting.
                        let _ = failures.send(failure);
                    }
                });
            }
            Line::Progress => {
                for watch in &watches {
                    // A full channel already holds a request.
                    let _ = watch.try_send(());
                }
            }
            Line::Invalid(why) => {
                let line = String::from_utf8_lossy(&line);
                output::complain(format_args!("Invalid command {line} ({why})"));
            }
        }
    }
}

enum Line {
    Watch(Watch),
    Progress,
    /// The reason why the line is skipped. The other watches continue.
    Invalid(String),
}

fn line_watch(line: &[u8]) -> Result<Line, CliError> {
    let mut words = match txn::words(line) {
        Ok(words) => words.into_iter(),
        Err(why) => return Ok(Line::Invalid(why.to_owned())),
    };
    match words.next().unwrap_or_default().to_str() {
        Some("watch") => {}
        Some("progress") => return Ok(Line::Progress),
        _ => return Ok(Line::Invalid("only support watch".to_owned())),
    }
    let LineArgs { watch } = syntax::parse(syntax::grammar::<LineArgs>(), words.collect())
        .map_err(|error| bad_arguments(error.to_string()))?;
    match request(watch.arguments, &watch.options) {
        Ok(request) => Ok(Line::Watch(Watch::new(request, Consumer::User { exec: watch.exec }))),
        Err(CliError::Coded(_, why)) => Ok(Line::Invalid(why)),
        Err(failure) => Err(failure),
    }
}

fn input_lines() -> io::Result<mpsc::Receiver<Vec<u8>>> {
    let (sender, lines) = mpsc::channel(1);
    let read = move || {
        let mut decoder = quorate_text::LineDecoder::new();
        let mut input = io::stdin().lock();
        while let Ok(Some(line)) = decoder.next_line(&mut input) {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    };
    thread::Builder::new().name("input".to_owned()).spawn(read)?;
    Ok(lines)
}

/// The point at which a watch resumes.
#[derive(Clone, Copy, Debug, Default)]
struct Position {
    /// Whether a server has created the watch.
    created: bool,
    /// The first revision that is still to be shown; 0: the first one after the watch is created.
    next_revision: i64,
}

impl Position {
    /// Advances past `answer`, which is about to be shown.
    ///
    /// The header's revision is the watch's position only if no events are pending: in the creation
    /// response of a watch that starts "now", and in progress notifications. With events, etcd's
    /// header has the store's revision, while a watch that catches up gets a thousand revisions at
    /// a time, so the last event counts (`nextRev` in etcd's client).
    fn pass(&mut self, answer: &WatchResponse) {
        let header = answer.header.as_ref().map_or(0, |header| header.revision);
        let last =
            answer.events.last().and_then(|event| event.kv.as_ref()).map(|kv| kv.mod_revision);
        let begins_now = answer.created && self.next_revision == 0;
        let is_progress = !answer.created && last.is_none();
        let shown = last.or((begins_now || is_progress).then_some(header));
        self.created |= answer.created;
        if let Some(shown) = shown {
            self.next_revision = self.next_revision.max(shown.saturating_add(1));
        }
    }
}

/// The consumer of a watch's events.
enum Consumer {
    /// Prints the events, and runs `exec` for each.
    User { exec: Vec<OsString> },
    /// Another verb, such as `make-mirror`.
    Command(mpsc::Sender<WatchResponse>),
}

/// One watch.
struct Watch {
    request: WatchCreateRequest,
    position: Position,
    consumer: Consumer,
    /// Progress requests from interactive mode.
    progress_requests: Option<mpsc::Receiver<()>>,
}

impl Watch {
    fn new(request: WatchCreateRequest, consumer: Consumer) -> Self {
        let position = Position { created: false, next_revision: request.start_revision };
        Self { request, position, consumer, progress_requests: None }
    }

    async fn run(mut self, session: &Session) -> Result<(), CliError> {
        for attempt in 0.. {
            let broken = match session.connect_from(attempt).await {
                Ok(channel) => self.stream(session, channel).await?,
                // The watch was never created, so there is nothing to resume.
                Err(error) if !self.position.created => return Err(error.into()),
                Err(error) => error,
            };
            if broken.is_wrong_password() {
                // The password was changed, so every endpoint will reject it.
                return Err(broken.into());
            }
            if broken.status.as_ref().is_some_and(|status| status.code() == Code::OutOfRange) {
                // Every member would send the same events.
                return Err(coded(1, format!("{}; raise --max-recv-bytes", broken.text)));
            }
            if !self.position.created && attempt + 1 >= session.endpoints().len() {
                return Err(broken.into());
            }
            tokio::time::sleep(RESUME_PAUSE).await;
        }
        Ok(())
    }

    /// Watches on one connection until it breaks, and returns the cause.
    async fn stream(&mut self, session: &Session, channel: Channel) -> Result<CallError, CliError> {
        let (requests, outgoing) = mpsc::channel(2);
        let start_revision = self.position.next_revision;
        let create = WatchCreateRequest { start_revision, ..self.request.clone() };
        // The channel has room for it.
        let _ = requests.send(watch_request(RequestUnion::CreateRequest(create))).await;
        let opening = async {
            let mut answers = channel.stream(ReceiverStream::new(outgoing)).await?;
            Ok((answers.message().await?, answers))
        };
        let (mut answer, mut answers) = match within(session.global.command_timeout, opening).await
        {
            Ok(opened) => opened,
            Err(error) => return Ok(error),
        };
        while let Some(one) = answer {
            self.take(session, one).await?;
            answer = match self.next(&mut answers, &requests).await {
                Ok(answer) => answer,
                Err(status) => return Ok(status.into()),
            };
        }
        Ok(CallError::unanswered("the server ended the stream".to_owned()))
    }

    /// Waits for the next response, and forwards progress requests meanwhile.
    async fn next(
        &mut self,
        answers: &mut Responses<WatchResponse>,
        requests: &mpsc::Sender<WatchRequest>,
    ) -> Result<Option<WatchResponse>, Status> {
        loop {
            tokio::select! {
                answer = answers.message() => return answer,
                () = progress_requested(&mut self.progress_requests) => {
                    let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
                    // If the stream is broken, the next read reports it.
                    let _ = requests.send(watch_request(progress)).await;
                }
            }
        }
    }

    async fn take(&mut self, session: &Session, answer: WatchResponse) -> Result<(), CliError> {
        if answer.canceled {
            let reason = if answer.compact_revision != 0 {
                "etcdserver: mvcc: required revision has been compacted"
            } else {
                &answer.cancel_reason
            };
            if let Consumer::Command(_) = self.consumer {
                return Err(coded(1, reason));
            }
            output::complain(format_args!("watch was canceled ({reason})"));
            session.show(&answer)?;
            return Err(coded(exit::INTERRUPTED, "watch is canceled by the server"));
        }
        self.position.pass(&answer);
        if answer.created {
            return Ok(());
        }
        let exec = match &self.consumer {
            Consumer::User { exec } => exec,
            Consumer::Command(consumer) => {
                return consumer.send(answer).await.map_err(|_| CliError::Silent(1));
            }
        };
        let revision = answer.header.as_ref().map_or(0, |header| header.revision);
        if answer.events.is_empty() {
            output::line(format_args!("progress notify: {revision}"))?;
        }
        session.show(&answer)?;
        for event in &answer.events {
            execute(exec, revision, event).await?;
        }
        Ok(())
    }
}

fn watch_request(union: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(union) }
}

/// Waits for a progress request. Never returns if none can arrive.
async fn progress_requested(progress_requests: &mut Option<mpsc::Receiver<()>>) {
    if let Some(progress_requests) = progress_requests
        && progress_requests.recv().await.is_some()
    {
        return;
    }
    std::future::pending::<()>().await;
}

/// Runs the user's command for one change.
async fn execute(command: &[OsString], revision: i64, event: &Event) -> Result<(), CliError> {
    let Some((program, arguments)) = command.split_first() else { return Ok(()) };
    let kv = event.kv.clone().unwrap_or_default();
    let mut run = Command::new(program);
    run.args(arguments)
        .env("ETCD_WATCH_REVISION", revision.to_string())
        .env("ETCD_WATCH_EVENT_TYPE", format!("\"{}\"", kind(event)))
        .env("ETCD_WATCH_KEY", go::quoted(&kv.key))
        .env("ETCD_WATCH_VALUE", go::quoted(&kv.value));
    let outcome = tokio::task::spawn_blocking(move || run.status()).await;
    let problem = match outcome.map_err(anyhow::Error::from)? {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    let program = program.display();
    Err(coded(1, format!("command {program} failed ({problem})")))
}

fn kind(event: &Event) -> &'static str {
    match event.r#type() {
        EventType::Put => "PUT",
        EventType::Delete => "DELETE",
    }
}

impl Answer for WatchResponse {
    fn simple(&self, out: &mut Lines) {
        for event in &self.events {
            out.line(kind(event));
            event.prev_kv.iter().chain(&event.kv).for_each(|kv| out.pair(kv));
        }
    }

    fn fields(&self, out: &mut Lines) {
        out.header(self.header.as_ref());
        for event in &self.events {
            out.field("Type", kind(event));
            event.prev_kv.iter().for_each(|kv| out.key_value("Prev", kv));
            event.kv.iter().for_each(|kv| out.key_value("", kv));
        }
    }

    fn json(&self) -> impl Serialize {
        WatchJson {
            header: json::header(self.header.as_ref()).unwrap_or_default(),
            events: (!self.canceled).then(|| {
                self.events.iter().map(|event| json::message("mvccpb.Event", event)).collect()
            }),
            compact_revision: self.compact_revision,
            canceled: self.canceled,
            created: self.created,
            cancel_reason: self.cancel_reason.clone(),
        }
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct WatchJson {
    header: json::Header,
    events: Option<Vec<json::MessageJson>>,
    compact_revision: i64,
    canceled: bool,
    created: bool,
    cancel_reason: String,
}

#[cfg(test)]
mod tests {
    use quorate_etcd_proto::{etcdserverpb::ResponseHeader, mvccpb::KeyValue};

    use super::*;

    fn answer(created: bool, header: i64, revisions: &[i64]) -> WatchResponse {
        let event = |&mod_revision: &i64| Event {
            kv: Some(KeyValue { mod_revision, ..KeyValue::default() }),
            ..Event::default()
        };
        WatchResponse {
            header: Some(ResponseHeader { revision: header, ..ResponseHeader::default() }),
            created,
            events: revisions.iter().map(event).collect(),
            ..WatchResponse::default()
        }
    }

    fn check(start_revision: i64, answers: &[WatchResponse], next_revision: i64) {
        let mut position = Position { created: false, next_revision: start_revision };
        for answer in answers {
            position.pass(answer);
        }
        assert_eq!(position.next_revision, next_revision, "from {start_revision}: {answers:?}");
    }

    #[test]
    fn an_invalid_line_ends_no_other_watch() {
        for line in ["watch", "watch a b --prefix", "watch 'a", "look a", ""] {
            assert!(matches!(line_watch(line.as_bytes()), Ok(Line::Invalid(_))), "{line}");
        }
        let Ok(Line::Watch(watch)) = line_watch("watch a\u{3000}b\r".as_bytes()) else {
            panic!("no watch")
        };
        assert_eq!(watch.request.key, "a\u{3000}b");
        assert!(watch.request.range_end.is_empty());
    }

    #[test]
    fn watch_resumes_at_the_first_unshown_revision() {
        let created = |revision| answer(true, revision, &[]);
        check(0, &[created(7)], 8);
        check(3, &[created(7)], 3);
        check(3, &[created(7), answer(false, 7, &[])], 8);
        // A store far ahead of a watch that catches up.
        check(3, &[created(9000), answer(false, 9000, &[3, 3, 5])], 6);
        // Resumed at a server that lags.
        check(0, &[created(7), created(5)], 8);
        check(0, &[created(7), answer(false, 6, &[])], 8);
    }
}
