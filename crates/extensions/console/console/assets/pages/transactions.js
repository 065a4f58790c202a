// TiKV's transactions that hold locks or wait for one. A search wakes regions, so it is not repeated by itself.

import { ask, call } from "../api.js";
import { spell } from "../bytes.js";
import { h, patch } from "../dom.js";
import { clock, duration, latency, plural, whole } from "../format.js";
import { tikvKey } from "../regions/names.js";
import { obstacle } from "../regions/shared.js";
import { answering, state } from "../state.js";
import { badge, button, card, empty, go, heading, link, note, problem, stat, table, warning } from "../widgets.js";

/** @typedef {{start_ts: string, key: string, primary: string, is_primary: boolean, kind: string, ttl_ms: number, is_async: boolean, region: number}} Lock */
/** @typedef {{waiter: string, holder: string, key: string}} Wait */
/** @typedef {{now: string, safe_point: string, locks: Lock[], searched: number, unanswered: number[], cut: number[], next: string | null}} Search */

/** A further search pauses once it has found so many locks. */
const FURTHER_LOCKS = 2000;
const [TRANSACTIONS_SHOWN, LOCKS_SHOWN] = [100, 5];
const COLUMNS = ["Transaction", "State", ">Age", "Primary key", "Locks", ">Waiters"];

/**
 * The physical part of a timestamp.
 * @type {(timestamp: string) => number}
 */
const epochMs = (timestamp) => Number(BigInt(timestamp) >> 18n);

/** @type {(key: string) => Node} */
const keyText = (key) => h("span.key", { title: spell(atob(key)) }, tikvKey(atob(key)));

/** @type {(params: object, signal: AbortSignal) => unknown[]} */
export default (_, signal) => {
    const subtitle = "Those of TiKV's API that hold locks, the oldest first.";
    if (obstacle(true)) return [heading("Transactions", subtitle), obstacle(true)];
    const area = h("div.stack", empty("Searching…"));
    search(area, signal).catch((error) => patch(area, problem(error)));
    const again = button("Search again", () => go("transactions"));
    return [heading("Transactions", subtitle, again), area];
};

/** @type {(area: Element, signal: AbortSignal) => Promise<void>} */
async function search(area, signal) {
    const asked = answering().map(({ id }) => ask(id, "lock_waits").catch(() => []));
    /** @type {Search} */
    let found = await call({ locks: { from: "" } });
    /** @type {Wait[]} */
    const waits = (await Promise.all(asked)).flat();
    const further = async () => {
        const enough = found.locks.length + FURTHER_LOCKS;
        while (found.next && found.locks.length < enough && !signal.aborted) {
            const more = await call({ locks: { from: found.next } });
            const joined = ["locks", "unanswered", "cut"].map((list) => [list, [...found[list], ...more[list]]]);
            found = { ...more, ...Object.fromEntries(joined), searched: found.searched + more.searched };
            show();
        }
    };
    const show = () => patch(area, content(found, waits, further));
    show();
}

/** @type {(found: Search, waits: Wait[], further: () => Promise<void>) => unknown[]} */
function content({ now, safe_point, locks, searched, unanswered, cut, next }, waits, further) {
    const all = [...Map.groupBy(locks, (lock) => lock.start_ts)].sort(([one], [other]) => Number(BigInt(one) - BigInt(other)));
    const rows = all.slice(0, TRANSACTIONS_SHOWN).map(([start, held]) => row(start, held, epochMs(now), waits));
    const waitRows = waits.map(({ waiter, holder, key }) => [h("code", waiter), h("code", holder), keyText(key)]);
    /** @type {(ids: number[]) => string} */
    const named = (ids) => `${plural(ids.length, "region")} (${ids.slice(0, 10).join(", ")}${ids.length > 10 ? ", …" : ""})`;
    const collected = safe_point === "0" ? null : duration(Math.max(0, epochMs(now) - epochMs(safe_point)) / 1000);
    return [
        unanswered.length > 0 && warning(`No answer from ${named(unanswered)}: their locks are missing.`),
        cut.length > 0 && warning(`Only the first locks of ${named(cut)} were read.`),
        h(
            "dl.stats",
            stat("Transactions", whole(all.length), `with ${plural(locks.length, "lock")} at ${clock(epochMs(now))}`),
            stat("Waiting for a lock", whole(waits.length), "pessimistic transactions"),
            stat("Regions searched", whole(searched), next ? `of ${whole(state.cluster.sharding.census?.regions)}` : "all of them"),
            stat("Safe point", collected ? `${collected} ago` : "None yet", "older versions are collected"),
        ),
        card(
            [
                all.length > rows.length ? `The oldest ${rows.length} transactions` : "Lock holders",
                Boolean(next) && button("Search further", further),
            ],
            rows.length ? table("Lock holders", COLUMNS, rows) : empty("No lock was found."),
            note(
                "The next client that meets an expired lock resolves it, and garbage collection does at the latest. ",
                h("code", "quorate ctl transaction START_TS"),
                " tells whether a transaction has committed.",
            ),
        ),
        waits.length > 0 && card("Lock waits", table("Lock waits", ["Transaction", "Waits for", "Key"], waitRows)),
    ];
}

/** @type {(start: string, held: Lock[], nowMs: number, waits: Wait[]) => unknown[]} */
function row(start, held, nowMs, waits) {
    const ageMs = Math.max(0, nowMs - epochMs(start));
    // Heartbeats extend the primary lock alone, so no other tells whether the transaction lives.
    const primary = held.find((lock) => lock.is_primary);
    const phase = held.every(({ kind }) => kind === "PessimisticLock") ? "Locking" : "Committing";
    const condition = !primary
        ? badge("neutral", "Primary not seen")
        : ageMs > primary.ttl_ms
          ? badge("warn", "Expired")
          : badge("accent", phase);
    const shown = held
        .slice(0, LOCKS_SHOWN)
        .map(({ key, kind, region }) =>
            h("div.chips", keyText(key), h("span.quiet", kind), link(`region ${region}`, "regions", { id: region })),
        );
    return [
        [h("code", start), h("small", `began at ${clock(epochMs(start))}${held[0].is_async ? " · async commit" : ""}`)],
        [condition, primary && h("small", `TTL ${latency(primary.ttl_ms / 1000)}`)],
        ageMs < 60_000 ? latency(ageMs / 1000) : duration(ageMs / 1000),
        keyText(held[0].primary),
        [shown, held.length > LOCKS_SHOWN && h("small", `and ${whole(held.length - LOCKS_SHOWN)} more`)],
        whole(waits.filter(({ holder }) => holder === start).length),
    ];
}
