//! Tests of the offers, from a story of changes.

use std::collections::BTreeMap;

use quorate_etcd_proto::inspect::{Author, KeyChange};

use super::{
    deletion::{REGISTRY, possible_roots, still_deleted},
    offer::{MARKED_OFFERS_MAX, Reason, choose},
};

/// The changes of a story, the latest first. Step N has revision N. `+KEY[=VALUE]` puts, `-KEY`
/// deletes, `!KEY` expires, and a number of seconds is a pause, which takes no revision.
fn changes(root: &str, story: &str) -> Vec<KeyChange> {
    let mut versions = BTreeMap::new();
    let mut changes = Vec::new();
    let mut time_ms = 0;
    for step in story.split_whitespace() {
        if let Ok(seconds) = step.parse::<u64>() {
            time_ms += seconds * 1_000;
            continue;
        }
        let (sign, rest) = step.split_at(1);
        let (key, value) = rest.split_once('=').unwrap_or((rest, ""));
        let namespace = r#"{"apiVersion":"v1","kind":"Namespace","metadata":{MARK}}"#;
        let value = match value {
            "active" => namespace.replace("MARK", ""),
            "marked" => namespace.replace("MARK", r#""deletionTimestamp":"2026-01-01T00:00:00Z""#),
            "uninstalling" => "\x0a\x06status\x12\x0cuninstalling".to_owned(),
            other => other.to_owned(),
        };
        let version = versions.entry(key).or_insert(0);
        *version = if sign == "+" { *version + 1 } else { 0 };
        let change = KeyChange {
            key: format!("{root}{}", key.replace('@', "secrets/a/sh.helm.release.v1.")).into(),
            revision: i64::try_from(changes.len()).unwrap() + 1,
            is_deletion: sign != "+",
            version: *version,
            lease: if key.ends_with("/2a") { 0x2a } else { 0 },
            value: value.into(),
            author: Some(Author { time_ms, is_expiry: sign == "!", ..Author::default() }),
            ..KeyChange::default()
        };
        changes.insert(0, change);
    }
    changes
}

/// Each offer as `REASON START COVERED/LISTED`, for the keys that begin with `prefix`.
fn offers_of(changes: &[KeyChange], prefix: &str, compacted: i64) -> Vec<String> {
    let listed = changes.iter().filter(|it| it.key.starts_with(prefix.as_bytes()));
    let all = still_deleted(listed, changes.iter());
    let offers = choose(&all, compacted, |root| root.starts_with(prefix)).into_iter().map(|it| {
        let reason = match it.reason {
            Reason::Marked(marked) => format!("{marked:?}").replace('"', ""),
            Reason::LatestBurst | Reason::LargestBurst | Reason::Widest | Reason::LastDeletion => {
                format!("{:?}", it.reason)
            }
        };
        format!("{reason} {} {}/{}", it.start, it.covered, all.len())
    });
    offers.collect()
}

fn offers(story: &str) -> Vec<String> {
    offers_of(&changes(REGISTRY, story), REGISTRY, 0)
}

#[test]
fn locks_events_and_expired_and_recreated_keys_get_no_undo() {
    let story = "+a +b +c/2a +events/a/e +leases/a/l +d -b -a +a -c/2a -events/a/e -leases/a/l !d";
    assert_eq!(offers(story), ["LatestBurst 7 1/1"]);
    let plain = changes("/app/", "+events/a -events/a");
    assert_eq!(offers_of(&plain, "/app/", 0), ["LatestBurst 2 1/1"]);
}

#[test]
fn burst_reaches_across_routine_deletions_to_a_pause() {
    let story = "+old +a +b +c +events/a/e -old 61 -a -events/a/e 60 -b +other 60 -c";
    assert_eq!(offers(story), ["LatestBurst 7 3/4", "Widest 6 4/4", "LastDeletion 11 1/4"]);
}

#[test]
fn later_deletions_do_not_hide_the_accident() {
    let story = "+old +a +b +x +y -old 99 -a -b 99 -x 99 -y";
    assert_eq!(offers(story), ["LatestBurst 10 1/5", "LargestBurst 7 4/5", "Widest 6 5/5"]);
}

#[test]
fn burst_begins_after_the_creation_of_its_keys() {
    let story = "+x +y +z -x -y -z +a +b -a -b";
    assert_eq!(offers(story), ["LatestBurst 9 2/5", "LargestBurst 4 3/5", "LastDeletion 10 1/5"]);
    // A controller has made `a` again in the middle of a cascade.
    assert_eq!(offers("+a +b +c -b -a +a -c -a")[0], "LatestBurst 4 3/3");
}

#[test]
fn pods_do_not_prolong_a_burst() {
    let story = "+old +a +pods/a/1 +pods/a/2 -old 50 -pods/a/1 50 -pods/a/2 -a";
    assert_eq!(offers(story)[0], "LatestBurst 6 3/4");
    let story = "+a +pods/a/1 +pods/a/2 +pods/a/3 -pods/a/1 99 -a 99 -pods/a/2 -pods/a/3";
    assert_eq!(offers(story)[1], "LargestBurst 6 3/4");
}

#[test]
fn burst_without_times_ends_at_a_distance_of_revisions() {
    let story = format!("+a +b +c -a {} -b {} -c", "+x ".repeat(100), "+x ".repeat(99));
    let mut changes = changes("/", &story);
    for change in &mut changes {
        change.author = None;
    }
    assert_eq!(offers_of(&changes, "/", 0)[0], "LatestBurst 105 2/3");
}

#[test]
fn offer_counts_keys_that_return_in_an_older_version() {
    let changes = changes("/", "+a +b +b +c -a +c -b -c");
    let all = still_deleted(changes.iter(), [].iter());
    let counts: Vec<_> = choose(&all, 0, |_| true).iter().map(|it| it.rewritten).collect();
    assert_eq!(counts, [1, 0]);
}

#[test]
fn no_offer_begins_in_compacted_history() {
    let changes = changes("/", "+a +b -a -b");
    assert_eq!(offers_of(&changes, "/", 3), ["LatestBurst 4 1/2"]);
}

#[test]
fn uninstall_begins_at_the_first_mark_of_the_release() {
    let installed = "+@db.v1 +a +old +@db.v1 +@db.v2 -old +@db.v1 +@db.v2";
    let story = format!(
        "{installed} +@db.v2=uninstalling 300 +@db.v2=uninstalling -a -@db.v1 -@db.v2 +x -x"
    );
    assert_eq!(offers(&story)[0], "Release(db) 9 3/5");
    // Without a mark, the last update is that of the upgrade, and stays.
    assert_eq!(offers(&format!("{installed} 99 -a -@db.v1 -@db.v2"))[0], "LatestBurst 9 3/4");
}

#[test]
fn encrypted_release_is_marked_by_an_update_after_its_deployment() {
    let installed = "+@db.v1=k8s:enc: +a +@db.v1=k8s:enc:";
    let story = format!("{installed} +@db.v1=k8s:enc: -a -@db.v1");
    assert_eq!(offers(&story), ["EncryptedRelease(db) 4 2/2"]);
    assert_eq!(offers(&format!("{installed} -a -@db.v1"))[0], "LatestBurst 4 2/2");
}

#[test]
fn deletion_of_a_namespace_begins_at_its_mark() {
    let story = "+namespaces/shop=active +pods/shop/early +services/specs/shop/web \
                 +pods/shopping/shop -pods/shop/early +namespaces/shop=marked \
                 -services/specs/shop/web -pods/shopping/shop +namespaces/shop=marked \
                 -namespaces/shop +pods/shop/late -pods/shop/late";
    let changes = changes("/t/", story);
    for (prefix, expected) in [
        ("/t/namespaces/", "Namespace(shop) 6 1/1"),
        ("/t/services/", "Namespace(shop) 6 1/1"),
        ("/t/pods/shop/early", "LatestBurst 5 1/1"),
        ("/t/pods/shop/late", "LatestBurst 12 1/1"),
        ("/t/pods/shopping/", "LatestBurst 8 1/1"),
    ] {
        assert_eq!(offers_of(&changes, prefix, 0), [expected], "{prefix}");
    }
    let encrypted = offers("+namespaces/a=k8s:enc: -namespaces/a");
    assert_eq!(encrypted, ["EncryptedNamespace(a) 2 1/1"]);
}

#[test]
fn namespaces_that_go_together_are_offered_alone_and_together() {
    let story = "+namespaces/a=active +namespaces/b=active +clusterroles/r +namespaces/a=marked \
                 +namespaces/b=marked -clusterroles/r -namespaces/a -namespaces/b";
    let alone = ["Namespace(b) 5 1/3", "Namespace(a) 4 1/3"];
    assert_eq!(offers(story), ["LatestBurst 4 3/3", alone[0], alone[1]]);
    let narrow = offers_of(&changes(REGISTRY, story), "/registry/namespaces/", 0);
    assert_eq!(narrow, alone.map(|it| it.replace("/3", "/2")));
    assert_eq!(offers(&format!("{story} 99 +x -x"))[0], "LatestBurst 10 1/4");
}

#[test]
fn uninstall_precedes_the_deletion_of_its_namespace() {
    let story = "+namespaces/a=active +@db.v1 +secrets/a/x +secrets/a/y +@db.v1=uninstalling \
                 -secrets/a/x -@db.v1 +namespaces/a=marked -secrets/a/y -namespaces/a";
    assert_eq!(offers(story), ["Release(db) 5 4/4", "Namespace(a) 8 2/4"]);
    // The Secrets cannot return without their namespace.
    let narrow = offers_of(&changes(REGISTRY, story), "/registry/secrets/", 0);
    assert_eq!(narrow[0], "Namespace(a) 8 1/3");
}

#[test]
fn offers_of_namespaces_and_releases_are_limited() {
    let story = |n| format!("+namespaces/{n}=active +namespaces/{n}=marked -namespaces/{n}");
    let story = (0..=MARKED_OFFERS_MAX).map(story).collect::<Vec<_>>().join(" ");
    let offers = offers_of(&changes(REGISTRY, &story), "/registry/namespaces/", 0);
    assert_eq!(offers.len(), MARKED_OFFERS_MAX);
}

#[test]
fn any_folder_above_a_key_may_be_the_prefix_of_kubernetes() {
    assert_eq!(possible_roots(b"/t/a/pods/shop/web", false), ["/t/", "/t/a/", "/t/a/pods/"]);
    assert_eq!(possible_roots(b"/t", true), ["/t/"]);
    assert_eq!(possible_roots(b"/", true), [REGISTRY]);
    assert!(possible_roots(b"/app/mode", false).is_empty());
    assert!(possible_roots(b"a/b/c/d", false).is_empty());
    assert_eq!(possible_roots("/a".repeat(99).as_bytes(), true).len(), 8);
}
