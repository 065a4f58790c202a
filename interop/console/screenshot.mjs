// Photographs the overview of `quorate demo --tikv` while `quorate bench` loads both APIs. It takes about 50 s.
//
// usage: node screenshot.mjs --binary QUORATE [--out FILE] [--port N] [--rate N] [--assets DIR]
//
// --rate is the requests a second to etcd's API; TiKV's gets half as many. The page is set in Inter if that font is installed.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { parseArgs } from "node:util";
import { Demo } from "./demo.mjs";
import { Tab, launch } from "./tab.mjs";

const LOAD_MS = 40_000;
const VIEWPORT = { width: 1440, height: 1400 };
/** The picture ends so far below the members, before the stores. */
const MARGIN = 16;

const names = ["binary", "out", "port", "rate", "assets"];
const given = parseArgs({ options: Object.fromEntries(names.map((name) => [name, { type: "string" }])) }).values;
const options = { out: "docs/book/console.png", port: "2379", rate: "10000", ...given };
assert(options.binary, "--binary is needed");

const [demo, tab, browser] = [new Demo(), new Tab(), await launch()];
const benches = [];
try {
  await demo.start(options.binary, options.port);
  // The browser starts and fills its caches before the load, whose latency that would raise.
  await tab.start(browser, demo, options);
  await tab.display("light", VIEWPORT);
  await tab.page.goto(demo.console);
  await tab.role("heading", "Overview").waitFor();
  await tab.page.goto("about:blank");
  const endpoints = demo.nodes.map(({ origin }) => new URL(origin).host).join();
  for (const [cluster, rate] of [
    [`etcd=${endpoints}`, Number(options.rate)],
    [`tikv=tikv://${endpoints}`, Math.ceil(options.rate / 2)],
  ]) {
    const line = ["bench", cluster, `--load=mixed,rate=${rate}`, "--rounds=1", "--seconds=600"];
    const bench = spawn(options.binary, line, { stdio: ["ignore", "ignore", "pipe"] });
    createInterface(bench.stderr).on("line", (text) => text.includes('"progress"') || console.error(text));
    benches.push({ bench, ended: once(bench, "exit") });
  }
  await setTimeout(LOAD_MS);
  assert(
    benches.every(({ bench }) => bench.exitCode === null),
    "a load has ended",
  );
  await tab.page.goto(demo.console);
  await Promise.all(
    [tab.role("img", /^Requests per second/), tab.role("list", "Events"), tab.role("group", "Stores")].map((it) => it.waitFor()),
  );
  const { y, height } = await tab.role("group", "Members").boundingBox();
  await tab.page.screenshot({ path: options.out, clip: { x: 0, y: 0, width: VIEWPORT.width, height: y + height + MARGIN } });
  const answers = await tab.page.locator(".answers").innerText();
  console.log(`${options.out}: ${answers.replace(/\n+/g, " | ")}`);
} finally {
  benches.forEach(({ bench }) => bench.kill("SIGKILL"));
  await Promise.all([browser.close(), demo.stop(), ...benches.map(({ ended }) => ended)]);
}
