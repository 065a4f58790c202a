// Chromium follows a story of `quorate demo --show` that runs in a terminal.
//
// usage: node story.mjs --binary QUORATE [--port N] [--screenshots DIR] [--assets DIR]

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { parseArgs } from "node:util";
import { Demo, until } from "./demo.mjs";
import { Tab, launch } from "./tab.mjs";

const names = ["binary", "port", "screenshots", "assets"];
const given = parseArgs({ options: Object.fromEntries(names.map((name) => [name, { type: "string" }])) }).values;
const options = { port: "25100", ...given };
assert(options.binary, "--binary is needed");

/** Runs a command on a pseudo-terminal, and exits with its status. */
const IN_TERMINAL = "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))";
const CTRL_C = "\x03";

const story = spawn("python3", ["-c", IN_TERMINAL, options.binary, "demo", "--show", "leader-dies", "--port", options.port]);
const ended = once(story, "exit");
let printed = "";
story.stdout.on("data", (text) => (printed += text));
const demo = new Demo();
demo.nodes.push({ origin: `http://127.0.0.1:${options.port}` });
const tab = new Tab();
const browser = await launch();
try {
  await tab.start(browser, demo, options);
  await until(() => printed.includes("Press Start"));
  await tab.page.goto(printed.match(/Watch it at (\S+)/)[1]);
  await tab.role("heading", "The leader is killed, and another is elected").waitFor();
  await tab.role("img", /^node1 to node3: [\d.]+ ms$/).waitFor();
  assert.doesNotMatch(printed, /leads term/, "the story waits");

  await tab.role("button", "Start").press("Enter");
  const narration = tab.role("log", "Narration");
  await narration.getByText(/^node3 leads term/).waitFor();
  assert(await narration.evaluate((it) => it === document.activeElement), "the focus stays in the story");
  await narration.getByText(/^Every member has all \d+ acknowledged writes/).waitFor();
  await tab.role("link", /^node3 (Follower|Leader) /).waitFor();

  const line = await tab.role("img", /^Requests per second/).locator("path:not(.grid)").first().getAttribute("d");
  assert(line.split("L").length > 15, `the chart has few points: ${line}`);
  await tab.audit("story");

  const [, winner, term] = printed.match(/(node\d) wins term (\d+)/);
  assert(printed.includes(`/ui/#/flight?member=${winner}&term=${term}`));
  await tab.follow(`See it in ${winner}'s flight recorder`);
  await tab.see("role candidate -> leader");
  await tab.audit("story-flight");

  await until(() => printed.includes("ready endpoints="));
  assert((await demo.count("/sales/")) > 0, "the cluster runs on");
  assert.deepEqual(
    tab.complaints.filter((text) => !/status of 503/.test(text)),
    [],
  );
} catch (error) {
  console.log(printed);
  throw error;
} finally {
  await browser.close();
  story.stdin.write(CTRL_C);
  await ended;
}
assert.equal(story.exitCode, 0, printed);
console.log("  ok: a story waits for its viewer, narrates in the page, and leaves the cluster running");
