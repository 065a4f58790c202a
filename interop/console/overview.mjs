// The overview of each part that a cluster can run, the timeline, and the support bundle.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { mkdtemp, readFile, rm, stat, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { ctl, until, withServer } from "./demo.mjs";

async function withFolder(use) {
  const folder = await mkdtemp(`${tmpdir()}/quorate-console-`);
  try {
    await use(folder);
  } finally {
    await rm(folder, { recursive: true, maxRetries: 3 });
  }
}

/** Shows the console of another server while `use` runs. */
async function visit({ tab, demo }, server, use) {
  await until(async () => (await fetch(`${server.origin}/ui/api`, { method: "POST", ...CLUSTER_CALL })).status !== 503);
  tab.origins.push(server.origin);
  await tab.page.goto(server.console);
  try {
    await use();
  } catch (error) {
    console.log((await tab.front.innerText()).replace(/\s+/g, " "));
    throw error;
  } finally {
    await tab.page.goto(demo.console);
  }
}

const CLUSTER_CALL = { headers: { "x-quorate-console": "1" }, body: '"cluster"' };
const seeEvent = (tab, text) => tab.role("list", "Events").getByText(text).first().waitFor();

/** Runs `use` while the page gets the cluster's picture without the members' findings, and after `change`. */
async function withoutFindings({ page }, change, use) {
  const answer = async (route) => {
    if (route.request().postData() !== CLUSTER_CALL.body) return route.fallback();
    const json = await (await route.fetch()).json();
    for (const { report } of json.cluster.members) if (report) report.health.findings = [];
    change(json.cluster);
    return route.fulfill({ json });
  };
  // A call may be on its way when the page is left, or its server ends.
  const handler = (route) => answer(route).catch(() => route.abort().catch(() => {}));
  await page.route("**/ui/api", handler);
  try {
    await use();
  } finally {
    await page.unroute("**/ui/api", handler);
  }
}

/** Fails if the text has a secret as it is, in Base64, or in hexadecimal. */
function assertWithout(text, secrets) {
  for (const [kind, secret] of Object.entries(secrets)) {
    for (const encoding of ["utf8", "base64", "hex"]) {
      const form = Buffer.from(secret).toString(encoding).replace(/=+$/, "").toLowerCase();
      assert(!text.toLowerCase().includes(form), `the bundle has the ${kind}, in ${encoding}`);
    }
  }
}

/** Whether nothing is missing from the bundle of a cluster of one. Then it must have every part. */
function isWhole({ members: [member], events, stores, missing }) {
  if (missing.length) return false;
  assert.deepEqual(Object.keys(member).sort(), ["advice", "history", "name", "process", "settings"]);
  assert.equal(member.settings.find(({ name }) => name === "bcrypt-cost").value, "4");
  assert(member.process.metrics.some((sample) => sample.startsWith("quorate_build_info")));
  assert(events.some(({ text }) => text.startsWith("Plan to split")));
  return stores.stores[0].name === "keeper";
}

/** Starts a member whose flags, files, users and keys hold secrets. `use` gets the server, and the secrets by kind. */
async function withSecrets({ demo, options }, folder, use) {
  const { privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
  const pem = privateKey.export({ type: "pkcs8", format: "pem" });
  await writeFile(`${folder}/jwt.key`, pem);
  const kinds = ["password", "flag's password", "cluster token", "URL's password", "URL's token", "value", "raw value", "key"];
  const secrets = Object.fromEntries(kinds.map((kind, index) => [kind, `planted${index}secret`]));
  secrets["private key"] = pem.split("\n")[2];
  const settings = {
    name: "keeper",
    tikv: true,
    "tikv-without-auth": true,
    "tikv-region-split-size": 1 << 16,
    "bcrypt-cost": 4,
    "discovery-password": secrets["flag's password"],
    "initial-cluster-token": secrets["cluster token"],
    "discovery-proxy": `http://me:${secrets["URL's password"]}@127.0.0.1:1`,
    "distributed-tracing-instance-id": `http://127.0.0.1:1/?token=${secrets["URL's token"]}`,
    "distributed-tracing-service-name": pem,
    "auth-token": `jwt,sign-method=ES256,priv-key=${folder}/jwt.key`,
  };
  await withServer(options, settings, async (node) => {
    const run = (...line) => ctl(options, { nodes: [node] }, ...line);
    // The region outgrows its size, so a plan splits it at one of these keys.
    for (let turn = 0; turn < 10; turn++) {
      const line = ["raw", "--api-version=2", "put", `${secrets.key}${turn}`, secrets["raw value"].repeat(500)];
      await until(() => run(...line).catch(() => null));
    }
    await until(async () => {
      const { plans } = await (await fetch(`${node.origin}/pd/api/v1/quorate/plans`)).json();
      return plans.some(({ kind, state }) => kind === "split" && state === "done");
    });
    await run("put", secrets.key, secrets.value);
    for (const user of ["root", "reader"]) await run("user", "add", `${user}:${secrets.password}`);
    await run("user", "grant-role", "root", "root");
    await run("settings", "set", "tikv-auth", "off");
    await run("auth", "enable");
    const { token } = await demo.call("auth/authenticate", { name: "root", password: secrets.password }, { node });
    await use(node, { ...secrets, token, "password's hash": "$2a$04$" });
  });
}

export default {
  async "the overview says how well, how busy and how full, under a short menu"({ tab, demo, options }) {
    await ctl(options, demo, "raw", "put", "weight", "x".repeat(100_000));
    await tab.open("cluster");
    await tab.role("region", "Health").getByText("3 of 3 members and 3 of 3 stores up").waitFor();
    await tab
      .role("region", "Load")
      .getByText(/^[1-9][\d.,]* requests\/s$/)
      .waitFor();
    await tab
      .role("region", "Capacity")
      .getByText(/iB left on the fullest disk, at node\d/)
      .waitFor();
    await tab.role("img", /^Requests per second.* etcd reads up to [1-9]/).waitFor();
    await tab.seeRow("Services", /^etcd's keys node\d leads term \d+ Serving/);
    await tab.seeRow("Services", /^TiKV's regions \d+ regions on 3 stores Serving/);
    // The value is in no table file yet.
    await tab.seeRow("Stores", /^node2 .* Up .* (9\d|1\d\d)(\.\d)? KiB/);
    await tab.audit("cluster");
    assert.equal(await tab.role("navigation", "Sections").getByRole("link").count(), 8);
  },

  async "the overview draws the members, their links and the stores"({ tab, demo }) {
    await tab.open("cluster");
    for (const node of [demo.nodes[1], demo.nodes[0]]) {
      await until(async () => {
        await demo.makeLeader(node);
        const { raftTerm } = await demo.call("maintenance/status", {}, { node });
        return tab.role("link", new RegExp(`^${node.name} Leader commit [1-9].* term ${raftTerm}$`)).count();
      });
    }
    await tab.role("link", /^node\d Follower [\d,]+ behind term \d+$/).nth(1).waitFor();
    await tab.role("img", /^node2 to node3: [\d.]+ ms$/).waitFor();
    await tab.role("img", /^leads \d+ of its [1-9]\d* regions$/).nth(2).waitFor();
    const transition = () => tab.page.evaluate(() => getComputedStyle(document.querySelector(".disc")).transitionDuration);
    await tab.page.emulateMedia({ reducedMotion: "reduce" });
    assert.equal(await transition(), "0s");
    await tab.page.emulateMedia({ reducedMotion: "no-preference" });
    assert.notEqual(await transition(), "0s");
    await tab.leave(() => tab.role("link", /^node3 /).press("Enter"));
    await tab.seeRow("Replicas", /^node3 /);
  },

  async "what the overview shows counts for its verdict before any finding"({ tab }) {
    await tab.open("cluster");
    const suspect = ({ report }) => report?.links.forEach((link) => (link.phi_milli = 9000));
    for (const [title, change] of Object.entries({
      "Two members do not reach each other": ({ members }) => members.forEach(suspect),
      "A store does not answer": ({ sharding }) => (sharding.stores[0].down_seconds = 1),
      "Regions have no quorum": ({ sharding }) => (sharding.census.unavailable = 1),
    }))
      await withoutFindings(tab, change, () => tab.role("region", "Health").getByText(title).waitFor());
  },

  async "a member that starts without a quorum shows its own findings"({ tab, demo, options }) {
    const [own, absent] = [3, 4].map((more) => `http://127.0.0.1:${Number(options.port) + more}`);
    await withServer(options, { name: "alone", "initial-cluster": `alone=${own},absent=${absent}` }, async (node) => {
      tab.origins.push(node.origin);
      await tab.page.goto(node.console);
      try {
        await tab.see("critical: no-majority");
        await tab.see("warning: catching-up");
        await tab.page.locator("#health").getByText("Critical").waitFor();
      } finally {
        await tab.page.goto(demo.console);
      }
    });
    return /status of 503/;
  },

  async "a support bundle has no secret or value, and is for root only"(context) {
    const { tab, options } = context;
    await withFolder((folder) =>
      withSecrets(context, folder, async (node, secrets) => {
        const file = `${folder}/bundle.json`;
        const save = (...user) => ctl(options, { nodes: [node] }, ...user, "support-bundle", file);
        await assert.rejects(save(), /user name is empty/);
        await assert.rejects(save(`--user=reader:${secrets.password}`), /permission denied/);
        await assert.rejects(stat(file));
        // A busy member may answer too late for a part, which the search would then miss.
        const searchWhole = (gather) =>
          until(async () => {
            const text = String(await gather());
            // A region's bound has a marker after every eight bytes, of which API V2's prefix takes four.
            assertWithout(text, { ...secrets, "region's bound": `\0${secrets.key.slice(0, 4)}` });
            return isWhole(JSON.parse(text));
          });
        await searchWhole(() => save(`--user=root:${secrets.password}`).then(() => readFile(file)));
        await visit(context, node, async () => {
          await tab.type("User", "root");
          await tab.type("Password", secrets.password);
          await tab.press("Log in");
          await tab.role("heading", "Overview").waitFor();
          secrets["browser's token"] = await tab.page.evaluate(() => sessionStorage.getItem("token"));
          await searchWhole(() => tab.download("Support bundle"));
          await tab.open("plans");
          await tab.seeRow("Ended plans", /from V2 raw first key .* It has [\d.]+ KiB .* Split at V2 raw planted/);
        });
      }),
    );
    await withServer(options, { "enable-console": false }, async (node) => {
      await assert.rejects(ctl(options, { nodes: [node] }, "support-bundle", `${tmpdir()}/unwritten`), /serves no console/);
    });
    return /status of 400/;
  },

  async "the archive and scheduled backups are on the overview and the timeline"(context) {
    const { tab, options } = context;
    await withFolder(async (folder) => {
      const settings = { "archive-to": `${folder}/archive`, "backup-dir": `${folder}/backups`, "backup-interval": "1s" };
      await withServer(options, { ...settings, "archive-interval": "100ms" }, (node) =>
        visit(context, node, async () => {
          const { header } = await context.demo.call("kv/put", { key: btoa("a") }, { node });
          await tab.seeRow("Services", new RegExp(`^Archive .* Archiving up to \\d+ s ago up to revision ${header.revision}$`));
          await tab.seeRow("Services", /^Backups scheduled Verified the newest \d+ s ago/);
          await tab.open("events", { kind: "backup" });
          await seeEvent(tab, "A scheduled backup was written and verified.");
          await seeEvent(tab, "A full backup was written to the archive.");
        }),
      );
    });
  },

  async "a parent and its site show their link"(context) {
    const { tab, options } = context;
    await withServer(options, { name: "hq" }, (parent) =>
      withServer({ ...options, offset: 4 }, { name: "till", "site-parent": `shop=${parent.origin}` }, async (site) => {
        const run = (...line) => ctl(options, { nodes: [parent] }, "site", ...line);
        await until(() => run("add", "shop", "--insecure").catch(() => null));
        await run("grant", "/shop/", "shop");
        await visit(context, parent, async () => {
          await tab.seeRow("Services", /^Sites 1 of 1 linked Linked 0 writes waiting .* 1 prefix$/);
          await tab.role("navigation", "Sections").getByRole("link", { name: "Sites" }).waitFor();
        });
        await visit(context, site, () => tab.seeRow("Services", /^Sites this is the site shop Linked/));
        const seeCut = async () => {
          process.kill(site.pid, "SIGSTOP");
          await tab.role("list", "Uplinks").getByText(/^silent for/).waitFor();
          await tab.role("region", "Health").getByText("A site is cut off").waitFor();
          await tab.seeRow("Services", /^Sites 0 of 1 linked 1 cut off Backlog unknown/);
          assert.doesNotMatch(await tab.front.innerText(), /Healthy|writes waiting/);
          await tab.audit("site-cut-off");
          await tab.open("sites");
          await tab.seeRow("Sites", /^shop Silent silent for .* unknown 0 when last heard/);
        };
        await visit(context, parent, () => withoutFindings(tab, () => {}, seeCut));
      }),
    );
  },

  async "a standby of etcd shows its lag and its agreement"(context) {
    const { tab, demo, options } = context;
    assert(options.etcd, "--etcd is needed");
    const [origin, peer, learner] = [4, 5, 6].map((offset) => `http://127.0.0.1:${Number(options.port) + offset}`);
    await withFolder(async (folder) => {
      const urls = [`--listen-client-urls=${origin}`, `--advertise-client-urls=${origin}`, `--listen-peer-urls=${peer}`];
      const cluster = [`--initial-advertise-peer-urls=${peer}`, `--initial-cluster=default=${peer}`];
      const etcd = spawn(options.etcd, [`--data-dir=${folder}`, ...urls, ...cluster], { stdio: "ignore" });
      const ended = once(etcd, "exit");
      try {
        const call = (route, request) => demo.call(route, request, { node: { origin } });
        await until(() => call("cluster/member/add", { peerURLs: [learner], isLearner: true }).catch(() => null));
        await call("kv/put", { key: btoa("a") });
        const settings = { "standby-of-etcd": peer, "standby-listen-peer-url": learner, "standby-compare-interval": "1s" };
        await withServer(options, settings, (node) =>
          visit(context, node, async () => {
            await tab.seeRow("Services", /^Standby of an etcd cluster Following 0 entries behind .* Hash agrees at 1 of 1/);
            await tab.seeRow("Services", /^etcd's keys .* Read-only/);
            await tab.audit("standby");
          }),
        );
      } finally {
        etcd.kill("SIGKILL");
        await ended;
      }
    });
    return /status of 503/;
  },
};
