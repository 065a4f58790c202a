//! A member without an extension stops by name when its flags, state or log need it.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::SeqCst},
};

use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::{
    Command, SettingChange,
    sites::SiteRules,
    standby::{StandbyChange, StandbyCommand},
};
use quorate_etcd_member::ServerConfig;
use quorate_node::Scope;
use quorate_vfs::MemoryVfs;

use crate::{
    extensions::{MissingExtension, check_command, check_rows, check_state},
    testing::{Cluster, MS, try_start},
};

const RULES: &SiteRules = &SiteRules {
    version_of: |command| Command::version_with_sites(command, |_| true),
    apply: |mut writer, content| {
        writer.put_row(b"site", content);
        Ok("".into())
    },
    admit: |_, _| Ok(()),
    capture: |_, _| Ok(()),
};

/// Adds the site `s`.
fn add_site() -> Command {
    let mut bytes = vec![4];
    prost::encoding::bytes::encode(100_020, &vec![0x12, 5, 0x0a, 1, b's', 0x10, 1], &mut bytes);
    Command::decode(&bytes).unwrap()
}

/// One member at feature level 4 or above.
fn lone(config: &ServerConfig) -> Cluster {
    let mut cluster = Cluster::new(1, config);
    cluster.leader();
    for level in [3, 4] {
        cluster.propose(0, &Command::RaiseLevel(level)).unwrap();
    }
    cluster
}

#[test]
fn accountable_flag_needs_its_extension() {
    let disk = Arc::new(MemoryVfs::new());
    let config = ServerConfig { is_accountable: true, ..ServerConfig::default() };
    let error = try_start(Arc::clone(&disk) as _, &Arc::default(), config).unwrap_err();
    assert!(error.to_string().contains("extension `accountable`"), "{error:#}");
    assert!(disk.files().is_empty(), "the refused start has written files");
}

#[test]
fn command_of_an_absent_extension_stops_the_member_by_name() {
    for (command, name) in
        [(Command::Accountable(vec![0].into()), "`accountable`"), (add_site(), "`sites`")]
    {
        let mut cluster = lone(&ServerConfig::default());
        cluster.hung.insert(0);
        cluster.handle(0).0.propose(&command, Scope::Anywhere, None);
        cluster.pass_ms(100);
        let error = (0..100).find_map(|_| cluster.members[0].apply.round().err()).unwrap();
        assert!(format!("{error:#}").contains(name), "{error:#}");
    }
}

#[test]
fn state_with_a_chain_or_sites_needs_their_mode() {
    let plain = ServerConfig::default();
    assert_eq!(check_state(&plain, false, false), Ok(()));
    assert_eq!(check_state(&plain, true, false), Err(MissingExtension::Accountable));
    assert_eq!(check_state(&plain, false, true), Err(MissingExtension::Sites));
    let both = ServerConfig { is_accountable: true, site_rules: Some(RULES), ..plain };
    assert_eq!(check_state(&both, true, true), Ok(()));
}

#[test]
fn directory_with_sites_needs_their_extension() {
    let mut cluster = lone(&ServerConfig { site_rules: Some(RULES), ..ServerConfig::default() });
    cluster.propose(0, &add_site()).unwrap();
    let config = ServerConfig { site_rules: None, ..cluster.handle(0).0.config.clone() };
    let now = Arc::new(AtomicU64::new(1));
    // The start fails if the row has reached the state's files, and the replay if it has not.
    let run = try_start(Arc::new(cluster.copy_disk(0)), &now, config).and_then(|mut server| {
        (0..5_000).try_for_each(|_| {
            now.fetch_add(MS, SeqCst);
            server.turn()?;
            server.apply.round().map(drop)
        })
    });
    let error = run.unwrap_err();
    assert!(format!("{error:#}").contains("extension `sites`"), "{error:#}");
}

fn lacking(name: &'static str, config: &ServerConfig) -> ServerConfig {
    ServerConfig { absent_extensions: vec![name], ..config.clone() }
}

fn set(name: &str) -> Command {
    Command::Setting(SettingChange {
        name: name.into(),
        value: vec![1].into(),
        ..SettingChange::default()
    })
}

fn begin_standby() -> Command {
    Command::Standby(Box::new(StandbyCommand { change: Some(StandbyChange::Begin("etcd".into())) }))
}

/// One member that takes settings.
fn lone_with_settings(config: &ServerConfig) -> Cluster {
    let mut cluster = lone(config);
    for level in [5, 6] {
        cluster.propose(0, &Command::RaiseLevel(level)).unwrap();
    }
    cluster
}

#[test]
fn forced_start_is_refused_before_it_forces_if_only_the_log_has_sites() {
    let mut cluster = lone(&ServerConfig { site_rules: Some(RULES), ..ServerConfig::default() });
    cluster.propose(0, &add_site()).unwrap();
    let full = cluster.handle(0).0.config.clone();
    let forced =
        ServerConfig { forces_new_cluster: true, site_rules: None, ..lacking("sites", &full) };
    let disk = Arc::new(cluster.copy_disk(0));
    let recorded = |disk: &MemoryVfs| {
        ["identity", "members"].map(|file| disk.content(&full.data_dir.join(file)).unwrap())
    };
    let before = recorded(&disk);
    let error = try_start(Arc::clone(&disk) as _, &Arc::default(), forced).unwrap_err();
    assert!(format!("{error:#}").contains("extension `sites`"), "{error:#}");
    assert_eq!(recorded(&disk), before);
}

#[test]
fn archived_cluster_needs_the_backups_in_its_log_and_in_its_state() {
    let mut cluster = lone_with_settings(&ServerConfig::default());
    let full = cluster.handle(0).0.config.clone();
    let core = lacking("backups", &full);
    let start = |cluster: &Cluster, config: &ServerConfig| {
        try_start(Arc::new(cluster.copy_disk(0)), &Arc::default(), config.clone()).map(drop)
    };
    cluster.propose(0, &set("other")).unwrap();
    start(&cluster, &core).unwrap();
    check_rows(&core, &cluster.handle(0).reader()).unwrap();

    cluster.propose(0, &set("archive")).unwrap();
    start(&cluster, &lacking("qkd", &full)).unwrap();
    let in_state = check_rows(&core, &cluster.handle(0).reader());
    for error in
        [start(&cluster, &core).unwrap_err().to_string(), in_state.unwrap_err().to_string()]
    {
        assert!(error.contains("extension `backups`"), "{error}");
    }
}

#[test]
fn state_of_a_standby_needs_its_extension() {
    let mut cluster = lone_with_settings(&ServerConfig::default());
    let core = lacking("standby", &cluster.handle(0).0.config);
    check_rows(&core, &cluster.handle(0).reader()).unwrap();
    cluster.propose(0, &begin_standby()).unwrap();
    let error = check_rows(&core, &cluster.handle(0).reader()).unwrap_err();
    assert!(error.to_string().contains("extension `standby`"), "{error}");
}

#[test]
fn running_member_stops_at_the_command_of_an_archive() {
    let mut cluster = lone_with_settings(&lacking("backups", &ServerConfig::default()));
    cluster.hung.insert(0);
    cluster.handle(0).0.propose(&set("archive"), Scope::Anywhere, None);
    cluster.pass_ms(100);
    let error = (0..100).find_map(|_| cluster.members[0].apply.round().err()).unwrap();
    assert!(format!("{error:#}").contains("extension `backups`"), "{error:#}");
}

#[test]
fn each_command_needs_only_its_own_extension() {
    let commands = [
        ("accountable", Command::Accountable(vec![0].into())),
        ("sites", add_site()),
        ("standby", begin_standby()),
        ("backups", set("archive")),
    ];
    for (absent, _) in &commands {
        for (needed, command) in &commands {
            let outcome =
                check_command(&lacking(absent, &ServerConfig::default()), &command.encode());
            assert_eq!(outcome.is_err(), absent == needed, "{needed} without {absent}");
        }
    }
}
