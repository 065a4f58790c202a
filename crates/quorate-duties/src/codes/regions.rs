//! Regions, stores and placement.

codes! {
    REGION_NO_MAJORITY = "region-no-majority",
        "Some regions have no majority of their replicas, and serve nothing.",
        "Start the missing stores. If they are lost for good, run `quorate ctl store recover`.";

    STORE_DOWN = "store-down",
        "A store does not answer.",
        "Start it. If it is lost for good, remove it.";

    SAFE_POINT_HELD = "safe-point-held",
        "A service safe point has stopped garbage collection.",
        "Let that service finish, or release its safe point.";

    STORES_SHARE_ADDRESS = "stores-share-address",
        "Several stores advertise one client address, so clients cannot reach each region's leader.",
        "Give each store its own --advertise-client-urls.";
}
