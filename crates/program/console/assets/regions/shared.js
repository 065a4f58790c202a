// What the pages about stores, regions, plans and transactions share.

import { call } from "../api.js";
import { hexOf, spell } from "../bytes.js";
import { h } from "../dom.js";
import { state } from "../state.js";
import { rootOnly, warning } from "../widgets.js";

/** @typedef {{id: number, name: string, down_seconds: number | null}} Store */

/**
 * One of placement's routes. With a body it changes something.
 * @type {(route: string, body?: object) => Promise<any>}
 */
export const placement = (route, body) => call({ placement: { route, body } });

/** @type {() => Store[]} */
export const stores = () => state.cluster.sharding?.stores ?? [];

/** @type {(id: number) => string} */
export const storeName = (id) => stores().find((store) => store.id === id)?.name ?? `store ${id}`;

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
export function regionKey(key) {
    let encoded = "";
    for (let at = 0; at <= key.length; at += 8) {
        const group = key.slice(at, at + 8);
        encoded += group.padEnd(8, "\0") + String.fromCharCode(247 + group.length);
    }
    return Array.from(encoded, hexOf).join("");
}

/**
 * A region's boundary as the key that a client would give.
 * @type {(hex: string, open: string) => Node}
 */
export function boundary(hex, open) {
    if (!hex) return h("span.quiet", open);
    const bytes = hex.replace(/../g, (digits) => String.fromCharCode(parseInt(digits, 16)));
    const decoded = bytes.replace(/([^]{8})([^])/g, (_, group, marker) => group.slice(0, marker.charCodeAt(0) - 247));
    // A raw key of API V1 is not encoded.
    const key = spell(regionKey(decoded).toLowerCase() === hex.toLowerCase() ? decoded : bytes);
    return h("span.key", { title: key }, key);
}
