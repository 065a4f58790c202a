// The pages about the cluster: while it is well, and while members die.

import assert from "node:assert/strict";
import { withServer } from "./demo.mjs";
import { slide } from "./person.mjs";
import { PHONE, WIDE } from "./tab.mjs";

/** Runs in the browser: notes when the first frame with the table of members is drawn. */
function timeFirstPage() {
  window.firstPage = new Promise((resolve) => {
    const look = () => (document.querySelector("td") ? resolve(performance.now()) : requestAnimationFrame(look));
    look();
  });
}

export const monitoring = {
  async "every member serves a first page that is small and quick"({ tab: { page }, demo, options }) {
    await page.addInitScript(timeFirstPage);
    const devtools = await page.context().newCDPSession(page);
    for (const { name, origin } of demo.nodes.toReversed()) {
      await devtools.send("Network.clearBrowserCache");
      await page.goto(`${origin}/ui`);
      const ms = Math.round(await page.evaluate(() => window.firstPage));
      const bytes = await page.evaluate(() => performance.getEntries().reduce((sum, entry) => sum + (entry.transferSize ?? 0), 0));
      console.log(`  first page of ${name}: ${ms} ms, ${bytes} bytes`);
      assert(bytes < 200_000 && ms < (options["first-page-ms"] ?? Infinity));
    }
  },

  async "cluster, network, groups and plots are live"({ tab, demo }) {
    await tab.open("cluster");
    await demo.makeLeader(demo.nodes[2]);
    await tab.seeRow("Members", /^node3 .* Leader .*s .*s \d/);
    await tab.follow("All events");
    await tab.seeRow("Elections", /node3 .* so far/);
    await tab.see(/^node3 became the leader of term \d+\.$/);
    await tab.see("node2 started.");
    await tab.follow("Cluster");
    await tab.follow("Network");
    await tab.seeRow("Links", /^node3 node2 Connected [\d.]+ ms/);
    // These are the headings of `ctl endpoint network`.
    for (const name of ["Late", "Phi"]) await tab.role("columnheader", name).waitFor();
    await tab.seeRow("Round trips", /^node2 [\d.]+ ms .* – [\d.]+ ms/);
    await tab.seeRow("Cryptography", /^node3 node2 None None None/);
    await tab.audit("network");
    await tab.follow("Groups");
    await tab.seeRow("Groups", /^Group 0 all keys node\d/);
    await tab.audit("groups");
    await tab.open("sites");
    await tab.page.getByText("This cluster has no sites.").waitFor();
    await tab.audit("sites");
    await tab.follow("Performance");
    const plotted = () => tab.role("img", /^Write latency, p99: .*node3 up to [0.]*[1-9]/).waitFor();
    await plotted();
    await tab.role("img", /^Resident memory: node1 up to [\d.]+ MiB/).waitFor();
    await tab.audit("load");
    await tab.leave(() => tab.choose("Time span", "Last hour"));
    await plotted();
    await tab.page.locator(".canvas").first().hover();
  },

  async "the invariants are checked, and the theme switched, by keyboard"({ tab }) {
    for (const name of ["Health", "Invariants"]) await tab.leave(() => tab.role("link", name).press("Enter"));
    await tab.page.keyboard.press("Tab");
    await tab.page.keyboard.press("Enter");
    await tab.see("12 of 12 invariants hold");
    await tab.audit("invariants");
    for (const scheme of ["dark", "light dark"]) {
      await tab.role("button", "Switch between light and dark").press("Space");
      assert.equal(await tab.page.evaluate(() => getComputedStyle(document.body).colorScheme), scheme);
    }
  },

  async "a phone has all pages in a menu"({ tab }) {
    await tab.display("dark", PHONE);
    await tab.press("Menu");
    await tab.audit("menu");
    await tab.display("dark", PHONE);
    await tab.follow("Cluster");
    await tab.role("link", "Administration").waitFor({ state: "hidden" });
    await tab.display("light", WIDE);
  },

  async "a page that failed to load is loaded again"({ tab }) {
    await tab.page.reload();
    await tab.page.route("**/pages/groups.js", (route) => route.abort(), { times: 1 });
    await tab.follow("Groups");
    await tab.press("Reload");
    await tab.seeRow("Groups", /^Group 0/);
    return /net::ERR_FAILED/;
  },

  async "a cut between two other members, and one that lags, are not called healthy"({ tab }) {
    const spoil = async (route) => {
      const json = await (await route.fetch()).json();
      const [second, third] = ["node2", "node3"].map((wanted) => json.cluster.members.find(({ name }) => name === wanted));
      if (second.report && third.report) {
        second.report.links.find(({ peer }) => peer === third.id).is_connected = false;
        second.report.commit = second.report.applied = "9007199254740993";
      }
      await route.fulfill({ json });
    };
    await tab.open("alarms");
    await tab.page.route("**/ui/api", spoil);
    try {
      await tab.see(/^(node2 and node3|node3 and node2)\./);
      await tab.see(/^node3 has [\d,]+ entries to apply/);
    } finally {
      // A route that is taken away while it works fails, so another one first takes its place.
      await tab.page.route("**/ui/api", (route) => route.continue());
    }
    // A busy machine may have findings of its own, so the page need not say "Healthy".
    await tab.front.getByText(/^(node2 and node3|node3 and node2)\./).waitFor({ state: "detached" });
    await tab.see(/majority and leader/);
    await tab.page.unroute("**/ui/api");
  },

  async "a snapshot is seen on its way to a learner"({ tab, demo, options }) {
    // The log of a restored member begins behind its state, so it can't bring another up to date with entries.
    const slow = { name: "old", "max-snapshot-bytes-per-second": 1 };
    await withServer({ ...options, copyOf: demo.nodes[0].origin }, slow, async (node) => {
      const call = (route, request) => demo.call(route, request, { node });
      const peer = `http://127.0.0.1:${Number(options.port) + 5}`;
      for (let turn = 0; turn < 24; turn++) await call("kv/put", { key: btoa(turn), value: btoa("x".repeat(1 << 18)) });
      await call("cluster/member/add", { peerURLs: [peer], isLearner: true });
      const joining = { name: "new", "initial-cluster": `old=${node.peer},new=${peer}`, "initial-cluster-state": "existing" };
      await withServer({ ...options, offset: 4 }, joining, async () => {
        tab.origins.push(node.origin);
        await tab.page.goto(`${node.console}/#/groups`);
        try {
          await tab.seeRow("Groups", /^Group 0 .* 1$/);
          await tab.seeRow("Replicas", /^old Leader .* sending to/);
          await tab.seeRow("Replicas", / Catching up .* receiving from old/);
        } finally {
          await tab.page.goto(demo.console);
        }
      });
    });
  },

  async "another member's flight recording is stepped through"({ tab, demo }) {
    await demo.makeLeader(demo.nodes[2]);
    await tab.open("flight");
    await tab.leave(() => tab.choose("Member", "node3"));
    await tab.press("Take a recording");
    await tab.see("No violation");
    await tab.choose("Go to", await tab.role("option", /: leader$/).last().getAttribute("value"));
    await tab.see("role candidate -> leader");
    await tab.see("RequestVoteReply granted");
    await tab.audit("flight");
    await slide(tab.role("slider", "Step"), 99);
    await tab.see(/^Step 100$/);
    await tab.press("Next");
    await tab.see(/^Step 101$/);
    await tab.press("Previous");
    await tab.see(/^Step 100$/);
  },

  async "settings name their origin"({ tab }) {
    await tab.open("settings");
    await tab.leave(() => tab.choose("Member", "node2"));
    await tab.seeRow("Given", /^name node2 Command line/);
    assert.equal(await tab.role("group", "Defaults").count(), 0);
    await tab.audit("settings");
    await tab.press(/^Show \d+ defaults$/);
    await tab.seeRow("Defaults", /^auth-token-ttl /);
    await tab.type("Filter", "name");
    await tab.seeRow("Given", /^name .* node2 Command line/);
    await tab.type("Filter", "token");
    await tab.seeRow("Given", /^initial-cluster-token .* Hidden Command line/);
    await tab.seeRow("Defaults", /^auth-token-ttl .* 300 Default/);
  },

  async "each family of advice shows its track record"({ tab }) {
    await tab.open("advice");
    await tab.seeRow("prediction: Track record", /^model hits \d+/);
    assert.doesNotMatch(await tab.front.innerText(), /`/);
    await tab.audit("advice");
  },

  async "an alarm is explained and disarmed"({ tab, demo }) {
    const { header } = await demo.call("maintenance/status");
    await demo.call("maintenance/alarm", { action: "ACTIVATE", alarm: "NOSPACE", memberID: header.member_id });
    await tab.open("alarms");
    await tab.see("Raised for member node1");
    await tab.audit("alarms");
    await tab.follow("See what takes the space");
    await tab.role("group", "Treemap").waitFor();
    await tab.open("advice");
    await tab.role("group", "Findings").locator("code").first().waitFor();
    assert.doesNotMatch(await tab.front.innerText(), /`/);
    await tab.open("events", { kind: "finding" });
    await tab.see(/^quota-alarm: /);
    await tab.open("alarms");
    await tab.press("Disarm");
    await tab.press("Disarm");
    await tab.page.getByText("Raised for member node1").waitFor({ state: "detached" });
  },
};

export const failures = {
  async "the serving leader is killed, and then the majority"({ tab, demo }) {
    await demo.makeLeader(demo.nodes[0]);
    await tab.open("events");
    await tab.seeRow("Elections", /node1 .* so far/);
    process.kill(demo.nodes[0].pid, "SIGKILL");
    await tab.role("link", "Continue on node2").click();
    await tab.see("Served by node2");
    await tab.see("the events of node1: no answer");
    await tab.seeRow("Elections", /node[23] .* so far/);
    assert.equal(await tab.page.locator(".lane span:not(:visible)").count(), 0, "a short term has a bar too");
    await tab.open("cluster");
    await tab.seeRow("Members", /^node1 .* No answer/);
    await tab.role("link", "node1 No answer lag unknown").waitFor();
    await tab.role("img", "node1 to node3: cut").waitFor();
    await tab.role("list", "Regions by store").getByText("down").waitFor();
    await tab.seeRow("Services", /^TiKV's regions .* \d+ degraded/);
    await tab.role("region", "Health").getByText("Critical").waitFor();
    await tab.audit("member-down");
    await tab.open("network");
    await tab.seeRow("Links", /^node3 node1 Down/);
    await tab.open("invariants");
    await tab.press("Run the check");
    await tab.see("node1 did not answer");
    await tab.open("alarms");
    process.kill(demo.nodes[2].pid, "SIGKILL");
    await tab.role("heading", "No leader").waitFor();
    await tab.see("Quorum lost: 1 of 3 voters reachable, 2 needed");
    await tab.see("Start node1 or node3 again");
    await tab.follow("Regions without a quorum");
    await tab.seeRow("Regions", /No quorum .*node1 down/);
    await tab.open("groups");
    await tab.seeRow("Replicas", /^node2 Knows no leader/);
    await tab.open("load");
    await tab.see("No answer from node1, node3");
    await tab.open("keys", { prefix: "/load/" });
    await tab.see("No leader: this is what node2 has");
    await tab.seeRow("Keys", /^Select \/load\/\d+ \d+ \d+/);
    await tab.audit("no-leader");
    await tab.open("cluster");
    await tab.role("region", "Health").getByText("Critical").waitFor();
    await tab.see("1 of 3 members");
    await tab.role("link", /^node3 No answer up to [\d,]+ behind$/).waitFor();
    const { members, missing } = JSON.parse(await tab.download("Support bundle"));
    assert(members.find(({ name }) => name === "node2").settings && missing.includes("all about node1: no answer"));
    return /net::ERR_|status of 503/;
  },
};
