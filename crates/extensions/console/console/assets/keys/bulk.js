// Changing many keys: a preview, then one transaction after another. Each is refused unless its keys are still as in the preview.
//
// A change is `{ key, label, tone, detail }` for the preview, and `{ compare, success }` for its transaction.
// A `detail` is a text, or a function that draws it.

import { spell, unspell } from "../bytes.js";
import { h } from "../dom.js";
import { plural, size, whole } from "../format.js";
import { state } from "../state.js";
import { badge, dialog, field, table, textInput, toast, warning } from "../widgets.js";
import { mayWrite } from "./rights.js";
import { Conflict, batches, bytesOf, commit, get, lookUp, presentRevision, put, remove, scan, unchanged } from "./store.js";

const TRANSFER_KEYS_MAX = 100_000;
const TRANSFER_BYTES_MAX = 64 << 20;
const CHANGES_SHOWN = 100;

export function checkSize(keys, bytes) {
    if (keys <= TRANSFER_KEYS_MAX && bytes <= TRANSFER_BYTES_MAX) return;
    throw new Error(
        `The console handles at most ${plural(TRANSFER_KEYS_MAX, "key")} and ${size(TRANSFER_BYTES_MAX)} at once. Use quorate ctl for more.`,
    );
}

/** Refuses before the first transaction what the server would refuse half way. */
export function checkWritable(key) {
    if (!mayWrite(key)) throw new Error(`Your roles do not permit writing ${spell(key)}.`);
}

/** The pairs of keys and folders, all at one revision. */
export async function gather(entries, signal, options) {
    const [revision, all] = [await presentRevision(entries[0]?.key ?? ""), []];
    let bytes = 0;
    for (const { key, isFolder } of entries) {
        for await (const pairs of isFolder ? scan(key, { ...options, revision }) : [[await get(key, revision)].filter(Boolean)]) {
            signal.throwIfAborted();
            all.push(...pairs);
            bytes += bytesOf(pairs);
            checkSize(all.length, bytes);
            if (all.length > CHANGES_SHOWN) toast(`Read ${plural(all.length, "key")}.`);
        }
    }
    return { pairs: all, revision };
}

export async function eraseAll(entries, signal) {
    const { pairs } = await gather(entries, signal, { keys_only: true });
    const changes = pairs.map((pair) => {
        checkWritable(pair.key);
        return { key: pair.key, label: "Delete", tone: "bad", compare: [unchanged(pair.key, pair)], success: [remove(pair.key)] };
    });
    const summary = h("p", `This deletes ${plural(pairs.length, "key")}. Each can be restored until its history is compacted.`);
    return review({ title: "Delete", verb: "Delete", tone: "danger", done: "Deleted" }, changes, [summary, lockWarning(pairs)]);
}

export function renameAll(entries) {
    const writes = (pair, target) => {
        checkWritable(pair.key);
        return [put(target, pair.value, pair.lease), remove(pair.key)];
    };
    return toNewPrefix({ verb: "Rename", done: "Renamed" }, entries, writes, lockWarning);
}

export function copyAll(entries) {
    return toNewPrefix({ verb: "Copy", done: "Copied" }, entries, (pair, target) => [put(target, pair.value)], leaseWarning);
}

/** For keys that are to lose their names. */
export function lockWarning(pairs) {
    const leased = pairs.filter(({ lease }) => lease).length;
    const consequence = "If one is a lock or an election, the next in line gets it, and its holder is not told.";
    return leased > 0 && warning(`${plural(leased, "key")} with a lease. ${consequence}`);
}

function leaseWarning(pairs) {
    const leased = pairs.filter(({ lease }) => lease).length;
    return leased > 0 && warning(`${plural(leased, "key")} with a lease. The copies have none, and never expire.`);
}

function toNewPrefix(words, entries, writes, caution) {
    const folder = commonFolder(entries);
    const submit = async ({ prefix }, signal) => {
        const moved = (key) => unspell(prefix) + key.slice(folder.length);
        // A second attempt would find what the first has written, and take that along.
        if (entries.some(({ key, isFolder }) => isFolder && moved(key).startsWith(key)))
            throw new Error("A folder can't go into itself. Choose a prefix outside of it.");
        const { pairs } = await gather(entries, signal);
        const targets = pairs.map((pair) => ({ pair, key: moved(pair.key) }));
        for await (const [{ key }, present] of lookUp(targets)) {
            signal.throwIfAborted();
            checkWritable(key);
            if (present) throw new Error(`${spell(key)} exists already.`);
        }
        const changes = targets.map(({ pair, key }) => ({
            key: pair.key,
            label: words.verb,
            tone: "accent",
            detail: spell(key),
            compare: [unchanged(pair.key, pair), unchanged(key)],
            success: writes(pair, key),
        }));
        const summary = [h("p", `${plural(pairs.length, "key")}. None is overwritten.`), caution(pairs)];
        return review({ ...words, title: "Preview", dismiss: "Back", column: "New key" }, changes, summary);
    };
    return dialog(
        { title: `${words.verb} the selection`, verb: "Preview", submit },
        field("New prefix", textInput("prefix", spell(folder))),
        h("p.quiet", folder ? ["It takes the place of ", h("code.bytes", spell(folder)), "."] : "It is put before each key."),
    );
}

/** The innermost folder that holds all entries, or is the only one. */
export function commonFolder(entries) {
    const outer = (folder) => folder.slice(0, folder.lastIndexOf("/") + 1);
    let folder = outer(entries[0].key);
    while (!entries.every(({ key }) => key.startsWith(folder))) folder = outer(folder.slice(0, -1));
    return folder;
}

/** Shows changes, those with a warning first, and makes them in their order. `column` is the title of their details, `done` the verb's past. */
export function review({ column, done, ...words }, changes, summary) {
    const progress = h("progress", { max: changes.length, value: 0, hidden: true, "aria-label": "Keys written" });
    const row = ({ key, label, tone, detail }) =>
        [
            h("code.bytes", spell(key)),
            badge(tone, label),
            column && (detail instanceof Function ? detail() : h("code.bytes", detail)),
        ].filter(Boolean);
    const isWarned = ({ tone }) => tone === "warn";
    const shown = changes.toSorted((one, other) => isWarned(other) - isWarned(one)).slice(0, CHANGES_SHOWN);
    const submit = async (_, closed) => {
        await write(changes, progress, closed);
        toast(`${done} ${plural(changes.length, "key")}.`);
    };
    return dialog(
        { ...words, submit },
        summary,
        changes.length > 0 && table("Changes", ["Key", "Change", column].filter(Boolean), shown.map(row)),
        changes.length > CHANGES_SHOWN && h("p.quiet", `And ${whole(changes.length - CHANGES_SHOWN)} more.`),
        progress,
    );
}

/** Throws the error of a transaction, with the first key whose condition does not hold. */
async function nameConflict(error, compare) {
    const guarded = error instanceof Conflict ? compare.map((condition) => ({ ...condition, key: atob(condition.key) })) : [];
    for await (const [{ key, mod_revision }, present] of lookUp(guarded)) {
        if (unchanged(key, present).mod_revision !== mod_revision)
            throw new Conflict(`${spell(key)} has changed since the preview.`);
    }
    throw error;
}

/** Goes on where the last attempt stopped. */
async function write(changes, progress, signal) {
    const lengthMax = Math.floor(state.cluster.txn_ops_max / (changes[0]?.compare.length ?? 1));
    const weigh = ({ compare, success }) => JSON.stringify([compare, success]).length;
    progress.hidden = false;
    try {
        for (const batch of batches(changes.slice(progress.value), lengthMax, weigh)) {
            signal.throwIfAborted();
            const [compare, success] = ["compare", "success"].map((part) => batch.flatMap((change) => change[part]));
            await commit(compare, success, "a key has changed since the preview.").catch((error) => nameConflict(error, compare));
            progress.value += batch.length;
        }
    } catch (error) {
        progress.isIndefinite ||= error.isIndefinite;
        const written = `${progress.isIndefinite ? "at least " : ""}${whole(progress.value)}`;
        throw new Error(`Stopped after ${written} of ${plural(changes.length, "key")}: ${error.message}`);
    }
}
