//! Declarations against the records that a repository keeps.

use super::{Cluster, declared, store_after};
use crate::{Declaration, Deployment, Record, Refusal, SavedRecord};

const OWN: u64 = 7;
const RIVAL: u64 = 8;

fn saved(lineage: u64, declaration: &Declaration) -> SavedRecord {
    SavedRecord { lineage, record: declaration.record.clone() }
}

/// The change that a refusal asks for.
fn missed(declaration: &Declaration, records: &[SavedRecord], lineage: u64) -> Option<String> {
    match declaration.check_saved(records, lineage) {
        Ok(()) => None,
        Err(Refusal::Outdated { record, .. }) => Some(record.change),
        Err(other) => panic!("{other}"),
    }
}

fn with_backup_key(mut declaration: Declaration, backup_key: u64) -> Declaration {
    let hosts = ["a=10.0.0.1".to_owned()].into();
    let deployment = Deployment { hosts, certificates: 1, backup_key, ..Deployment::default() };
    declaration.record.deployment = Some(deployment);
    declaration
}

#[test]
fn rival_from_an_old_copy_lowers_nothing_and_blocks_no_current_directory() {
    let current = declared("a b c", "app");
    for changes in ["a", "a x", "a x y"] {
        let copy = declared(changes, "app guest");
        let records = [saved(OWN, &current), saved(RIVAL, &copy)];
        assert_eq!(missed(&copy, &records, OWN).as_deref(), Some("c"), "{changes}");
        assert_eq!(missed(&current, &records, OWN), None, "{changes}");
    }
    let ahead = declared("a x y z", "app guest");
    let records = [saved(OWN, &current), saved(RIVAL, &ahead)];
    assert_eq!(missed(&ahead, &records, OWN).as_deref(), Some("c"));
}

#[test]
fn higher_record_of_another_lineage_binds_but_not_one_of_another_token() {
    let copy = declared("a", "app guest");
    let mut records = [saved(OWN, &copy), saved(RIVAL, &declared("a b", "app"))];
    for lineage in [OWN, 0] {
        assert_eq!(missed(&copy, &records, lineage).as_deref(), Some("b"));
    }
    records[1].record.token = "another".into();
    assert_eq!(missed(&copy, &records, OWN), None);
}

#[test]
fn ca_that_any_lineage_has_retired_is_refused() {
    let ahead = declared("a x y", "app");
    let mut lower = saved(OWN, &declared("a b", "app"));
    lower.record.retired_authorities.insert("ca1".into());
    let records = [lower, saved(RIVAL, &ahead)];
    assert_eq!(ahead.check_saved(&records, RIVAL), Err(Refusal::RetiredCa(1)));
}

#[test]
fn summary_names_no_user_prefix_host_or_place() {
    let declaration = with_backup_key(declared("a", "app=/prefix/"), 2);
    let mut cluster = Cluster::default();
    cluster.apply(&declaration).unwrap();
    let mut record = Record::stored_in(store_after(&cluster.0).reader().auth()).remove(0);
    assert_eq!(record, declaration.record);
    record.retired_users.insert("guest".into());
    let json = record.summary().to_json();
    for word in ["app", "guest", "prefix", "10.0.0.1", "/mnt/b"] {
        assert!(!json.contains(word), "{json}");
    }
    assert_eq!(Record::from_json(json.as_bytes()), Some(record.summary()));
}

/// Follows a refusal's advice, and checks that no part of it can be left out.
fn supersede_unseen(copy: &Declaration, id: &str) -> Declaration {
    assert_eq!(copy.record.superseded(id), Err(Refusal::RetiredCa(1)));
    let mut next = copy.clone();
    next.record.authorities = [(2, "new".into())].into();
    let refusal = Refusal::ReplacedKeys { key: "backup-key", number: 2 };
    assert_eq!(next.record.superseded(id), Err(refusal));
    let record = with_backup_key(next, 2).record;
    assert_eq!(record.superseded(&id.replace(",ca:ca1", "")), Err(Refusal::Disagrees));
    let lost = record.superseded(id).unwrap();
    Declaration::new(record, vec![lost.change])
}

#[test]
fn record_that_cannot_be_decrypted_is_superseded_only_with_new_keys() {
    let copy = with_backup_key(declared("a", "app guest"), 1);
    let record = with_backup_key(declared("a b", "app"), 2).record.summary();
    let records = [SavedRecord { lineage: OWN, record }];
    let Err(Refusal::OutdatedUnseen { id, .. }) = copy.check_saved(&records, OWN) else { panic!() };
    assert_eq!(supersede_unseen(&copy, &id).check_saved(&records, OWN), Ok(()));
}

#[test]
fn backup_that_cannot_be_decrypted_is_superseded_only_with_new_keys() {
    let copy = with_backup_key(declared("a", "app guest"), 1);
    let Err(Refusal::LacksBackupKey { id }) = copy.check_undecrypted(OWN) else { panic!() };
    let next = supersede_unseen(&copy, &id);
    assert_eq!(next.check_undecrypted(OWN), Ok(()));
    assert!(next.check_undecrypted(RIVAL).is_err());
}
