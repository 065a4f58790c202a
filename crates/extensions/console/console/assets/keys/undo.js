// Taking a key or a folder back to an earlier revision, by new revisions. It writes only what differs, so it can be repeated.
//
// This module reads and writes the keys. The member decides on each, by the rules of `quorate ctl undo`.

import { call, etcd } from "../api.js";
import { hexOf, spell } from "../bytes.js";
import { fill, h } from "../dom.js";
import { plural, size, whole } from "../format.js";
import { checkbox, dialog, go, problem, warning } from "../widgets.js";
import { checkWritable, review } from "./bulk.js";
import { decodedChanges, drawn } from "./diff.js";
import { CALL_VALUES_MAX, glimpse, identify } from "./kubernetes.js";
import { lastChanges, momentField, momentName, parseMoment, revisionAt, spansOf } from "./past.js";
import { mayReadAll } from "./rights.js";
import { batches, bytesOf, each, lookUp, put, remove, unchanged } from "./store.js";

/**
 * @typedef {import("./past.js").Target} Target
 * @typedef {{key: string, value: string, mod_revision: string, lease?: string, decoded?: import("./kubernetes.js").Decoded}} Pair
 * @typedef {{key: string, old?: Pair, now?: Pair, isLeaseGone?: boolean}} Difference
 * @typedef {{only_deleted: boolean, without_lease: boolean, live_leases: boolean}} Choices
 * @typedef {Difference & {label: string, is_write: boolean, rank: number}} Step
 * @typedef {{steps: Step[], counts: {keys: number, text: string}[], warnings: string[], refusal?: string}} Plan
 */

const UNDO_KEYS_MAX = 10_000;
const UNDO_BYTES_MAX = 64 << 20;
const SKIPPED_KEYS_NAMED = 10;

/** More than the console takes on. */
class TooMany extends Error {}

/**
 * Asks for the moment, which is `at` at first, and for the choices.
 * @type {(target: Target, at?: string, onlyDeleted?: boolean) => Promise<void>}
 */
export async function undo(target, at = "", onlyDeleted = false) {
    const [asking, advice] = [momentField("Back to", at, { required: true }), h("div.stack")];
    const submit = async ({ at: text, leased, live, deleted }, signal) => {
        fill(advice);
        const moment = parseMoment(text);
        try {
            const revision = await revisionAt(moment, target, signal);
            // An age would mean a later revision at the next attempt.
            /** @type {Element} */ (asking).querySelector("input").value = revision;
            const found = await differences(target, revision, Boolean(deleted), signal);
            await addObjects(found);
            await addLeases(found);
            const choices = { only_deleted: Boolean(deleted), without_lease: Boolean(leased), live_leases: Boolean(live) };
            return await preview(target, await plan(found, choices, signal), momentName(revision, moment));
        } catch (error) {
            const needsBackup = /compacted|is not known/.test(error.message);
            const needsApiServer = /--kubeconfig/.test(error.message);
            const leaseFlags = needsApiServer ? [] : [leased && "--without-lease", live && "--live-leases"];
            const flags = [deleted && "--only-deleted", ...leaseFlags, needsBackup && "--from BACKUP"];
            if (needsBackup || needsApiServer || error instanceof TooMany || /too large|quota/.test(error.message))
                fill(advice, command(target, moment, flags.filter(Boolean), needsApiServer));
            throw error;
        }
    };
    const name = h("code.bytes", spell(target.key));
    const isDone = await dialog(
        { title: target.isFolder ? "Undo a folder's changes" : "Undo a key's changes", verb: "Preview", submit },
        h("p", target.isFolder ? (target.key ? ["All keys that begin with ", name] : "All keys") : name),
        asking,
        target.isFolder && checkbox("Only bring back deleted keys", { name: "deleted", checked: onlyDeleted }),
        checkbox("Include keys whose lease is gone", { name: "leased" }),
        checkbox("Include keys whose lease is alive", { name: "live" }),
        advice,
    );
    if (isDone) go("keys", { [target.isFolder ? "prefix" : "key"]: spell(target.key) });
}

/** @type {(target: Target, revision: string, onlyDeleted: boolean, signal: AbortSignal) => Promise<Difference[]>} */
async function differences(target, revision, onlyDeleted, signal) {
    const changed = await changedKeys(target, revision, onlyDeleted, signal);
    // Both states are read in step, so that values which turn out equal are not kept.
    const current = lookUp(changed.filter(({ is_deletion }) => !is_deletion));
    const found = [];
    let bytes = 0;
    for await (const [{ key, is_deletion }, old] of lookUp(changed, Infinity, revision)) {
        signal.throwIfAborted();
        const [, now] = is_deletion ? [] : (await current.next()).value;
        if (old?.value === now?.value && old?.lease === now?.lease) continue;
        found.push({ key, old, now });
        bytes += bytesOf([old, now].filter(Boolean));
        checkLimits(found.length, bytes);
    }
    return found;
}

/** @type {(target: Target, revision: string, onlyDeleted: boolean, signal: AbortSignal) => Promise<import("./past.js").Change[]>} */
async function changedKeys(target, revision, onlyDeleted, signal) {
    const spans = spansOf(target);
    if (!spans.length) throw new Error("You may read no key under this prefix.");
    const changed = [];
    for await (const { changes, compacted, present } of lastChanges(spans, { min_revision: String(BigInt(revision) + 1n) })) {
        signal.throwIfAborted();
        if (BigInt(revision) < compacted) throw new Error(`Changes before revision ${whole(compacted)} are compacted.`);
        if (BigInt(revision) > present) throw new Error(`The newest revision is ${whole(present)}.`);
        changed.push(...changes.filter(({ is_deletion }) => is_deletion || !onlyDeleted));
        checkLimits(changed.length, bytesOf(changed));
    }
    return changed;
}

/** @type {(keys: number, bytes: number) => void} */
function checkLimits(keys, bytes) {
    if (keys <= UNDO_KEYS_MAX && bytes <= UNDO_BYTES_MAX) return;
    throw new TooMany(`The console undoes at most ${plural(UNDO_KEYS_MAX, "key")} and ${size(UNDO_BYTES_MAX)} at once.`);
}

/** @type {(found: Difference[]) => Promise<void>} */
async function addObjects(found) {
    const pairs = found.flatMap(({ old, now }) => [old, now]).filter(Boolean);
    const decoded = await identify(pairs.map(({ value }) => value));
    pairs.forEach((pair) => (pair.decoded = decoded.get(pair.value)));
}

/** @type {(found: Difference[]) => Promise<void>} */
async function addLeases(found) {
    const ids = [...new Set(found.map(({ old }) => old?.lease).filter(Boolean))];
    const answers = await each(ids, (ID) => etcd("lease/timetolive", { ID }));
    const gone = new Set(ids.filter((_, index) => !answers[index].grantedTTL));
    found.forEach((one) => (one.isLeaseGone = gone.has(one.old?.lease)));
}

/** @type {(found: Difference[], choices: Choices, signal: AbortSignal) => Promise<Plan>} */
async function plan(found, choices, signal) {
    const version = (/** @type {Pair} */ pair) =>
        pair && { value_bytes: pair.value.length, lease: pair.lease ?? "0", object: pair.decoded?.object };
    const sent = (/** @type {Difference} */ { key, old, now, isLeaseGone }) => ({
        key: btoa(key),
        old: version(old),
        now: version(now),
        is_same_value: old?.value === now?.value,
        is_lease_gone: isLeaseGone,
    });
    const steps = [];
    let answer = { tally: {}, steps: [], counts: [], warnings: [] };
    for (const batch of batches(found, CALL_VALUES_MAX, (one) => JSON.stringify(sent(one)).length)) {
        signal.throwIfAborted();
        answer = await call({ values: { plan_undo: { choices, tally: answer.tally, keys: batch.map(sent) } } });
        if (answer.refusal) break;
        steps.push(...answer.steps.flatMap((step, index) => (step ? { ...batch[index], ...step } : [])));
    }
    return { ...answer, steps };
}

/** @type {(target: Target, plan: Plan, moment: string) => Promise<boolean>} */
function preview(target, { steps, counts, warnings, refusal }, moment) {
    if (refusal) throw new Error(`Refused: ${refusal}.`);
    const summary = counts.flatMap(({ keys, text }) => (keys ? `${text}.` : [])).join(" ");
    const writes = steps.filter(({ is_write }) => is_write).sort((one, other) => one.rank - other.rank);
    if (!writes.length) throw new Error(summary || `Nothing differs from ${moment}.`);
    const skipped = steps.filter(({ is_write }) => !is_write).slice(0, SKIPPED_KEYS_NAMED);
    const named = skipped.map(({ key, label }) => h("div", `${label}: `, h("code.bytes", spell(key))));
    return review(
        { title: "Preview", verb: "Undo", dismiss: "Back", done: "Undid the changes of", column: "Difference" },
        writes.map((one) => change(one, writes.length === 1)),
        [
            h("p", `Back to ${moment}. ${summary}`),
            named.length > 0 && h("div.quiet", named),
            target.isFolder && !mayReadAll(target.key) && warning("This covers only the keys that you may read."),
            ...warnings.map((text) => warning(`Warning: ${text}.`)),
        ],
    );
}

/** @type {(step: Step, isOnly: boolean) => object} */
function change({ key, old, now, label, isLeaseGone }, isOnly) {
    checkWritable(key);
    // A review lists the tone `warn` first: those are the changes that replace something.
    const tone = now ? "warn" : "good";
    const { value, decoded } = old ?? now;
    const detail = () => {
        const lines = h("div");
        const details = h("details", { open: isOnly }, h("summary", h("code", glimpse(value, decoded, 32) || "(empty)")), lines);
        details.ontoggle = async () => fill(lines, await decodedChanges(now?.value, old?.value, false).then(drawn, problem));
        return details;
    };
    const operation = old ? put(key, old.value, isLeaseGone ? undefined : old.lease) : remove(key);
    return { key, label, tone, detail, compare: [unchanged(key, now)], success: [operation] };
}

/** @type {(target: Target, moment: import("./past.js").Moment, flags: string[], needsApiServer: boolean) => Node[]} */
function command({ key, isFolder }, { revision, timeMs }, flags, needsApiServer) {
    if (key.includes("\0")) return [h("p", "No command line can hold this name. Use quorate ctl undo on a folder above it.")];
    const isFlagLike = key.startsWith("-");
    const folder = key ? `--prefix${isFlagLike ? "=" : " "}${shellWord(key)}` : "--all-keys";
    const options = ["--to", revision ?? new Date(timeMs).toJSON(), ...flags];
    // It would take a key behind it for its value.
    if (needsApiServer) options.unshift("--kubeconfig");
    const words = isFolder ? [folder, ...options] : [...options, `${isFlagLike ? "-- " : ""}${shellWord(key)}`];
    return [h("p", "Use this command instead:"), h("pre", `quorate ctl undo ${words.join(" ")}`)];
}

/**
 * Bytes as one word of bash or zsh.
 * @type {(bytes: string) => string}
 */
function shellWord(bytes) {
    if (/^[\w/.:-]+$/.test(bytes)) return bytes;
    if (/^[ -&(-[\]-~]*$/.test(bytes)) return `'${bytes}'`;
    return `$'${bytes.replace(/[^\w/.:-]/g, (byte) => `\\x${hexOf(byte)}`)}'`;
}
