// What the pages Workload and Heat map share: their filters, and the question to all members.

import { ask } from "./api.js";
import { END, prefixEnd, spell, unspell } from "./bytes.js";
import { h } from "./dom.js";
import { figure, size } from "./format.js";
import { tikvKey } from "./regions/names.js";
import { answering, members, state, total } from "./state.js";
import { address, field, form, go, link, select, textInput, warning } from "./widgets.js";

/**
 * The parameters of both pages. `from` and `to` are spelled keys.
 * @typedef {{api?: string, span?: string, measure?: string, from?: string, to?: string, client?: string}} Filters
 */

/** @type {Record<string, {title: string, format: (rate: number) => string}>} */
export const MEASURES = {
    requests: { title: "Requests", format: (rate) => `${figure(rate)}/s` },
    reads: { title: "Reads", format: (rate) => `${figure(rate)}/s` },
    writes: { title: "Writes", format: (rate) => `${figure(rate)}/s` },
    bytes: { title: "Bytes", format: (rate) => `${size(rate)}/s` },
    time: { title: "Time taken", format: (rate) => `${figure(rate * 1000)} ms/s` },
    errors: { title: "Errors", format: (rate) => `${figure(rate)}/s` },
};
const SPANS = { 15: "15 seconds", 60: "1 minute", 300: "5 minutes", 900: "15 minutes", 3600: "1 hour" };
const APIS = { etcd: "etcd", tikv: "TiKV" };

/**
 * Fills in what the address leaves open: the busier API, and the shortest span of at least `seconds`.
 * @type {(given: Filters, seconds: number) => Filters}
 */
export function completed({ api, span, measure, from = "", to = "", client = "" }, seconds) {
    const isTikvBusier = total("tikv_reads") + total("tikv_writes") > total("reads") + total("writes");
    return {
        api: Object.hasOwn(APIS, api) ? api : isTikvBusier ? "tikv" : "etcd",
        span: Object.keys(SPANS).find((length) => Number(length) >= (Number(span) || seconds)) ?? "3600",
        measure: Object.hasOwn(MEASURES, measure) ? measure : "requests",
        ...{ from, to, client },
    };
}

/** @type {(prefix: string) => Filters} */
export function under(prefix) {
    return { from: spell(prefix), to: prefixEnd(prefix) === END ? "" : spell(prefixEnd(prefix)) };
}

/** @type {(key: string, page: string, filters: Filters) => Node} */
export const keyFilter = (key, page, filters) =>
    h("a.key", { href: address(page, filters), title: spell(key) }, keyName(key, filters));

/** @type {(key: string, filters: Filters) => unknown} */
export const keyName = (key, { api }) => (api === "tikv" ? tikvKey(key) : spell(key));

/** @type {(page: string, filters: Filters) => Node} */
export function filterBar(page, filters) {
    /** @type {(label: string, name: keyof Filters, options: string[][]) => Node} */
    const choice = (label, name, options) => {
        const onchange = ({ target }) => go(page, { ...filters, [name]: target.value });
        return field(label, select(options, filters[name], { id: name, onchange }));
    };
    const measures = Object.entries(MEASURES).map(([name, { title }]) => [name, title]);
    return form(
        "filters",
        (values) => go(page, { ...filters, ...values }),
        state.cluster.sharding && choice("API", "api", Object.entries(APIS)),
        choice("Time span", "span", Object.entries(SPANS)),
        choice("Measure", "measure", measures),
        field("From key", textInput("from", filters.from)),
        field("Up to key", textInput("to", filters.to)),
        field("Client", textInput("client", filters.client)),
        h("button", "Filter"),
        Boolean(filters.from || filters.to || filters.client) &&
            h("span.check", link("Show all", page, { ...filters, from: "", to: "", client: "" })),
    );
}

/**
 * Asks every member. `gaps` warns of those whose requests are missing.
 * @type {(question: string, filters: Filters) => Promise<{answers: any[], gaps: Node | false}>}
 */
export async function askAll(question, { api, span, measure, from, to, client }) {
    const query = { api, measure, client, seconds: Number(span), from: btoa(unspell(from)), to: btoa(unspell(to)) };
    const asked = answering().map(async ({ id }) => ({ member: id, ...(await ask(id, { [question]: query })) }));
    const outcomes = await Promise.allSettled(asked);
    const answers = outcomes.flatMap((outcome) => (outcome.status === "fulfilled" ? [outcome.value] : []));
    if (!answers.length && outcomes[0]?.status === "rejected") throw outcomes[0].reason;
    const missing = members().filter(({ id }) => !answers.some(({ member }) => member === id));
    const names = missing.map(({ name }) => name).join(", ");
    return { answers, gaps: missing.length > 0 && warning(`No answer from ${names}: their requests are missing.`) };
}
