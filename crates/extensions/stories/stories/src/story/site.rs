//! A site loses its uplink.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::{
    cluster::{Setup, ms},
    load::PREFIX,
};

const PARENT: &str = "hq";
const SITE: &str = "shop.site1";
const TOPOLOGY: &str = "
places: [{name: hq}, {name: shop}]
links: [{between: [hq, shop], round-trip-ms: 40, megabits: 10}]
parent: [hq]
sites: [{place: shop, owns: [/sales/]}]
data: [{prefix: /prices/}]
";

pub(crate) fn site_cut_off(setup: Setup) -> Result<()> {
    let mut cluster = setup.start_topology(TOPOLOGY, &[])?;
    cluster.until(|it| it.client(SITE)?.put("/prices/tea", "3"))?;
    cluster.until(|it| it.client(SITE)?.put("/sales/open", "yes"))?;
    cluster.say(&format!(
        "The shop is a cluster of its own, 40 ms from hq on a simulated link. It owns {PREFIX},\n\
         so its clients' writes do not wait for that link. hq owns /prices/."
    ))?;
    let shop = format!("http://{}/ui", cluster.plan(SITE)?.endpoint());
    let link = Some(("Open it", shop.as_str()));
    cluster.narrate("The shop's own console shows its sales and its backlog.", link)?;
    let load = cluster.load(&[SITE; 2])?;
    let linked = cluster.observe(&load)?;

    cluster.say_with_link(
        "The link falls silent. The shop goes on selling, and keeps a backlog.",
        "See what hq knows of the shop",
        "sites",
    )?;
    let cut = Instant::now();
    cluster.change_links("cut shop")?;
    cluster.observe(&load)?;
    let refusal = |name, key| {
        let outcome = cluster.client(name)?.with_timeout(Duration::from_secs(2)).put(key, "4");
        outcome.err().with_context(|| format!("{name} has written {key} without its owner"))
    };
    let price = refusal(SITE, "/prices/tea")?;
    let sale = refusal(PARENT, "/sales/open")?;
    cluster.say(&format!(
        "Each key has one owner, so there will be no conflict to merge.\n\
         A price written at the shop: {price}.\n\
         A sale written at hq: {sale}."
    ))?;
    let alone = cut..cluster.observe(&load)?.end;

    let writes = load.so_far();
    let backlog = writes.missing_from(&cluster.client(PARENT)?.own_keys(PREFIX)?);
    cluster.say(&format!("The link heals. hq lacks {backlog} sales."))?;
    let healed = Instant::now();
    cluster.change_links("heal")?;
    cluster.await_writes(PARENT, &writes)?;
    let delivered = ms(healed.elapsed());
    cluster.say("The shop has delivered them.")?;
    cluster.observe(&load)?;
    let linked = ms(writes.median(&linked)?);
    let alone = ms(writes.median(&alone)?);
    let measured = format!(
        "The median write took {linked} with the link, and {alone} without it.\n\
         hq had the backlog {delivered} after the link healed."
    );
    cluster.finish(load, &measured)
}
