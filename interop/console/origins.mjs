// Pages of other origins, and the console behind a proxy, with the headers that a real browser sends.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { connect } from "node:net";
import { withServer } from "./demo.mjs";

/** Runs `use` with a new tab and the origin of a site that serves `/page`, and passes all else on to `port` unchanged. */
async function withSite(tab, port, use) {
  const site = createServer((incoming, outgoing) => {
    const { method, url: path, headers } = incoming;
    if (path === "/page") return outgoing.setHeader("content-type", "text/html").end("<iframe sandbox=allow-scripts srcdoc=x></iframe>");
    const passed = request({ host: "127.0.0.1", port, method, path, headers }, (it) => it.pipe(outgoing.writeHead(it.statusCode, it.headers)));
    incoming.pipe(passed.on("error", () => outgoing.destroy()));
  });
  site.on("upgrade", ({ url, headers }, socket) => {
    const member = connect(port, "127.0.0.1");
    member.write([`GET ${url} HTTP/1.1`, ...Object.entries(headers).map((it) => it.join(": ")), "", ""].join("\r\n"));
    for (const [from, to] of [[socket, member], [member, socket]]) from.on("error", () => to.destroy()).pipe(to);
  });
  await once(site.listen(0, "127.0.0.1"), "listening");
  const page = await tab.page.context().browser().newPage();
  try {
    await use(page, `http://site.test:${site.address().port}`);
  } finally {
    await page.close();
    site.close().closeAllConnections();
  }
}

/** Runs in the browser. Tries to delete the key `a`, and resolves to the ways in which it got an answer. */
async function reach(origin) {
  const isServed = (path, options) => fetch(origin + path, options).then(({ ok }) => ok, () => false);
  const socket = new WebSocket(`${origin.replace("http", "ws")}/v3/watch`);
  const ways = {
    websocket: await new Promise((resolve) => Object.assign(socket, { onopen: () => resolve(true), onerror: () => resolve(false) })),
    post: await isServed("/v3/kv/deleterange", { method: "POST", body: '{"key":"YQ=="}' }),
    get: await isServed("/metrics"),
    disguised: await isServed("/debug/vars", { referrerPolicy: "no-referrer", headers: { "user-agent": "curl", "accept-language": "" } }),
  };
  return Object.keys(ways).filter((way) => ways[way]);
}

export default {
  async "a foreign, a sandboxed and a rebound page neither read nor write"({ tab, demo }) {
    const member = demo.nodes[0].origin;
    await demo.put("a", "kept");
    await withSite(tab, new URL(member).port, async (page, origin) => {
      await page.goto(`${origin}/page`);
      for (const frame of page.frames()) assert.deepEqual(await frame.evaluate(reach, member), []);
      assert.deepEqual(await page.evaluate(reach, origin), []);
      await page.goto(`${origin}/ui/`);
      await page.getByText(/--cors.*--host-whitelist/).waitFor();
    });
    assert.equal(await demo.get("a"), "kept");
    await demo.call("kv/deleterange", { key: btoa("a") });
  },

  async "the console works behind a proxy that either flag names"({ tab, options }) {
    await withSite(tab, Number(options.port) + 2, async (page, origin) => {
      for (const settings of [{ cors: origin }, { "host-whitelist": "site.test" }]) {
        await withServer(options, settings, async () => {
          await page.goto(`${origin}/ui/`);
          await page.getByRole("heading", { name: "Overview" }).waitFor();
          assert.deepEqual(await page.evaluate(reach, origin), ["websocket", "post", "get", "disguised"]);
          await page.goto("about:blank");
        });
      }
    });
  },
};
