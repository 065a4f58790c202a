//! Tests of call sampling and of the span queue's limit.

use super::*;

const IDS: &str = "000000000000000000000000000000ab-00000000000000cd";

fn sample(rate: u32, traceparent: &str) -> Option<SpanParent> {
    let mut metadata = HeaderMap::new();
    metadata.insert("traceparent", traceparent.parse().unwrap());
    Arc::new(Tracer::new(rate, Arc::default())).sample(&metadata)
}

#[test]
fn a_callers_decision_holds_whatever_the_rate() {
    for header in [format!("00-{IDS}-01"), format!("00-{IDS}-03"), format!("07-{IDS}-01-more")] {
        let parent = sample(0, &header).unwrap();
        assert_eq!((parent.trace_id, parent.id), (0xab, Some(0xcd)));
    }
    assert!(sample(SAMPLING_RATE_MAX, &format!("00-{IDS}-02")).is_none());
}

#[test]
fn a_malformed_traceparent_counts_as_none() {
    let good = format!("00-{IDS}-01");
    let changes = [("ab", "00"), ("cd", "00"), ("ab", "AB"), ("00-0", "00-+"), ("00-", "ff-")];
    let changed = changes.map(|(from, to)| good.replace(from, to));
    let cut = (0..good.len()).map(|length| good[..length].to_owned());
    for header in cut.chain(changed).chain([format!("{good}-more")]) {
        assert!(sample(0, &header).is_none(), "{header}");
        assert_eq!(sample(SAMPLING_RATE_MAX, &header).unwrap().id, None, "{header}");
    }
}

#[test]
fn the_rate_is_out_of_a_million() {
    fastrand::seed(1);
    let tracer = Arc::new(Tracer::new(100_000, Arc::default()));
    let sampled = (0..10_000).filter_map(|_| tracer.sample(&HeaderMap::new())).count();
    assert!((850..1_150).contains(&sampled), "{sampled}");
}

#[test]
fn spans_beyond_the_queue_are_dropped_and_counted() {
    let parent = sample(SAMPLING_RATE_MAX, "").unwrap();
    for _ in 0..SPANS_WAITING_MAX + 3 {
        parent.step("step", Instant::now(), None);
    }
    assert_eq!(parent.tracer.dropped.get(), 3);
    assert_eq!(parent.tracer.take(5).len(), 5);
    assert_eq!(parent.tracer.take(usize::MAX).len(), SPANS_WAITING_MAX - 5);
}
