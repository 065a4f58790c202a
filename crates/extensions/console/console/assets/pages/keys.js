// Keys by prefix, with `/` between folders; search; and what is done with a selection.

import { spell, unspell } from "../bytes.js";
import { h, patch } from "../dom.js";
import { plural, size, whole } from "../format.js";
import { deletedKeys } from "../keys/deleted.js";
import { crumbs, detail, keyLink } from "../keys/detail.js";
import { create } from "../keys/edit.js";
import { glimpses } from "../keys/kubernetes.js";
import { momentField, momentName, parseMoment, revisionAt } from "../keys/past.js";
import { mayWriteSome } from "../keys/rights.js";
import { Selection } from "../keys/selection.js";
import { addValues, list, scan } from "../keys/store.js";
import { importKeys } from "../keys/transfer.js";
import { undo } from "../keys/undo.js";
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

export default async (params, signal) => {
    const past = await pastOf(params, signal);
    if (params.key) return detail(unspell(params.key), past, signal);
    const [prefix, from, search] = [params.prefix, params.from, params.search].map((text) => unspell(text ?? ""));
    const { revision } = past;
    // A selection is exported and changed as it is now, so the past has none.
    const selection = past.text ? null : new Selection(params, signal);
    const results = () =>
        search
            ? searching({ prefix, search, inValues: Boolean(params.values), revision }, selection, signal)
            : browsing({ prefix, from, revision }, selection, signal);
    const exporting = selection && button("Export all", () => selection.exportAll());
    const writing = [
        button("Undo…", () => undo({ key: prefix, isFolder: true }, revision ?? past.text)),
        selection && [button("Import", importKeys), button("New key", () => create(prefix), { class: "primary" })],
    ];
    return [
        heading("Keys", crumbs(prefix, "keys", revision), exporting, mayWriteSome() ? writing : badge("neutral", "Read-only")),
        staleness(signal),
        form(
            "filters",
            (values) => go("keys", values),
            field("Prefix", textInput("prefix", params.prefix)),
            field("Containing", textInput("search", params.search)),
            checkbox("In values too", { name: "values", checked: Boolean(params.values) }),
            momentField("As of", past.text),
            h("button", "Find"),
        ),
        past.notice,
        !past.isRefused && results(),
        selection?.bar,
    ];
};

/** The `revision` that the parameter `at` means, and a `notice` that says so, or why it means none. */
async function pastOf({ at: text, ...rest }, signal) {
    if (!text) return {};
    try {
        const moment = parseMoment(text);
        const target = { key: unspell(rest.key || rest.prefix || ""), isFolder: !rest.key };
        const revision = await revisionAt(moment, target, signal);
        const notice = h("p.notice.accent.row", `As of ${momentName(revision, moment)}.`, link("Show the present", "keys", rest));
        return { text, revision, notice };
    } catch (error) {
        return { text, notice: problem(error), isRefused: true };
    }
}

function browsing({ prefix, from, revision }, selection, signal) {
    if (selection) selection.all = [{ key: prefix, isFolder: true }];
    const deleted = !revision && !from && deletedKeys(prefix, signal);
    let wasEmpty = false;
    const area = polled(signal, REFRESH_MS, async () => {
        const { entries, count, next } = await list(prefix, from, revision);
        await addValues(
            entries.filter((entry) => !entry.isFolder),
            revision,
        );
        // A folder that is empty, or has just become so, says why.
        if (deleted && !count && !wasEmpty) deleted.search();
        wasEmpty = !count;
        const page = (text, start) => link(text, "keys", { prefix: spell(prefix), from: spell(start), at: revision });
        const title = [
            plural(count, "key") + (from && " from here on"),
            from && page("First page", ""),
            next && page("Next page", next),
        ];
        const briefs = await briefsOf(entries);
        return card(title, entries.length ? listing(briefs, { prefix, revision }, selection) : empty("No keys here."));
    });
    return [area, deleted];
}

function searching({ prefix, search, inValues, revision }, selection, signal) {
    const [area, matches] = [h("div.stack"), []];
    let [searched, isStopped, isComplete] = [0, false, false];
    const show = (status, error) => {
        const title = [`${whole(matches.length)} found in ${plural(searched, "key")}`, status];
        const none = empty(isComplete ? "No match." : "No match so far.");
        patch(
            area,
            error && problem(error),
            card(title, matches.length ? listing(matches, { prefix, revision }, selection) : none),
        );
    };
    const run = async () => {
        for await (const pairs of scan(prefix, { keys_only: !inValues, revision })) {
            const found = [];
            let isFull = false;
            for (const pair of pairs) {
                if ((isFull = matches.length + found.length === MATCHES_MAX)) break;
                if (pair.key.includes(search) || pair.value?.includes(search)) found.push(pair);
                searched++;
            }
            matches.push(...(await briefsOf(found, search)));
            if (isFull) return show(badge("warn", "Stopped: narrow the search"));
            if (isStopped || signal.aborted) return show(badge("warn", "Stopped"));
            show(button("Stop", () => (isStopped = true)));
        }
        isComplete = true;
        if (selection) selection.all = matches;
        if (!inValues) {
            await addValues(matches, revision);
            (await briefsOf(matches, search)).forEach((brief, index) => Object.assign(matches[index], brief));
        }
        show(badge("good", "Complete"));
    };
    run().catch((error) => show(badge("bad", "Failed"), error));
    return area;
}

/** The entries with as much of each value as its row shows: the beginning, or the place of the match. */
async function briefsOf(entries, search = "") {
    const glimpse = await glimpses(entries.map(({ value }) => value));
    return entries.map(({ value, ...entry }) => {
        if (value === undefined) return entry;
        const from = Math.max(0, value.indexOf(search) - LEAD_BYTES);
        return { ...entry, value: undefined, bytes: value.length, text: glimpse(value, 80, from) };
    });
}

function listing(entries, { prefix, revision }, selection) {
    const rows = entries.map((entry) => {
        const { key, isFolder } = entry;
        const name = spell(key.slice(prefix.lastIndexOf("/") + 1) || key);
        const folder = () => h("code.bytes.folder", link(name, "keys", { prefix: spell(key), at: revision }));
        const first = h("div.check", selection?.checkbox(entry), isFolder ? folder() : keyLink(key, name, revision));
        if (isFolder) return [first, h("span.quiet", plural(entry.count, "key"))];
        return [first, h("code.excerpt", entry.text), size(entry.bytes), whole(entry.version), whole(entry.mod_revision)];
    });
    const ids = entries.map(({ key }) => btoa(key));
    return table("Keys", ["Key", "Value", ">Size", ">Version", ">Revision"], rows, ids);
}
