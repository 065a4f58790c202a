// Changes under a prefix, as they happen.

import { watch } from "../api.js";
import { unspell } from "../bytes.js";
import { h, patch } from "../dom.js";
import { clock, plural, whole } from "../format.js";
import { keyLink } from "../keys/detail.js";
import { glimpses } from "../keys/kubernetes.js";
import { readable } from "../keys/rights.js";
import { rangeOf } from "../keys/store.js";
import { badge, button, card, empty, field, form, go, heading, problem, repeat, table, textInput } from "../widgets.js";

const EVENTS_MAX = 100;
const DRAW_MS = 500;

export default ({ prefix = "" }, signal) => [
    heading("Watch", `The newest ${EVENTS_MAX} changes under a prefix.`),
    form("filters", (values) => go("watch", values), field("Prefix", textInput("prefix", prefix)), h("button", "Watch")),
    changes(readable(unspell(prefix)), signal),
];

function changes(spans, leaving) {
    if (!spans.length) return empty("You may read no key under this prefix.");
    const [area, stopping] = [h("div.stack"), new AbortController()];
    const signal = AbortSignal.any([leaving, stopping.signal]);
    let [events, count, isCreated] = [[], 0, false];
    let newest = 0;
    const draw = async (status, error) => {
        const turn = ++newest;
        const shown = events;
        const glimpse = await glimpses(shown.map(({ bytes }) => bytes));
        if (turn !== newest) return;
        shown.forEach((event) => Object.assign(event, { value: event.value ?? glimpse(event.bytes), bytes: undefined }));
        const list = shown.length
            ? table("Changes", ["Seen at", ">Revision", "Change", "Key", "Value"], shown.map(row).reverse())
            : empty("Nothing has changed yet.");
        patch(area, card([plural(count, "change"), status], list), error && problem(error));
    };
    const take = ({ events: more = [] }) => {
        isCreated = true;
        count += more.length;
        events = [...events, ...more.slice(-EVENTS_MAX).map(summary)].slice(-EVENTS_MAX);
    };
    const end = (error) => {
        stopping.abort();
        draw(badge("warn", "Stopped"), error);
    };
    repeat(signal, DRAW_MS, () => draw(isCreated && [badge("good", "Watching"), button("Stop", () => end())]));
    // In fragments, so that the deletion of a million keys is not one message.
    watch(
        spans.map((span) => ({ ...rangeOf(span), fragment: true })),
        signal,
        take,
    ).catch(end);
    return area;
}

function summary({ type, kv }) {
    return {
        at: Date.now(),
        isDelete: type === "DELETE",
        key: atob(kv.key),
        revision: kv.mod_revision,
        bytes: atob(kv.value ?? ""),
    };
}

function row({ at, isDelete, key, revision, value }) {
    return [
        clock(at),
        whole(revision),
        isDelete ? badge("bad", "Delete") : badge("accent", "Put"),
        keyLink(key),
        h("code.excerpt", value),
    ];
}
