// Who gets what: in the page, and in requests that no page of ours would make.

import assert from "node:assert/strict";
import { until, withServer } from "./demo.mjs";

const HOSTILE_USER = "<img src=x>\u202e(lease expired)";
const CALL = { "x-quorate-console": "1" };
const post = (demo, body, headers, signal) =>
  fetch(`${demo.console}/api`, { method: "POST", headers, signal, body: JSON.stringify(body) });

/** Root, and a user who reads `/team/` and writes `/team/own/`. Resolves to their tokens. */
async function enableAuthentication(demo) {
  for (const name of ["root", "reader"]) {
    await demo.call("auth/user/add", { name, password: name });
    await demo.call("auth/role/add", { name });
    await demo.call("auth/user/grant", { user: name, role: name });
  }
  for (const [permType, stem] of [
    ["READ", "/team"],
    ["READWRITE", "/team/own"],
  ]) {
    await demo.call("auth/role/grant", {
      name: "reader",
      perm: { permType, key: btoa(`${stem}/`), range_end: btoa(`${stem}0`) },
    });
  }
  await demo.call("auth/user/add", { name: HOSTILE_USER, password: HOSTILE_USER });
  await demo.call("auth/user/grant", { user: HOSTILE_USER, role: "reader" });
  await demo.call("auth/enable");
  const token = async (name) => (await demo.call("auth/authenticate", { name, password: name })).token;
  await demo.call("kv/put", { key: btoa("/team/own/note") }, { token: await token(HOSTILE_USER) });
  return { root: await token("root"), reader: await token("reader") };
}

async function checkCalls(demo, { root, reader }) {
  const { cluster } = await (await post(demo, "cluster", { ...CALL, authorization: root })).json();
  const ask = (question) => ({ ask: { member: cluster.serving, question } });
  const forUsers = [
    "cluster",
    "events",
    "invariants",
    "stores",
    { check_yaml: "" },
    { values: { identify: [] } },
    ask("report"),
    ask({ history: { seconds: 9 } }),
  ];
  const samples = { seconds: 9, api: "etcd", measure: "requests" };
  const handOver = ask({ hand_over: { to: 1, caller: ["root", 1] } });
  assert.equal((await post(demo, handOver, { ...CALL, authorization: root })).status, 400);
  const forRoot = [
    ...[
      "settings",
      "process",
      "record",
      "lock_waits",
      { steps: { recording: 1, from: 0 } },
      { ranking: samples },
      { heat: samples },
      { clients: { order: "CALLS" } },
    ].map(ask),
    ...["support_bundle", handOver, { move_leader: { to: cluster.serving } }, { regions: {} }, { locks: { from: "" } }],
    ...[undefined, { mode: "paused" }].map((body) => ({ placement: { route: "quorate/scheduler", body } })),
  ];
  for (const call of [...forUsers, ...forRoot]) {
    const callers = [{}, { authorization: "forged" }, { authorization: reader }];
    const statuses = await Promise.all(callers.map(async (caller) => (await post(demo, call, { ...CALL, ...caller })).status));
    assert.deepEqual(statuses, [400, 401, forUsers.includes(call) ? 200 : 403], JSON.stringify(call));
  }
}

/** However many checks one user asks for, another's is made; and not after all of those. */
async function checkTurns(demo, { root, reader }) {
  const leaving = new AbortController();
  const check = (authorization) => post(demo, "invariants", { ...CALL, authorization }, leaving.signal);
  let answered = 0;
  const flood = Array.from({ length: 60 }, () => check(reader).then(() => answered++));
  await Promise.race(flood);
  assert.equal((await check(root)).status, 200);
  assert(answered < 50, `root waited for ${answered} checks of another user`);
  leaving.abort();
  await Promise.allSettled(flood);
}

export async function logIn(tab, user, password) {
  await tab.type("User", user);
  await tab.type("Password", password);
  await tab.press("Log in");
}

async function walkAsReader(tab, beforeTeam) {
  await tab.seeRow("Keys", /\/team\/ 2 keys/);
  await tab.role("heading", "2 keys").waitFor();
  await tab.press("Export all");
  await tab.see("Exported 2 keys");
  await tab.role("checkbox", "Select /team/").check();
  await tab.press("Delete");
  await tab.see("Your roles do not permit writing /team/plan");
  await tab.open("leases");
  await tab.see("Look a lease up by its ID");
  await tab.open("keys", { key: "/team/plan" });
  await tab.see("Read-only");
  assert.equal(await tab.role("button", "Edit").count(), 0);
  await tab.open("keys", { key: "/team/own/note" });
  await tab.press("Delete");
  await tab.submit("Delete");
  await tab.see(String.raw`by <img src=x>\xe2\x80\xae(lease expired) from 127.0.0.1:`);
  await tab.audit("authors");
  await tab.open("space");
  await tab.see("only the prefixes that your roles permit");
  await tab.seeRow("Most rewritten keys", /^\/team\/own\/note deleted .* reader /);
  assert.doesNotMatch(await tab.front.innerText(), /hidden/);
  await tab.open("space", { prefix: "/other/" });
  await tab.see("no whole prefix here");
  await tab.open("keys", { prefix: "/team/own/" });
  await tab.seeRow("Deleted keys", /^\/team\/own\/note .* reader 127/);
  await tab.role("button", /^Undo revision/).click();
  await tab.press("Preview");
  await tab.submit("Undo");
  await tab.role("button", "Edit").waitFor();
  await tab.open("keys");
  await tab.press("Undo…");
  await tab.type("Back to", beforeTeam);
  await tab.press("Preview");
  await tab.see("Your roles do not permit writing /team/plan");
  await tab.press("Cancel");
  await tab.open("keys", { key: "/hidden" });
  await tab.see("permission denied");
  await tab.open("watch");
  await tab.see("Watching");
  for (const page of ["settings", "workload", "clients", "regions", "users"]) {
    await tab.open(page);
    await tab.see("needs the role root");
  }
  await tab.open("stores");
  await tab.seeRow("Stores", /^node1 .* Up/);
  assert.equal(await tab.role("button", /^Drain/).count(), 0);
  await tab.open("invariants");
  await tab.press("Run the check");
  await tab.see("hashing the state needs the role root");
}

/** What root has typed outlasts an expired login, and nobody else gets to see it. */
async function editAcrossLogins(tab) {
  const logInAgain = async (user) => {
    await tab.page.evaluate(() => sessionStorage.setItem("token", "expired"));
    await tab.role("heading", "Log in").waitFor();
    await tab.leave(() => logIn(tab, user, user));
  };
  await tab.open("keys", { key: "/hidden" });
  await tab.press("Edit");
  await tab.type("Value", "long work");
  await logInAgain("root");
  await tab.press("Preview");
  await tab.submit("Save");
  await tab.see("+ long work");
  await tab.press("Edit");
  await logInAgain("reader");
  await tab.page.locator("dialog").waitFor({ state: "detached" });
}

export default {
  async "other pages can neither call nor frame it, and bad calls are refused"({ demo }) {
    const origin = "http://example.com";
    assert.equal((await post(demo, "cluster", { origin })).status, 403);
    const preflight = await fetch(`${demo.console}/api`, { method: "OPTIONS", headers: { origin } });
    assert.equal(preflight.headers.get("access-control-allow-origin"), null);
    assert.match((await fetch(demo.console)).headers.get("content-security-policy"), /default-src 'none'.*frame-ancestors 'none'/);
    assert.equal((await fetch(demo.nodes[0].origin)).url, `${demo.console}/`);
    for (const call of [null, "other", { ask: { member: "z", question: "report" } }])
      assert.equal((await post(demo, call, CALL)).status, 400);
    assert.match(await (await post(demo, "x".repeat((2 << 20) - 1), CALL)).text(), /request is too large/);
  },

  async "flags narrow it, and secrets among them stay in the member"({ options }) {
    for (const [flag, value, status] of [
      ["enable-console", false, 404],
      ["enable-grpc-gateway", false, 404],
      ["cors", "http://good", 403],
      ["host-whitelist", "good", 421],
    ]) {
      await withServer(options, { [flag]: value }, async (server) => {
        const origin = flag === "cors" ? "http://other" : server.origin;
        assert.equal((await post(server, "cluster", { ...CALL, origin })).status, status, flag);
      });
    }
    await withServer(options, { "discovery-password": "hunter2" }, async (server) => {
      // It answers once it has caught up.
      await until(async () => (await fetch(`${server.origin}/readyz`)).ok);
      const { cluster } = await (await post(server, "cluster", CALL)).json();
      const settings = await (await post(server, { ask: { member: cluster.serving, question: "settings" } }, CALL)).text();
      assert.match(settings, /config.json:2: discovery-password/);
      assert.match(settings, /"ETCD_CONFIG_FILE"/);
      assert.doesNotMatch(settings, /hunter2/);
    });
  },

  async "users get what their roles permit"({ tab, demo }) {
    const beforeTeam = await demo.put("/hidden", "");
    for (const key of ["/team/plan", "/team/own/note", "/hidden"]) await demo.put(key, "value");
    await demo.put("/hidden-lease", "", (await demo.call("lease/grant", { TTL: 3600 })).ID);
    await tab.open("keys");
    const tokens = await enableAuthentication(demo);
    try {
      await checkCalls(demo, tokens);
      await checkTurns(demo, tokens);
      await logIn(tab, "reader", "wrong");
      await tab.see("authentication failed");
      await tab.audit("login");
      await logIn(tab, "reader", "reader");
      await walkAsReader(tab, beforeTeam);
      await tab.open("keys");
      await tab.press("Log out");
      await logIn(tab, "root", "root");
      await tab.see("/hidden");
      await editAcrossLogins(tab);
      await tab.press("Log out");
      await tab.role("heading", "Log in").waitFor();
    } finally {
      await demo.call("auth/disable", {}, { token: tokens.root });
    }
    await logIn(tab, "root", "root");
    await tab.see("authentication is off");
    return /status of 40[013]/;
  },
};
