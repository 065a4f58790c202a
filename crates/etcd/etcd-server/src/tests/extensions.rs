//! A member without an extension stops by name when its flags, state or log need it.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::SeqCst},
};

use quorate_etcd_kv::{Command, sites::SiteRules};
use quorate_etcd_member::ServerConfig;
use quorate_node::Scope;
use quorate_vfs::MemoryVfs;

use crate::testing::{Cluster, MS, try_start};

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
fn directory_with_sites_needs_their_extension() {
    const RULES: &SiteRules = &SiteRules {
        version_of: |command| Command::version_with_sites(command, |_| true),
        apply: |mut writer, content| {
            writer.put_row(b"site", content);
            Ok("".into())
        },
        admit: |_, _| Ok(()),
        capture: |_, _| Ok(()),
    };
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
