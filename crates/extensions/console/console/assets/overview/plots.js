// The overview's plots: the members' samples, combined into one line for each kind of request.

import { ask } from "../api.js";
import { h } from "../dom.js";
import { figure, latency } from "../format.js";
import { plot } from "../plot.js";
import { answering, state, updates } from "../state.js";
import { greatest } from "./figures.js";

/** @typedef {Record<string, (number | null)[]>} History A list for each figure, and one of their `ages`, oldest first. */

/** The plots show the members' uptime, or the time since a story began, within these bounds. */
const [SECONDS_MIN, SECONDS_MAX] = [30, 600];
/** The interval of a member's samples. */
const SAMPLE_SECONDS = 5;
const RATES = { writes: "etcd writes", reads: "etcd reads", tikv_writes: "TiKV writes", tikv_reads: "TiKV reads" };
const LATENCIES = { write_p99: "etcd writes", read_p99: "etcd reads", tikv_p99: "TiKV" };

/** @type {() => Promise<Node>} */
export async function plots() {
    const uptime = greatest((report) => report.uptime) ?? 0;
    const wanted = state.storyBegan ? Date.now() / 1000 - state.storyBegan + SAMPLE_SECONDS : uptime - SAMPLE_SECONDS;
    const seconds = Math.round(Math.min(SECONDS_MAX, Math.max(SECONDS_MIN, wanted)));
    const asked = answering().map(({ id }) => historyOf(id, seconds));
    /** @type {History[]} */
    const histories = (await Promise.all(asked)).flat();
    const [ages = []] = histories.map((history) => history.ages).sort((one, other) => other.length - one.length);
    const aligned = histories.map((history) => ({ history, places: ages.map((age) => nearest(history.ages, age)) }));
    /** @type {(labels: Record<string, string>, combine: (values: number[]) => number) => object[]} */
    const lines = (labels, combine) =>
        Object.entries(labels)
            .filter(([name]) => state.cluster.sharding || !name.startsWith("tikv"))
            .map(([name, label], index) => {
                const values = ages.map((_, at) => aligned.flatMap(({ history, places }) => history[name]?.[places[at]] ?? []));
                return {
                    label,
                    color: `--color: var(--member-${index})`,
                    ages,
                    values: values.map((it) => (it.length ? combine(it) : null)),
                };
            });
    const rates = lines(RATES, (values) => values.reduce((sum, value) => sum + value));
    const latencies = lines(LATENCIES, (values) => Math.max(...values));
    return h(
        "div.pair.even",
        plot({ title: "Requests per second, of all members", format: figure }, rates, seconds),
        plot({ title: "Latency, p99 of the slowest member", format: latency }, latencies, seconds),
    );
}

/**
 * A member's samples. It gives up once the member has fallen silent, so that the plots do not stand still during a fault.
 * @type {(id: string, seconds: number) => Promise<History | []>}
 */
function historyOf(id, seconds) {
    return new Promise((resolve) => {
        const giveUp = () => answering().some((member) => member.id === id) || resolve([]);
        updates.addEventListener("update", giveUp);
        ask(id, { history: { seconds } })
            .then(resolve, () => resolve([]))
            .finally(() => updates.removeEventListener("update", giveUp));
    });
}

/**
 * The index of the sample nearest to this age; -1 if the member did not run then.
 * @type {(ages: number[], age: number) => number}
 */
function nearest(ages, age) {
    const distances = ages.map((sampled) => Math.abs(sampled - age));
    const least = Math.min(...distances);
    return least <= SAMPLE_SECONDS ? distances.indexOf(least) : -1;
}
