//! The kinds of risk, with their texts and remedies.

use std::{cmp::Reverse, collections::BTreeMap};

use quorate_duties::{FindingCode, HealthFinding, Severity, codes::tenants as codes};
use quorate_sorted::SharedSort;

/// The most examples that one finding names.
pub(crate) const EXAMPLES_MAX: usize = 4;
/// The most bytes of a name or a key that an example shows.
const SHOWN_BYTES_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    LevelTooLow,
    AuthOff,
    TikvAuthOff,
    MistypedPrefix,
    SharedKeys,
    TooManyOverlaps,
    RootRole,
    BuiltInRole,
    Oversold,
    NoQuota,
    NoQuotaOnTikv,
    SharedQuota,
    NoRate,
}

/// One way in which a tenant can stop or read another.
#[derive(Debug)]
pub(crate) struct Risk {
    pub(crate) kind: Kind,
    pub(crate) severity: Severity,
    /// The user, role or prefix that has it; empty for the cluster.
    pub(crate) subject: String,
    example: String,
}

impl Kind {
    pub(crate) fn of(self, severity: Severity, subject: &str, example: String) -> Risk {
        Risk { kind: self, severity, subject: subject.to_owned(), example }
    }

    pub(crate) fn of_cluster(self, severity: Severity) -> Risk {
        self.of(severity, "", String::new())
    }

    /// The code, the start of the finding's sentence, and the remedy.
    fn texts(self) -> (&'static FindingCode, &'static str, &'static str) {
        match self {
            Self::LevelTooLow => (
                &codes::TENANT_LIMITS_DORMANT,
                "The data has quotas, rates or a setting of tenants that this cluster does not obey",
                "Upgrade all members, and run `quorate ctl upgrade finalize LEVEL`. With \
                 --consensus bft, restore into a cluster that runs Raft.",
            ),
            Self::AuthOff => (
                &codes::TENANT_LIMITS_DORMANT,
                "Authentication is off, so every client can read all keys, and no limit binds it",
                "Give each tenant a user and a role, and run `quorate ctl auth enable`.",
            ),
            Self::TikvAuthOff => (
                &codes::TENANT_LIMITS_DORMANT,
                "tikv-auth is off, so every client of TiKV's API can use all of its keys, and fill \
                 the disks",
                "Grant each role its keys with `quorate ctl role grant-permission --tikv`, and run \
                 `quorate ctl settings set tikv-auth on`.",
            ),
            Self::MistypedPrefix => (
                &codes::TENANT_KEYS_SHARED,
                "A prefix also covers a longer name",
                "End each prefix with a slash. If the access is intended, also give the first user \
                 the role of the second, with `quorate ctl user grant-role`; cluster.yaml must \
                 then list the first user without a prefix.",
            ),
            Self::SharedKeys => (
                &codes::TENANT_KEYS_SHARED,
                "Grants overlap",
                "If that is not intended, narrow the grants. Users that share keys through the \
                 same role are not reported.",
            ),
            Self::TooManyOverlaps => (
                &codes::TENANT_KEYS_SHARED,
                "Too many grants overlap to compare them all",
                "Give the users that share keys one role for those keys.",
            ),
            Self::RootRole => (
                &codes::TENANT_PRIVILEGED,
                "These users have the role root, so they can read all keys and lift all limits",
                "For a tenant, run `quorate ctl user revoke-role USER root`. An administrator needs \
                 no rate and no other role.",
            ),
            Self::BuiltInRole => (
                &codes::TENANT_PRIVILEGED,
                "A tenant has a role for the whole cluster",
                "Give that role to a separate user that writes no keys, and take it from the \
                 tenant in cluster.yaml or with `quorate ctl user revoke-role`.",
            ),
            Self::Oversold => (
                &codes::TENANT_QUOTAS_OVERSOLD,
                "Tenants can fill the cluster within their quotas",
                codes::TENANT_QUOTAS_OVERSOLD.remedy,
            ),
            Self::NoQuota => (
                &codes::TENANT_UNLIMITED,
                "These users can fill the cluster, since no quota limits the bytes of all their keys",
                "Set quota-bytes in cluster.yaml, or run `quorate ctl quota set PREFIX --bytes \
                 SIZE`, or narrow the grant to the quota's prefix.",
            ),
            Self::NoQuotaOnTikv => (
                &codes::TENANT_UNLIMITED,
                "These users can fill the stores' disks, since no quota counts TiKV's keys",
                "Limit their written bytes with `quorate ctl quota rate USER --bytes SIZE`, and \
                 watch the disks. In cluster.yaml, `tikv: {}` closes TiKV's API to a tenant.",
            ),
            Self::SharedQuota => (
                &codes::TENANT_UNLIMITED,
                "These users share a quota, so one can use up the room of the other",
                "If they are separate tenants, replace the quota by one for each user's prefix.",
            ),
            Self::NoRate => (
                &codes::TENANT_UNLIMITED,
                "These users can flood the cluster, since they have no rate of requests",
                "Set requests-per-second and bytes-per-second in cluster.yaml, or run `quorate ctl \
                 quota rate USER --requests COUNT --bytes SIZE`. A trusted user can have a high rate.",
            ),
        }
    }
}

/// One finding for each kind and severity, with the warnings first.
pub(crate) fn findings(risks: &[Risk]) -> Vec<HealthFinding> {
    let mut groups = BTreeMap::<_, Vec<&Risk>>::new();
    for risk in risks {
        groups.entry((Reverse(risk.severity), risk.kind)).or_default().push(risk);
    }
    let findings = groups.into_iter().map(|((Reverse(severity), kind), mut risks)| {
        risks.shared_sort_by_key(|risk| risk.subject.clone());
        let (code, start, remedy) = kind.texts();
        let named: Vec<_> = risks.iter().take(EXAMPLES_MAX).map(|it| &*it.example).collect();
        let what = match (named.join("; "), risks.len() - named.len()) {
            (examples, _) if examples.is_empty() => format!("{start}."),
            (examples, 0) => format!("{start}: {examples}."),
            (examples, more) => format!("{start}: {examples}; and {more} more."),
        };
        code.finding(severity, what).with_remedy(remedy)
    });
    findings.collect()
}

/// A name or a key as short, printable text.
pub(crate) fn shown(text: impl AsRef<[u8]>) -> String {
    let text = text.as_ref();
    match text.split_at_checked(SHOWN_BYTES_MAX) {
        Some((start, [_, ..])) => format!("{}...", start.escape_ascii()),
        Some(_) | None => text.escape_ascii().to_string(),
    }
}
