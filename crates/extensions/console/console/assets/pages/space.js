// What takes the space under a prefix. The member reads the prefix's whole index for it, so it is measured only on request.

import { etcd } from "../api.js";
import { spell, unspell } from "../bytes.js";
import { fill, h } from "../dom.js";
import { clock, percent, plural, size, whole } from "../format.js";
import { commonFolder } from "../keys/bulk.js";
import { crumbs, keyLink } from "../keys/detail.js";
import { authorParts } from "../keys/past.js";
import { mayReadAll, readablePrefixes } from "../keys/rights.js";
import { insets } from "../keys/treemap.js";
import { members, nameOf, state } from "../state.js";
import { address, button, card, empty, go, heading, link, meter, note, problem, stat, table } from "../widgets.js";

/**
 * @typedef {{live_keys: number, live_bytes: number, old_versions: number, old_bytes: number}} Usage
 * @typedef {Usage & {key: string, depth?: number, author?: import("../keys/past.js").Author}} Item
 * @typedef {Item & {kind: "folder" | "key" | "rest"}} Part
 * @typedef {{total: Usage, prefixes: Item[], largest: Item[], rewritten: Item[], compacted?: string}} Measured
 */

const REQUEST = { depth: 4, prefixes_max: 500, keys_max: 30 };
const [PARTS_SHOWN, KEYS_SHOWN] = [30, 10];
/** The prefixes that are measured one by one, for a user who may read only those. */
const PERMITTED_PREFIXES_MAX = 16;
/** The member cuts keys to this length. */
const KEY_BYTES_MAX = 1024;
/** A smaller part is only in the table. */
const TILE_SHARE_MIN = 0.003;
/** A smaller tile has only the last level of its name. */
const WHOLE_NAME_SHARE_MIN = 0.1;
/** The shapes of the map, as in `pages.css`. */
const [WIDE_ASPECT, NARROW_ASPECT] = [3, 1];
/** Smaller parts are summed up, after the first few. */
const PART_SHARE_MIN = 0.001;
const PARTS_SHOWN_LEAST = 3;
const FIGURES = ["live_keys", "live_bytes", "old_versions", "old_bytes"];

/** @type {(params: {prefix?: string}, signal: AbortSignal) => Node[]} */
export default (params, signal) => {
    const prefix = unspell(params.prefix ?? "");
    const area = h("div.stack", empty("Measuring…"));
    measure(prefix, signal)
        .then((measured) => report(prefix, measured))
        .catch(problem)
        .then((content) => fill(area, content));
    const again = button("Measure again", () => go("space", params), { id: "measure" });
    return [heading("Space", crumbs(prefix, "space"), link("Browse these keys", "keys", { prefix: spell(prefix) }), again), area];
};

/** @type {(usage: Usage) => number} */
const bytes = (usage) => usage.live_bytes + usage.old_bytes;
/** @type {(one: Usage, other: Usage) => number} */
const largerFirst = (one, other) => bytes(other) - bytes(one);
/** @type {(figure: (name: string) => number) => Usage} */
const usageOf = (figure) => /** @type {Usage} */ (Object.fromEntries(FIGURES.map((name) => [name, figure(name)])));
/** @type {(all: Usage[]) => Usage} */
const summed = (all) => usageOf((name) => all.reduce((sum, usage) => sum + usage[name], 0));

/** @type {(prefix: string, signal: AbortSignal) => Promise<Measured>} */
async function measure(prefix, signal) {
    const [totals, prefixes, largest, rewritten] = [[], [], [], []];
    const permitted = readablePrefixes(prefix).slice(0, PERMITTED_PREFIXES_MAX);
    if (!permitted.length) throw new Error("Your roles permit reading no whole prefix here, and only those are measured.");
    let compacted;
    for (const root of permitted) {
        signal.throwIfAborted();
        const answer = await etcd("quorate/keys/usage", { ...REQUEST, prefix: btoa(root) });
        const items = (list = []) =>
            list.map(({ key, prefix: folder, depth, usage, author }) => ({
                ...usageOf((name) => Number(usage?.[name] ?? 0)),
                key: atob(key ?? folder),
                depth: root === prefix ? depth : depth + 1,
                author,
            }));
        const [total] = items([{ key: btoa(root), depth: 0, usage: answer.total }]);
        totals.push(total);
        prefixes.push(...(root === prefix ? [] : [total]), ...items(answer.prefixes));
        largest.push(...items(answer.largest));
        rewritten.push(...items(answer.most_rewritten));
        compacted = answer.compact_revision;
    }
    rewritten.sort((one, other) => other.old_versions - one.old_versions);
    return { total: summed(totals), prefixes, largest: largest.sort(largerFirst), rewritten, compacted };
}

/**
 * Parts that add up to the total. A folder with more than half of it, such as `/registry/`, is shown as its own parts.
 * @type {(prefix: string, measured: Measured) => Part[]}
 */
function partsOf(prefix, { total, prefixes, largest }) {
    const below = (folder, depth) => prefixes.filter((item) => item.depth === depth && item.key.startsWith(folder));
    const open = (folder, depth) =>
        below(folder, depth).flatMap((item) =>
            bytes(item) > bytes(total) / 2 && below(item.key, depth + 1).length ? open(item.key, depth + 1) : [item],
        );
    const folders = open(prefix, 1).map((item) => ({ ...item, kind: "folder" }));
    const keys = largest.filter(({ key }) => !folders.some((folder) => key.startsWith(folder.key)));
    const parts = [...folders, ...keys.map((item) => ({ ...item, kind: "key" }))]
        .sort(largerFirst)
        .filter((part, index) => index < PARTS_SHOWN_LEAST || bytes(part) >= PART_SHARE_MIN * bytes(total))
        .slice(0, PARTS_SHOWN);
    const listed = summed(parts);
    return [...parts, { ...usageOf((name) => total[name] - listed[name]), key: "", kind: "rest" }].filter(bytes);
}

/** @type {(prefix: string, measured: Measured) => unknown[]} */
function report(prefix, measured) {
    const { total, largest, rewritten, compacted } = measured;
    const scope = `only the prefixes that your roles permit reading, at most ${PERMITTED_PREFIXES_MAX}`;
    const partial = !mayReadAll(prefix) && h("p.notice", `This counts ${scope}.`);
    if (!bytes(total)) return [partial, card("By prefix", empty("No keys and no history here."))];
    const parts = partsOf(prefix, measured);
    const legend = [h("span.swatch", "Live"), h("span.swatch.old", "History")];
    const rows = parts.map((part) => [
        part.kind === "rest"
            ? "Everything else"
            : h(`code.bytes${part.kind === "folder" ? ".folder" : ""}`, partLink(part, prefix)),
        meter(bytes(part) / bytes(total), percent(bytes(part) / bytes(total))),
        ...figures(part),
    ]);
    return [
        partial,
        h(
            "dl.stats",
            stat("Total", size(bytes(total)), `on ${nameOf(state.cluster.serving)}, at ${clock(Date.now())}`),
            stat("Live", size(total.live_bytes), plural(total.live_keys, "key")),
            stat("History", size(total.old_bytes), plural(total.old_versions, "old version")),
            quota(),
        ),
        card(
            ["By prefix", legend],
            h("div.padded", treemap(parts, prefix, bytes(total))),
            table("Parts", ["Prefix or key", "Share", ">Live", ">Keys", ">History", ">Old versions"], rows),
            note(
                "Bytes are those of the stored rows, before compression. A compaction frees the history. ",
                compacted ? `The last one was at revision ${whole(compacted)}.` : "There has been none.",
            ),
        ),
        ranking("Largest keys", largest),
        rewritten.length > 0 && ranking("Most rewritten keys", rewritten),
    ];
}

/** The serving member's use of its quota, which counts all keys. @type {() => Node | undefined} */
function quota() {
    const report = members().find(({ id }) => id === state.cluster.serving)?.report;
    if (!report?.quota_bytes) return report && stat("Quota", "None");
    const share = report.data_bytes / report.quota_bytes;
    return stat("Quota", size(report.quota_bytes), meter(Math.min(1, share), `${percent(share)} used by all keys`));
}

/** @type {(usage: Usage) => string[]} */
const figures = (usage) => [size(usage.live_bytes), whole(usage.live_keys), size(usage.old_bytes), whole(usage.old_versions)];

/** @type {(part: Part, prefix: string) => string} */
const nameIn = ({ key }, prefix) => spell(key.slice(prefix.lastIndexOf("/") + 1) || key);

/** @type {(part: Part) => string} */
function addressOf({ key, kind }) {
    if (kind === "folder") return address("space", { prefix: spell(key) });
    return address("keys", { [key.length < KEY_BYTES_MAX ? "key" : "prefix"]: spell(key) });
}

/** @type {(part: Part, prefix: string) => Node} */
const partLink = (part, prefix) => h("a", { href: addressOf(part) }, nameIn(part, prefix));

/** @type {(parts: Part[], prefix: string, totalBytes: number) => Node} */
function treemap(parts, prefix, totalBytes) {
    const isTile = (part) => part.kind !== "rest" && bytes(part) >= TILE_SHARE_MIN * totalBytes;
    /** @type {Part} */
    const rest = { ...summed(parts.filter((part) => !isTile(part))), key: "", kind: "rest" };
    const tiles = [...parts.filter(isTile), rest].filter(bytes).sort(largerFirst);
    const [wide, narrow] = [WIDE_ASPECT, NARROW_ASPECT].map((aspect) => insets(tiles.map(bytes), aspect));
    // A tile has little room, so what all names begin with is left out.
    const named = parts.filter(isTile);
    const shared = named.length > 1 ? commonFolder(named) : "";
    const tile = (part, index) => {
        const name = part.kind === "rest" ? "Everything else" : nameIn(part, shared.length > prefix.length ? shared : prefix);
        const title = `${name} ${size(bytes(part))}, of which ${size(part.old_bytes)} are history`;
        const style = `--wide: ${wide[index]}; --narrow: ${narrow[index]}; --live: ${(100 * part.live_bytes) / bytes(part)}%`;
        const short = bytes(part) < WHOLE_NAME_SHARE_MIN * totalBytes && name.match(/[^/]+\/?$/)?.[0];
        const label = h("span", h("b", short || name), " ", size(bytes(part)));
        if (part.kind === "rest") return h("div.tile", { style, title }, label);
        return h("a.tile", { style, title, "aria-label": title, href: addressOf(part) }, label);
    };
    return h("div.treemap", { role: "group", "aria-label": "Treemap" }, tiles.map(tile));
}

/** @type {(title: string, items: Item[]) => Node} */
function ranking(title, items) {
    const rows = items.slice(0, KEYS_SHOWN).map((item) => {
        const cut = () => h("code.bytes", link(`${spell(item.key)}…`, "keys", { prefix: spell(item.key) }));
        const name = item.key.length < KEY_BYTES_MAX ? keyLink(item.key) : cut();
        const [live, , ...history] = figures(item);
        return [name, item.live_keys ? live : h("span.quiet", "deleted"), ...history, ...authorParts(item.author)];
    });
    return card(title, table(title, ["Key", ">Live", ">History", ">Old versions", "Last change", "User", "Address"], rows));
}
