// Who loads the cluster, and when.

import { tikv } from "./tikv.mjs";

const MARKUP = "<img src=x>";

export default {
  async "the workload names clients, prefixes and slow requests of both APIs"({ tab, demo }) {
    for (let turn = 0; turn < 5; turn++) await tikv(demo, "RawGet", "cart", { 2: `cart:${MARKUP}:${turn}` });
    await tab.open("workload", { api: "etcd", span: 15 });
    await tab.seeRow("Busiest clients", /^127\.0\.0\.1 100 %/);
    await tab.seeRow("Slowest requests", /^\w+ .*s .*127\.0\.0\.1 port \d+ node\d/);
    await tab.audit("workload");
    await tab.follow("/load/");
    await tab.seeRow("Hottest prefixes", /^\/load\/\d* /);
    await tab.seeRow("Methods", /^Put /);
    await tab.follow("Show on the heat map");
    await tab.seeRow("Hottest ranges", /^\/load\/\d+/);
    await tab.page.locator(".cells").hover();
    await tab.see(/^\/load\/.* at \d\d:\d\d:\d\d \+05:30: [\d.]+\/s$/);
    await tab.audit("heatmap");
    await tab.open("workload", { api: "tikv" });
    await tab.seeRow("Hottest prefixes", `cart:${MARKUP}:`);
    await tab.seeRow("Methods", /^RawGet /);
  },
};
