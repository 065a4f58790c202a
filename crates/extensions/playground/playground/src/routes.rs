//! The routes of the page. They serve only the page of the same build, and are no interface for
//! programs.
//!
//! | Route | Response |
//! |---|---|
//! | `GET /`, `GET /FILE` | the page's files |
//! | `GET /run?RUN&after=MS&until=MS` | the trace of a part of a run |
//! | `GET /lessons` | the names and titles of the recordings |
//! | `GET /lessons/NAME` | one recording |
//! | `POST /counterexample` | the recording of the script in the body |

use serde_json::{Map, Value, json};

use crate::{
    counterexample,
    lesson::LESSONS,
    run::{self, Run, STEPS_MAX, TIME_MS_MAX, quoted},
    trace::put,
    world::World,
};

/// The largest body of a request.
pub const BODY_BYTES_MAX: usize = 128 << 10;

/// The name of the recording of [`counterexample::EXAMPLE`].
const COUNTEREXAMPLE: &str = "counterexample";

macro_rules! embedded {
    ($($name:literal,)*) => { &[$(($name, include_str!(concat!("../assets/", $name))),)*] };
}

/// Each script comes after those that it imports, so that the book's page can join them.
pub(crate) const FILES: &[(&str, &str)] = embedded![
    "index.html",
    "style.css",
    "dom.js",
    "timeline.js",
    "source.js",
    "messages.js",
    "ring.js",
    "logs.js",
    "panels.js",
    "session.js",
    "app.js",
];

/// An HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The value of `Content-Type`.
    pub content_type: &'static str,
    /// For an error, its reason as plain text.
    pub body: String,
}

impl Response {
    /// An error with its reason.
    pub fn error(status: u16, reason: impl Into<String>) -> Self {
        Self { status, content_type: "text/plain; charset=utf-8", body: reason.into() }
    }
}

/// Answers one request. `target` is its path and query. The work is bounded by the limits of a run.
pub fn respond(method: &str, target: &str, body: &[u8]) -> Response {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let result = match (method, path, path.strip_prefix("/lessons/")) {
        ("GET", "/run", _) => play(query).map(Value::from),
        ("GET", "/lessons", _) => Ok(menu().into_iter().map(|pair| json!(pair)).collect()),
        ("GET", _, Some(name)) => recording(name).map(Value::from),
        ("GET", _, None) => return file(path),
        ("POST", "/counterexample", _) => open(body).map(Value::from),
        _ => return Response::error(405, "method not allowed"),
    };
    match result {
        Ok(value) => {
            Response { status: 200, content_type: "application/json", body: value.to_string() }
        }
        Err(reason) => Response::error(400, reason),
    }
}

/// The name and the title of each recording.
pub(crate) fn menu() -> Vec<(&'static str, &'static str)> {
    let lessons = LESSONS.iter().map(|lesson| (lesson.name, lesson.title()));
    lessons.chain([(COUNTEREXAMPLE, "A counterexample")]).collect()
}

pub(crate) fn recording(name: &str) -> Result<Map<String, Value>, String> {
    match LESSONS.iter().find(|lesson| lesson.name == name) {
        Some(lesson) => lesson.record(),
        None if name == COUNTEREXAMPLE => counterexample::record(counterexample::EXAMPLE),
        None => Err(format!("unknown lesson {}", quoted(name))),
    }
}

fn play(query: &str) -> Result<Map<String, Value>, String> {
    let mut run = Run::default();
    let mut after_ms = 0;
    let mut until_ms = 0;
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        match name {
            "after" => after_ms = run::number(name, value, 0, TIME_MS_MAX)?,
            "until" => until_ms = run::number(name, value, 0, u64::MAX)?.min(TIME_MS_MAX),
            _ => run.set(name, value)?,
        }
    }
    let world = World::play(&run, after_ms, until_ms);
    let limit = match world.violation {
        None if world.has_ended() => Some(format!("A run has at most {STEPS_MAX} steps.")),
        None if world.now_ms == TIME_MS_MAX => {
            Some(format!("A run lasts at most {} simulated seconds.", TIME_MS_MAX / 1000))
        }
        None | Some(_) => None,
    };
    let mut trace = world.trace.unwrap_or_default().finish(world.now_ms, world.violation);
    put(&mut trace, "limit", limit);
    put(&mut trace, "run", run.to_string());
    Ok(trace)
}

fn open(file: &[u8]) -> Result<Map<String, Value>, String> {
    let script = quorate_text::decode(file).map_err(|error| error.to_string())?;
    counterexample::record(&script)
}

fn file(path: &str) -> Response {
    let name = path.strip_prefix('/').filter(|name| !name.is_empty()).unwrap_or("index.html");
    let Some((_, text)) = FILES.iter().find(|(known, _)| *known == name) else {
        return Response::error(404, "page not found");
    };
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        _ => "text/javascript; charset=utf-8",
    };
    Response { status: 200, content_type, body: (*text).to_owned() }
}
