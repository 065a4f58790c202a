//! The retention record of one member's archive, against a target that loses and damages objects.

use std::{sync::Arc, time::Duration};

use prost::Message;
use quorate_archive_target::{Target, list_all};
use quorate_etcd_api::{Front, backend::Backend, handle::settings};
use quorate_etcd_archive::{
    Catalog, histories,
    retention_record::{RETENTION_RECORD_SETTING, RetentionRecord},
};
use quorate_etcd_kv::{FEATURE_LEVEL_PROMISES, FEATURE_LEVEL_RECOVERY, Setting, SettingRequest};

use super::{World, config, disk, put};
use quorate_assembly::Member;
use quorate_backups_daemon::BackupSchedule;

struct Scene {
    world: World,
    member: Member,
    front: Arc<Front>,
    target: Arc<dyn Target>,
}

impl Scene {
    /// Returns once a full copy and a later change are archived.
    fn new(level: u8, base_interval: Duration, retention: Duration) -> Self {
        let mut world = World::default();
        let mut config = config("a");
        config.new_cluster_level = level;
        let archive = &mut config.extensions.edit::<BackupSchedule>().archive;
        (archive.to, archive.interval) = (Some("bucket".into()), Duration::from_millis(50));
        (archive.base_interval, archive.retention) = (base_interval, retention);
        let (member, front) = world.start(&config, &disk(256)).unwrap();
        let target = world.network.archive("bucket");
        let mut scene = Self { world, member, front, target };
        scene.archive_a_change();
        scene.archive_a_change();
        scene
    }

    fn archive_a_change(&mut self) {
        let revision = put(&mut self.world, &self.front);
        let target = &*self.target;
        self.world.until(|| {
            let history = histories(target).unwrap().pop();
            let end = history.and_then(|it| Catalog::read(target, &it).unwrap().stretches().pop());
            end.is_some_and(|it| it.is_restorable && it.to.revision == revision)
        });
    }

    fn names(&self, part: &str) -> Vec<String> {
        let all = list_all(&*self.target, "", "").unwrap();
        all.into_iter().filter(|name| name.contains(part)).collect()
    }

    fn await_findings(&mut self, codes: &[&str]) {
        let subsystems = &self.member.process.metrics.subsystems;
        self.world.until(|| {
            let found = subsystems.examine().findings.into_iter().map(|it| it.code);
            found.filter(|code| code.starts_with("archive")).collect::<Vec<_>>() == codes
        });
    }

    fn await_retention_record(&mut self, holds: impl Fn(&RetentionRecord) -> bool) {
        self.world.until(|| holds(&RetentionRecord::read(&self.member.handle.reader()).unwrap()));
    }

    fn accept(&mut self) {
        let Setting { version, value } =
            self.member.handle.reader().setting(RETENTION_RECORD_SETTING).unwrap();
        let mut retention_record = RetentionRecord::parse(&value);
        retention_record.accept_losses();
        let replace = Some(Setting { version, value: retention_record.encode_to_vec().into() });
        let request = SettingRequest { name: RETENTION_RECORD_SETTING.into(), replace };
        let after = self.world.run(settings::call(&self.front, request)).unwrap();
        assert_eq!(RetentionRecord::parse(&after.value), retention_record);
    }
}

const HOUR: Duration = Duration::from_hours(1);

#[test]
fn emptied_target_is_a_finding_until_it_is_accepted() {
    for level in [FEATURE_LEVEL_RECOVERY, FEATURE_LEVEL_PROMISES] {
        let mut scene = Scene::new(level, HOUR, Duration::MAX);
        scene.archive_a_change();
        for name in scene.names("") {
            scene.target.delete(&name).unwrap();
        }
        scene.archive_a_change();
        scene.await_findings(&["archive-lost"]);
        if level == FEATURE_LEVEL_PROMISES {
            scene.accept();
            scene.await_findings(&[]);
            let revision = put(&mut scene.world, &scene.front);
            scene.await_retention_record(|it| {
                it.keys.promised.last().is_some_and(|it| it.to.revision == revision)
            });
            scene.await_retention_record(|it| it.keys.lost.is_empty());
        }
    }
}

#[test]
fn damaged_segment_is_a_finding_and_a_full_copy_follows() {
    let mut scene = Scene::new(FEATURE_LEVEL_PROMISES, HOUR, HOUR);
    let segment = scene.names("/changes/").into_iter().find(|it| it.ends_with("-3")).unwrap();
    let content = scene.target.get(&segment).unwrap().unwrap();
    scene
        .await_retention_record(|it| it.keys.promised.last().is_some_and(|it| it.to.revision == 3));
    scene.target.put(&segment, content.slice(1..)).unwrap();
    scene.await_findings(&["archive-lost", "archive-damaged"]);
    let bases = format!("{}/bases/", segment.split_once('/').unwrap().0);
    scene.world.until(|| list_all(&*scene.target, &bases, "").unwrap().len() > 1);
    scene.target.put(&segment, content).unwrap();
    scene.await_findings(&[]);
    assert_eq!(scene.names("/bases/").len(), 2);
}

#[test]
fn expiry_is_no_loss_and_a_loss_ages_out() {
    let mut scene =
        Scene::new(FEATURE_LEVEL_PROMISES, Duration::from_secs(2), Duration::from_secs(9));
    let first = scene.names("/bases/").remove(0);
    let target = Arc::clone(&scene.target);
    let subsystems = &scene.member.process.metrics.subsystems;
    scene.world.until(|| {
        assert!(subsystems.examine().findings.iter().all(|it| !it.code.starts_with("archive")));
        target.get(&first).unwrap().is_none()
    });
    scene.archive_a_change();
    for name in scene.names("/bases/") {
        scene.target.delete(&name).unwrap();
    }
    scene.await_findings(&["archive-lost"]);
    scene.await_findings(&[]);
}
