// Quotas, rates, the built-in roles and TiKV's grants: as root, as a tenant and as an operator.

import assert from "node:assert/strict";
import { logIn } from "./access.mjs";
import { act } from "./actions.mjs";

const TENANT = "<b>ann</b>";
const PREFIX = "/<i>ann</i>/";
const BYTES = "Bytes of live keys";

async function addUsers(demo) {
  for (const name of [TENANT, "operator"]) await demo.call("auth/user/add", { name, password: name });
  // An earlier step may have added it, with the same password.
  if (!(await demo.call("auth/user/list")).users.includes("root")) await demo.call("auth/user/add", { name: "root", password: "root" });
  await demo.call("auth/user/grant", { user: "root", role: "root" });
  await demo.call("auth/role/add", { name: "tenant" });
  await demo.call("auth/user/grant", { user: TENANT, role: "tenant" });
  for (const [permType, key, end] of [
    ["READWRITE", PREFIX, PREFIX.replace(/.$/, "0")],
    [100, "\0tikv:", "\0tikv;"],
    [102, "\0tikv:r\0\0\x07", "\0tikv:r\0\0\x08"],
  ])
    await demo.call("auth/role/grant", { name: "tenant", perm: { permType, key: btoa(key), range_end: btoa(end) } });
}

async function setLimits(tab, demo) {
  await tab.open("tenants");
  await tab.press("Add a quota");
  await tab.type("Prefix", PREFIX);
  await tab.type(BYTES, "2G");
  await tab.press("Add");
  await tab.see("is no size");
  await tab.audit("quota");
  await tab.press("Cancel");
  await act(tab, "Add a quota", "Add", { Prefix: PREFIX, [BYTES]: "1234567", Keys: "9" });
  await act(tab, "Add a quota", "Add", { Prefix: "/other/", [BYTES]: "1.5 GiB" });
  await act(tab, `Change the quota of ${PREFIX}`, "Save", { Keys: "1" });
  for (const User of [TENANT, "operator"]) await act(tab, "Add a rate", "Add", { User, "Requests a second": "900" });
  await act(tab, `Change the rate of ${TENANT}`, "Save", { "Written bytes a second": "1Mi" });
  const { quotas } = await demo.call("quorate/tenants/list");
  assert.deepEqual(quotas[0].quota, { prefix: btoa(PREFIX), bytes_max: "1234567", keys_max: "1" });
  for (const bytes of [23, 123]) await demo.put(`${PREFIX}a`, "x".repeat(bytes));
  await assert.rejects(demo.put(`${PREFIX}b`, ""), /database space exceeded/);
  await tab.open("alarms");
  await tab.follow("See the tenants' quotas");
  await tab.seeRow("Quotas", /ann.* 100 % full 200 B of 1.18 MiB 200 B 100 B 1 of 1 1 /);
  await tab.seeRow("Rates", /^<b>ann<\/b> 900 1 MiB /);
  await tab.audit("tenants");
}

async function grantBuiltInRole(tab) {
  await tab.open("users");
  await tab.seeRow("Roles", /TiKV: Read all keys.*TiKV: Read and write the raw keys of keyspace 7/);
  await tab.press("Roles of operator");
  await tab.role("checkbox", "builtin:maintenance").check();
  await tab.audit("roles");
  await tab.press("Save");
  await tab.page.locator("dialog").waitFor({ state: "detached" });
  await tab.seeRow("Users", /^operator builtin:maintenance/);
  await tab.audit("grants");
}

async function walkAsTenant(tab) {
  await logIn(tab, TENANT, TENANT);
  await tab.seeRow("Quotas", /ann/);
  await tab.seeRow("Rates", /ann/);
  assert.doesNotMatch(await tab.page.locator("#page").innerText(), /other|operator|Add|Change|Remove/);
  const { permissions } = await tab.page.evaluate(async () => (await import("/ui/state.js")).state.visitor);
  assert.deepEqual(permissions.map(({ key }) => atob(key)), [PREFIX]);
  await tab.press("Log out");
}

async function walkAsOperator(tab) {
  await logIn(tab, "operator", "operator");
  await tab.seeRow("Quotas", /^\/other\/ 0 B of 1.5 GiB/);
  await tab.open("settings");
  await tab.seeRow("Given", /^name/);
  await tab.open("clients");
  await tab.role("row", /^operator /).first().waitFor();
  await tab.open("maintenance");
  await tab.role("button", "Compact the history").waitFor();
  assert.equal(await tab.role("button", "Back up").count(), 0);
  await tab.open("members");
  const move = await tab.role("button", /^Make leader/).first().getAttribute("aria-label");
  assert.equal(await tab.role("button", /^(Remove|Replace)/).count(), 0);
  await act(tab, move, "Make leader");
  await tab.open("tenants");
  await tab.press("Log out");
  await tab.role("heading", "Log in").waitFor();
}

export default {
  async "root limits tenants, a tenant sees its own limits, and a built-in role operates"({ tab, demo }) {
    await addUsers(demo);
    await setLimits(tab, demo);
    await grantBuiltInRole(tab);
    await tab.open("tenants");
    await demo.call("auth/enable");
    try {
      await walkAsTenant(tab);
      await walkAsOperator(tab);
    } finally {
      const { token } = await demo.call("auth/authenticate", { name: "root", password: "root" });
      await demo.call("auth/disable", {}, { token });
    }
    await tab.page.reload();
    for (const limit of [`quota of ${PREFIX}`, "quota of /other/", `rate of ${TENANT}`, "rate of operator"])
      await act(tab, `Remove the ${limit}`, "Remove");
    const { quotas, rates } = await demo.call("quorate/tenants/list");
    assert(!quotas && !rates);
    return /status of 40[01]/;
  },
};
