// Everything that is done with keys, leases and locks. What the page did is read back by another client.

import assert from "node:assert/strict";
import { until } from "./demo.mjs";

/** No double holds it. */
const LEASE = "9007199254740993";
const config = (replicas) => `{\n  "id": ${LEASE},\n  "replicas": ${replicas},\n  "zones": ["a", "b"]\n}`;

async function save(tab) {
  await tab.press("Preview");
  await tab.submit("Save");
}

export default {
  async "a key is created, checked, and edited against another writer"({ tab, demo }) {
    await tab.open("keys");
    await tab.press("New key");
    await tab.type("Key", "/app/config");
    for (const [format, wrong] of [
      ["YAML", "a: [1"],
      ["Base64", "no!"],
      ["JSON", "{,"],
    ]) {
      await tab.choose("Format", format);
      await tab.type("Value", wrong);
      await tab.press("Preview");
      await tab.see(`Not valid ${format}`);
    }
    await tab.audit("editor");
    await tab.type("Value", config(1));
    await save(tab);
    assert.equal(await demo.get("/app/config"), config(1));

    await tab.press("Edit");
    await tab.type("Value", config(3));
    await tab.press("Preview");
    await tab.see('- "replicas": 1');
    await demo.put("/app/config", config(2));
    await tab.press("Save");
    await tab.see("somebody else changed");
    await tab.see('+ "replicas": 2');
    await tab.audit("conflict");
    assert.equal(await demo.get("/app/config"), config(2));
    await tab.press("Back");
    await save(tab);
    assert.equal(await demo.get("/app/config"), config(3));
    assert.match(await tab.page.locator(".stored").innerText(), new RegExp(LEASE));
    await tab.audit("key");
    await tab.role("checkbox", "As stored").click();
    await until(async () => (await tab.page.locator(".stored").innerText()) === config(3));
  },

  async "old and deleted revisions are restored, until they are compacted"({ tab, demo }) {
    const revisions = [];
    for (let version = 0; version < 12; version++) revisions.push(await demo.put("/app/motd", `hello ${version}`));
    const restore = async (version) => {
      await tab.press(`Restore revision ${revisions[version]}`);
      await tab.press("Preview");
      await tab.see(`+ hello ${version}`);
      await tab.submit("Undo");
      assert.equal(await demo.get("/app/motd"), `hello ${version}`);
    };
    await tab.open("keys", { key: "/app/motd" });
    await tab.press("Older revisions");
    await restore(0);
    await tab.press("Delete");
    await tab.submit("Delete");
    assert.equal(await demo.get("/app/motd"), undefined);
    await restore(11);
    await demo.call("kv/compaction", { revision: await demo.put("/app/motd", "Welcome") });
    await tab.open("keys", { key: "/app/motd" });
    await tab.see(/^Changes before revision [\d,]+ are compacted/);
    assert.equal(await tab.page.locator(".revision").count(), 1);
  },

  async "formats are recognised, and markup is only text"({ tab, demo }) {
    const markup = "<img src=//example.com onerror=alert(1)>";
    const cases = [
      ["/app/routes", "api:\n  port: 80\n---\n- b\n", /^YAML$/],
      ["/app/deep.yaml", "[".repeat(5000), "Not valid YAML"],
      ["/app/banner", btoa("decoded text"), "decoded text"],
      [markup, markup, `+ ${markup}`],
    ];
    for (const [key, value, shown] of cases) {
      await demo.put(key, value);
      await tab.open("keys", { key });
      await tab.see(shown);
    }
    assert.equal(await tab.page.locator("main img").count(), 0);
  },

  async "binary keys are edited, renamed and copied, and keep their lease"({ tab, demo }) {
    const allBytes = String.fromCharCode(...Array(256).keys());
    await demo.call("lease/grant", { ID: LEASE, TTL: 3600 });
    await demo.put("bin/\xff\0\\\xc3\xa9", "\r", LEASE);
    await demo.put("bin/taken", "");
    await tab.open("keys");
    await tab.follow("bin/");
    await tab.follow(String.raw`\xff\x00\\é`);
    await tab.press("Edit");
    await tab.type("Value", btoa(allBytes));
    await save(tab);
    await tab.press("Rename");
    await tab.type("New key", "bin/taken");
    await tab.press("Rename");
    await tab.see("exists already");
    await tab.type("New key", String.raw`bin/\xfe`);
    await tab.submit("Rename");
    await tab.press("Copy");
    await tab.type("New key", "bin/copy");
    await tab.submit("Copy");
    const values = () => Promise.all(["bin/\xff\0\\\xc3\xa9", "bin/\xfe", "bin/copy"].map((key) => demo.get(key)));
    assert.deepEqual(await values(), [undefined, allBytes, allBytes]);

    await tab.open("leases");
    await tab.seeRow("Leases", /^20000000000001 .*bin\/\\xfe/);
    await tab.audit("leases");
    await tab.follow("20000000000001");
    await tab.press("Revoke 20000000000001");
    await tab.press("Revoke");
    await tab.see("No lease.");
    assert.deepEqual(await values(), [undefined, undefined, allBytes]);
  },

  async "what was typed outlasts Escape, the browser's Back and a lost answer"({ tab, demo }) {
    const { page } = tab;
    await demo.put("/app/hosts", "one\r\ntwo\r\n");
    await tab.open("keys", { key: "/app/hosts" });
    await tab.press("Edit");
    await tab.type("Value", "one\nthree\n");
    // Playwright says no to the question whether to discard it.
    for (const key of ["Escape", "Escape"]) await page.keyboard.press(key);
    await tab.leave(() => page.goBack());
    await tab.press("Preview");
    await page.route("**/kv/txn", (route) => route.fetch().then(() => route.abort()), { times: 1 });
    await tab.press("Save");
    await tab.see("The outcome is unknown");
    await tab.submit("Save");
    await tab.see("The key has this value already");
    assert.equal(await demo.get("/app/hosts"), "one\r\nthree\r\n");
    return /net::ERR_FAILED/;
  },

  async "large values are neither fetched by the thousand nor drawn whole"({ tab, demo }) {
    const large = (end) => "\xff".repeat(1 << 20) + end;
    await demo.fill(16, (index) => [`/large/a${index}`, "small"]);
    for (const name of "bcdef") await demo.put(`/large/${name}`, large(name));
    await demo.put("/large/f", large("needle"));
    await tab.page.evaluate(() => {
      const parse = JSON.parse;
      JSON.parse = (text, reviver) => ((window.longest = Math.max(window.longest ?? 0, text.length)), parse(text, reviver));
    });
    await tab.open("keys", { prefix: "/large/", search: "needle", values: "on" });
    await tab.see("1 found in 21 keys");
    await tab.seeRow("Keys", /….*needle 1 MiB/);
    assert((await tab.page.evaluate(() => window.longest)) <= 4 << 20);
    await tab.follow("f");
    await tab.see("first differ at byte 1,048,576");
    assert((await tab.page.evaluate(() => document.body.textContent.length)) < 1 << 20);
    assert((await tab.download("Download")).equals(Buffer.from(large("needle"), "latin1")));

    for (const port of [80, 443]) await demo.put("/large/line", JSON.stringify({ pad: "x".repeat(50_000), port, last: true }));
    await tab.open("keys", { key: "/large/line" });
    await tab.see(/^\+ ⋯x+","port":443,"last":true}$/);
    assert.deepEqual(await tab.page.locator("mark").allTextContents(), ["80", "443"]);
    await demo.call("kv/deleterange", { key: btoa("/large/"), range_end: btoa("/large0") });
  },

  async "a long name does not hold the page up"({ tab }) {
    await tab.open("keys", { key: "a/".repeat(1000) });
    assert.equal(await tab.role("navigation", "Folders").getByRole("link").count(), 33);
    const end = async () => (await import("/ui/bytes.js")).prefixEnd(`${"\xff".repeat(1e6)}/\xff\xff`).slice(-2);
    assert.equal(await tab.page.evaluate(end), "\xff0");
  },

  async "many keys are browsed and searched"({ tab, demo, options }) {
    const count = Number(options.keys);
    const [name, all] = [(index) => String(index).padStart(7, "0"), `${count.toLocaleString("en")} keys`];
    await demo.fill(count, (index) => [`/many/${name(index)}`, index === count - 2 ? "needle" : "hay"]);
    console.time(`  ${all} listed`);
    await tab.open("keys");
    await tab.seeRow("Keys", new RegExp(`/many/ ${all}`));
    console.timeEnd(`  ${all} listed`);
    await tab.follow("/many/");
    await tab.follow("Next page");
    await tab.see(name(50));
    for (const [search, inValues, found] of [
      [name(count - 1), false, count - 1],
      ["needle", true, count - 2],
    ]) {
      await tab.type("Containing", search);
      await tab.role("checkbox", "In values too").setChecked(inValues);
      console.time(`  ${all} searched`);
      await tab.submit("Find");
      await tab.front.getByText(`1 found in ${all}`).waitFor({ timeout: 60_000 + count });
      console.timeEnd(`  ${all} searched`);
      await tab.see(name(found));
    }
    await tab.open("keys", { search: "/many/" });
    await tab.see("narrow the search");
    await tab.press("Export all");
    await tab.see("The search is not complete");
  },

  async "a watch goes on through a change of the leader"({ tab, demo }) {
    await demo.makeLeader(demo.nodes[0]);
    await tab.open("watch");
    await tab.type("Prefix", "/jobs/");
    await tab.submit("Watch");
    await tab.see("Watching");
    await demo.put("/jobs/1", "queued");
    await demo.makeLeader(demo.nodes[1]);
    await demo.call("kv/deleterange", { key: btoa("/jobs/1") });
    await tab.seeRow("Changes", /Put \/jobs\/1 queued/);
    await tab.seeRow("Changes", /Delete \/jobs\/1/);
    await tab.audit("watch");
    await tab.press("Stop");
    await tab.see("Stopped");
  },

  async "locks and elections show holder, token and queue"({ tab, demo }) {
    for (const ID of [0xa1, 0xb2]) await demo.call("lease/grant", { ID, TTL: 3600 });
    const { leader } = await demo.call("election/campaign", { name: btoa("scheduler"), lease: 0xa1, value: btoa("host-7") });
    const { key } = await demo.call("lock/lock", { name: btoa("deploy"), lease: 0xb2 });
    const waiting = demo.call("lock/lock", { name: btoa("deploy"), lease: 0xa1 }).catch((error) => error);
    await until(async () => (await demo.get("deploy/a1")) !== undefined);
    await tab.open("locks");
    await tab.seeRow("Election scheduler", new RegExp(`Leader ${leader.rev} .* host-7`));
    await tab.seeRow("Lock deploy", /Holder \d+ deploy\/b2/);
    await tab.seeRow("Lock deploy", /Waiting, 1 \d+ deploy\/a1/);
    await tab.audit("locks");
    await demo.call("lock/unlock", { key });
    assert.equal((await waiting).key, btoa("deploy/a1"));
    await tab.type("Name", "deploy");
    await tab.submit("Find");
    await tab.seeRow("Lock deploy", /Holder \d+ deploy\/a1/);

    await Promise.all(Array.from({ length: 200 }, (_, index) => demo.call("lease/grant", { ID: 0x1000 + index, TTL: 3600 })));
    await demo.call("lock/lock", { name: btoa("late"), lease: 0x1000 + 199 });
    await tab.open("locks");
    await tab.follow("Next page");
    await tab.seeRow("Lock late", /Holder/);
  },
};
