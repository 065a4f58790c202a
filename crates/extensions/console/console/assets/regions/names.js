// Names for people: stores by name, and keys of API V2 without their prefix.

import { spell } from "../bytes.js";
import { h } from "../dom.js";
import { size } from "../format.js";
import { state } from "../state.js";

/** @typedef {{id: number, name: string, down_seconds: number | null}} Store */

/** @type {() => Store[]} */
export const stores = () => state.cluster.sharding?.stores ?? [];

/** @type {(id: number) => string} */
export const storeName = (id) =>
    stores().find((store) => store.id === id)?.name ?? state.cluster.sharding?.former_stores?.[id] ?? `store ${id}`;

/**
 * Placement's texts are replicated, so they name stores by id ("store 4", "stores 1 2 4"), and count in bytes.
 * @type {(text: string) => string}
 */
export function readable(text) {
    /** @type {(all: string, one?: string, several?: string) => string} */
    const named = (_, one, several) => (one ?? several).trim().split(" ").map(Number).map(storeName).sort().join(", ");
    const sized = text.replace(/\b(\d+) bytes/g, (_, bytes) => size(Number(bytes)));
    return sized.replace(/\bstore (\d+)|\bstores((?: \d+)+)/g, named).replaceAll(" -> ", " → ");
}

/** The prefixes of the default keyspace, for keys that are typed. */
export const KEYSPACES = { raw: "r\0\0\0", txn: "x\0\0\0" };

/**
 * A key of TiKV's API. One of API V2 begins with its mode and a keyspace's id in three bytes, which become a label.
 * Nothing else tells it from a key of API V1, so only ids below 65,536 count, whose first byte is zero.
 * An end bound at the start of a keyspace is shown as the end of the one before.
 * @type {(key: string, isEnd?: boolean) => unknown}
 */
export function tikvKey(key, isEnd = false) {
    if (key.length < 4 || !/^[rx]\0/.test(key)) return spell(key);
    const [id, rest] = [key.charCodeAt(2) * 256 + key.charCodeAt(3), key.slice(4)];
    const endsKeyspace = isEnd && !rest && id > 0;
    const keyspace = endsKeyspace ? id - 1 : id;
    const label = `V2 ${key[0] === "r" ? "raw" : "txn"}${keyspace ? ` ${keyspace}` : ""}`;
    const text = rest ? spell(rest) : h("span.edge", endsKeyspace ? "last key" : "first key");
    return [h("span.keyspace", { title: `API V2, keyspace ${keyspace}` }, label), " ", text];
}
