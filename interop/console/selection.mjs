// What is done with many keys at once. What the page did is read back by another client.

import assert from "node:assert/strict";
import { until } from "./demo.mjs";
import { pick } from "./person.mjs";

/** No double holds it. */
const LEASE = "9007199254740995";

async function previewImport(tab, buffer) {
  await tab.press("Import");
  await pick(tab.front.getByLabel("File"), { name: "keys.json", mimeType: "application/json", buffer });
  await tab.press("Preview");
}

async function tick(tab, prefix, ...keys) {
  await tab.open("keys", { prefix });
  for (const key of keys) await tab.role("checkbox", `Select ${key}`).check();
}

async function previewPrefix(tab, prefix) {
  await tab.type("New prefix", prefix);
  await tab.press("Preview");
}

export default {
  async "a selection is exported and imported"({ tab, demo }) {
    await demo.fill(300, (index) => [`/app/flags/${index}`, `\xff${index}`]);
    await demo.put("/app/owner", "payments");
    await tab.open("keys", { prefix: "/app/" });
    await tab.role("checkbox", "Select /app/flags/").check();
    await tab.role("checkbox", "Select /app/owner").check();
    await tab.audit("keys");
    const buffer = await tab.download("Export");
    await demo.call("kv/deleterange", { key: btoa("/app/flags/1"), range_end: btoa("/app/flags0") });
    await demo.put("/app/owner", "nobody");
    await previewImport(tab, buffer);
    await tab.see("299 new, 1 overwritten, 1 unchanged");
    await demo.put("/app/owner", "somebody");
    await tab.press("Import");
    await tab.see("Stopped after 256 of 300 keys");
    await tab.press("Import");
    await tab.see("Stopped after 256 of 300 keys");
    await tab.press("Back");
    await tab.press("Preview");
    await tab.press("Import");
    await tab.see("Imported 44 keys");
    assert.deepEqual(await tab.download("Export"), buffer);
  },

  async "an import that is dismissed stops, and says where"({ tab, demo }) {
    const kvs = Array.from({ length: 300 }, (_, index) => ({ key: btoa(`/dismissed/${index}`) }));
    await demo.put("/dismissed/299", "kept");
    await tab.open("keys", { prefix: "/nothing/" });
    await previewImport(tab, Buffer.from(JSON.stringify({ kvs })));
    await tab.see("This empties 1 value");
    let held;
    const isWrite = (route) => route.request().postData().includes("request_put");
    await tab.page.route("**/kv/txn", (route) => (!held && isWrite(route) ? (held = route) : route.continue()));
    await tab.press("Import");
    await until(() => held);
    await tab.press("Back");
    await tab.press("Cancel");
    await held.continue();
    await tab.see("Stopped after 128 of 300 keys");
    await tab.page.unroute("**/kv/txn");
    assert.equal(await demo.get("/dismissed/299"), "kept");
  },

  async "an import brings back no lock without its lease, unless asked to"({ tab, demo }) {
    const { ID } = await demo.call("lease/grant", { TTL: 3600 });
    await demo.put("/leased/lock", "held", ID);
    await demo.put("/leased/plain", "kept");
    await tab.open("keys", { prefix: "/leased/" });
    const buffer = await tab.download("Export all");
    await demo.call("lease/revoke", { ID });
    await previewImport(tab, buffer);
    await tab.see("0 new, 0 overwritten, 1 unchanged");
    await tab.see("Left out, since they would never expire: 1 key");
    await tab.press("Back");
    await tab.role("checkbox", "Include keys that would lose their lease").check();
    await tab.press("Preview");
    await tab.press("Import");
    await tab.see("Imported 1 key");
    assert.equal(await demo.get("/leased/lock"), "held");
  },

  async "a selection is renamed, copied and deleted, and overwrites nothing"({ tab, demo }) {
    await demo.call("lease/grant", { ID: LEASE, TTL: 3600 });
    await demo.fill(100, (index) => [`/old/folder/${index}`, `\xff${index}`]);
    await demo.put("/old/\xfe", "leased", LEASE);
    await demo.put("/old/stays", "here");
    await demo.put("/taken/folder/99", "theirs");
    await tick(tab, "/old/", "/old/folder/", String.raw`/old/\xfe`);
    await tab.press("Rename");
    await previewPrefix(tab, "/taken/");
    await tab.see("/taken/folder/99 exists already");
    await previewPrefix(tab, "/new/");
    await tab.seeRow("Changes", /^\/old\/folder\/0 Rename \/new\/folder\/0$/);
    await tab.see("1 key with a lease. If one is a lock");
    await tab.audit("rename");
    await demo.put("/old/folder/99", "newer");
    await tab.press("Rename");
    await tab.see("Stopped after 64 of 101 keys");
    await tab.press("Back");
    await tab.press("Preview");
    await tab.submit("Rename");
    assert.deepEqual([await demo.count("/old/"), await demo.count("/new/")], [1, 101]);
    assert.equal(await demo.get("/new/folder/99"), "newer");
    assert.deepEqual((await demo.call("lease/timetolive", { ID: LEASE, keys: true })).keys, [btoa("/new/\xfe")]);

    await tick(tab, "/new/", "/new/folder/");
    await tab.press("Copy");
    await previewPrefix(tab, "/new/folder/inner/");
    await tab.see("A folder can't go into itself");
    await previewPrefix(tab, "/new/twin/");
    await tab.submit("Copy");
    assert.equal(await demo.get("/new/twin/7"), "\xff7");

    await tick(tab, "/new/", "/new/folder/");
    await tab.press("All shown");
    await tab.press("Delete");
    await tab.see("This deletes 201 keys");
    await demo.put("/new/folder/late", "unseen");
    await tab.submit("Delete");
    assert.deepEqual([await demo.count("/new/"), await demo.get("/new/folder/late")], [1, "unseen"]);
  },

  async "the focus stays on its row while keys come before it"({ tab, demo }) {
    await demo.put("/rows/stays", "");
    await tick(tab, "/rows/", "/rows/stays");
    await demo.put("/rows/earlier ", "");
    await tab.see(String.raw`earlier\x20`);
    assert.equal(await tab.page.evaluate(() => document.activeElement.ariaLabel), "Select /rows/stays");
    await tab.press("None");
    await tab.role("group", "Selection").waitFor({ state: "hidden" });
  },
};
