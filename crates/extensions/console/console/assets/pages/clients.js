// Who is connected, watching, slow or refused: the connections of all members.

import { ask } from "../api.js";
import { fromText, spell } from "../bytes.js";
import { h } from "../dom.js";
import { NONE, duration, latency, plural, whole } from "../format.js";
import { members, state } from "../state.js";
import { badge, card, empty, field, go, heading, memberName, note, polled, rootOnly, select, table, warning } from "../widgets.js";

/** @typedef {Record<string, any>} Client A `quorate.Client`, with its `member` and that member's time, `now`. */

const REFRESH_MS = 2000;
const ROWS_SHOWN = 50;
const KINDS = { denied: "denied", over_quota: "over quota", too_large: "too large", too_many: "too many" };
const COLUMNS = ["Client", "Member", ">Age", ">Calls", "Watches", "Slow", "Refused"];

/** @type {Record<string, [string, (client: Client) => number | string | undefined]>} */
const ORDERS = {
    calls: ["Calls", (client) => client.calls],
    watches: ["Watches", (client) => client.watches],
    lag: ["Lag of watches", (client) => client.watch_lag],
    slow: ["Slow calls", (client) => client.slow_calls],
    refused: ["Refusals", (client) => Object.values(client.refusals).reduce((sum, count) => sum + Number(count), 0)],
    age: ["Age", (client) => client.now - client.opened_ms],
};

/** @type {(params: {sort?: string}, signal: AbortSignal) => unknown[]} */
export default ({ sort }, signal) => {
    const order = Object.hasOwn(ORDERS, sort) ? sort : "calls";
    const title = heading("Clients", "Who is connected, watching, slow or refused?");
    if (!state.visitor.is_root) return [title, rootOnly()];
    const options = Object.entries(ORDERS).map(([name, [text]]) => [name, text]);
    const choice = select(options, order, { id: "sort", onchange: ({ target }) => go("clients", { sort: target.value }) });
    return [title, h("div.filters", field("Sort by", choice)), polled(signal, REFRESH_MS, () => lists(order))];
};

/** @type {(order: string) => Promise<unknown[]>} */
async function lists(order) {
    const answers = await Promise.all(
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
    /** @type {(label: string, list: string, figure: (client: Client) => unknown) => Node} */
    const listed = (label, list, figure) => {
        const count = answers.reduce((sum, answer) => sum + Number(answer[`${list}_count`] ?? 0), 0);
        const shown = answers
            .flatMap((answer) => (answer[list] ?? []).map((client) => ({ member: answer.member, now: answer.time_ms, ...client })))
            .sort((one, other) => Number(figure(other) ?? 0) - Number(figure(one) ?? 0))
            .slice(0, ROWS_SHOWN);
        const ids = shown.map(({ member, id }) => `${member} ${id}`);
        const part = h("span.quiet", shown.length < count ? `${shown.length} of ${whole(count)}` : whole(count));
        return card([label, part], shown.length ? table(label, COLUMNS, shown.map(row), ids) : empty("None."));
    };
    return [
        answers.map(({ failure }) => failure && warning(failure)),
        listed("Open connections", "open", ORDERS[order][1]),
        listed("Closed after a slow or refused call", "closed", (client) => client.closed_ms),
        note("Figures count from the start of a connection. Behind a proxy, the connections are the proxy's."),
    ];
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

/** @type {(call: Record<string, any>, now: number) => unknown[]} */
function lastCall(call, now) {
    const took = call.took_ms ? ` took ${latency(call.took_ms / 1000)}` : "";
    return [
        h("small", `${call.method}${took}, ${duration(Math.max(0, now - call.time_ms) / 1000)} ago`),
        call.key && keys(call),
        call.error && h("small", visible(call.error)),
    ];
}

/** @type {(client: Client) => unknown[]} */
function row(client) {
    const { now, user, common_name, watches, watched = [], watch_lag, last_slow, last_refused } = client;
    const name = user ? visible(user) : common_name && `${visible(common_name)} (certificate)`;
    const refusals = Object.entries(client.refusals).map(([kind, count]) => [badge("bad", `${whole(count)} ${KINDS[kind]}`), " "]);
    const none = () => h("span.quiet", NONE);
    return [
        h(
            "div",
            name && h("strong.key", { title: name }, name),
            client.address ?? "Unix socket",
            line([client.api, client.user_agent].filter(Boolean).map(visible).join(" ")),
        ),
        memberName(client.member),
        duration(Math.max(0, (client.closed_ms ?? now) - client.opened_ms) / 1000),
        whole(client.calls ?? 0),
        watches
            ? h(
                  "div",
                  whole(watches),
                  watch_lag && [" ", badge("warn", `${plural(watch_lag, "revision")} behind`)],
                  watched.map(keys),
              )
            : none(),
        last_slow ? h("div", whole(client.slow_calls), lastCall(last_slow, now)) : none(),
        last_refused ? h("div", refusals, lastCall(last_refused, now)) : none(),
    ];
}
