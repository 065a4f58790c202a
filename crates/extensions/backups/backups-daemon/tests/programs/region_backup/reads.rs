//! Reads of transactional keys by `ctl`, and a backup that reads its regions in parallel.

use super::cluster::Cluster;
use crate::process::text;

#[test]
fn transactional_keys_are_read_by_ctl_and_saved_in_parallel() {
    let source = Cluster::start(1, "");
    let target = Cluster::start(1, "");
    let client = source.client();
    let read = |line: &str| source.ctl_at_last(&format!("transaction {line}"));
    source.ctl_at_last("region split b c d e f");
    for letter in ['a', 'b', 'd', 'e', 'f'] {
        client.put_all(&(0..100).map(|at| format!("{letter}{at}")).collect::<Vec<_>>(), "old");
    }
    let before = client.now();
    client.put("a1", "new");
    client.put("x\0\0\0key", "v2");
    assert!(client.prewrite(&client.begin("b0", 0), "b0", "abandoned"));
    assert_eq!((read("get a1"), read("get a")), ("a1\nnew\n".into(), String::new()));
    assert_eq!(read(&format!("get a1 --timestamp={before}")), "a1\nold\n");
    assert_eq!(read("scan a99 --limit=2"), "a99\nold\nb0\nold\n");
    assert_eq!(read("scan d --prefix").lines().count(), 200);
    assert_eq!(read("scan --api-version=2"), "key\nv2\n");

    let path = source.path("backup");
    for (cluster, verb) in [(&source, "save"), (&target, "restore")] {
        let line = format!("region backup {verb} {} --concurrency=3 --rate-limit=1", text(&path));
        assert!(cluster.ctl(&line).unwrap().contains("keys 501"));
    }
    assert_eq!(target.ctl_at_last("transaction scan"), read("scan"));
}
