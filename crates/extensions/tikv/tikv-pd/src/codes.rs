//! The finding codes of regions, stores and placement.

quorate_duties::finding_codes! {
    REGION_AT_RISK = "region-at-risk",
        "Some regions have a replica that does not answer, and lose their majority with one more.",
        "Start the missing store. If it is lost for good, add a store, and run `quorate ctl store drain ID` for the lost one.";

    REGION_SHORT_OF_REPLICAS = "region-short-of-replicas",
        "Some regions have fewer replicas than tikv-replicas, although there are enough stores.",
        "See whether `quorate ctl region plan` is adding them. If not, check `quorate ctl region scheduler`, the stores' free space and the rules for zones.";

    TOO_FEW_STORES = "too-few-stores",
        "The cluster has fewer stores than tikv-replicas, so every region has fewer replicas than that.",
        "Add stores, or members with --tikv. If fewer replicas are intended, say so with `quorate ctl settings set tikv-replicas N`.";

    ZONE_RULE_BROKEN = "zone-rule-broken",
        "Some regions have a replica in a zone that their rule does not permit.",
        "See whether `quorate ctl region plan` is moving them. If not, check `quorate ctl region scheduler`, and add stores in the permitted zones. Raw keys of prefixes with the same first eight bytes can be kept apart only while tikv-raw-splits is 1.";

    REPLICAS_DIFFER = "replicas-differ",
        "Two replicas of a region had different data at the same index of its log.",
        "Save a backup and check both disks. Then replace the wrong replica with `quorate ctl region move`, which needs `--force` if no store is spare.";

    PLACEMENT_NO_LEADER = "placement-no-leader",
        "A store knows no leader of placement, so it has no timestamps, transactions, splits or repairs.",
        "Start a majority of the stores of region 1, with their directories. If they are lost for good, run `quorate ctl store recover`.";

    STORE_NOT_OPEN = "store-not-open",
        "This process does not serve TiKV's API, and knows nothing of the regions.",
        "Remove the cause that the finding names. A store opens only while etcd's members have a majority.";

    PLAN_STUCK = "plan-stuck",
        "A move or a merge has made no progress for five minutes.",
        "Remove the obstacle that the finding names, or cancel the plan with `quorate ctl region plan cancel ID`.";

    DRAIN_STUCK = "drain-stuck",
        "A store that is being drained cannot give up its replicas.",
        "Remove the obstacle that the finding names, or cancel the drain with `quorate ctl store undrain ID`.";

    STORE_EVICTED = "store-evicted",
        "A store's leaders have been evicted for over ten minutes, so the other stores carry its load.",
        "When its maintenance is over, run `quorate ctl store unevict ID`.";

    GC_STALLED = "gc-stalled",
        "Old versions of transactions' keys are not collected, so the stores grow.",
        "Every region needs a leader and readable data: repair the regions that other findings name.";

    STORE_DOWN = "store-down",
        "A store does not answer.",
        "Start it. If it is lost for good, `quorate ctl store drain ID` rebuilds its replicas on the other stores.";

    SETTING_OVERRIDDEN = "setting-overridden",
        "The behaviour of a client has changed a setting of the cluster, or has ended its effect.",
        "If that is not intended, correct the client that the finding describes, and check `quorate ctl settings`.";

    CONNECTION_SHARED = "connection-shared",
        "A tenant's raw and transactional clients share a connection to PD, so its scans can fail at a boundary between raw keys. Other tenants are not affected.",
        "Give the tenant's raw clients a connection of their own. If that is not possible, `quorate ctl settings set tikv-raw-splits 0` stops such splits for all tenants.";

    SAFE_POINT_HELD = "safe-point-held",
        "A service safe point has stopped garbage collection.",
        "Let that service finish, or end its claim with `quorate ctl region safe-point release SERVICE`.";

    TIKV_AUTH_OFF = "tikv-auth-off",
        "TiKV's API does not enforce users and roles, so its clients can read and delete each other's keys.",
        "Grant each client's role its keys with `quorate ctl role grant-permission --tikv`, then run `quorate ctl settings set tikv-auth on`. That needs authentication and --client-cert-auth.";

    STORES_SHARE_ADDRESS = "stores-share-address",
        "Several stores advertise one client address, so clients cannot reach each region's leader.",
        "Give each store its own --advertise-client-urls.";

    REPLICA_DAMAGED = "replica-damaged",
        "A region's replica has data that cannot be read.",
        "Check the disk. The replica is replaced once an intact replica answers.";
}
