// Chromium walks the console of a demo cluster under load.
//
// usage: node main.mjs --binary QUORATE --etcd ETCD [--port N] [--keys N] [--only REGEX] [--screenshots DIR] [--assets DIR] [--first-page-ms N]
//
// --assets takes scripts and styles from a directory, so that a change needs no build. --first-page-ms fails a slower first page.

import assert from "node:assert/strict";
import { parseArgs } from "node:util";
import access from "./access.mjs";
import actions from "./actions.mjs";
import answers from "./answers.mjs";
import clients from "./clients.mjs";
import { failures, monitoring } from "./cluster.mjs";
import { Demo } from "./demo.mjs";
import importFile from "./importfile.mjs";
import keys from "./keys.mjs";
import origins from "./origins.mjs";
import overview from "./overview.mjs";
import regions from "./regions.mjs";
import selection from "./selection.mjs";
import { Tab, launch } from "./tab.mjs";
import tenants from "./tenants.mjs";
import workload from "./workload.mjs";

const names = ["binary", "etcd", "port", "keys", "only", "screenshots", "assets", "first-page-ms"];
const given = parseArgs({ options: Object.fromEntries(names.map((name) => [name, { type: "string" }])) }).values;
const options = { port: "25100", keys: "20000", only: "", ...given };
assert(options.binary, "--binary is needed");

let provoked = [];

/** The browser logs every refused request as an error. A step that provokes some returns what they look like; the last may arrive in the next step. */
async function run(name, step) {
  const begun = performance.now();
  try {
    provoked = [await step({ tab, demo, options }), provoked[0]];
    assert.deepEqual(
      tab.complaints.splice(0).filter((text) => !provoked.some((pattern) => pattern?.test(text))),
      [],
    );
    console.log(`  ok: ${name} (${((performance.now() - begun) / 1000).toFixed(1)} s)`);
  } catch (error) {
    console.log(
      `  FAILED: ${name}\n${error.stack}`,
      tab.complaints.splice(0),
      (await tab.front.innerText()).replace(/\s+/g, " ").slice(0, 1500),
    );
    process.exitCode = 1;
  }
}

const [demo, tab] = [new Demo(), new Tab()];
const browser = await launch();
try {
  await demo.start(options.binary, options.port);
  demo.load();
  await tab.start(browser, demo, options);
  await tab.page.goto(demo.console);
  const steps = [keys, answers, selection, importFile, monitoring, overview, workload, clients, actions, regions, origins, access, tenants, failures];
  for (const [name, step] of steps.flatMap(Object.entries)) {
    if (name.match(options.only)) await run(name, step);
  }
} finally {
  await Promise.all([browser.close(), demo.stop()]);
}
