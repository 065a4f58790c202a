//! The trace of a run, as the page reads it (`assets/timeline.js` has its types).
//!
//! `base` is the whole state at the trace's start. Each step lists only what it has changed, and
//! refers to sentences and messages by their place in `texts`, which keeps recordings small.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{NodeId, Role};
use serde_json::{Map, Value, json};

use crate::{
    entry::{Entry, voters_text},
    node::Node,
    packet::Flight,
    rules::Note,
    safety::Violation,
};

/// The state of a cluster that the page draws.
#[derive(Debug)]
pub(crate) struct Scene<'a> {
    pub(crate) nodes: &'a [Node],
    pub(crate) flying: &'a [Flight],
    pub(crate) cuts: &'a BTreeSet<(NodeId, NodeId)>,
}

/// The description of a step.
#[derive(Debug)]
pub(crate) struct Happening {
    /// The node that took the step.
    pub(crate) node: Option<NodeId>,
    /// The message that has arrived or was lost.
    pub(crate) arrived: Option<u64>,
    pub(crate) note: Note,
    pub(crate) replies: Vec<String>,
}

impl Happening {
    pub(crate) fn of(node: Option<NodeId>, note: Note) -> Self {
        Self { node, arrived: None, note, replies: Vec::new() }
    }
}

/// A node as the trace has last described it.
#[derive(Debug, Default)]
struct Described {
    version: u64,
    fields: Map<String, Value>,
    log: Option<Vec<Entry>>,
}

#[derive(Debug, Default)]
pub(crate) struct Trace {
    base: Map<String, Value>,
    steps: Vec<Value>,
    texts: Vec<String>,
    places: BTreeMap<String, usize>,
    nodes: BTreeMap<NodeId, Described>,
    /// The time at which each message in flight is due.
    flying: BTreeMap<u64, Option<u64>>,
    cuts: BTreeSet<(NodeId, NodeId)>,
}

impl Trace {
    pub(crate) fn new(now_ms: u64, scene: &Scene<'_>) -> Self {
        let mut trace = Self::default();
        trace.base = trace.changes(now_ms, scene);
        trace
    }

    pub(crate) fn record(&mut self, now_ms: u64, scene: &Scene<'_>, happening: Happening) {
        let Happening { node, arrived, note, replies } = happening;
        let mut step = self.changes(now_ms, scene);
        put(&mut step, if note.is_routine { "routine" } else { "event" }, self.place(note.text));
        put(&mut step, "node", node.map(|id| id.0));
        put(&mut step, "arrived", arrived);
        put(&mut step, "replies", replies);
        self.steps.push(step.into());
    }

    /// The trace of a run that has reached `end_ms`.
    pub(crate) fn finish(self, end_ms: u64, violation: Option<Violation>) -> Map<String, Value> {
        let mut trace = Map::new();
        let violation = violation.map(|it| json!({ "property": it.property, "text": it.text }));
        put(&mut trace, "base", self.base);
        put(&mut trace, "end", end_ms);
        put(&mut trace, "violation", violation);
        trace.insert("steps".to_owned(), self.steps.into());
        trace.insert("texts".to_owned(), self.texts.into());
        trace
    }

    /// The differences between `scene` and the scene of the last step.
    fn changes(&mut self, now_ms: u64, scene: &Scene<'_>) -> Map<String, Value> {
        let mut step = Map::new();
        put(&mut step, "at", now_ms);
        let mut nodes = Map::new();
        for node in scene.nodes {
            put(
                &mut nodes,
                &node.id.to_string(),
                self.nodes.entry(node.id).or_default().update(node),
            );
        }
        put(&mut step, "nodes", nodes);
        let mut before = std::mem::take(&mut self.flying);
        let mut sent = Vec::new();
        let mut delayed = Vec::new();
        for Flight { id, packet, due_ms, is_doomed } in scene.flying {
            self.flying.insert(*id, *due_ms);
            match before.remove(id) {
                Some(known) if known == *due_ms => {}
                Some(_) => delayed.push(json!([id, due_ms])),
                None => {
                    let text = self.place(packet.text());
                    let doomed = u8::from(*is_doomed);
                    sent.push(json!([id, packet.from.0, packet.to.0, text, due_ms, doomed]));
                }
            }
        }
        put(&mut step, "sent", sent);
        put(&mut step, "delayed", delayed);
        put(&mut step, "gone", before.into_keys().collect::<Vec<_>>());
        if self.cuts != *scene.cuts {
            self.cuts.clone_from(scene.cuts);
            let cuts = self.cuts.iter().map(|(one, other)| format!("{one}-{other}"));
            step.insert("cuts".to_owned(), cuts.collect());
        }
        step
    }

    fn place(&mut self, text: String) -> usize {
        *self.places.entry(text).or_insert_with_key(|text| {
            self.texts.push(text.clone());
            self.texts.len() - 1
        })
    }
}

impl Described {
    /// Returns the fields that have changed.
    fn update(&mut self, node: &Node) -> Map<String, Value> {
        let mut changed = Map::new();
        if std::mem::replace(&mut self.version, node.version) == node.version {
            return changed;
        }
        for (name, value) in fields(node) {
            if self.fields.get(name) != Some(&value) {
                self.fields.insert(name.to_owned(), value.clone());
                changed.insert(name.to_owned(), value);
            }
        }
        if self.log.as_ref() != Some(&node.log) {
            self.log = Some(node.log.clone());
            changed.insert("log".to_owned(), node.log.iter().map(ToString::to_string).collect());
        }
        changed
    }
}

/// A node's state without its log. Of a node that is down, the page shows what its disk holds.
fn fields(node: &Node) -> Vec<(&'static str, Value)> {
    let id = |node: Option<NodeId>| Value::from(node.map(|id| id.0));
    let timer = ("timer", json!(node.timer));
    let Some(view) = node.view() else {
        let (stored, compacted) = node.stored();
        return vec![
            ("role", "Down".into()),
            ("term", stored.term.0.into()),
            ("vote", id(stored.vote)),
            ("leader", Value::Null),
            ("commit", stored.commit.max(compacted).0.into()),
            ("compacted", compacted.0.into()),
            ("unsynced", 0.into()),
            ("x", Value::Null),
            ("peers", json!([])),
            timer,
        ];
    };
    let role = match view.role {
        Role::Follower => "Follower",
        Role::PreCandidate => "Pre-candidate",
        Role::Candidate => "Candidate",
        Role::Leader => "Leader",
    };
    let peers = view.peers().map(|it| json!([it.node.0, it.match_index.0, it.next_index.0]));
    vec![
        ("role", role.into()),
        ("term", view.term.0.into()),
        ("vote", id(view.vote)),
        ("leader", id(view.leader)),
        ("commit", view.commit.0.into()),
        ("compacted", view.compacted.index.0.into()),
        ("unsynced", view.last.index.0.saturating_sub(view.durable.0).into()),
        ("voters", voters_text(view.membership).into()),
        ("x", node.value().into()),
        ("peers", peers.collect()),
        timer,
    ]
}

/// Sets a field, unless its value is empty.
pub(crate) fn put(object: &mut Map<String, Value>, name: &str, value: impl Into<Value>) {
    let value = value.into();
    let is_empty = value.is_null()
        || value.as_array().is_some_and(Vec::is_empty)
        || value.as_object().is_some_and(Map::is_empty);
    if !is_empty {
        object.insert(name.to_owned(), value);
    }
}
