//! The objects that record descriptions.

use super::MemoryTarget;
use crate::descriptions::DescriptionName;

#[test]
fn newest_description_of_each_lineage_is_found_in_a_write_once_target() {
    let target = &MemoryTarget::default();
    target.objects().is_write_once = true;
    let written = [("T", 1, 9, "a"), ("T", 1, 10, "b"), ("T", 1, 10, "c"), ("T", 1, 2, "d")];
    let others = [("T", 2, 1, "rival"), ("U", 1, 11, "foreign"), ("T", 1, 10, "b")];
    for (token, lineage, serial, summary) in written.into_iter().chain(others) {
        let name = DescriptionName::new(token, lineage, serial, summary.as_bytes());
        name.put(target, None, summary.as_bytes(), b"never in plaintext").unwrap();
    }
    let newest = DescriptionName::newest(target, "T").unwrap();
    let mut read: Vec<_> = newest.iter().map(|it| it.get(target, None).unwrap()).collect();
    read.sort();
    assert_eq!(read, ["b", "c", "rival"]);
}
