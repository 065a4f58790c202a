// What fills the database, who changed a key, undo, and Kubernetes' values. What the page did is read back by another client.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFile } from "node:fs/promises";
import { until, withServer } from "./demo.mjs";

const FIXTURES = new URL("../../crates/program/undo/testdata/kubernetes/", import.meta.url);
const fixture = (name, encoding = "latin1") => readFile(new URL(name, FIXTURES), encoding);
const folder = (prefix) => ({ key: btoa(prefix), range_end: btoa(`${prefix.slice(0, -1)}0`) });

async function previewUndo(tab, moment) {
  await tab.type("Back to", moment);
  await tab.press("Preview");
}

export default {
  async "the treemap shows what takes the space, and is measured only on request"({ tab, demo }) {
    const markup = "<img src=x onerror=alert(1)>";
    await demo.fill(60, (index) => [`/space/${["pods/a", "pods/b", "jobs"][index % 3]}/${index}`, "x".repeat(3000)]);
    await demo.put("/space/<b>bold/\xff", "x".repeat(30_000));
    for (let turn = 0; turn < 5; turn++) await demo.put(`/space/${markup}`, "x".repeat(8000));
    let requests = 0;
    const count = (request) => (requests += request.url().endsWith("/usage"));
    tab.page.on("request", count);
    await tab.open("space", { prefix: "/space/" });
    await tab.seeRow("Parts", /^pods\/ [\d.]+ % 1\d\d KiB 40 0 B 0$/);
    await tab.seeRow("Most rewritten keys", /onerror.* KiB 4 20[\d-]+ [\d:]+ \+05:30 \(no user\) 127\.0\.0\.1:\d+$/);
    await tab.see(/^[\d.]+ % used by all keys$/);
    const map = tab.role("group", "Treemap");
    const area = async (locator) => locator.boundingBox().then(({ width, height }) => width * height);
    const tile = (name) => map.getByRole("link", { name });
    const ratio = (await area(tile("pods/"))) / (await area(tile("jobs/")));
    assert(Math.abs(ratio - 2) < 0.05, `the areas are as ${ratio} to 1`);
    assert.equal(await tab.page.locator("main img").count(), 0);
    await tab.audit("space");
    assert.equal(requests, 1);
    tab.page.off("request", count);
    await tab.leave(() => tile("pods/").press("Enter"));
    await tab.seeRow("Parts", /^b\/ 50 %/);
    await tab.follow("/space/");
    await tab.leave(() => tile(markup).click());
    await tab.see("version 5");
  },

  async "a deleted folder says by whom and when, is read as it was, and comes back"({ tab, demo }) {
    const [alive, gone] = await Promise.all([1, 2].map(async () => (await demo.call("lease/grant", { TTL: 3600 })).ID));
    await demo.fill(150, (index) => [`/undo/many/${index}`, `\xff${index}`]);
    await demo.put("/undo/alive", "held", alive);
    await demo.put("/undo/gone", "held", gone);
    const before = await demo.put("/undo/mode", "safe");
    const [{ author }] = (await demo.call("quorate/keys/history", { key: btoa("/undo/mode") })).changes;
    await until(() => Date.now() > Number(author.time_ms));
    const { revision } = (await demo.call("kv/deleterange", folder("/undo/"))).header;
    await demo.call("lease/revoke", { ID: gone });

    await tab.open("keys", { prefix: "/undo/" });
    await tab.seeRow("Deleted keys", /and 150 more 20[\d-]+ [\d:]+ \+05:30 \(no user\) 127\.0\.0\.1:\d+/);
    await tab.audit("deleted");
    await tab.type("As of", "yesterday");
    await tab.submit("Find");
    await tab.see("Give a revision, a time");
    await tab.type("As of", "2999-01-01 00:00 UTC");
    await tab.submit("Find");
    await tab.see("2999-01-01 05:30:00 +05:30 is in the future");
    await tab.type("As of", "2999-01-01 00:00 -01:00");
    await tab.submit("Find");
    await tab.see("2999-01-01 06:30:00 +05:30 is in the future");
    // One member's wrong clock leads the search to a revision that is too early.
    const misled = (route) => route.fulfill({ json: { revision: "1" } });
    await tab.page.route("**/revision-at", misled);
    await tab.type("As of", new Date(Date.now() + 30_000).toJSON());
    await tab.submit("Find");
    await tab.see("as after a member's clock was wrong");
    await tab.page.unroute("**/revision-at", misled);
    await tab.type("As of", new Date(Number(author.time_ms)).toJSON());
    await tab.submit("Find");
    await tab.seeRow("Keys", /^mode safe/);
    await tab.follow("mode");
    await tab.see(/^As of revision/);
    assert.equal(await tab.page.locator(".stored").innerText(), "safe");
    await tab.see("Deleted");
    await tab.audit("as-of");

    await demo.put("/undo/mode", "fast");
    await demo.put("/undo/new", "");
    await tab.open("keys", { prefix: "/undo/" });
    await tab.press("Show deleted keys");
    await tab.press(`Undo revision ${revision}`);
    await tab.press("Preview");
    await tab.see("Bring back: 150. Leave out: 1, whose lease is gone. Skip leased: 1,");
    await tab.see("skip leased: /undo/alive");
    await tab.press("Back");
    await tab.role("checkbox", "Include keys whose lease is alive").check();
    await tab.role("checkbox", "Only bring back deleted keys").uncheck();
    await tab.press("Preview");
    await tab.see("Bring back: 151. Change back: 1. DELETE: 1,");
    await tab.see("With their lease: 1,");
    await tab.see("keys with a live lease: 1. If one is a lock");
    await tab.front.locator("summary", { hasText: "safe" }).click();
    await tab.see("- fast");
    await tab.audit("undo");
    await demo.put("/undo/mode", "faster");
    await tab.press("Undo");
    await tab.see("Stopped after 128 of 153 keys: /undo/mode has changed since the preview");
    assert.equal(await demo.get("/undo/mode"), "faster");
    await tab.press("Back");
    await tab.press("Preview");
    await tab.submit("Undo");
    const values = () => Promise.all(["mode", "new", "gone", "many/99"].map((name) => demo.get(`/undo/${name}`)));
    assert.deepEqual(await values(), ["safe", undefined, undefined, "\xff99"]);
    assert.deepEqual((await demo.call("lease/timetolive", { ID: alive, keys: true })).keys, [btoa("/undo/alive")]);

    await tab.press("Undo…");
    await tab.role("checkbox", "Include keys whose lease is gone").check();
    await previewUndo(tab, before);
    await tab.see("Without their lease: 1, which will never expire");
    await tab.submit("Undo");
    assert.equal(await demo.get("/undo/gone"), "held");
    await tab.press("Undo…");
    await previewUndo(tab, before);
    await tab.see("Nothing differs from revision");
    await previewUndo(tab, "999999999");
    await tab.see("The newest revision is");
    await tab.press("Cancel");
  },

  async "an expiry is named, and the authors of a restored copy are unknown"({ tab, demo, options }) {
    await until(async () => demo.put("/expiring/key", "", (await demo.call("lease/grant", { TTL: 2 })).ID).catch(() => null));
    await tab.open("keys", { prefix: "/expiring/" });
    await demo.put("/restored", "value");
    await withServer({ ...options, copyOf: demo.nodes[0].origin }, { name: "copy" }, async (copy) => {
      await tab.seeRow("Deleted keys", /^\/expiring\/key .* \(lease expired\) –/);
      await until(async () => (await fetch(`${copy.origin}/readyz`)).ok);
      tab.origins.push(copy.origin);
      await tab.page.goto(`${copy.console}/#/keys?key=/restored`);
      await tab.see("Time, user and address are unknown");
      await tab.open("space", { prefix: "/restored" });
      await tab.seeRow("Largest keys", /unknown unknown unknown$/);
      await tab.page.goto(demo.console);
    });
  },

  async "an undo that is too large or compacted names the command"({ tab, demo }) {
    const prefix = "/it's $(x) `y` \\\n\xff!/";
    const revision = await demo.put(`${prefix}first`, "");
    const words = async () => {
      const line = await tab.front.locator("pre").innerText();
      return execFileSync("bash", ["-c", `printf '%s\\0' ${line}`], { encoding: "latin1" })
        .split("\0")
        .slice(0, -1);
    };
    await demo.fill(10_001, (index) => [`${prefix}${index}`, ""]);
    await tab.open("keys", { prefix: "/it's $(x) `y` \\\\\\x0a\\xff!/" });
    await tab.press("Undo…");
    await previewUndo(tab, revision);
    await tab.see("The console undoes at most 10,000 keys");
    const command = ["quorate", "ctl", "undo", "--prefix", prefix, "--to", revision];
    assert.deepEqual(await words(), command);
    await demo.call("kv/compaction", { revision: (await demo.call("kv/deleterange", folder(prefix))).header.revision });
    await tab.press("Preview");
    await tab.see("are compacted");
    assert.deepEqual(await words(), [...command, "--from", "BACKUP"]);
    await tab.press("Cancel");
  },

  async "Kubernetes' values read as in ctl, and a Secret's data waits for a click"({ tab, demo }) {
    const secretData = /hunter|aHVudGVy|68 75 6e/;
    const shown = () => tab.page.locator(".stored").textContent();
    for (const name of ["encrypted", "custom", "pod", "configmap", "secret"]) {
      await demo.put(`/registry/${name}`, await fixture(`${name}.bin`));
      await tab.open("keys", { key: `/registry/${name}` });
      if (name === "configmap") await tab.audit("kubernetes");
      if (name === "secret") {
        await tab.see("+   password: (hidden)");
        assert.doesNotMatch(await tab.page.content(), secretData);
        await tab.role("checkbox", "Show the Secret's data").click();
        await tab.see("+   password: hunter2");
      }
      assert.equal(`${await shown()}\n`, await fixture(`${name}.txt`, "utf8"));
    }
    await demo.put("/registry/secret", (await fixture("secret.bin")).replace("hunter2", "hunter3").replace("web", "api"));
    await tab.open("keys", { key: "/registry/secret" });
    await tab.see("+ (what is hidden differs too)");
    await demo.put("/registry/cut-secret", (await fixture("secret.bin")).slice(0, -9));
    await tab.open("keys", { key: "/registry/cut-secret" });
    await tab.see("field 2 is cut off");
    assert.equal(await shown(), "(hidden)");
    await tab.open("keys", { prefix: "/registry/", search: "password", values: "on" });
    await tab.seeRow("Keys", /secret Secret shop\/login/);
    assert.doesNotMatch(await tab.page.content(), secretData);
    await tab.open("keys", { prefix: "/registry/" });
    await tab.seeRow("Keys", /encrypted Encrypted by aescbc, with key1/);
  },

  async "the undo of a Kubernetes object names the command that asks kube-apiserver"({ tab, demo }) {
    const claim = (more) =>
      JSON.stringify({ apiVersion: "v1", kind: "PersistentVolumeClaim", metadata: { name: "data", ...more } });
    const deletionTimestamp = "2026-01-01T00:00:00Z";
    await tab.open("watch", { prefix: "/claims/" });
    await tab.see("Watching");
    for (const more of [{}, { deletionTimestamp, finalizers: ["a"] }, { deletionTimestamp }])
      await demo.put("/claims/data", claim(more));
    await tab.seeRow("Changes", /PersistentVolumeClaim data/);
    const { revision } = (await demo.call("kv/deleterange", folder("/claims/"))).header;
    await tab.open("keys", { prefix: "/claims/" });
    await tab.press(`Undo revision ${revision}`);
    await tab.press("Preview");
    await tab.see(`quorate ctl undo --kubeconfig --to ${revision - 1} /claims/data`);
  },
};
