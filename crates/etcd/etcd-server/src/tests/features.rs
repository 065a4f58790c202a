//! A feature is refused if it would end another, at whichever member that one runs.

use quorate_duties::Feature;
use quorate_etcd_kv::Command;
use quorate_etcd_member::ServerConfig;

use crate::shared::standby_seen::MEMORY;
use crate::testing::Cluster;

/// The refusal of a first command of sites at member 0.
fn refusal_of_sites(cluster: &mut Cluster) -> String {
    let mut bytes = vec![4];
    prost::encoding::bytes::encode(100_020, &vec![0x12, 5, 0x0a, 1, b's', 0x10, 1], &mut bytes);
    let add_site = Command::decode(&bytes).unwrap();
    cluster.wait(cluster.handle(0).propose_for_sites(&add_site)).unwrap_err().to_string()
}

#[test]
fn first_site_is_refused_if_another_member_archives_or_is_silent() {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    cluster.config_mut(2).extensions.set(Enables(Feature::Archive));
    cluster.crash(2);
    cluster.leader();
    let refusal = refusal_of_sites(&mut cluster);
    assert!(refusal.contains("m2") && refusal.contains("--archive-to does not"), "{refusal}");
    cluster.cut.insert(2);
    let refusal = refusal_of_sites(&mut cluster);
    assert!(refusal.contains("m2") && refusal.contains("does not answer"), "{refusal}");
}

#[test]
fn standby_of_another_member_counts_across_a_restart_until_it_is_gone() {
    let mut cluster = Cluster::new(2, &ServerConfig::default());
    cluster.leader();
    cluster.handle(1).0.feed.note_standby();
    cluster.pass_ms(500);
    cluster.crash_all();
    assert!(refusal_of_sites(&mut cluster).contains("the source of a standby"));
    cluster.handle(0).check_feature(Feature::Regions).unwrap_err();
    cluster.config_mut(0).extensions.set(Enables(Feature::Regions));
    let refusal = cluster.start_without(0, &[]).unwrap_err().to_string();
    assert!(refusal.contains("a standby does not carry regions"), "{refusal}");

    cluster.skip(MEMORY);
    cluster.pass_ms(500);
    cluster.handle(0).check_feature(Feature::Parent).unwrap();
    cluster.start_without(0, &[]).unwrap();
}

#[test]
fn standby_counts_before_the_next_tick() {
    for serving in 0..2 {
        let mut cluster = Cluster::new(2, &ServerConfig::default());
        cluster.leader();
        cluster.handle(serving).0.feed.note_standby();
        assert!(refusal_of_sites(&mut cluster).contains("the source of a standby"));
    }
}

/// Stands in for the settings of an extension.
#[derive(Clone, Debug)]
struct Enables(Feature);

impl crate::ExtensionConfig for Enables {
    fn features(&self) -> quorate_duties::Features {
        quorate_duties::Features::of(self.0)
    }
}
