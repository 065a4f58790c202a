//! The protocol on the real key space: a command is checked at its position in the log, whatever
//! state its proposer saw.

use quorate_engine::{Durability, MemoryEngine};
use quorate_etcd_kv::{
    Command, Committed, Error, FEATURE_LEVEL_RECOVERY, FEATURE_LEVEL_STANDING_GRANTS, Reply,
    RequestError, Store, StoreLimits, auth::AuthChange,
};
use quorate_etcd_proto::{
    etcdserverpb::{self as pb, request_op::Request},
    inspect::Quota,
};
use quorate_sites::{
    Absorption, Forwarded, KeyWrite, LINK_BATCH_BYTES, PrefixOrder, RULES, ReadSites, SiteChange,
    SiteCommand, SiteEnrolment, SiteOutcome, SiteRefusal, TRACKED_DELETIONS_MAX, fits_quotas,
    parent, site,
};

use crate::cluster::{about, grant, revoke};

struct Member(Store);

impl Member {
    fn new() -> Self {
        let limits = StoreLimits { listed_deletions_max: 1, ..StoreLimits::default() };
        Self(
            Store::open(Box::new(MemoryEngine::new()))
                .unwrap()
                .with_limits(limits)
                .with_sites(Some(RULES)),
        )
    }

    fn run(&mut self, command: &Command) -> Result<Reply, RequestError> {
        let index = self.0.applied().index + 1;
        let command = command.encode();
        let entry = Committed { index, term: 1, command: Some(&command), reply_bytes_max: 1 << 20 };
        self.0.apply(&[entry], Durability::Relaxed).unwrap().replies.remove(0)
    }

    fn order(&mut self, change: SiteChange) -> SiteOutcome {
        SiteOutcome::of(&self.run(&SiteCommand::new(1, change).into()).unwrap()).unwrap()
    }

    fn sync(&mut self, parent: &mut Self) {
        let request = self.0.reader().sites(|view| site::request(view, 1, true, LINK_BATCH_BYTES));
        let request = request.unwrap().unwrap();
        parent.order(SiteChange::Sync(request.clone()));
        let reply = parent.0.reader().sites(|view| parent::answer(view, &request, 1, 50)).unwrap();
        self.order(SiteChange::Absorb(Absorption::of(&request, reply)));
    }

    fn keys(&self) -> Vec<bytes::Bytes> {
        let all =
            pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        self.0.reader().range(&all).unwrap().kvs.into_iter().map(|pair| pair.key).collect()
    }

    fn compact_and_purge(&mut self) {
        let revision = self.0.reader().revision();
        self.run(&Command::Compaction(pb::CompactionRequest { revision, physical: true })).unwrap();
        while self.0.purge(100).unwrap() {}
    }
}

fn put(key: &'static str, lease: i64) -> Command {
    Command::Put(pb::PutRequest { key: key.into(), lease, ..Default::default() })
}

fn delete(key: &'static str, end: &'static str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: false }
}

const LEASE: Command = Command::LeaseGrant(pb::LeaseGrantRequest { ttl: 9, id: 1 });
const LEASE_END: Command = Command::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 });

/// A parent, and a site that has loaded `p/` with three keys, in two pages.
fn pair() -> (Member, Member) {
    let mut parent = Member::new();
    let mut site = Member::new();
    let enrolment = SiteEnrolment { name: "a".into(), nonce: 7, ..Default::default() };
    for key in ["p/1", "p/2", "p/3"] {
        parent.run(&put(key, 0)).unwrap();
    }
    parent.order(SiteChange::Add(enrolment.clone()));
    parent.order(grant("p/", "a", 0));
    site.order(SiteChange::Join(enrolment));
    (0..3).for_each(|_| site.sync(&mut parent));
    assert_eq!(site.keys(), ["p/1", "p/2", "p/3"]);
    (parent, site)
}

#[test]
fn writes_behind_a_change_of_owner_are_refused_in_the_log() {
    let (mut parent, mut site) = pair();
    let refusal = |why| Err(RequestError::Site(why));
    assert_eq!(parent.run(&put("p/1", 0)), refusal(SiteRefusal::NotOwner));
    let everything = Command::DeleteRange(delete("\0", "\0"));
    assert_eq!(parent.run(&everything), refusal(SiteRefusal::CrossesOwners));
    let failure =
        vec![pb::RequestOp { request: Some(Request::RequestDeleteRange(delete("p/1", ""))) }];
    let nested = Request::RequestTxn(pb::TxnRequest { failure, ..Default::default() });
    let success = vec![pb::RequestOp { request: Some(nested) }];
    let txn = Command::Txn(pb::TxnRequest { success, ..Default::default() });
    assert_eq!(parent.run(&txn), refusal(SiteRefusal::NotOwner));

    parent.order(revoke("p/", false));
    site.sync(&mut parent);
    let mut site = Member(Store::open(site.0.into_engine()).unwrap().with_sites(Some(RULES)));
    assert_eq!(site.run(&txn), refusal(SiteRefusal::Moving));
    site.sync(&mut parent);
    assert_eq!(site.run(&txn), refusal(SiteRefusal::NotGiven));
    assert!(site.keys().is_empty() && parent.run(&txn).is_ok());
}

#[test]
fn compacted_range_deletion_reaches_the_parent() {
    let (mut parent, mut site) = pair();
    site.run(&Command::DeleteRange(delete("p/", "p0"))).unwrap();
    site.run(&put("p/4", 0)).unwrap();
    site.compact_and_purge();
    site.sync(&mut parent);
    assert_eq!(parent.keys(), ["p/4"]);
}

#[test]
fn prefix_does_not_move_while_it_has_leased_keys() {
    let (mut parent, mut site) = pair();
    for (member, key) in [(&mut parent, "q/1"), (&mut site, "p/1")] {
        member.run(&LEASE).unwrap();
        member.run(&put(key, 1)).unwrap();
    }
    assert!(parent.order(grant("q/", "a", 0)).refusal.contains("have leases"));
    parent.order(revoke("p/", false));
    (0..2).for_each(|_| site.sync(&mut parent));
    assert!(parent.run(&put("p/4", 0)).is_err());
    site.run(&LEASE_END).unwrap();
    (0..2).for_each(|_| site.sync(&mut parent));
    parent.run(&put("p/4", 0)).unwrap();
    assert_eq!(parent.keys(), ["p/2", "p/3", "p/4", "q/1"]);
}

#[test]
fn recovery_spares_a_deletion_that_was_compacted() {
    let (mut parent, mut site) = pair();
    site.run(&put("p/1", 0)).unwrap();
    parent.order(revoke("p/", true));
    parent.run(&Command::DeleteRange(delete("p/1", ""))).unwrap();
    parent.run(&put("q/1", 0)).unwrap();
    parent.compact_and_purge();
    site.sync(&mut parent);
    assert_eq!(parent.order(SiteChange::Recover(about("", "a"))).kept, 1);
}

#[test]
fn recovery_tells_a_new_key_from_a_compacted_deletion_within_a_bound() {
    for (other_deletions, expected) in [(0, (1, 1)), (TRACKED_DELETIONS_MAX, (0, 2))] {
        let (mut parent, mut site) = pair();
        parent.run(&Command::RaiseLevel(FEATURE_LEVEL_RECOVERY)).unwrap();
        site.run(&put("p/new", 0)).unwrap();
        site.run(&put("p/gone", 0)).unwrap();
        parent.order(revoke("p/", true));
        parent.run(&put("p/gone", 0)).unwrap();
        for number in 0..other_deletions {
            let key = format!("p/h{number}").into();
            parent.run(&Command::Put(pb::PutRequest { key, ..Default::default() })).unwrap();
        }
        parent.run(&Command::DeleteRange(delete("p/g", "p/i"))).unwrap();
        parent.run(&put("q/1", 0)).unwrap();
        parent.compact_and_purge();
        site.sync(&mut parent);
        let outcome = parent.order(SiteChange::Recover(about("", "a")));
        assert_eq!((outcome.done, outcome.kept), expected);
        assert!(!parent.keys().contains(&"p/gone".into()));
    }
}

#[test]
fn only_a_cluster_with_sites_names_their_table() {
    let names_it = |member: &Member| member.0.reader().tables().iter().any(|it| it.0 == "site");
    let mut plain = Member::new();
    let (parent, _) = pair();
    plain.run(&put("k", 0)).unwrap();
    let enrolment = SiteEnrolment { name: "a".into(), ..Default::default() };
    assert!(plain.order(SiteChange::Join(enrolment)).refusal.contains("without keys"));
    assert!(!names_it(&plain) && names_it(&parent));
}

#[test]
fn store_without_the_rules_applies_nothing_of_sites() {
    let order = SiteCommand::new(1, grant("q/", "a", 0)).into();
    for (member, command) in [(pair().0, put("p/1", 0)), (Member::new(), order)] {
        let mut store = Store::open(member.0.into_engine()).unwrap();
        let index = store.applied().index + 1;
        let command = command.encode();
        let entry = Committed { index, term: 1, command: Some(&command), reply_bytes_max: 0 };
        assert!(matches!(store.apply(&[entry], Durability::Relaxed), Err(Error::SiteRulesMissing)));
        assert!(Store::open(store.into_engine()).unwrap().applied().index < index);
    }
}

#[test]
fn rules_outlast_the_installation_of_a_snapshot() {
    let mut member = Member::new();
    member.0.restore(|_| Ok::<_, Error>(pair().0.0.into_engine())).unwrap();
    assert_eq!(member.run(&put("p/1", 0)), Err(SiteRefusal::NotOwner.into()));
}

#[test]
fn only_a_command_that_the_rules_decode_enters_the_log() {
    let order = Command::from(SiteCommand::new(1, grant("q/", "a", 0))).encode();
    assert_eq!(((RULES.version_of)(&order), Command::version_of(&order)), (Some(4), None));
    for content in [&[0xff][..], &[0x08, 1]] {
        assert_eq!((RULES.version_of)(&Command::Sites(content.into()).encode()), None);
    }
}

#[test]
fn quota_judges_forwarded_writes_in_the_log_from_level_8_on() {
    for level in [FEATURE_LEVEL_STANDING_GRANTS - 1, FEATURE_LEVEL_STANDING_GRANTS] {
        let (mut parent, mut site) = pair();
        parent.run(&Command::RaiseLevel(level)).unwrap();
        let quota = Quota { prefix: "c/".into(), keys_max: 1, ..Quota::default() };
        parent.run(&AuthChange::QuotaSet(quota).into()).unwrap();
        parent.order(SiteChange::Share(about("c/", "a")));
        site.sync(&mut parent);
        let feed = site.0.reader().sites(site::link).unwrap().unwrap().holdings[0].id;
        // Whether the check before the log admits them, and whether the log does.
        let mut forward = |writes: Vec<KeyWrite>| {
            let fits = fits_quotas(&parent.0.reader(), &writes).unwrap();
            let site = "a".into();
            let request =
                Forwarded { site, prefix: "c/".into(), feed, writes, ..Default::default() };
            (fits, !parent.order(SiteChange::Forward(request)).is_out_of_space)
        };
        let [one, two] = ["c/1", "c/2"].map(|key| KeyWrite::put(key, "1"));
        let is_judged = level == FEATURE_LEVEL_STANDING_GRANTS;
        assert_eq!(forward(vec![one.clone(), two.clone()]), (false, !is_judged));
        if is_judged {
            assert_eq!(forward(vec![one.clone()]), (true, true));
            assert_eq!(forward(vec![two.clone()]), (false, false));
            assert_eq!(forward(vec![two, KeyWrite::delete(one.key)]), (true, true));
        }
    }
}

#[test]
fn key_stays_on_its_lease_through_a_restore_of_the_parent() {
    let (mut parent, mut site) = pair();
    let mut restored = Member::new();
    for member in [&mut parent, &mut site, &mut restored] {
        member.run(&Command::RaiseLevel(FEATURE_LEVEL_STANDING_GRANTS)).unwrap();
    }
    site.run(&LEASE).unwrap();
    site.run(&put("p/lock", 1)).unwrap();
    site.sync(&mut parent);
    let enrolment = SiteEnrolment { name: "a".into(), nonce: 8, ..Default::default() };
    restored.order(SiteChange::Add(enrolment));
    restored.order(grant("p/", "a", 0));
    (0..10).for_each(|_| site.sync(&mut restored));
    restored.order(SiteChange::Recover(PrefixOrder { is_forced: true, ..about("", "a") }));
    (0..10).for_each(|_| site.sync(&mut restored));
    assert_eq!(restored.keys().len(), 4);
    site.run(&LEASE_END).unwrap();
    site.sync(&mut restored);
    assert_eq!([restored.keys(), site.keys()], [["p/1", "p/2", "p/3"]; 2]);
}

#[test]
fn leased_write_contests_a_lapsed_grant_and_keeps_it_from_moving() {
    let (mut parent, mut site) = pair();
    for member in [&mut parent, &mut site] {
        member.run(&Command::RaiseLevel(FEATURE_LEVEL_STANDING_GRANTS)).unwrap();
    }
    parent.order(grant("p/", "a", 10_000));
    (0..6).for_each(|_| site.sync(&mut parent));
    site.run(&put("p/4", 0)).unwrap();
    parent.run(&SiteCommand::new(60_000, SiteChange::Expire(())).into()).unwrap();
    let state = |parent: &Member| {
        parent.0.reader().sites(|view| parent::status(view, 1).grants[0].state()).unwrap()
    };
    parent.run(&Command::DeleteRange(delete("p/absent", ""))).unwrap();
    assert_eq!(state(&parent), "lapsed");
    parent.run(&LEASE).unwrap();
    parent.run(&put("p/lock", 1)).unwrap();
    assert!(parent.order(grant("p/", "a", 0)).refusal.contains("have leases"));
    parent.run(&LEASE_END).unwrap();
    parent.compact_and_purge();
    site.sync(&mut parent);
    assert_eq!((state(&parent), site.keys().len()), ("contested", 4));
}
