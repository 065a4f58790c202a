// Operating the cluster from the pages: the leader, members, backups, compaction, users and roles.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { ctl, until, withServer } from "./demo.mjs";

/** Opens a dialog by its button, fills its fields, confirms it, and waits until it has gone. */
export async function act(tab, button, verb, fields = {}) {
  await tab.press(button);
  const dialog = await tab.page.locator("dialog[open]").elementHandle();
  for (const [label, text] of Object.entries(fields)) await tab.type(label, text);
  await tab.press(verb);
  await dialog.waitForElementState("hidden");
}

/** Adds a member, and resolves to the settings that the page tells. A young cluster refuses at first. */
async function announce(tab, verb) {
  const told = tab.page.locator("dialog[open] pre");
  await until(async () => {
    await tab.press(verb);
    await told.or(tab.page.locator("dialog[open] .failure p")).waitFor();
    return told.count();
  });
  const lines = [...(await told.innerText()).matchAll(/^ETCD_(\w+)='(.*)'$/gm)];
  await tab.press("Done");
  return Object.fromEntries(lines.map(([, name, value]) => [name.toLowerCase().replaceAll("_", "-"), value]));
}

export default {
  async "a follower's page moves the leader, and ctl takes names"({ tab, demo, options }) {
    await demo.makeLeader(demo.nodes[2]);
    await tab.open("members");
    await tab.seeRow("Members", /^node3 \w+ Leader/);
    await tab.audit("members");
    await act(tab, "Make leader: Make node2 the leader", "Make leader");
    await tab.seeRow("Members", /^node2 \w+ Leader/);
    await ctl(options, demo, "move-leader", "node1");
    await tab.seeRow("Members", /^node1 \w+ Leader/);
  },

  async "a backup is downloaded whole, and the history compacted"({ tab, demo }) {
    await tab.open("maintenance");
    await tab.press("Back up");
    const file = await tab.download("Download");
    assert.deepEqual(file.subarray(-32), createHash("sha256").update(file.subarray(0, -32)).digest());
    await tab.audit("maintenance");
    const revision = await demo.put("/compacted", "");
    await act(tab, "Compact the history", "Compact", { "Keep from revision": revision });
    await assert.rejects(demo.call("kv/range", { key: btoa("/compacted"), revision: revision - 1 }), /compacted/);
  },

  async "users and roles are managed"({ tab, demo }) {
    const name = "<b>ann</b>";
    await tab.open("users");
    await act(tab, "Add a role", "Add", { Name: "app" });
    await act(tab, "Grant to app", "Grant", { "Key or prefix; empty for all keys": "/app/" });
    await act(tab, "Add a user", "Add", { Name: name, Password: "secret", "Password again": "secret" });
    await tab.press(`Roles of ${name}`);
    await tab.role("checkbox", "app").check();
    await tab.press("Save");
    await tab.page.locator("dialog").waitFor({ state: "detached" });
    await tab.seeRow("Users", `${name} app`);
    await tab.audit("users");
    assert.deepEqual((await demo.call("auth/role/get", { role: "app" })).perm, [{ key: btoa("/app/"), range_end: btoa("/app0") }]);
    await act(tab, "Revoke from app: Read the prefix /app/", "Revoke");
    await tab.seeRow("Roles", /^app none/);
    await act(tab, `Delete the user ${name}`, "Delete");
    await act(tab, "Delete the role app", "Delete");
    assert(!(await demo.call("auth/user/list")).users?.includes(name));
    // The page may ask for a row that has just been deleted.
    return /status of 400/;
  },

  async "a refused replacement removes no member"({ tab, demo }) {
    const listed = async () => (await demo.call("cluster/member/list")).members;
    const before = await listed();
    await tab.open("members");
    await tab.press("Replace node3");
    await tab.type("Type node3 to confirm", "node3");
    const [own, taken] = ["node3", "node2"].map((name) => before.find((it) => it.name === name).peerURLs[0]);
    for (const [url, cause] of [
      ["http://127.0.0.1:326800", /a port from 1 to 65535/],
      [taken, /already uses/],
      [own, /is running/],
    ]) {
      await tab.type("Peer URLs", url);
      await tab.press("Replace");
      await tab.see(cause);
    }
    await tab.press("Cancel");
    assert.deepEqual(await listed(), before);
    return /status of 400/;
  },

  async "a member is added and replaced, its store is filled by plans and drained, and it is removed"({ tab, options }) {
    await tab.open("stores");
    await tab.press("Drain node3");
    await tab.type("Type node3 to confirm", "node1");
    await tab.press("Drain");
    await tab.see("Nothing was changed");
    await tab.type("Type node3 to confirm", "node3");
    await tab.press("Drain");
    await tab.front
      .getByRole("alert")
      .getByText(/stores/)
      .waitFor();
    await tab.press("Cancel");
    await tab.open("plans");
    await tab.press("Set the scheduler");
    await tab.choose("Mode", "ask");
    await tab.press("Save");
    await tab.see(/^Ask first$/);

    await tab.open("members");
    await tab.press("Add a member");
    await tab.type("Name", "node4");
    await tab.type("Peer URLs", `http://127.0.0.1:${Number(options.port) + 9}`);
    await announce(tab, "Add");
    await tab.seeRow("Members", /Not started/);
    const id = await tab
      .role("row", /Not started/)
      .locator("code")
      .innerText();
    await tab.press(`Replace ${id}`);
    await tab.type("Name", "node4");
    await tab.type("Peer URLs", `http://127.0.0.1:${Number(options.port) + 7}`);
    await tab.type(`Type ${id} to confirm`, id);
    const settings = await announce(tab, "Replace");

    await withServer({ ...options, offset: 6 }, { ...settings, tikv: true }, async () => {
      await tab.seeRow("Members", /^node4 \w+ Follower/);
      await tab.open("plans");
      for (const [button, verb, outcome] of [
        ["Cancel", "Cancel the plan", "Cancelled"],
        ["Approve", "Approve", "Done"],
      ]) {
        const label = await tab
          .role("button", /^Approve plan/)
          .first()
          .getAttribute("aria-label");
        const plan = label.replace("Approve ", "");
        await tab.seeRow("Open plans", /Place region \d+ on node\d, node\d, node4/);
        if (button === "Approve") await tab.audit("plans");
        await act(tab, `${button} ${plan}`, verb);
        await tab.seeRow("Ended plans", new RegExp(`${plan} .* ${outcome}`));
      }
      await tab.press("Set the scheduler");
      await tab.choose("Mode", "auto");
      await tab.press("Save");
      await tab.open("stores");
      await tab.seeRow("Stores", /^node4 .* Up [1-9]/);
      await tab.audit("stores");
      await act(tab, "Drain node4", "Drain", { "Type node4 to confirm": "node4" });
      await tab.seeRow("Stores", /^node4 .* Retired/);
      await tab.open("members");
      await tab.press("Remove node4");
      await tab.type("Type node4 to confirm", "node1");
      await tab.press("Remove");
      await tab.see("Nothing was changed");
      await tab.type("Type node4 to confirm", "node4");
      await tab.press("Remove");
      await tab.see("With 3 voters");
      await tab.role("row", /^node4/).waitFor({ state: "detached" });
    });
    await tab.open("events");
    for (const text of [`Member ${id} was added as a`, "node4 was removed.", /^Plan to .*: node4 is being drained\.$/])
      await tab.see(text);
    await tab.audit("events");
    return /status of (400|503)/;
  },
};
