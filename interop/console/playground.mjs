// Chromium plays every lesson of the playground, and each kind of click. After each, the page must show the state that the
// cores have when the run is replayed up to that time.
//
// usage: node playground.mjs (--binary QUORATE [--port N] | --address URL) [--only REGEX] [--seed N] [--screenshots DIR] [--assets DIR]

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";
import axe from "axe-core";
import { PATIENCE_MS } from "./demo.mjs";
import { choose, pick, slide, type } from "./person.mjs";
import { PHONE, WIDE, launch } from "./tab.mjs";

const BOOK = new URL("../../docs/book/playground/lessons.html", import.meta.url);
const SCRIPT = new URL("../../crates/extensions/playground/playground/testdata/ack-before-durable.txt", import.meta.url);
const RANDOM_CLICKS = 100;

const names = ["binary", "port", "address", "only", "seed", "screenshots", "assets"];
const given = parseArgs({ options: Object.fromEntries(names.map((name) => [name, { type: "string" }])) }).values;
const options = { port: "25100", only: "", seed: "1", ...given };
assert(options.binary || options.address, "--binary or --address is needed");

const steps = {
  async "every chapter of every lesson"() {
    const menu = await get("lessons");
    assert.equal(menu.length, 14);
    await open("");
    for (const [name, title] of menu) {
      const { chapters, run } = await get(`lessons/${name}`);
      assert.equal(await text("#title"), title);
      for (const chapter of chapters) {
        await click("#next");
        assert.deepEqual([await text("#narration"), await now()], [chapter.text, chapter.end]);
        if (run) await compare(run);
        const events = await text("#events");
        assert(events.includes((await text("#rule")).slice(0, 30)), "a chapter ends on an event, not on a routine step");
      }
      await click("#next");
    }
    assert.equal(await text("#title"), "Free play");
  },

  async "the book's page plays without a server"() {
    await open("", BOOK);
    assert.equal(await text("#title"), "A write");
    for (const [name] of await get("lessons")) {
      const { end, run, section = "" } = await get(`lessons/${name}`);
      await open(`lesson=${name}&at=${end}`, BOOK);
      assert.equal(await page.locator("#reading").getAttribute("href"), `../raft.html#${section}`);
      if (run) await compare(run);
    }
    assert.match(await text("#safety"), /✕ Linearizable reads/);
    assert(await page.locator("#tools").isHidden());
  },

  async "each kind of click"() {
    await open("nodes=3&seed=1&do=1.timeout.1&at=200");
    await act("Write", /appends x=1/);
    await select("AppendEntries from node 1 to node 2");
    assert.match(await text("#inspector"), /Carries entries.*Node 2 matches the leader.*previous entry\s*index 1, term 1/s);
    await act("Delay", /delayed by 50 ms/);
    await select("AppendEntries from node 1 to node 3");
    await act("Drop", /is dropped/);
    await wait(200, /The write x=1 succeeds/);
    await act("Read", /holds read 1/);
    await select("Node 2: Follower, term 1");
    await act("Read here", /holds read 2/);
    await act("Write here", /only a leader appends/);
    await wait(100, /Read 2 at node 2 returns x=1/);
    await act("Snapshot", /discards its log up to index 2/);
    await act("Time out", /election timer expires/);
    await act("Crash", /Node 2 crashes/);
    await act("Restart", /Node 2 restarts/);
    await act("Cut to 3", /nodes 2 and 3 is cut/);
    await act("Cut to 3", /nodes 2 and 3 works/);
    await act("Isolate", /All links of node 2 are cut/);
    await act("Mend all links", /All links work again/);
    await clickOn(page.locator('[data-subject="link 2-3"] .target'));
    await act("Cut", /nodes 2 and 3 is cut/);
    await act("Mend", /nodes 2 and 3 works/);
    await act("Add a node", /joint configuration/);
    assert.deepEqual(await page.locator(".badge").allTextContents(), ["old and new", "old and new", "old and new", "new"]);
    await wait(300, /Both majorities/);
    await select("Node 3: Follower, term 1");
    await act("Remove", /\{1, 2, 4\}/);
    assert.deepEqual(await page.locator(".badge").allTextContents(), ["old and new", "old and new", "old", "old and new"]);
    await wait(200, /commits up to/);
    await act("Add", /\{1, 2, 3, 4\} \(§6/);
    await act("Crash the leader", /Node 1 crashes/);

    const before = await shown();
    await page.reload();
    await idle();
    assert.deepEqual(await shown(), before, "the address replays the run");
    await wait(199 - (await now()), /leads term 1/);
    await act("Write", /appends x=1/);
    assert.match(page.url(), /do=1.timeout.1_199.write.1&at=199$/, "an action in the past replaces the later ones");
  },

  async "an action turns a lesson into a run, and a bug breaks a property"() {
    const { end } = (await get("lessons/figure-8")).chapters[3];
    await open(`lesson=figure-8&at=${end}`);
    await act("Crash the leader", /Node 1 crashes/);
    assert.equal(await text("#title"), "Free play");
    assert.equal(await focused(), "play", "after a click, Space plays");
    await clickOn(page.locator("#tools button").first());
    assert.equal(await text("#rule"), "“Write” needs a leader.");
    await changeHash(() => page.goBack());
    await idle();
    assert.deepEqual([await text("#title"), await now()], ["Figure 8: the write is lost", end]);
    await click("#new");
    await type(page.getByLabel("Nodes", { exact: true }), "7");
    await choose(page.getByLabel("Deliberate bug"), "forget-vote");
    await click("[value=start]");
    assert.equal((await shown()).nodes.length, 7);
    assert.match(await text("#progress"), /forget-vote/);
    await open("nodes=3&bug=forget-vote&do=1.cut.1.3_2.timeout.1_30.timeout.3_65.crash.2_66.restart.2&at=500");
    assert.match(await text("#safety"), /✕ Election safety/);
  },

  async "time plays, pauses and steps by keyboard"() {
    await open("lesson=pipelining&at=0");
    const { chapters, run } = await get("lessons/pipelining");
    await page.emulateMedia({ reducedMotion: "no-preference" });
    await choose(page.getByLabel("Speed"), "10");
    await page.locator("h1").click();
    await page.keyboard.press("Space");
    await page.getByText(`${chapters[0].end} ms`, { exact: true }).and(page.locator("#clock")).waitFor();
    assert.equal(await text("#play"), "Play", "a chapter pauses at its end");
    await page.emulateMedia({ reducedMotion: "reduce" });
    await page.keyboard.press("ArrowRight");
    assert.match(await text("#rule"), /appends x=3/);
    await compare(run);
    await page.getByRole("button", { name: /^Node 3/ }).press("Tab");
    await page.keyboard.press("Enter");
    assert.match(await text("#subject"), /from node 1/);
    await page.keyboard.press("ArrowLeft");
    assert((await now()) <= chapters[0].end);
    await page.keyboard.press("ArrowRight");
    await select("AppendEntries from node 1 to node 2");
    await select("Drop");
    await idle();
    assert.equal(await focused(), "play");
    await open("lesson=linearizable-read&at=257");
    assert.match(await text("#rule"), /returns x=1/);
  },

  async "a counterexample opens from a file, and bad input gets an error"() {
    await open("");
    await pick(page.locator("#open"), fileURLToPath(SCRIPT));
    await idle();
    await click("#next");
    assert.match(await text("#narration"), /not on the disks of a quorum.*still hold/);
    assert.equal(await page.locator("#menu").evaluate((it) => it.selectedIndex), -1);
    assert.match(await text("#logs"), /not on disk/);
    await pick(page.locator("#open"), { name: "a.txt", mimeType: "text/plain", buffer: Buffer.from("hello") });
    await idle();
    assert.match(await text("#error"), /no counterexample/);
    await open("at=<b>");
    assert.match(await text("#error"), /not `<b>`/);
    await open("lesson=..");
    assert.match(await text("#error"), /unknown lesson/);
    await open("lesson=election&do=1.crash.1");
    assert.match(await text("#error"), /no setting but `at`/);
    await open("nodes=9");
    await page.reload();
    await idle();
    assert.match(await text("#error"), /from 3 to 7.*choose from the menu/);
    assert(await page.locator("#next").isHidden());
    await choose(page.locator("#menu"), "");
    await idle();
    await compare("nodes=5");
  },

  async "random clicks break neither a property nor the page"() {
    await open(`nodes=5&seed=${options.seed}&at=500`);
    let seed = Number(options.seed);
    const draw = () => (seed = (seed * 48271 + 1) % 2147483647);
    for (let round = 0; round < RANDOM_CLICKS; round += 25) {
      for (let count = 0; count < 25; count++) await clickAtRandom(draw());
      await compare();
    }
  },

  async "arrowheads point at the receiver"() {
    await open("lesson=linearizable-read&at=625");
    const messages = await page.locator(".message").all();
    assert(messages.length > 0);
    const centre = async (locator) => {
      const { x, y, width, height } = await locator.boundingBox();
      return [x + width / 2, y + height / 2];
    };
    for (const message of messages) {
      const receiver = (await message.locator("title").textContent()).at(-1);
      const [x, y] = await centre(page.locator(`[data-subject="node ${receiver}"] .body`));
      const distance = async (part) => centre(message.locator(part)).then((it) => Math.hypot(it[0] - x, it[1] - y));
      assert((await distance(".arrow")) < (await distance(".body")));
    }
  },

  async "the page links to the demo's console"() {
    await open("");
    const link = await page.getByRole("link", { name: "Console" }).evaluate((it) => it.href);
    const response = await fetch(link);
    assert.deepEqual([response.status, new URL(response.url).pathname.slice(0, 3)], [200, "/ui"]);
  },

  async "a phone shows the text with its logs, and the buttons of what is tapped"() {
    const phone = await browser.newPage({ viewport: PHONE, hasTouch: true, reducedMotion: "reduce" });
    const span = async (selector) => phone.locator(selector).boundingBox().then(({ y, height }) => [y, y + height]);
    const assertInSight = async (...selectors) => {
      const edges = [0, ...(await Promise.all(selectors.map(span))).flat(), PHONE.height].map(Math.round);
      assert.deepEqual(edges, edges.toSorted((one, other) => one - other), `${selectors} are in sight, and do not overlap`);
    };
    await phone.goto(`${address}#lesson=figure-8&at=0`);
    await assertInSight("#narration", "#logs");
    const node = '[data-subject="node 3"]';
    await phone.locator(node).tap();
    await assertInSight("#narration", node, "#actions");
    assert.match(phone.url(), /lesson=figure-8/, "the tap has pressed no button of the sheet");
    await phone.getByRole("button", { name: "Close" }).tap();
    await phone.locator("#play").scrollIntoViewIfNeeded();
    await assertInSight("#narration", "#play");
    await phone.close();
  },

  async "both themes and a phone"() {
    await open("lesson=joint-consensus&at=300");
    await select("Node 3: Follower, term 1, old voter");
    await page.evaluate(axe.source);
    for (const [colorScheme, viewport] of [
      ["dark", PHONE],
      ["light", WIDE],
    ]) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize(viewport);
      const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ["violations"], preload: false }));
      assert.deepEqual(violations.map(({ id, nodes: [node] }) => `${id}: ${node.html} ${node.failureSummary}`), []);
      assert(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
      if (options.screenshots) await page.screenshot({ path: `${options.screenshots}/playground-${colorScheme}.png`, fullPage: true });
    }
  },
};

const get = async (path) => (await fetch(new URL(path, address))).json();
const text = (selector) => page.evaluate((it) => document.querySelector(it).textContent, selector);
const now = async () => parseInt(await text("#clock"));
const focused = () => page.evaluate(() => document.activeElement.id);
const idle = () => page.waitForFunction(() => document.body.getAttribute("aria-busy") === "false");

async function open(hash, base = address) {
  const target = `${base}#${hash}`;
  if (page.url().split("#")[0] !== String(base)) await page.goto(target);
  else if (page.url() !== target) await changeHash(() => page.goto(target));
  await idle();
}

/** Does what changes the address after its `#`, and waits until the page has been told. */
async function changeHash(action) {
  const listen = () => [new Promise((resolve) => addEventListener("hashchange", () => resolve(), { once: true }))];
  const told = await page.evaluateHandle(listen);
  await action();
  await told.evaluate(([promise]) => promise);
}

/** Clicks on the middle of an element, whatever lies on top there, and also if it is greyed out. */
async function clickOn(locator) {
  await locator.evaluate((it) => it.scrollIntoView({ block: "nearest" }));
  const box = await locator.boundingBox();
  if (box) await page.mouse.click(box.x + box.width / 2, box.y + box.height / 2);
  await idle();
}

async function click(selector) {
  await page.locator(selector).click();
  await idle();
}

const select = (name) => page.getByRole("button", { name, exact: true }).first().press("Enter");

async function act(name, event) {
  await page.getByRole("button", { name, exact: true }).click();
  await idle();
  assert.match(await text("#rule"), event);
  await compare();
}

/** Moves the slider of time. */
async function wait(ms, event) {
  await slide(page.getByLabel("Time", { exact: true }), (await now()) + ms, idle);
  assert.match(await text("#events"), event);
  await compare();
}

/** Compares the page with the state that the server computes without any of the page's steps. */
async function compare(run = page.url().split("#")[1].replace(/&at=.*/, "")) {
  const actual = await shown();
  const { base, texts } = await get(`run?${run}&after=${actual.time}`);
  const nodes = Object.entries(base.nodes);
  const entry = (node) => (text, place) => `t${text.split(":")[0]} ${text.match(/x=\d+/) ?? ""} ${node.compacted + place < node.commit}`;
  assert.deepEqual(actual, {
    time: base.at,
    nodes: nodes.map(([id, node]) => `Node ${id}: ${node.role}, term ${node.term}`),
    logs: nodes.map(([, node]) => [String(node.commit), String(node.x ?? "–"), ...node.log.slice(node.compacted).map(entry(node))]),
    messages: (base.sent ?? []).map(([, from, to, place]) => `${texts[place].split(" ")[0]} from node ${from} to node ${to}`).sort(),
    cuts: base.cuts ?? [],
    problems: "",
  });
}

function shown() {
  return page.evaluate(() => {
    const all = (selector, root = document) => [...root.querySelectorAll(selector)];
    const labels = (selector) => all(selector).map((it) => it.querySelector("title").textContent.replace("Non-voter", "Follower").replace(/, \D+ voter$/, "")).sort();
    const entry = (it) => `${it.firstChild.textContent} ${it.lastChild.textContent.match(/x=\d+/) ?? ""} ${it.matches(".committed")}`;
    return {
      time: parseInt(all("#clock")[0].textContent),
      nodes: labels(".node"),
      logs: all("#logs tbody tr").map((row) => [...all(".commit, .value", row).map((it) => it.textContent), ...all(".entry:not(.compacted)", row).map(entry)]),
      messages: labels(".message"),
      cuts: all(".link.cut").map((it) => it.dataset.subject.split(" ")[1]).sort(),
      problems: all("#error, #verdict, .broken").map((it) => it.textContent).join(""),
    };
  });
}

async function clickAtRandom(draw) {
  const groups = [".node", ".message, .link", "#tools button", "#actions button", "#actions button", "#forward, #back", "#time", "#time"];
  const group = groups[draw % groups.length];
  const choices = await page.locator(group).all();
  if (group === "#time") await slide(choices[0], Math.max(0, (await now()) + ((draw >> 4) % 180) - 20), idle);
  else if (choices.length) await clickOn(choices[(draw >> 4) % choices.length]);
}

async function addressOf(demo) {
  let found;
  for await (const line of createInterface(demo.stdout)) {
    if (line.startsWith("playground ")) found = line.split(" ")[1];
    if (line.startsWith("ready ")) break;
  }
  assert(found, "the demo printed no address of the playground");
  return found;
}

const demo = options.binary && spawn(options.binary, ["demo", "--nodes=1", "--port", options.port], { stdio: ["ignore", "pipe", "inherit"] });
const ended = demo && once(demo, "exit");
process.on("exit", () => demo?.kill());
const [address, browser] = await Promise.all([options.address ?? addressOf(demo), launch()]);
// With reduced motion, nothing plays until it is asked to.
const page = await browser.newPage({ viewport: WIDE, reducedMotion: "reduce" });
const complaints = [];
page.setDefaultTimeout(PATIENCE_MS);
page.on("pageerror", (error) => complaints.push(error.stack));
page.on("console", (message) => message.type() === "error" && !/status of 400/.test(message.text()) && complaints.push(message.text()));
if (options.assets) {
  await page.route(address, (route) => route.fulfill({ path: `${options.assets}/index.html` }));
  await page.route(/\.(js|css)$/, (route) => route.fulfill({ path: options.assets + new URL(route.request().url()).pathname }));
}

for (const [name, step] of Object.entries(steps).filter(([name]) => name.match(options.only))) {
  const begun = performance.now();
  try {
    await step();
    assert.deepEqual(complaints, []);
    console.log(`  ok: ${name} (${((performance.now() - begun) / 1000).toFixed(1)} s)`);
  } catch (error) {
    console.log(`  FAILED: ${name}, at ${page.url()}\n${error.stack}`, complaints.splice(0));
    process.exitCode = 1;
  }
}
demo?.kill();
await Promise.all([browser.close(), ended]);
