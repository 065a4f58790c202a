// Who is connected, watching or refused.

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { ctl } from "./demo.mjs";

const MARKUP = "<img src=x>";

export default {
  async "the clients of all members are grouped and filtered, with their watches and refusals"({ tab, demo, options }) {
    // `fetch` would reuse the connections of other steps, with their figures.
    const agent = new http.Agent({ keepAlive: true });
    const post = async (route, request) => {
      const call = http.request(`${demo.nodes[1].origin}/v3/${route}`, { method: "POST", headers: { "user-agent": MARKUP }, agent });
      const [response] = await once(call.end(JSON.stringify(request)), "response");
      await once(response, "data");
      return response;
    };
    const watch = await post("watch", { create_request: { key: btoa(`/${MARKUP}/`), range_end: btoa(`/${MARKUP}0`) } });
    const put = { request_put: { key: btoa("/crowd") } };
    assert.equal((await post("kv/txn", { success: Array(129).fill(put) })).statusCode, 400);
    assert.match((await ctl(options, demo, "clients", "--sort-by=watches")).stdout, /watches "\/<img src=x>\/" \(prefix\)/);
    await tab.open("clients", { sort: "watches" });
    await tab.seeRow("Open connections", /^127\.0\.0\.1 .* \d+ connections node1 node2/);
    await tab.type("Filter", MARKUP);
    await tab.seeRow("Open connections", new RegExp(`^127\\.0\\.0\\.1 http ${MARKUP} \\d connections? node2 .* 1 prefix /${MARKUP}/`));
    await tab.role("group", "Open connections").getByRole("button").click();
    await tab.seeRow("Open connections", new RegExp(`^127\\.0\\.0\\.1:\\d+ http ${MARKUP} node2 .* 1 prefix /${MARKUP}/`));
    await tab.leave(() => tab.choose("Sort by", "refused"));
    await tab.front.getByRole("row", { name: /node2 .* 1 too large Txn.* \/crowd .*too many operations/ }).waitFor();
    await tab.type("Filter", "");
    await tab.role("group", "Open connections").getByRole("button").first().click();
    await tab.audit("clients");
    watch.destroy();
    agent.destroy();
  },
};
