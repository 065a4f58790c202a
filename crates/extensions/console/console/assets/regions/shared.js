// What the pages about stores, regions, plans and transactions share.

import { call } from "../api.js";
import { hexOf, spell, unspell } from "../bytes.js";
import { h } from "../dom.js";
import { state } from "../state.js";
import { field, rootOnly, select, warning } from "../widgets.js";
import { KEYSPACES, tikvKey } from "./names.js";

/**
 * One of placement's routes. With a body it changes something.
 * @type {(route: string, body?: object) => Promise<any>}
 */
export const placement = (route, body) => call({ placement: { route, body } });

/**
 * What stands in place of a page that can't be shown, if anything does.
 * @type {(needsRoot: boolean) => Node | false}
 */
export function obstacle(needsRoot) {
    if (!state.cluster.sharding) return warning("This member has no store: it runs without --tikv.");
    return needsRoot && !state.visitor.is_root && rootOnly();
}

/**
 * The region key of a client's key, in hexadecimal: groups of eight bytes, each followed by 255 less its padding.
 * @type {(key: string) => string}
 */
function regionKey(key) {
    let encoded = "";
    for (let at = 0; at <= key.length; at += 8) {
        const group = key.slice(at, at + 8);
        encoded += group.padEnd(8, "\0") + String.fromCharCode(247 + group.length);
    }
    return Array.from(encoded, hexOf).join("");
}

/**
 * The field that says which API a typed key belongs to.
 * @type {(chosen?: string) => Node}
 */
export function keyspaceField(chosen) {
    const options = [["", "API V1"], ...Object.keys(KEYSPACES).map((mode) => [mode, `API V2 ${mode}`])];
    return field("Keyspace", select(options, chosen, { name: "keyspace" }));
}

/** @type {(typed: {key?: string, keyspace?: string}) => string} */
export function typedRegionKey({ key = "", keyspace }) {
    const whole = (Object.hasOwn(KEYSPACES, keyspace) ? KEYSPACES[keyspace] : "") + unspell(key);
    return whole && regionKey(whole);
}

/**
 * A region's boundary as the key that a client would give.
 * @type {(hex: string, isEnd?: boolean) => Node}
 */
export function boundary(hex, isEnd = false) {
    if (!hex) return h("span.quiet", isEnd ? "last key" : "first key");
    const bytes = hex.replace(/../g, (digits) => String.fromCharCode(parseInt(digits, 16)));
    const decoded = bytes.replace(/([^]{8})([^])/g, (_, group, marker) => group.slice(0, marker.charCodeAt(0) - 247));
    // A raw key of API V1 is not encoded.
    const key = regionKey(decoded).toLowerCase() === hex.toLowerCase() ? decoded : bytes;
    return h("span.key", { title: spell(key) }, tikvKey(key, isEnd));
}
