// Keys by prefix, with `/` between folders; search; and what is done with a selection.

import { excerpt, spell, unspell } from "../bytes.js";
import { h, patch } from "../dom.js";
import { plural, size, whole } from "../format.js";
import { crumbs, detail, keyLink } from "../keys/detail.js";
import { create } from "../keys/edit.js";
import { mayWriteSome } from "../keys/rights.js";
import { Selection } from "../keys/selection.js";
import { addValues, list, scan } from "../keys/store.js";
import { importKeys } from "../keys/transfer.js";
import {
    badge,
    button,
    card,
    checkbox,
    empty,
    field,
    form,
    go,
    heading,
    link,
    polled,
    problem,
    staleness,
    table,
    textInput,
} from "../widgets.js";

const REFRESH_MS = 2000;
const MATCHES_MAX = 200;
/** How much of a value is shown before a match. */
const LEAD_BYTES = 20;

export default (params, signal) => {
    if (params.key) return detail(unspell(params.key), signal);
    const [prefix, from, search] = [params.prefix, params.from, params.search].map((text) => unspell(text ?? ""));
    const selection = new Selection(params, signal);
    const results = search
        ? searching({ prefix, search, inValues: Boolean(params.values) }, selection, signal)
        : browsing(prefix, from, selection, signal);
    const exporting = button("Export all", () => selection.exportAll());
    const writing = [button("Import", importKeys), button("New key", () => create(prefix), { class: "primary" })];
    return [
        heading("Keys", crumbs(prefix), exporting, mayWriteSome() ? writing : badge("neutral", "Read-only")),
        staleness(signal),
        form(
            "filters",
            (values) => go("keys", values),
            field("Prefix", textInput("prefix", params.prefix)),
            field("Containing", textInput("search", params.search)),
            checkbox("In values too", { name: "values", checked: Boolean(params.values) }),
            h("button", "Find"),
        ),
        results,
        selection.bar,
    ];
};

function browsing(prefix, from, selection, signal) {
    selection.all = [{ key: prefix, isFolder: true }];
    return polled(signal, REFRESH_MS, async () => {
        const { entries, count, next } = await list(prefix, from);
        await addValues(entries.filter((entry) => !entry.isFolder));
        const page = (text, start) => link(text, "keys", { prefix: spell(prefix), from: spell(start) });
        const title = [
            plural(count, "key") + (from && " from here on"),
            from && page("First page", ""),
            next && page("Next page", next),
        ];
        return card(
            title,
            entries.length
                ? listing(
                      entries.map((entry) => brief(entry)),
                      prefix,
                      selection,
                  )
                : empty("No keys here."),
        );
    });
}

function searching({ prefix, search, inValues }, selection, signal) {
    const [area, matches] = [h("div.stack"), []];
    let [searched, isStopped] = [0, false];
    const show = (status, error) => {
        const title = [`${whole(matches.length)} found in ${plural(searched, "key")}`, status];
        const none = empty(selection.all ? "No match." : "No match so far.");
        patch(area, error && problem(error), card(title, matches.length ? listing(matches, prefix, selection) : none));
    };
    const run = async () => {
        for await (const pairs of scan(prefix, { keys_only: !inValues })) {
            for (const pair of pairs) {
                if (matches.length === MATCHES_MAX) return show(badge("warn", "Stopped: narrow the search"));
                if (pair.key.includes(search) || pair.value?.includes(search)) matches.push(brief(pair, search));
                searched++;
            }
            if (isStopped || signal.aborted) return show(badge("warn", "Stopped"));
            show(button("Stop", () => (isStopped = true)));
        }
        selection.all = matches;
        if (!inValues) {
            await addValues(matches);
            matches.forEach((match) => Object.assign(match, brief(match, search)));
        }
        show(badge("good", "Complete"));
    };
    run().catch((error) => show(badge("bad", "Failed"), error));
    return area;
}

/** An entry with as much of its value as its row shows: the beginning, or the place of the match. */
function brief({ value, ...entry }, search = "") {
    if (value === undefined) return entry;
    const from = Math.max(0, value.indexOf(search) - LEAD_BYTES);
    return { ...entry, value: undefined, bytes: value.length, text: excerpt(value, 80, from) };
}

function listing(entries, prefix, selection) {
    const rows = entries.map((entry) => {
        const { key, isFolder } = entry;
        const name = spell(key.slice(prefix.lastIndexOf("/") + 1) || key);
        const target = isFolder ? h("code.bytes.folder", link(name, "keys", { prefix: spell(key) })) : keyLink(key, name);
        const first = h("div.check", selection.checkbox(entry), target);
        if (isFolder) return [first, h("span.quiet", plural(entry.count, "key"))];
        return [first, h("code.excerpt", entry.text), size(entry.bytes), whole(entry.version), whole(entry.mod_revision)];
    });
    const ids = entries.map(({ key }) => btoa(key));
    return table("Keys", ["Key", "Value", ">Size", ">Version", ">Revision"], rows, ids);
}
