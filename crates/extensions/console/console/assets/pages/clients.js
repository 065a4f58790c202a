// Who is connected, watching, slow or refused: the connections of all members, grouped by user and host.

import { ask } from "../api.js";
import { fromText, spell } from "../bytes.js";
import { h, patch } from "../dom.js";
import { NONE, duration, latency, plural, whole } from "../format.js";
import { may, members } from "../state.js";
import { badge, button, card, empty, field, go, heading, memberName, needsRole, note, repeat, select, table, textInput, warning } from "../widgets.js";

/**
 * @typedef {Record<string, any>} Client A `quorate.Client` or a sum of them, with its `members`, its `agents` and its `age_ms`.
 * @typedef {{order: string, filter: string, expanded: Set<string>, draw: () => void}} View
 */

const REFRESH_MS = 2000;
const ROWS_SHOWN = 50;
const WATCHES_SHOWN = 4;
const KINDS = { denied: "denied", over_quota: "over quota", too_large: "too large", too_many: "too many" };
const COLUMNS = ["Client", "Member", ">Age", ">Calls", "Watches", "Slow", "Refused"];

/** @type {Record<string, [string, (client: Client) => number | string | undefined]>} */
const ORDERS = {
    calls: ["Calls", (client) => client.calls],
    watches: ["Watches", (client) => client.watches],
    lag: ["Lag of watches", (client) => client.watch_lag],
    slow: ["Slow calls", (client) => client.slow_calls],
    refused: ["Refusals", (client) => Object.values(client.refusals).reduce((sum, count) => sum + Number(count), 0)],
    age: ["Age", (client) => client.age_ms],
};

/** @type {(params: {sort?: string, filter?: string}, signal: AbortSignal) => unknown[]} */
export default ({ sort, filter = "" }, signal) => {
    const order = Object.hasOwn(ORDERS, sort) ? sort : "calls";
    const title = heading("Clients", "Who is connected, watching, slow or refused?");
    if (!may("monitoring")) return [title, needsRole("monitoring")];
    const area = h("div.stack.clients", empty("Loading…"));
    let answers;
    const view = { order, filter, expanded: new Set(), draw: () => answers && patch(area, lists(answers, view)) };
    repeat(signal, REFRESH_MS, async () => {
        answers = await askMembers(order);
        view.draw();
    });
    const oninput = ({ target }) => {
        view.filter = target.value;
        view.draw();
    };
    const search = textInput("filter", filter, { type: "search", placeholder: "user, address or agent", oninput });
    const options = Object.entries(ORDERS).map(([name, [text]]) => [name, text]);
    const onchange = ({ target }) => go("clients", { sort: target.value, filter: view.filter });
    return [title, h("div.filters", field("Filter", search), field("Sort by", select(options, order, { id: "sort", onchange }))), area];
};

/** @type {(order: string) => Promise<Record<string, any>[]>} */
function askMembers(order) {
    return Promise.all(
        members()
            .filter(({ is_witness }) => !is_witness)
            .map(async ({ id, name, report }) => {
                if (!report) return { failure: `${name} does not answer: its clients are missing.` };
                return ask(id, { clients: { order: order.toUpperCase() } }).then(
                    (answer) => ({ member: id, ...answer }),
                    (error) => ({ failure: `The clients of ${name} are missing: ${error.message}` }),
                );
            }),
    );
}

/** @type {(answers: Record<string, any>[], view: View) => unknown[]} */
function lists(answers, { order, filter, expanded, draw }) {
    const matches = ({ user, common_name, address, agents }) =>
        [user, common_name, address, agents].join(" ").toLowerCase().includes(filter.trim().toLowerCase());
    /** @type {(label: string, list: string, figure: (client: Client) => unknown) => Node} */
    const listed = (label, list, figure) => {
        const top = (all) => all.toSorted((one, other) => Number(figure(other) ?? 0) - Number(figure(one) ?? 0)).slice(0, ROWS_SHOWN);
        const found = answers.flatMap((answer) => (answer[list] ?? []).map((client) => connection(client, answer))).filter(matches);
        const byOwner = Map.groupBy(found, (client) => JSON.stringify([list, client.user, client.common_name, hostOf(client)]));
        const groups = top([...byOwner].map(([id, parts]) => ({ ...summed(parts), id, parts })));
        const rows = new Map();
        for (const group of groups) {
            const isOpen = expanded.has(group.id);
            const toggle = () => {
                if (!expanded.delete(group.id)) expanded.add(group.id);
                draw();
            };
            const opener = button(plural(group.parts.length, "connection"), toggle, { "aria-expanded": String(isOpen) });
            rows.set(group.id, row(group, h("div", userName(group), hostOf(group), line(group.agents.join(", ")), opener)));
            for (const part of isOpen ? top(group.parts) : []) {
                rows.set(part.id, row(part, h("div.connection", part.address ?? hostOf(part), part.agents.map(line))));
            }
        }
        const count = answers.reduce((sum, answer) => sum + Number(answer[`${list}_count`] ?? 0), 0);
        const shown = groups.reduce((sum, { parts }) => sum + parts.length, 0);
        const share = h("span.quiet", shown < count ? `${whole(shown)} of ${whole(count)}` : whole(count));
        return card([label, share], shown ? table(label, COLUMNS, [...rows.values()], [...rows.keys()]) : empty("None."));
    };
    return [
        answers.map(({ failure }) => failure && warning(failure)),
        listed("Open connections", "open", ORDERS[order][1]),
        listed("Closed after a slow or refused call", "closed", (client) => client.closed_ms),
        note("A row sums the connections of one user and host, from the start of each. Behind a proxy, they are the proxy's."),
    ];
}

/** Each member has its own clock, so times become ages. @type {(client: Client, answer: Record<string, any>) => Client} */
function connection(client, { member, time_ms }) {
    const aged = (call) => call && { ...call, age_ms: Math.max(0, time_ms - call.time_ms) };
    return {
        ...client,
        id: `${member} ${client.id}`,
        members: [member],
        agents: [[client.api, client.user_agent].filter(Boolean).map(visible).join(" ")].filter(Boolean),
        age_ms: Math.max(0, (client.closed_ms ?? time_ms) - client.opened_ms),
        last_slow: aged(client.last_slow),
        last_refused: aged(client.last_refused),
    };
}

/** @type {(parts: Client[]) => Client} */
function summed(parts) {
    const sum = (name, all = parts) => all.reduce((total, part) => total + Number(part[name] ?? 0), 0);
    const greatest = (name) => Math.max(...parts.map((part) => part[name] ?? 0));
    const every = (name) => parts.flatMap((part) => part[name] ?? []);
    const latest = (name) => every(name).sort((one, other) => one.age_ms - other.age_ms)[0];
    const fields = (names, combine) => Object.fromEntries(names.map((name) => [name, combine(name)]).filter(([, value]) => value));
    const lagging = parts.toSorted((one, other) => (other.watch_lag ?? 0) - (one.watch_lag ?? 0));
    return {
        ...parts[0],
        ...fields(["calls", "slow_calls", "watches"], sum),
        ...fields(["age_ms", "closed_ms", "watch_lag"], greatest),
        ...fields(["last_slow", "last_refused"], latest),
        ...fields(["members", "agents"], (name) => [...new Set(every(name))]),
        refusals: fields(Object.keys(KINDS), (kind) => sum(kind, every("refusals"))),
        watched: lagging.flatMap(({ watched }) => watched ?? []).slice(0, WATCHES_SHOWN),
    };
}

/** @type {(client: Client) => string} */
const hostOf = ({ address }) => address?.replace(/:\d+$/, "") ?? "Unix socket";

/** @type {(client: Client) => Node | undefined} */
function userName({ user, common_name }) {
    const name = user ? visible(user) : common_name && `${visible(common_name)} (certificate)`;
    return name && h("strong.key", { title: name }, name);
}

/** A client chooses its texts, so invisible characters are spelled out. @type {(text: string) => string} */
const visible = (text) => spell(fromText(text));

/** A line that is cut to its column. @type {(text: string) => Node} */
const line = (text) => h("small.key", { title: text }, text);

/** @type {(range: {key?: string, range_end?: string, is_prefix?: boolean}) => Node} */
function keys({ key = "", range_end = "", is_prefix }) {
    const [first, end] = [key, range_end].map((bytes) => spell(atob(bytes)));
    if (is_prefix) return line(first ? `prefix ${first}` : "all keys");
    return line(end ? `${first} ${atob(range_end) === "\0" ? "and all after it" : `up to ${end}`}` : first);
}

/** @type {(call: Record<string, any>) => unknown[]} */
function lastCall(call) {
    const took = call.took_ms ? ` took ${latency(call.took_ms / 1000)}` : "";
    return [
        h("small", `${call.method}${took}, ${duration(call.age_ms / 1000)} ago`),
        call.key && keys(call),
        call.error && h("small", visible(call.error)),
    ];
}

/** @type {(client: Client, title: Node) => unknown[]} */
function row(client, title) {
    const { watches, watched = [], watch_lag, last_slow, last_refused } = client;
    const refusals = Object.entries(client.refusals).map(([kind, count]) => [badge("bad", `${whole(count)} ${KINDS[kind]}`), " "]);
    const none = () => h("span.quiet", NONE);
    return [
        title,
        h("div", client.members.map(memberName)),
        duration(client.age_ms / 1000),
        whole(client.calls ?? 0),
        watches
            ? h(
                  "div",
                  whole(watches),
                  watch_lag && [" ", badge("warn", `${plural(watch_lag, "revision")} behind`)],
                  watched.map(keys),
              )
            : none(),
        last_slow ? h("div", whole(client.slow_calls), lastCall(last_slow)) : none(),
        last_refused ? h("div", refusals, lastCall(last_refused)) : none(),
    ];
}
