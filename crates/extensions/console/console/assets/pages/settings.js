// The settings of a member, and where each came from.

import { ask } from "../api.js";
import { fill, h } from "../dom.js";
import { plural } from "../format.js";
import { may, state } from "../state.js";
import { badge, button, card, empty, heading, memberChoice, needsRole, note, problem, prose, table, textInput } from "../widgets.js";

const SHARED = new Map([
    ["cluster", "The cluster (ctl settings)"],
    ["members", "The members"],
    ["fallback", "A fallback: the cluster's value is unreadable"],
]);

const CHANGING = "`quorate ctl settings set NAME VALUE` changes the quota and the retention for all members. A flag needs a restart.";

export default async ({ member = state.cluster.serving }) => [
    heading("Settings", "The values in force at this member.", memberChoice("settings", member)),
    may("monitoring") ? await ask(member, "settings").then(filtered, problem) : needsRole("monitoring"),
];

/** @typedef {{name: string, value: string | null, origin?: string, help: string}} Setting */

/** The defaults and the explanations are shown only on request. @type {(settings: Setting[]) => Node[]} */
function filtered(settings) {
    const lists = h("div.stack");
    const show = (text, isFull = text !== "") => {
        const found = settings.filter(({ name, value, help }) =>
            `--${name} ${value ?? ""} ${help}`.toLowerCase().includes(text.toLowerCase()),
        );
        const given = found.filter(({ origin }) => origin);
        const defaults = found.filter(({ origin }) => !origin);
        const expand = button(`Show ${plural(defaults.length, "default")}`, () => {
            show(text, true);
            filter.focus({ preventScroll: true });
        });
        fill(lists, list("Given", given, isFull), isFull ? list("Defaults", defaults, true) : card(["Defaults", expand]));
    };
    const oninput = (event) => show(event.target.value);
    const filter = textInput("filter", "", { type: "search", placeholder: "Filter all settings", "aria-label": "Filter", oninput });
    show("");
    return [filter, lists, note(prose(CHANGING))];
}

/** @type {(title: string, settings: Setting[], hasHelp: boolean) => Node} */
function list(title, settings, hasHelp) {
    const rows = settings.map(({ name, value, origin, help }) => [
        [h("code", { title: help }, name), hasHelp && h("small.prose", help)],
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
