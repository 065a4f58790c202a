// The settings of a member, and where each came from.

import { ask } from "../api.js";
import { fill, h } from "../dom.js";
import { state } from "../state.js";
import { badge, card, empty, heading, memberChoice, problem, rootOnly, table, textInput } from "../widgets.js";

const SHARED = new Map([
    ["cluster", "The cluster (ctl settings)"],
    ["members", "The members"],
    ["fallback", "A fallback: the cluster's value is unreadable"],
]);

export default async ({ member = state.cluster.serving }) => [
    heading("Settings", "The values in force at this member.", memberChoice("settings", member)),
    state.visitor.is_root ? await ask(member, "settings").then(filtered, problem) : rootOnly(),
];

function filtered(settings) {
    const lists = h("div.stack");
    const show = (text) => {
        const found = settings.filter(({ name, value, help }) =>
            `--${name} ${value ?? ""} ${help}`.toLowerCase().includes(text.toLowerCase()),
        );
        fill(
            lists,
            list(
                "Given",
                found.filter(({ origin }) => origin),
            ),
            list(
                "Defaults",
                found.filter(({ origin }) => !origin),
            ),
        );
    };
    show("");
    const oninput = (event) => show(event.target.value);
    return [textInput("filter", "", { type: "search", placeholder: "Filter", "aria-label": "Filter", oninput }), lists];
}

function list(title, settings) {
    const rows = settings.map(({ name, value, origin, help }) => [
        [h("code", name), h("small.prose", help)],
        value === null ? badge("neutral", "Hidden") : value ? h("code.bytes", value) : h("span.quiet", "not set"),
        source(origin),
    ]);
    return card(title, rows.length ? table(title, ["Setting", "Value", "From"], rows) : empty("None."));
}

function source(origin) {
    if (!origin) return h("span.quiet", "Default");
    if (SHARED.has(origin)) return SHARED.get(origin);
    if (origin.startsWith("--")) return "Command line";
    return [/^ETCD_\w+$/.test(origin) ? "Environment" : "File", h("small", origin)];
}
