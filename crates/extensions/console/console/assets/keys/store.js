// Reading and changing keys through the gateway. A pair has etcd's fields: `key` and `value` as byte strings, numbers as strings.

import { TooLarge, etcd } from "../api.js";
import { END, prefixEnd } from "../bytes.js";
import { leader, state } from "../state.js";
import { readable } from "./rights.js";

const PAGE_ENTRIES = 50;
/** What one request should carry. A range can't be limited by bytes, so pages of a scan grow and shrink towards it. */
const PAGE_BYTES = 512 * 1024;
/** An answer that turns out larger is broken off, and less is asked for. */
const ANSWER_BYTES_MAX = 4 << 20;
const SCAN_KEYS_MAX = 8192;
const VALUES_AT_ONCE = 10;
/** A browser has six connections to a host, and the picture of the cluster needs one. */
const REQUESTS_AT_ONCE = 4;

/** A write was refused, since what it was based on has changed. */
export class Conflict extends Error {}

export const rangeOf = ([start, end]) => ({ key: btoa(start), range_end: btoa(end === END ? "\0" : end) });
export const bytesOf = (pairs) => pairs.reduce((sum, { key, value }) => sum + key.length + (value?.length ?? 0), 0);

const pairOf = (kv, hasValue = true) => ({ ...kv, key: atob(kv.key), value: hasValue ? atob(kv.value ?? "") : undefined });

function unlessTooLarge(error) {
    if (!(error instanceof TooLarge)) throw error;
}

/** Without a leader a member can still tell what it has. So can a parent or a site, of keys with several owners. */
export const consistency = () => ({ serializable: !leader() || Boolean(state.cluster.has_sites) });

/** By a read under this prefix: an empty transaction would be answered from a state that lags. */
export async function presentRevision(prefix) {
    const [span] = readable(prefix);
    return span && (await range(span, { keys_only: true, limit: 1 })).revision;
}

/** Up to `options.limit` pairs; fewer if they are large. */
export async function range(span, options) {
    const request = { ...rangeOf(span), ...consistency(), ...options };
    const answer = await etcd("kv/range", request, options.limit > 1 ? ANSWER_BYTES_MAX : Infinity).catch(unlessTooLarge);
    if (!answer) return range(span, { ...options, limit: Math.ceil(options.limit / 4) });
    const { kvs = [], count = 0, more, header } = answer;
    const pairs = kvs.map((kv) => pairOf(kv, !options.keys_only));
    return { pairs, count: Number(count), more, revision: options.revision ?? header.revision };
}

/** The pair of a key at a revision, or now; undefined if there is none. */
export async function get(key, revision) {
    const { kvs } = await etcd("kv/range", { key: btoa(key), revision, ...consistency() });
    return kvs && pairOf(kvs[0]);
}

/** Each item with the pair of its `key` at a revision, or now, if there is one. */
export async function* lookUp(items, lengthMax = Infinity, revision = undefined) {
    for (const batch of batches(items, Math.min(lengthMax, state.cluster.txn_ops_max), ({ key }) => key.length)) {
        const request = { success: batch.map(({ key }) => ({ request_range: { key: btoa(key), revision, ...consistency() } })) };
        const answer = await etcd("kv/txn", request, batch.length > 1 ? ANSWER_BYTES_MAX : Infinity).catch(unlessTooLarge);
        if (answer) yield* answer.responses.map(({ response_range: { kvs } }, index) => [batch[index], kvs && pairOf(kvs[0])]);
        else yield* lookUp(batch, Math.ceil(batch.length / 4), revision);
    }
}

/** Splits items into lists that fit into one transaction each. `weigh` gives the bytes that one adds to the request. */
export function* batches(items, lengthMax, weigh) {
    let [batch, bytes] = [[], 0];
    for (const item of items) {
        const weight = weigh(item);
        if (batch.length && (batch.length >= lengthMax || bytes + weight > PAGE_BYTES)) {
            yield batch;
            [batch, bytes] = [[], 0];
        }
        batch.push(item);
        bytes += weight;
    }
    if (batch.length) yield batch;
}

/** Adds the values to pairs that were read without, until they turn out to be large. */
export async function addValues(pairs, revision) {
    for await (const [pair, present] of lookUp(pairs, VALUES_AT_ONCE, revision)) {
        Object.assign(pair, present);
        if (bytesOf(pairs) > PAGE_BYTES) return;
    }
}

/** All readable pairs under a prefix at one revision, a page at a time. */
export async function* scan(prefix, options) {
    let [revision, limit] = [options.revision, 16];
    for (let [start, end] of readable(prefix)) {
        for (;;) {
            const page = await range([start, end], { ...options, revision, limit });
            revision = page.revision;
            yield page.pairs;
            if (!page.more) break;
            start = `${page.pairs.at(-1).key}\0`;
            const { length } = page.pairs;
            limit = Math.min(SCAN_KEYS_MAX, 2 * length, Math.ceil((length * PAGE_BYTES) / bytesOf(page.pairs)));
        }
    }
}

/**
 * A page of the keys and folders right under a prefix, how many keys there are from `from` on, and where the next page begins.
 * A folder is skipped, not read: its size is the difference between the counts of the ranges before and behind it.
 */
export async function list(prefix, from, revision) {
    const entries = [];
    let count = 0;
    for (let [start, end] of readable(prefix, from)) {
        let unread = null;
        do {
            const page =
                start < end
                    ? await range([start, end], { keys_only: true, limit: 2 * PAGE_ENTRIES, revision })
                    : { pairs: [], count: 0 };
            revision ??= page.revision;
            if (unread === null) count += page.count;
            else entries.at(-1).count += unread - page.count;
            page.pairs.forEach((pair) => enter(entries, pair, prefix));
            unread = page.count - page.pairs.length;
            if (unread) start = behind(entries.at(-1));
        } while (unread && entries.length <= PAGE_ENTRIES);
    }
    return { entries: entries.slice(0, PAGE_ENTRIES), count, next: entries[PAGE_ENTRIES]?.key };
}

const behind = ({ key, isFolder }) => (isFolder ? prefixEnd(key) : `${key}\0`);

function enter(entries, pair, prefix) {
    // A slash at the very beginning makes no folder of its own.
    const folder = pair.key.slice(0, pair.key.indexOf("/", prefix.length || 1) + 1);
    if (!folder) entries.push({ ...pair, count: 1 });
    else if (entries.at(-1)?.key === folder) entries.at(-1).count++;
    else entries.push({ key: folder, isFolder: true, count: 1 });
}

/** The condition that a key is still as in `pair`; or still absent, without one. */
export const unchanged = (key, pair) => ({
    key: btoa(key),
    target: "MOD",
    result: "EQUAL",
    mod_revision: pair?.mod_revision ?? "0",
});
export const put = (key, value, lease) => ({ request_put: { key: btoa(key), value: btoa(value), lease } });
export const remove = (key) => ({ request_delete_range: { key: btoa(key) } });

/** Carries out all operations, or throws a `Conflict` with the text `refusal`. */
export async function commit(compare, success, refusal) {
    const { succeeded } = await etcd("kv/txn", { compare, success }).catch((error) => {
        if (error.isIndefinite) error.message = `The outcome is unknown; the change may have been made. ${error.message}`;
        throw error;
    });
    if (!succeeded) throw new Conflict(refusal);
}

/** `otherwise` says what to do if they can't be listed. */
export async function leaseIds(otherwise) {
    const { leases: all = [] } = await etcd("lease/leases", {}, ANSWER_BYTES_MAX).catch((error) => {
        if (error instanceof TooLarge) throw new Error(`There are too many leases to list. ${otherwise}`);
        if (!error.message.endsWith("permission denied")) throw error;
        throw new Error(`Only who may read the keys of all leases may list them. ${otherwise}`);
    });
    return all.map(({ ID }) => ID);
}

/** What `request` gives for each item, in their order. */
export async function each(items, request) {
    const [answers, waiting] = [[], items.entries()];
    const work = async () => {
        for (const [index, item] of waiting) answers[index] = await request(item);
    };
    await Promise.all(Array.from({ length: REQUESTS_AT_ONCE }, work));
    return answers;
}

/** Those of these leases that still exist. `keys` is null where they are too many to fetch. */
export async function leases(ids) {
    return (await each(ids, lease)).filter(({ secondsGranted }) => secondsGranted);
}

async function lease(ID) {
    const whole = await etcd("lease/timetolive", { ID, keys: true }, ANSWER_BYTES_MAX).catch(unlessTooLarge);
    const { TTL = 0, grantedTTL = 0, keys = [] } = whole ?? (await etcd("lease/timetolive", { ID }));
    const decoded = whole ? keys.map((key) => atob(key)) : null;
    return { id: ID, secondsLeft: Math.max(0, TTL), secondsGranted: Number(grantedTTL), keys: decoded };
}
