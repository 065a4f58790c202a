//! The settings of a member: the defaults that ship, except for what the seed draws.

use std::time::Duration;

use quorate_advice_runner::AdviceFlags;
use quorate_backups_daemon::{ArchiveSettings, BackupSchedule};
use quorate_etcd_kv::{COMMAND_VERSION, FEATURE_LEVEL_FIRST, FEATURE_LEVEL_STORES};
use quorate_etcd_server::ServerConfig;
use quorate_etcd_standby::{FeedConfig, SourceConfig, StandbyConfig};
use quorate_sites_uplink::UplinkConfig;
use quorate_tikv_daemon::TikvSettings;

use crate::{
    cluster::{bugs, member::peer_urls},
    rng::Rng,
};

/// The target of every archive.
pub(super) const ARCHIVE: &str = "/archive";
/// The name of the site.
pub(super) const SITE: &str = "shop";
/// Values of `--advice`. The first is its default.
const ADVICE: [&str; 4] = ["", "off", "shadow", "act"];
/// The log's segments are always small, since a disk in memory allocates them whole.
const SEGMENT_BYTES: u64 = 64 << 10;

/// The flags that the members of one cluster share.
#[derive(Clone, Debug)]
pub(super) struct Flags {
    /// The number of initial members.
    pub(super) size: usize,
    /// The feature level to which they rise.
    pub(super) level: u8,
    pub(super) has_archive: bool,
    pub(super) has_regions: bool,
    pub(super) advice: &'static str,
    pub(super) role: Role,
    pub(super) forces_new_cluster: bool,
    pub(super) forced_bump_revisions: Option<u64>,
    /// The seed of the lowered limits.
    pub(super) limits: Option<u64>,
    /// The retention of an archive with short intervals.
    brisk_retention: Option<Duration>,
    pub(super) mutant: u16,
}

/// A cluster's relation to another one, with that one's members.
#[derive(Clone, Debug)]
pub(super) enum Role {
    Main,
    StandbyOf(Vec<usize>),
    SiteOf(Vec<usize>),
}

fn client_urls(members: &[usize]) -> Vec<String> {
    members.iter().map(|number| format!("http://m{number}:2379")).collect()
}

impl Flags {
    pub(super) fn draw(rng: &mut Rng, mutant: u16) -> Self {
        let has_regions = rng.chance(300_000);
        let sizes: &[usize] = if has_regions { &[3, 3, 5] } else { &[1, 3, 3] };
        let mut flags = Self {
            size: rng.pick(sizes).copied().unwrap_or(1),
            level: COMMAND_VERSION,
            has_archive: rng.chance(350_000),
            has_regions,
            advice: Self::draw_advice(rng),
            role: Role::Main,
            forces_new_cluster: false,
            forced_bump_revisions: None,
            limits: rng.chance(600_000).then(|| rng.draw()),
            brisk_retention: None,
            mutant,
        };
        if rng.chance(250_000) {
            flags.level = flags.draw_earlier_level(rng);
        }
        flags
    }

    /// Makes them the flags of a cluster without regions whose archive does much in a short run.
    pub(super) fn archive_briskly(&mut self, retention: Duration) {
        (self.has_archive, self.has_regions, self.size) = (true, false, self.size.min(3));
        self.brisk_retention = Some(retention);
    }

    /// The retention of such an archive; `None` if it keeps everything.
    pub(super) fn retention_ns(&self) -> Option<u64> {
        self.brisk_retention?.as_nanos().try_into().ok()
    }

    pub(super) fn draw_advice(rng: &mut Rng) -> &'static str {
        rng.pick(&ADVICE).copied().unwrap_or_default()
    }

    /// A level below the newest at which these flags work.
    pub(super) fn draw_earlier_level(&self, rng: &mut Rng) -> u8 {
        let least = if self.has_regions { FEATURE_LEVEL_STORES } else { FEATURE_LEVEL_FIRST };
        rng.pick(&(least..COMMAND_VERSION).collect::<Vec<_>>()).copied().unwrap_or(least)
    }

    /// The flags of a new cluster of one member that depends on this one.
    pub(super) fn dependent(&self, role: Role) -> Self {
        Self {
            size: 1,
            level: COMMAND_VERSION,
            has_archive: false,
            has_regions: false,
            role,
            ..self.clone()
        }
    }

    /// The settings of the process `number`, whose `--initial-cluster` lists `peers`.
    pub(super) fn config(&self, number: usize, peers: &[usize]) -> ServerConfig {
        let mut config = ServerConfig {
            name: format!("m{number}"),
            data_dir: "data".into(),
            initial_cluster: peers.iter().map(|it| (format!("m{it}"), peer_urls(*it))).collect(),
            advertise_client_urls: client_urls(&[number]),
            new_cluster_level: self.level,
            forces_new_cluster: self.forces_new_cluster,
            forced_bump_revisions: self.forced_bump_revisions,
            wal_segment_bytes: Some(SEGMENT_BYTES),
            ..ServerConfig::default()
        };
        // Its default depends on the machine.
        config.limits.slices_at_once = 1;
        self.advice.clone_into(&mut config.extensions.edit::<AdviceFlags>().advice);
        config.extensions.edit::<TikvSettings>().is_enabled = self.has_regions;
        archive(&mut config).to = self.has_archive.then(|| ARCHIVE.to_owned());
        match &self.role {
            Role::Main => {}
            Role::StandbyOf(source) => {
                let feed = FeedConfig { urls: client_urls(source), credentials_file: None };
                config.extensions.set(StandbyConfig {
                    source: SourceConfig::Quorate(feed),
                    tls: None,
                    compare_interval: Duration::from_secs(2),
                });
            }
            Role::SiteOf(parent) => {
                let urls = client_urls(parent);
                config.extensions.set(UplinkConfig { name: SITE.to_owned(), urls, tls: None });
            }
        }
        if let Some(seed) = self.limits {
            lower_limits(&mut config, &mut Rng::new(seed));
        }
        if let Some(retention) = self.brisk_retention {
            let archive = archive(&mut config);
            (archive.interval, archive.retention) = (Duration::from_millis(200), retention);
            archive.base_interval = Duration::from_secs(6);
        }
        bugs::switch_on(&mut config, self.mutant);
        config
    }
}

fn archive(config: &mut ServerConfig) -> &mut ArchiveSettings {
    &mut config.extensions.edit::<BackupSchedule>().archive
}

/// Lowers each limit in half of the cases, so far that a short run reaches it.
fn lower_limits(config: &mut ServerConfig, rng: &mut Rng) {
    let lowerings: [fn(&mut ServerConfig); 8] = [
        |it| it.snapshot_count = 5,
        |it| it.snapshot_catchup_entries = 0,
        |it| it.memtable_bytes = 2_000,
        |it| it.store_limits.run_bytes_max = 1,
        |it| it.feed_buffer_bytes = 2_000,
        |it| archive(it).interval = Duration::from_millis(200),
        |it| archive(it).base_interval = Duration::from_secs(3),
        |it| archive(it).retention = Duration::from_secs(5),
    ];
    for lower in lowerings {
        if rng.chance(500_000) {
            lower(config);
        }
    }
}
