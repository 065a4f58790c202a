// The sums and extremes that several parts of the overview show.

import { answering, members, state, total } from "../state.js";

/** @typedef {Record<string, any>} Details The answers to the calls `stores`, `sites` and `events`, or their `error`. */

/** @type {(load: Record<string, number>) => number} */
export const requestsOf = (load) =>
    ["writes", "reads", "tikv_writes", "tikv_reads"].reduce((sum, name) => sum + (load[name] ?? 0), 0);

/** @type {(details: Details) => Record<string, any>[]} */
export const presentStores = ({ stores }) => stores?.stores?.filter((store) => store.state !== "retired") ?? [];

/**
 * The estimated size of the regions that a store has replicas of.
 * @type {(id: number) => number | undefined}
 */
export function heldBytes(id) {
    const held = state.cluster.sharding?.census?.store_bytes;
    return held && (held[id] ?? 0);
}

/**
 * The rate of TiKV's `reads` or `writes`: the members' own count, and placement's for the stores that are no members.
 * @type {(details: Details, kind: string) => number}
 */
export function tikvRate(details, kind) {
    const joined = presentStores(details).filter((store) => !members().some(({ name }) => name === store.name));
    return joined.reduce((sum, store) => sum + store[kind], total(`tikv_${kind}`));
}

/**
 * The greatest value that a member reports, if any does.
 * @type {(value: (report: any) => number | null | undefined) => number | undefined}
 */
export function greatest(value) {
    const values = answering().flatMap(({ report }) => value(report) ?? []);
    return values.length ? Math.max(...values) : undefined;
}
