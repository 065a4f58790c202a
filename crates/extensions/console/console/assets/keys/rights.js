// What the visitor's roles permit, so that pages ask only for that. The server decides each request anew.
//
// A span is `[start, end]`, without its end.

import { END, prefixEnd } from "../bytes.js";
import { state } from "../state.js";

const later = (one, other) => (one > other ? one : other);
const earlier = (one, other) => (one < other ? one : other);

/** The spans with a right as the roles name them, in order. */
function granted(right) {
    return state.visitor.permissions
        .filter(({ kind }) => kind.includes(right))
        .map(({ key, range_end }) => {
            const [start, end] = [atob(key), atob(range_end)];
            return [start, end === "\0" ? END : end || `${start}\0`];
        })
        .sort(([one], [other]) => (one < other ? -1 : 1));
}

/** The spans with a right, in order and apart from each other. */
function permitted(right) {
    if (state.visitor.is_root) return [["\0", END]];
    const merged = [];
    for (const [start, end] of granted(right)) {
        const last = merged.at(-1);
        if (last && start <= last[1]) last[1] = later(last[1], end);
        else merged.push([start, end]);
    }
    return merged;
}

/** The spans under `prefix` that may be read, from the key `from` on. */
export function readable(prefix, from = "") {
    const cut = ([start, end]) => [later(start, later(prefix, from)), earlier(end, prefixEnd(prefix))];
    return permitted("READ")
        .map(cut)
        .filter(([start, end]) => start < end);
}

export const mayReadAll = (prefix) =>
    permitted("READ").some(([start, end]) => start <= (prefix || "\0") && prefixEnd(prefix) <= end);

/** The outermost prefixes, `prefix` or longer, whose keys may all be read. */
export function readablePrefixes(prefix) {
    if (mayReadAll(prefix)) return [prefix];
    const starts = [...new Set(granted("READ").map(([start]) => start))].filter(
        (start) => start.startsWith(prefix) && mayReadAll(start),
    );
    return starts.filter((start) => !starts.some((outer) => outer !== start && start.startsWith(outer)));
}

export const mayWrite = (key) => permitted("WRITE").some(([start, end]) => start <= key && key < end);
export const mayWriteSome = () => permitted("WRITE").length > 0;
