// Taking a key or a folder back to an earlier revision, by new revisions. It writes only what differs, so it can be repeated.

import { etcd } from "../api.js";
import { hexOf, spell } from "../bytes.js";
import { fill, h } from "../dom.js";
import { plural, size, whole } from "../format.js";
import { checkbox, dialog, go, warning } from "../widgets.js";
import { checkWritable, lockWarning, review } from "./bulk.js";
import { decodedChanges, drawn } from "./diff.js";
import { glimpse } from "./kubernetes.js";
import { lastChanges, momentField, momentName, parseMoment, revisionAt, spansOf } from "./past.js";
import { mayReadAll } from "./rights.js";
import { bytesOf, each, lookUp, put, remove, unchanged } from "./store.js";

/**
 * @typedef {import("./past.js").Target} Target
 * @typedef {{key: string, value: string, mod_revision: string, lease?: string}} Pair
 * @typedef {{key: string, old?: Pair, now?: Pair}} Difference
 */

const UNDO_KEYS_MAX = 10_000;
const UNDO_BYTES_MAX = 64 << 20;

/** More than the console takes on. */
class TooMany extends Error {}

/**
 * Asks for the moment, which is `at` at first, and for the choices.
 * @type {(target: Target, at?: string, onlyDeleted?: boolean) => Promise<void>}
 */
export async function undo(target, at = "", onlyDeleted = false) {
    const [asking, advice] = [momentField("Back to", at, { required: true }), h("div.stack")];
    const submit = async ({ at: text, leased, deleted }, signal) => {
        fill(advice);
        const moment = parseMoment(text);
        try {
            const revision = await revisionAt(moment, target, signal);
            // An age would mean a later revision at the next attempt.
            /** @type {Element} */ (asking).querySelector("input").value = revision;
            const found = await differences(target, revision, Boolean(deleted), signal);
            return await preview(target, found, momentName(revision, moment), Boolean(leased));
        } catch (error) {
            const needsBackup = /compacted|is not known/.test(error.message);
            const flags = [deleted && "--only-deleted", leased && "--without-lease", needsBackup && "--from BACKUP"];
            if (needsBackup || error instanceof TooMany) fill(advice, command(target, moment, flags.filter(Boolean)));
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

/** @type {(target: Target, found: Difference[], moment: string, withLeased: boolean) => Promise<boolean>} */
async function preview(target, found, moment, withLeased) {
    const ids = [...new Set(found.map(({ old }) => old?.lease).filter(Boolean))];
    const answers = await each(ids, (ID) => etcd("lease/timetolive", { ID }));
    const alive = new Set(ids.filter((_, index) => answers[index].grantedTTL));
    const isOrphan = (/** @type {Difference} */ { old }) => Boolean(old?.lease) && !alive.has(old.lease);
    // Where only the lease differs and the old one is gone, there is nothing to go back to.
    const differing = found.filter((one) => !isOrphan(one) || one.old.value !== one.now?.value);
    const chosen = differing.filter((one) => withLeased || !isOrphan(one));
    const orphans = differing.filter(isOrphan).length;
    const fate = withLeased ? "Written without a lease, never to expire" : "Left out, since they would never expire";
    const orphaned = orphans > 0 ? `${fate}: ${plural(orphans, "key")} whose lease is gone.` : "";
    if (!chosen.length) throw new Error(orphaned || `Nothing differs from ${moment}.`);
    const changes = chosen.map((one) => change(one, isOrphan(one), chosen.length === 1));
    const count = (label) => whole(changes.filter((one) => one.label === label).length);
    const attached = chosen.filter(({ old }) => alive.has(old?.lease)).length;
    return review(
        { title: "Preview", verb: "Undo", dismiss: "Back", done: "Undid the changes of", column: "Difference" },
        changes,
        [
            h(
                "p",
                `Back to ${moment}: ${count("Bring back")} to bring back, ${count("Change back")} to change back, ${count("Delete")} to delete.`,
            ),
            target.isFolder && !mayReadAll(target.key) && warning("This covers only the keys that you may read."),
            attached > 0 && h("p", `Attached again: ${plural(attached, "key")} whose lease is alive.`),
            orphans > 0 && warning(orphaned),
            lockWarning(chosen.filter(({ old }) => !old).map(({ now }) => now)),
        ],
    );
}

/** @type {(difference: Difference, isOrphan: boolean, isOnly: boolean) => {label: string, [more: string]: unknown}} */
function change({ key, old, now }, isOrphan, isOnly) {
    checkWritable(key);
    // A review lists the tone `warn` first: those are the changes that replace something.
    const [label, tone] = !old ? ["Delete", "warn"] : now ? ["Change back", "warn"] : ["Bring back", "good"];
    const detail = () => {
        const lines = h("div");
        const details = h(
            "details",
            { open: isOnly },
            h("summary", h("code", glimpse((old ?? now).value, 32) || "(empty)")),
            lines,
        );
        details.ontoggle = () => fill(lines, drawn(decodedChanges(now?.value, old?.value, false)));
        return details;
    };
    const operation = old ? put(key, old.value, isOrphan ? undefined : old.lease) : remove(key);
    return { key, label, tone, detail, compare: [unchanged(key, now)], success: [operation] };
}

/** @type {(target: Target, moment: import("./past.js").Moment, flags: string[]) => Node[]} */
function command({ key, isFolder }, { revision, timeMs }, flags) {
    if (key.includes("\0")) return [h("p", "No command line can hold this name. Use quorate ctl undo on a folder above it.")];
    const keys = key ? `--prefix${key.startsWith("-") ? "=" : " "}${shellWord(key)}` : "--all-keys";
    const line = ["quorate ctl undo", keys, "--to", revision ?? new Date(timeMs).toJSON(), ...flags].join(" ");
    const scope = !isFolder && h("p.quiet", "It also covers the keys that begin with this one's name.");
    return [h("p", "Use this command instead:"), h("pre", line), scope];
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
