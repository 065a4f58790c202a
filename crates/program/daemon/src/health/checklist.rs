//! The checklist for production, as far as one process's configuration decides it.
//! `ctl doctor --production` adds what only the whole cluster shows.

use std::path::Path;

use quorate_duties::{
    BackgroundTask, HealthFinding, HealthReport,
    Severity::{Critical, Note, Warning},
    SubsystemRegistry,
    codes::setup::{
        AUTHENTICATION_OFF, COMPACTION_OFF, DEBUG_BUILD, DISK_VOLATILE, OPEN_FILES_LOW,
        ORIGINS_OPEN, PEERS_UNVERIFIED, SYNCS_OFF, TLS_OFF,
    },
};
use quorate_etcd_api::serve::ListenAddress;
use quorate_etcd_server::ServerConfig;
use rustix::process::{Resource, getrlimit};

use crate::extension::extensions;

/// A lower limit of open files leaves clients fewer than about 6,000 connections.
const OPEN_FILES_MIN: u64 = 8192;

/// Records the checklist's findings. Missing syncs are reported as health, so they always show.
pub fn register(registry: &SubsystemRegistry, config: &ServerConfig, is_member: bool) {
    if config.unsafe_no_fsync {
        let what = "--unsafe-no-fsync is set: a power cut loses acknowledged writes.";
        registry.register(BackgroundTask::new("syncs", move |report| {
            report.check("syncs", [SYNCS_OFF.finding(Critical, what)]);
        }));
    }
    let mut report = HealthReport::default();
    check_machine(config, &mut report);
    check_ports(config, &mut report);
    if is_member {
        check_key_space(config, &mut report);
    }
    for extension in extensions() {
        extension.check_setup(config, is_member, &mut report);
    }
    registry.add_to_checklist(move |all| {
        all.checked.extend_from_slice(&report.checked);
        all.findings.extend_from_slice(&report.findings);
    });
}

fn check_machine(config: &ServerConfig, report: &mut HealthReport) {
    let debug = || DEBUG_BUILD.finding(Warning, "This is a debug build.");
    report.check("build", cfg!(debug_assertions).then(debug));
    let volatile = || DISK_VOLATILE.finding(Critical, "The data directory is in memory.");
    report.check("kind of disk", is_in_memory(&config.data_dir).then(volatile));
    // The process raises its own limit to the hard one.
    let low = getrlimit(Resource::Nofile).maximum.filter(|limit| *limit < OPEN_FILES_MIN);
    let low = low.map(|limit| format!("The limit of open files is {limit}."));
    report.check("open files", low.map(|what| OPEN_FILES_LOW.finding(Warning, what)));
}

fn check_ports(config: &ServerConfig, report: &mut HealthReport) {
    let plain = has_plain_client_port(config)
        .then(|| TLS_OFF.finding(Warning, "Clients are served without TLS."));
    report.check("TLS", plain);
    report.check("peer certificates", unverified_peers(config));
}

fn has_plain_client_port(config: &ServerConfig) -> bool {
    let ports = [&config.listen_client, &config.listen_client_http, &config.listen_takeover];
    ports.into_iter().flatten().any(|it| matches!(it, ListenAddress::Tcp(_)))
}

/// Whether every client must show a certificate.
pub fn requires_certificates(config: &ServerConfig) -> bool {
    config.requires_client_certs && !has_plain_client_port(config)
}

fn unverified_peers(config: &ServerConfig) -> Option<HealthFinding> {
    let is_protected = |it: &String| it.starts_with("https://") || it.starts_with("unix");
    let tls = config.peer_tls.as_ref().filter(|_| config.listen_peer.iter().all(is_protected));
    let Some(tls) = tls.filter(|tls| tls.requires_client_cert()) else {
        let what = "The peer port takes callers without a certificate.";
        return Some(PEERS_UNVERIFIED.finding(Warning, what));
    };
    let what = "A peer's certificate need not be bound to its member.";
    let remedy = "With the certificates of `quorate pki`, set --peer-require-bound-cert.";
    (!tls.requires_binding()).then(|| PEERS_UNVERIFIED.finding(Note, what).with_remedy(remedy))
}

/// The doctor drops the findings about access once authentication is on.
fn check_key_space(config: &ServerConfig, report: &mut HealthReport) {
    let anybody = if requires_certificates(config) {
        let what = "Authentication is off: every accepted certificate may change everything.";
        AUTHENTICATION_OFF.finding(Note, what)
    } else {
        AUTHENTICATION_OFF.finding(Warning, "Authentication is off.")
    };
    report.check("authentication", [anybody]);
    let is_open = config.http.has_gateway && config.http.web.allows_all_origins();
    let open = || ORIGINS_OPEN.finding(Warning, "Any site's page may use the JSON gateway.");
    report.check("origins", is_open.then(open));
    let unbounded = || COMPACTION_OFF.finding(Warning, "Automatic compaction is off.");
    report.check("automatic compaction", config.auto_compaction.is_off().then(unbounded));
}

/// What `read` finds for `dir`, or for its nearest ancestor if it is still to be created.
#[cfg(target_os = "linux")]
fn nearest<T>(dir: &Path, read: impl Fn(&Path) -> Option<T>) -> Option<T> {
    std::path::absolute(dir).ok()?.ancestors().find_map(read)
}

#[cfg(target_os = "linux")]
fn is_in_memory(dir: &Path) -> bool {
    const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
    nearest(dir, |it| rustix::fs::statfs(it).ok()).is_some_and(|it| it.f_type == TMPFS_MAGIC)
}

#[cfg(not(target_os = "linux"))]
fn is_in_memory(_: &Path) -> bool {
    false
}
