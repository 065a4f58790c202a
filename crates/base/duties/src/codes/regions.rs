//! The one code of TiKV's regions that the core knows: `ctl` adds its meaning to the error of a
//! command that needs the regions.

crate::finding_codes! {
    REGION_NO_MAJORITY = "region-no-majority",
        "Some regions have no majority of their replicas, and serve nothing.",
        "Start the missing stores. If they are lost for good, run `quorate ctl store recover`.";
}
