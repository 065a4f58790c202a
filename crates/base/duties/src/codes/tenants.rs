//! The isolation between tenants.

crate::finding_codes! {
    TENANT_LIMITS_DORMANT = "tenant-limits-dormant",
        "The cluster has quotas or rates that are not in force. The feature level is below 7, the cluster runs with --consensus bft, authentication is off, or TiKV's API does not enforce roles.",
        "Depending on the cause, run `quorate ctl upgrade finalize LEVEL`, `quorate ctl auth enable` or `quorate ctl settings set tikv-auth on`. With --consensus bft, restore into a cluster that runs Raft.";

    TENANT_KEYS_SHARED = "tenant-keys-shared",
        "A user's grant reaches keys that another user writes, as the prefix /t1 reaches /t10.",
        "End each prefix with a slash, or narrow the grant. If the users share the keys on purpose, give both the same role for them.";

    TENANT_PRIVILEGED = "tenant-privileged",
        "A user has a role with which it can read or stop all tenants: root, builtin:backup or builtin:maintenance.",
        "Take the role from a tenant with `quorate ctl user revoke-role`, and give it to a separate user.";

    TENANT_UNLIMITED = "tenant-unlimited",
        "A user has no quota or no rate of its own, so it can fill or flood the cluster for other tenants.",
        "Limit it with `quorate ctl quota set` and `quorate ctl quota rate`, or under `tenants` in cluster.yaml.";

    TENANT_QUOTAS_OVERSOLD = "tenant-quotas-oversold",
        "The tenants' quotas allow more than the cluster's quota. When the cluster is full, it refuses the puts of all tenants.",
        "Lower the tenants' quotas, or raise the cluster's with `quorate ctl settings set quota-backend-bytes SIZE`.";
}
