// The pages about TiKV's side: regions, transactions, stores and plans.

import assert from "node:assert/strict";
import { PATIENCE_MS, ctl, until } from "./demo.mjs";
import { pd, tikv } from "./tikv.mjs";

const MARKUP = "<img src=x>";

export default {
  async "a transaction is shown with its locks and its waiter"({ tab, demo }) {
    const timestamp = async () => BigInt((await demo.ask({ locks: { from: "" } })).now);
    const [holder, key] = [await timestamp(), `account/${MARKUP}`];
    const prewrite = () => tikv(demo, "KvPrewrite", key, { 2: { 2: key, 3: "1" }, 3: key, 4: holder, 5: PATIENCE_MS });
    await until(async () => (await prewrite(), (await demo.ask({ locks: { from: "" } })).locks.length));
    const waiter = await timestamp();
    const lock = { 2: { 1: 5, 2: key }, 3: key, 4: waiter, 5: 3000, 6: waiter, 8: 1000 };
    let isSeen = false;
    const waiting = until(async () => (await tikv(demo, "KvPessimisticLock", key, lock), isSeen));
    try {
      await until(async () => {
        await tab.open("transactions");
        await tab.seeRow("Lock holders", new RegExp(`^${holder} .* Committing .* ${key} Put region \\d+`));
        return tab.role("group", "Lock waits").count();
      });
    } finally {
      isSeen = true;
    }
    await tab.seeRow("Lock waits", `${waiter} ${holder} ${key}`);
    await tab.audit("transactions");
    await waiting;
  },

  async "regions are split, paged, found and led elsewhere"({ tab, demo, options }) {
    await ctl(options, demo, "region", "split", ...Array.from({ length: 50 }, (_, index) => `page/${100 + index}`));
    await tab.open("regions");
    await tab.see(/^50 of 5\d regions/);
    await tab.follow("Next page");
    await tab.seeRow("Regions", /^\d+ page\/149 .* Healthy .*★/);
    await tab.press("Split a region");
    await tab.type("Key", `page/${MARKUP}`);
    await tab.submit("Split");
    await tab.seeRow("Regions", new RegExp(`^\\d+ page/${MARKUP} `));
    await tab.press("Split a region");
    await tab.choose("Keyspace", "txn");
    await tab.type("Key", "orders/5");
    await tab.submit("Split");
    await tab.seeRow("Regions", /^\d+ V2 txn orders\/5 up to V2 txn last key /);
    await tab.audit("regions");
    const { id } = await pd(demo, "region/key/page%2Fz");
    await tab.open("regions", { id });
    await tab.press(`Leader: Change the leader of region ${id}`);
    const wanted = await tab.front.getByRole("option").first().innerText();
    await tab.press("Transfer");
    await tab.seeRow("Regions", `★ ${wanted}`);
    await tab.open("regions", { health: "unavailable" });
    await tab.see("No such region");
    assert.equal((await demo.post({ placement: { route: "regions" } })).status, 400);
  },

  async "a move to fewer stores is refused, and a forced one shows as degraded"({ tab, demo, options }) {
    const { id, peers } = await pd(demo, "region/key/page%2Fz");
    const stores = peers.map((peer) => String(peer.store_id));
    await tab.open("regions", { id });
    await tab.press(`Move region ${id}`);
    await tab.role("checkbox", "node3").click();
    await tab.press("Move");
    await tab.see(/from 3 to 2 replicas/);
    await tab.press("Cancel");
    await ctl(options, demo, "region", "move", String(id), ...stores.slice(1), "--force");
    await tab.seeRow("Regions", /Degraded/);
    await ctl(options, demo, "region", "move", String(id), ...stores);
    await tab.seeRow("Regions", /Healthy/);
    return /status of 400/;
  },
};
