//! Metrics and spans.

use std::{
    cell::RefCell,
    fmt::{Debug, Write},
};

use quorate::MetricKind;
use tracing::{
    Event, Metadata, Subscriber,
    field::Field,
    span::{Attributes, Id, Record},
};

use super::*;

#[tokio::test]
async fn follower_that_only_hears_its_leader_has_none() {
    let cluster = Cluster::new(29315, 3);
    let network = Network::default();
    let config = |id| network.config(&cluster, id).groups(|_| Ok(Numbers::default()));
    let members = [1, 2, 3].map(|id| started(config(id).spread_leaders(false)));
    members[0].create_group(7, &[1, 2, 3]).await.unwrap();
    lead(&members[0]).await;
    lead(&members[0].replica::<Numbers>(7).await.unwrap()).await;
    let shown = |has_leader| {
        let third = &members[2];
        until(async move || {
            metric(third, "quorate_has_leader") == has_leader
                && metric(third, "quorate_groups_leaderless") == 1 - has_leader
        })
    };
    shown(1).await;
    network.mute(&[3]);
    shown(0).await;
    until(async || metric(&members[1], "quorate_has_leader") == 1).await;
    network.mute(&[]);
    shown(1).await;
}

#[tokio::test]
async fn each_group_has_its_label_and_its_histograms() {
    let cluster = Cluster::new(29316, 1);
    let member = started(cluster.config(1).groups(|_| Ok(Numbers::default())));
    member.create_group(7, &[1]).await.unwrap();
    let group = member.replica::<Numbers>(7).await.unwrap();
    add(&group, 0..2).await;
    group.session().propose(&2).await.unwrap();
    let text = member.prometheus_text();
    for name in ["quorate_command_duration_seconds", "quorate_apply_duration_seconds"] {
        let sample = group.metrics().into_iter().find(|it| it.name == name).unwrap();
        assert_eq!((sample.kind, sample.group), (MetricKind::Histogram, Some(7)));
        assert!(sample.value > 0.0 && sample.buckets.last() == Some(&(f64::INFINITY, 3)));
        assert_eq!(text.matches(&format!("# TYPE {name} histogram\n")).count(), 1);
        for line in [
            "_bucket{group=\"0\",le=\"0.00001\"} 0",
            "_bucket{group=\"7\",le=\"+Inf\"} 3",
            "_count{group=\"7\"} 3",
        ] {
            assert!(text.contains(&format!("\n{name}{line}\n")), "{text}");
        }
    }
    assert!(text.contains("\nquorate_has_leader{group=\"7\"} 1\n"), "{text}");
    assert_eq!(text.matches("\nquorate_log_syncs_total ").count(), 1);
    assert_eq!(text.matches("{group=\"7\"").count(), 55);
}

/// Logs each command.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct Talkative;

impl Machine for Talkative {
    type Command = ();
    type Answer = ();
    type Codec = MessagePack;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<()>) -> Result<Vec<()>, BoxError> {
        Ok(batch.map(|_, ()| tracing::info!("applied")))
    }
}

/// The path of each span of member 77. A span's id is its position, and 1 for other members.
static SPANS: Mutex<Vec<String>> = Mutex::new(Vec::new());
/// The path of the span of each event of this module.
static EVENTS: Mutex<Vec<String>> = Mutex::new(Vec::new());

thread_local! {
    static ENTERED: RefCell<Vec<Id>> = const { RefCell::new(Vec::new()) };
}

fn path_of(id: Option<Id>) -> String {
    let position = id.and_then(|id| usize::try_from(id.into_u64()).ok()?.checked_sub(2));
    position.map_or_default(|position| SPANS.lock().unwrap()[position].clone())
}

fn current() -> Option<Id> {
    ENTERED.with_borrow(|entered| entered.last().cloned())
}

struct Recorder;

impl Subscriber for Recorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_span() || metadata.target() == module_path!()
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let parent = if span.is_contextual() { current() } else { span.parent().cloned() };
        let mut path = format!("{}/{}", path_of(parent), span.metadata().name());
        span.record(&mut |field: &Field, value: &dyn Debug| {
            write!(path, " {field}={value:?}").unwrap();
        });
        if !path.contains("member=77") {
            return Id::from_u64(1);
        }
        let mut spans = SPANS.lock().unwrap();
        spans.push(path);
        Id::from_u64(spans.len() as u64 + 1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, _: &Event<'_>) {
        EVENTS.lock().unwrap().push(path_of(current()));
    }

    fn enter(&self, id: &Id) {
        ENTERED.with_borrow_mut(|entered| entered.push(id.clone()));
    }

    fn exit(&self, _: &Id) {
        ENTERED.with_borrow_mut(Vec::pop);
    }
}

#[tokio::test]
async fn events_are_in_spans_of_their_member_and_group() {
    // A member's threads see only the global subscriber.
    tracing::subscriber::set_global_default(Recorder).unwrap();
    let root = tempfile::tempdir().unwrap();
    let config = Config::founder(root.path(), 77, [(77, "127.0.0.1:0")]).request_timeout(PATIENCE);
    let member = config.groups(|_| Ok(Talkative)).launch(Talkative).unwrap();
    member.create_group(7, &[77]).await.unwrap();
    member.propose(&()).await.unwrap();
    member.replica::<Talkative>(7).await.unwrap().propose(&()).await.unwrap();
    member.read(|_| tracing::info!("read")).await.unwrap();
    let events = EVENTS.lock().unwrap().clone();
    let paths = [
        "/quorate member=77 node=4d/replica group=0/apply index=",
        "/quorate member=77 node=4d/replica group=7/apply index=",
        "/request call=\"read\" member=77 group=0",
    ];
    assert_eq!(events.len(), paths.len());
    assert!(events.iter().zip(paths).all(|(it, path)| it.starts_with(path)), "{events:?}");
}
