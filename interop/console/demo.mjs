// `quorate demo`, and a second client beside the browser.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";

export const PATIENCE_MS = 60_000;

/** Keys and values are strings of one character for each byte. */
export class Demo {
  /** Each with its name, process and origin. */
  nodes = [];

  async start(binary, port) {
    this.process = spawn(binary, ["demo", "--tikv", "--port", port], { stdio: ["ignore", "pipe", "inherit"] });
    this.ended = once(this.process, "exit");
    // Also when an exception that nobody catches ends the test.
    process.on("exit", () => this.process.kill());
    for await (const line of createInterface(this.process.stdout)) {
      const [, name, pid] = line.match(/^(\w+) process=(\d+)/) ?? [];
      if (name) this.nodes.push({ name, pid: Number(pid), origin: `http://127.0.0.1:${Number(port) + 100 * this.nodes.length}` });
      if (line.startsWith("console ")) this.console = line.split(" ")[1];
      if (line.startsWith("ready ")) return;
    }
    assert.fail("the demo did not start");
  }

  stop() {
    this.process.kill();
    return this.ended;
  }

  async call(route, request = {}, { node = this.nodes[0], token = "" } = {}) {
    const headers = token ? { authorization: token } : {};
    const response = await fetch(`${node.origin}/v3/${route}`, { method: "POST", headers, body: JSON.stringify(request) });
    const answer = await response.json();
    assert(response.ok, `${route}: ${answer.message}`);
    return answer;
  }

  /** A call of the console's own. */
  post(call) {
    return fetch(`${this.console}/api`, { method: "POST", headers: { "x-quorate-console": "1" }, body: JSON.stringify(call) });
  }

  async ask(call) {
    return (await this.post(call)).json();
  }

  /** Resolves to the revision. */
  async put(key, value, lease) {
    return (await this.call("kv/put", { key: btoa(key), value: btoa(value), lease })).header.revision;
  }

  async get(key) {
    const { kvs } = await this.call("kv/range", { key: btoa(key) });
    return kvs && atob(kvs[0].value ?? "");
  }

  /** How many keys are in a folder. */
  async count(folder) {
    const range = { key: btoa(folder), range_end: btoa(`${folder.slice(0, -1)}0`), count_only: true };
    return Number((await this.call("kv/range", range)).count ?? 0);
  }

  /** Puts `pairOf(0)` up to `pairOf(count - 1)`. */
  async fill(count, pairOf) {
    let next = 0;
    const put = ([key, value]) => ({ request_put: { key: btoa(key), value: btoa(value) } });
    const writer = async () => {
      while (next < count)
        await this.call("kv/txn", { success: Array.from({ length: Math.min(128, count - next) }, () => put(pairOf(next++))) });
    };
    await Promise.all(Array.from({ length: 8 }, writer));
  }

  async makeLeader(wanted) {
    await until(async () => {
      const all = await Promise.all(this.nodes.map((node) => this.call("maintenance/status", {}, { node })));
      const node = this.nodes[all.findIndex(({ header, leader }) => header.member_id === leader)];
      if (node === wanted) return true;
      // Leadership may move by itself meanwhile.
      await this.call(
        "maintenance/transfer-leadership",
        { targetID: all[this.nodes.indexOf(wanted)].header.member_id },
        { node },
      ).catch(() => {});
    });
  }

  /** Reads and writes on all members until the demo is stopped, whatever they answer. */
  async load() {
    for (let turn = 0; !this.process.killed; turn++) {
      const node = this.nodes[Math.floor(Math.random() * this.nodes.length)];
      const request = { key: btoa(`/load/${turn % 50}`), value: btoa(turn) };
      await this.call(turn % 3 ? "kv/range" : "kv/put", request, { node }).catch(() => {});
      await setTimeout(20);
    }
  }
}

/**
 * Runs one more server, set up by a file, while `use` has its addresses. It listens on the two ports from `port + offset` on.
 * With `copyOf` it is restored from a backup of that endpoint.
 */
export async function withServer({ binary, port, offset = 2, copyOf }, settings, use) {
  const home = await mkdtemp(`${tmpdir()}/quorate-console-`);
  const [client, peer] = [offset, offset + 1].map((more) => `http://127.0.0.1:${Number(port) + more}`);
  const urls = {
    "listen-client-urls": client,
    "advertise-client-urls": client,
    "listen-peer-urls": peer,
    "initial-advertise-peer-urls": peer,
  };
  const file = `${home}/config.json`;
  await writeFile(file, JSON.stringify({ ...settings, ...urls, "data-dir": `${home}/data` }, null, 1));
  if (copyOf) {
    const [run, backup] = [(...line) => promisify(execFile)(binary, line), `${home}/backup`];
    await run("ctl", "--endpoints", copyOf, "snapshot", "save", backup);
    const cluster = [`--initial-cluster=${settings.name}=${peer}`, `--initial-advertise-peer-urls=${peer}`];
    await run("snapshot", "restore", backup, `--data-dir=${home}/data`, `--name=${settings.name}`, ...cluster);
  }
  const server = spawn(binary, ["server"], { env: { ...process.env, ETCD_CONFIG_FILE: file }, stdio: "ignore" });
  const ended = once(server, "exit");
  try {
    await until(() => fetch(`${client}/version`).catch(() => null));
    await use({ console: `${client}/ui`, origin: client, peer, pid: server.pid });
  } finally {
    server.kill("SIGKILL");
    await ended;
    await rm(home, { recursive: true });
  }
}

export function ctl({ binary }, demo, ...line) {
  const endpoints = demo.nodes.map(({ origin }) => origin).join();
  return promisify(execFile)(binary, ["ctl", "--endpoints", endpoints, `--command-timeout=${PATIENCE_MS}ms`, ...line]);
}

export async function until(condition) {
  const deadline = Date.now() + PATIENCE_MS;
  while (!(await condition())) {
    assert(Date.now() < deadline, `never true: ${condition}`);
    await setTimeout(50);
  }
}
