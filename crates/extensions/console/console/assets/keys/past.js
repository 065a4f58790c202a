// What compaction has left of the past: changes with their authors, and the revision of a time.

import { etcd } from "../api.js";
import { fromText, spell } from "../bytes.js";
import { h } from "../dom.js";
import { dateTime, whole } from "../format.js";
import { field, textInput } from "../widgets.js";
import { readable } from "./rights.js";
import { consistency, rangeOf } from "./store.js";

/**
 * @typedef {{time_ms?: string, user?: string, address?: string, is_certificate?: boolean, is_expiry?: boolean}} Author
 * @typedef {{key: string, revision: string, is_deletion?: boolean, version?: string, value: string, author?: Author}} Change
 * @typedef {{changes: Change[], next?: {key: string, revision: string}, compacted: bigint, present: bigint}} Page
 * @typedef {{revision?: string, timeMs?: number}} Moment
 * @typedef {{key: string, isFolder?: boolean}} Target
 */

/** A change that is this close to a time may fall on either side of it. */
const DATING_ERROR_MS_MAX = 1000;
/** A time may be ahead of the browser's clock by as much as a member's clock may be. */
const FUTURE_MS_MAX = 60_000;
const UNIT_MS = { s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/** @type {(target: Target) => string[][]} */
export const spansOf = ({ key, isFolder }) => (isFolder ? readable(key) : [[key, `${key}\0`]]);

/**
 * The changes of a span: by key, and each key's newest first.
 * @type {(span: string[], options: object) => Promise<Page>}
 */
export async function historyPage([start, end], options) {
    const answer = await etcd("quorate/keys/history", { ...rangeOf([start, end]), ...consistency(), ...options });
    const changes = (answer.changes ?? []).map((change) => ({ ...change, key: atob(change.key), value: atob(change.value ?? "") }));
    return { changes, next: answer.next, compacted: BigInt(answer.compact_revision ?? 0), present: BigInt(answer.header.revision) };
}

/**
 * Pages with only the newest change of each key.
 * @param {string[][]} spans
 * @param {object} [options]
 * @returns {AsyncGenerator<Page>}
 */
export async function* lastChanges(spans, options) {
    for (let [start, end] of spans) {
        while (start < end) {
            const page = await historyPage([start, end], options);
            yield { ...page, changes: page.changes.filter(({ key }, index, all) => key !== all[index - 1]?.key) };
            // The older versions of the page's last key are skipped.
            start = page.next ? `${page.changes.at(-1).key}\0` : end;
        }
    }
}

/** @type {(label: string, text?: string, more?: object) => Node} */
export const momentField = (label, text, more) =>
    field(label, textInput("at", text, { placeholder: "revision, time, or 10m ago", ...more }));

/**
 * Digits alone are a revision. A time without a zone is the browser's.
 * @type {(text: string) => Moment}
 */
export function parseMoment(text) {
    const given = text.trim().replace(/ UTC$/, "Z").replace(/ (?=[+-])/, "");
    const revision = given.replaceAll(",", "");
    if (/^[1-9]\d{0,17}$/.test(revision)) return { revision };
    const age = given.match(/^(\d+) ?([smhd]) ago$/);
    const isTime = /^\d{4}-\d\d-\d\d[ T]\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d:\d\d)?$/.test(given);
    // `Date.parse` would take 30 February for a day in March.
    const isDay = isTime && new Date(given.slice(0, 10)).getUTCDate() === Number(given.slice(8, 10));
    const timeMs = age ? Date.now() - Number(age[1]) * UNIT_MS[age[2]] : isDay ? Date.parse(given.replace(" ", "T")) : NaN;
    if (timeMs >= 0) return { timeMs };
    throw new Error(`Give a revision, a time such as ${dateTime(Date.now())}, or an age in s, m, h or d, such as 10m ago.`);
}

/**
 * The newest revision at a moment. Refuses a time that is in the future, or that the target's own changes contradict.
 * @type {(moment: Moment, target: Target, signal: AbortSignal) => Promise<string>}
 */
export async function revisionAt({ revision: given, timeMs }, target, signal) {
    if (given) return given;
    // The member would take it for the present.
    if (timeMs > Date.now() + FUTURE_MS_MAX) {
        throw new Error(`${dateTime(timeMs)} is in the future: check its zone and this computer's clock.`);
    }
    const { revision } = await etcd("quorate/keys/revision-at", { time_ms: timeMs, ...consistency() });
    await checkDating(spansOf(target), revision, timeMs, signal);
    return revision;
}

/**
 * Throws if the times of the spans' own changes contradict a time's revision. One member's wrong clock can lead the search far off.
 * @type {(spans: string[][], revision: string, timeMs: number, signal: AbortSignal) => Promise<void>}
 */
async function checkDating(spans, revision, timeMs, signal) {
    for (const span of spans) {
        // The last key whose version at the revision was seen. Its older ones do not matter.
        let [settled, from] = ["", undefined];
        do {
            signal.throwIfAborted();
            const { changes, next } = await historyPage(span, { from });
            for (const { key, revision: made, author } of changes) {
                if (key === settled) continue;
                const [isBefore, madeMs] = [BigInt(made) <= BigInt(revision), Number(author?.time_ms ?? timeMs)];
                if (isBefore) settled = key;
                if ((isBefore ? madeMs - timeMs : timeMs - madeMs) <= DATING_ERROR_MS_MAX) continue;
                const found = `That time leads to revision ${whole(revision)}, but revision ${whole(made)} is dated ${dateTime(madeMs)}`;
                throw new Error(`${found}, as after a member's clock was wrong. Give a revision.`);
            }
            from = next && atob(next.key) === settled ? { key: next.key, revision: "0" } : next;
        } while (from);
    }
}

/** @type {(revision: string, moment: Moment) => string} */
export const momentName = (revision, { timeMs }) =>
    `revision ${whole(revision)}${timeMs === undefined ? "" : `, the newest at ${dateTime(timeMs)}`}`;

/**
 * The time, the user and the address. Only a name is in the font of code, so none can pose as a remark.
 * @type {(author?: Author) => Node[]}
 */
export function authorParts(author) {
    const remark = (text) => h("span.quiet", text);
    if (!author) return [remark("unknown"), remark("unknown"), remark("unknown")];
    const timeMs = Number(author.time_ms ?? 0);
    const name =
        author.user && h("span", h("code.user", spell(fromText(author.user))), author.is_certificate && remark(" (certificate)"));
    return [
        h("time", { title: new Date(timeMs).toJSON() }, dateTime(timeMs)),
        author.is_expiry ? remark("(lease expired)") : name || remark("(no user)"),
        h("span", author.address ? spell(fromText(author.address)) : "–"),
    ];
}
