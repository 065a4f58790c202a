// Who is loading the cluster: the sums of all members' sampled requests.

import { spell } from "../bytes.js";
import { h } from "../dom.js";
import { NONE, clock, figure, latency, percent, plural, size } from "../format.js";
import { MEASURES, askAll, completed, filterBar, keyFilter, under } from "../samples.js";
import { state } from "../state.js";
import { badge, card, empty, heading, link, memberName, meter, note, polled, rootOnly, stat, table } from "../widgets.js";

/** @typedef {import("../samples.js").Filters} Filters */
/** @typedef {Record<string, any>} Rates A `name`, and each of the measures per second. */

const REFRESH_MS = 5000;
const [ROWS_SHOWN, SLOWEST_SHOWN] = [8, 12];

/** @type {(params: Filters, signal: AbortSignal) => unknown[]} */
export default (params, signal) => {
    const filters = completed(params, 60);
    const title = heading("Workload", "Who is loading the cluster? Select a client or a prefix to narrow all lists to it.");
    if (!state.visitor.is_root) return [title, rootOnly()];
    return [title, filterBar("workload", filters), polled(signal, REFRESH_MS, () => rankings(filters))];
};

/** @type {(rows: Rates[]) => Rates[]} */
function summed(rows) {
    return [...Map.groupBy(rows, ({ name }) => name)].map(([name, parts]) => ({
        name,
        ...Object.fromEntries(Object.keys(MEASURES).map((key) => [key, parts.reduce((sum, part) => sum + part[key], 0)])),
    }));
}

/** @type {(rates: Rates) => string} */
const meanLatency = ({ time, requests }) => (requests ? latency(time / requests) : NONE);

/** @type {(filters: Filters) => Promise<unknown[]>} */
async function rankings(filters) {
    const { answers, gaps } = await askAll("ranking", filters);
    const [all] = summed(answers.map(({ total }) => total));
    const samples = answers.reduce((sum, answer) => sum + answer.samples, 0);
    if (!samples)
        return [gaps, h("div.card", empty("No such request was sampled in this time. Samples are up to 5 seconds old."))];
    /** @type {(title: string, column: string, list: string, name: (text: string) => unknown) => Node} */
    const ranked = (title, column, list, name) =>
        ranking(title, column, summed(answers.flatMap((answer) => answer[list])), name, filters.measure, all);
    /** @type {(key: string) => Node} */
    const exactly = (key) => keyFilter(key, "workload", { ...filters, from: spell(key), to: spell(`${key}\0`) });
    return [
        gaps,
        h(
            "dl.stats",
            stat("Requests per second", figure(all.requests), `${figure(all.writes)} writes, ${figure(all.reads)} reads`),
            stat("Traffic per second", size(all.bytes), "requests and responses"),
            stat("Mean latency", meanLatency(all), "inside the members"),
            stat("Failed", percent(all.errors / all.requests), `${figure(all.errors)} per second`),
        ),
        h(
            "div.pair",
            ranked("Busiest clients", "Client", "clients", (client) =>
                h("span.key", link(client, "workload", { ...filters, client })),
            ),
            ranked("Hottest prefixes", "Prefix", "prefixes", (name) =>
                keyFilter(atob(name), "workload", { ...filters, ...under(atob(name)) }),
            ),
            ranked("Methods", "Method", "methods", (method) => method),
            ranked("Hottest keys", "Key", "keys", (name) => exactly(atob(name))),
        ),
        card(
            ["Slowest requests", link("Show on the heat map", "heatmap", filters)],
            slowest(answers, exactly),
            note(
                `Rates are estimated from ${plural(samples, "sample")}; the slowest are taken from all requests. `,
                "A request counts for its first key. Streams, such as watches, are left out.",
            ),
        ),
    ];
}

/** @type {(title: string, column: string, rows: Rates[], name: (text: string) => unknown, measure: string, all: Rates) => Node} */
function ranking(title, column, rows, name, measure, all) {
    const top = rows
        .filter((row) => row[measure] > 0)
        .sort((one, other) => other[measure] - one[measure])
        .slice(0, ROWS_SHOWN);
    const cells = top.map((row) => [
        name(row.name),
        meter(row[measure] / all[measure], percent(row[measure] / all[measure])),
        MEASURES[measure].format(row[measure]),
        meanLatency(row),
    ]);
    const columns = [column, "Share", `>${MEASURES[measure].title}`, ">Mean latency"];
    const ids = top.map((row) => row.name);
    return card(title, top.length ? table(title, columns, cells, ids) : empty("None."));
}

/** @type {(answers: any[], keyCell: (key: string) => Node) => Node} */
function slowest(answers, keyCell) {
    const rows = answers
        .flatMap(({ member, slowest }) => slowest.map((request) => ({ member, ...request })))
        .sort((one, other) => other.took - one.took)
        .slice(0, SLOWEST_SHOWN)
        .map(({ member, age, took, method, key, client, port, bytes, has_failed }) => [
            [method, " ", has_failed && badge("bad", "Failed")],
            h("strong", latency(took)),
            key === null ? h("span.quiet", NONE) : keyCell(atob(key)),
            [client, port && h("span.quiet", ` port ${port}`)],
            memberName(member),
            size(bytes),
            clock(Date.now() - age * 1000),
        ]);
    const columns = ["Method", ">Took", "Key", "Client", "Member", ">Size", ">Ended by"];
    return rows.length ? table("Slowest requests", columns, rows) : empty("None of these requests was among the slowest.");
}
