// Plots of the last hour, from the samples that each member keeps.

import { ask } from "../api.js";
import { h } from "../dom.js";
import { figure, latency, percent, size } from "../format.js";
import { plot } from "../plot.js";
import { answering, members } from "../state.js";
import { go, heading, polled, select, warning } from "../widgets.js";

const REFRESH_MS = 5000;
const SPANS = new Map([
    [120, "Last 2 minutes"],
    [600, "Last 10 minutes"],
    [3600, "Last hour"],
]);
const PLOTS = {
    writes: { title: "Writes per second", format: figure },
    write_p50: { title: "Write latency, p50", format: latency },
    write_p99: { title: "Write latency, p99", format: latency },
    reads: { title: "Reads per second", format: figure },
    read_p50: { title: "Read latency, p50", format: latency },
    read_p99: { title: "Read latency, p99", format: latency },
    batches: { title: "Log batches per second", format: figure },
    fsync_p50: { title: "Log fsync, p50", format: latency },
    fsync_p99: { title: "Log fsync, p99", format: latency },
    batch_entries: { title: "Entries per batch", format: figure },
    sent_bytes: { title: "Sent to peers per second", format: size, base: 1024 },
    saved_share: { title: "Saved by compression", format: percent },
};

export default ({ span }, signal) => {
    const wanted = Number(span) || Math.max(...answering().map(({ report }) => report.uptime));
    const seconds = [...SPANS.keys()].find((length) => length >= wanted) ?? 3600;
    const onchange = (event) => go("load", { span: event.target.value });
    return [
        heading(
            "Load and latency",
            "Measured inside each member, every 5 seconds.",
            select([...SPANS], seconds, { id: "span", "aria-label": "Time span", onchange }),
        ),
        polled(signal, REFRESH_MS, () => plots(seconds)),
    ];
};

async function plots(seconds) {
    const asked = answering().map(async ({ id }) => ({ member: id, ...(await ask(id, { history: { seconds } })) }));
    const histories = (await Promise.allSettled(asked)).flatMap(({ value }) => value ?? []);
    const lines = (name) => histories.map(({ member, ages, [name]: values }) => ({ member, ages, values }));
    const missing = members().filter(({ id }) => !histories.some(({ member }) => member === id));
    return [
        missing.length > 0 && warning(`No answer from ${missing.map(({ name }) => name).join(", ")}: missing from the plots.`),
        h(
            "div.plots",
            Object.entries(PLOTS).map(([name, kind]) => plot(kind, lines(name), seconds)),
        ),
    ];
}
