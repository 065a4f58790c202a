//! The extensions of the server's process.

use quorate_cli_common::datadir::{JOINED_STORE_DIR, PENDING_REGIONS, STORE_DIR};
use quorate_daemon::{AbsentExtension, DaemonExtension, Extensions};

/// Those of this build, in the order of their start: each comes after those whose parts it uses.
const PRESENT: &[&dyn DaemonExtension] = &[
    #[cfg(feature = "advice")]
    &quorate_advice_daemon::Advice,
    #[cfg(feature = "backups")]
    &quorate_backups_daemon::Backups,
    #[cfg(feature = "playground")]
    &quorate_playground_daemon::Playground,
    #[cfg(feature = "console")]
    &quorate_console_daemon::WebConsole,
    #[cfg(feature = "tikv")]
    &quorate_tikv_daemon::Tikv,
    #[cfg(feature = "sites")]
    &quorate_sites_daemon::Sites,
    #[cfg(feature = "standby")]
    &quorate_standby_daemon::Standby,
    #[cfg(feature = "accountable")]
    &quorate_accountable_daemon::Accountable,
    #[cfg(feature = "bft")]
    &quorate_bft_daemon::Bft,
    #[cfg(feature = "qkd")]
    &quorate_qkd_daemon::Qkd,
    #[cfg(feature = "proxy")]
    &quorate_proxy_daemon::Proxy,
    #[cfg(feature = "setup")]
    &quorate_setup::Setup,
    #[cfg(feature = "stories")]
    &quorate_stories::Stories,
];

/// What a build refuses by name if it lacks an extension.
const CLAIMS: &[AbsentExtension] = &[
    AbsentExtension {
        name: "advice",
        commands: &[],
        flags: &["advice", "recovery-auto", "leader-preference", "leader-hold-time"],
        files: &[],
    },
    AbsentExtension {
        name: "backups",
        commands: &[],
        flags: &[
            "backup-dir",
            "backup-interval",
            "backup-keep",
            "backup-regions-keep",
            "backup-encrypt-to",
            "archive-to",
            "archive-interval",
            "archive-base-interval",
            "archive-retention",
            "archive-regions",
            "feed-buffer-bytes",
        ],
        files: &[PENDING_REGIONS],
    },
    AbsentExtension { name: "console", commands: &[], flags: &["enable-console"], files: &[] },
    AbsentExtension {
        name: "tikv",
        commands: &[],
        flags: &[
            "tikv",
            "tikv-join",
            "tikv-replicas",
            "tikv-region-split-size",
            "tikv-gc-life-time",
            "tikv-store-down-time",
            "tikv-labels",
            "tikv-capacity",
            "tikv-without-auth",
        ],
        files: &[STORE_DIR, JOINED_STORE_DIR],
    },
    AbsentExtension {
        name: "sites",
        commands: &[],
        flags: &["site-parent", "site-cert-file", "site-key-file", "site-trusted-ca-file"],
        files: &[],
    },
    AbsentExtension {
        name: "standby",
        commands: &[],
        flags: &[
            "listen-takeover-urls",
            "standby-of-etcd",
            "standby-etcd-client-urls",
            "standby-of-quorate",
            "standby-credentials-file",
            "standby-listen-peer-url",
            "standby-advertise-peer-url",
            "standby-cert-file",
            "standby-key-file",
            "standby-trusted-ca-file",
            "standby-client-cert-file",
            "standby-client-key-file",
            "standby-client-trusted-ca-file",
            "standby-compare-interval",
        ],
        files: &[],
    },
    AbsentExtension { name: "accountable", commands: &[], flags: &[], files: &["statements"] },
    AbsentExtension {
        name: "bft",
        commands: &[],
        flags: &["require-signed-requests"],
        files: &["bft"],
    },
    AbsentExtension {
        name: "qkd",
        commands: &["qkd"],
        flags: &[
            "qkd-kme-url",
            "qkd-kme-id",
            "qkd-sae-id",
            "qkd-peers",
            "qkd-policy",
            "qkd-rekey-interval",
            "qkd-cert-file",
            "qkd-key-file",
            "qkd-trusted-ca-file",
            "entropy-source",
            "entropy-bits-per-byte",
        ],
        files: &[],
    },
    AbsentExtension { name: "proxy", commands: &["grpc-proxy", "gateway"], flags: &[], files: &[] },
    AbsentExtension {
        name: "setup",
        commands: &["init", "install-host", "pki"],
        flags: &[],
        files: &[],
    },
    AbsentExtension { name: "playground", commands: &[], flags: &[], files: &[] },
    AbsentExtension { name: "stories", commands: &[], flags: &[], files: &[] },
];

/// Installs the extensions of this build.
pub(crate) fn install() {
    let is_absent = |claim: &&AbsentExtension| PRESENT.iter().all(|it| it.name() != claim.name);
    let absent = CLAIMS.iter().filter(is_absent).copied().collect();
    quorate_daemon::install(Extensions { present: PRESENT.to_vec(), absent });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_list_each_extensions_commands_and_flags() {
        for extension in PRESENT {
            let claim = CLAIMS.iter().find(|it| it.name == extension.name()).unwrap();
            let commands: Vec<_> = extension.commands().iter().map(|it| it.name).collect();
            let flags = extension.flags().iter().flat_map(|topic| topic.flags);
            assert_eq!(commands, claim.commands);
            assert_eq!(flags.map(|it| it.name).collect::<Vec<_>>(), claim.flags);
        }
    }
}
