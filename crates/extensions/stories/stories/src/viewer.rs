//! The person who follows a story in a terminal and in the console.
//!
//! The narration is a key of the story's own cluster, which the console's `story.js` reads through
//! the JSON gateway. Its Start button writes another key. So the members serve no route for it.

use std::{
    io::{self, IsTerminal},
    sync::mpsc::{self, Receiver},
    thread,
    time::Duration,
};

use anyhow::Result;
use parking_lot::Mutex;
use quorate_host::wall_clock;
use serde_json::{Value, json};

use crate::client::Client;

const NARRATION_KEY: &str = "/story/narration";
const START_KEY: &str = "/story/start";
/// The longest time for which the narration holds up a story.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether a person can read the output and answer. Otherwise a story plays at once, and ends.
pub(crate) fn is_present() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

/// A story's name and summary.
#[derive(Clone)]
pub(crate) struct Title {
    pub(crate) name: String,
    pub(crate) summary: String,
}

pub(crate) struct Viewer {
    client: Client,
    title: Title,
    /// It yields once the viewer has pressed Enter, or has closed the input.
    entered: Receiver<()>,
    /// The start, in seconds since the Unix epoch.
    began: Option<f64>,
    events: Mutex<Vec<Value>>,
    result: Option<String>,
}

impl Viewer {
    pub(crate) fn new(client: &Client, title: Title) -> Result<Self> {
        let (sender, entered) = mpsc::channel();
        let wait = move || {
            drop(io::stdin().read_line(&mut String::new()));
            sender.send(())
        };
        thread::Builder::new().name("story-input".to_owned()).spawn(wait)?;
        let client = client.with_timeout(CALL_TIMEOUT);
        Ok(Self { client, title, entered, began: None, events: Mutex::default(), result: None })
    }

    /// Whether the viewer has pressed Enter in the terminal, or Start in the page.
    pub(crate) fn is_ready(&self) -> bool {
        self.entered.try_recv().is_ok() || self.client.get(START_KEY).is_ok_and(|it| !it.is_empty())
    }

    pub(crate) fn begin(&mut self) {
        self.began = Some(wall_clock().as_secs_f64());
    }

    /// Adds an event, with the label and the address of a link if it has one.
    pub(crate) fn tell(&self, seconds: f64, text: &str, link: Option<(&str, &str)>) {
        let link = link.map(|(label, url)| json!({ "label": label, "url": url }));
        self.events.lock().push(json!({ "seconds": seconds, "text": text, "link": link }));
        // A write may fail during the story's fault. The next one has this event too.
        drop(self.publish());
    }

    pub(crate) fn conclude(&mut self, result: &str) {
        self.result = Some(result.to_owned());
    }

    /// Writes the whole narration.
    pub(crate) fn publish(&self) -> Result<()> {
        let narration = json!({
            "name": self.title.name,
            "summary": self.title.summary,
            "began": self.began,
            "events": *self.events.lock(),
            "result": self.result,
        });
        self.client.put(NARRATION_KEY, &narration.to_string())
    }
}
