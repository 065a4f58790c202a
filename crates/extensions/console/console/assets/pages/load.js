// Plots of up to ten weeks, from the samples that each member keeps.

import { ask } from "../api.js";
import { h } from "../dom.js";
import { figure, latency, percent, size } from "../format.js";
import { plot } from "../plot.js";
import { answering, members, state } from "../state.js";
import { go, heading, polled, select, warning } from "../widgets.js";

const REFRESH_MS = 5000;
const SPANS = new Map([
    [120, "Last 2 minutes"],
    [600, "Last 10 minutes"],
    [3600, "Last hour"],
    [86400, "Last day"],
    [604800, "Last week"],
    [6048000, "Last 10 weeks"],
]);
const TIKV = "Requests of TiKV's API, estimated from samples";
const SECTIONS = {
    "Requests of etcd's API": {
        writes: { title: "Writes per second", format: figure },
        write_p50: { title: "Write latency, p50", format: latency },
        write_p99: { title: "Write latency, p99", format: latency },
        reads: { title: "Reads per second", format: figure },
        read_p50: { title: "Read latency, p50", format: latency },
        read_p99: { title: "Read latency, p99", format: latency },
    },
    [TIKV]: {
        tikv_writes: { title: "TiKV writes per second", format: figure },
        tikv_reads: { title: "TiKV reads per second", format: figure },
        tikv_p99: { title: "TiKV latency, p99", format: latency },
        tikv_errors: { title: "TiKV region errors per second", format: figure },
    },
    Clients: {
        connections: { title: "Connections", format: figure },
        watchers: { title: "Watchers", format: figure },
        errors: { title: "Failed calls per second", format: figure },
    },
    Resources: {
        cpu_share: { title: "CPU, of one core", format: percent },
        memory_bytes: { title: "Resident memory", format: size, base: 1024 },
        data_bytes: { title: "Data with history", format: size, base: 1024 },
        quota_share: { title: "Data, of the quota", format: percent, top: 1 },
    },
    "Raft of etcd's keys": {
        batches: { title: "Log batches per second", format: figure },
        fsync_p50: { title: "Log fsync, p50", format: latency },
        fsync_p99: { title: "Log fsync, p99", format: latency },
        batch_entries: { title: "Entries per batch", format: figure },
        sent_bytes: { title: "Sent to peers per second", format: size, base: 1024 },
        saved_share: { title: "Saved by compression", format: percent },
    },
};

export default ({ span }, signal) => {
    const wanted = Number(span) || Math.min(3600, Math.max(...answering().map(({ report }) => report.uptime)));
    const seconds = [...SPANS.keys()].find((length) => length >= wanted) ?? 3600;
    const onchange = (event) => go("load", { span: event.target.value });
    return [
        heading(
            "Load and latency",
            "Measured inside each member, every 5 seconds. Older points are means.",
            select([...SPANS], seconds, { id: "span", "aria-label": "Time span", onchange }),
        ),
        polled(signal, REFRESH_MS, () => plots(seconds)),
    ];
};

async function plots(seconds) {
    const asked = answering().map(async ({ id }) => ({ member: id, ...(await ask(id, { history: { seconds } })) }));
    const histories = (await Promise.allSettled(asked)).flatMap(({ value }) => value ?? []);
    const lines = (name) => histories.map(({ member, ages, [name]: values = [] }) => ({ member, ages, values }));
    const missing = members().filter(({ id }) => !histories.some(({ member }) => member === id));
    return [
        missing.length > 0 && warning(`No answer from ${missing.map(({ name }) => name).join(", ")}: missing from the plots.`),
        Object.entries(SECTIONS)
            .filter(([title]) => title !== TIKV || state.cluster.sharding)
            .map(([title, kinds]) => [
                h("h2.section", title),
                h(
                    "div.plots",
                    Object.entries(kinds).map(([name, kind]) => plot(kind, lines(name), seconds)),
                ),
            ]),
    ];
}
