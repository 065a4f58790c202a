// The deleted keys under a prefix, by the revision that deleted them. The member reads the prefix's whole history for it.

import { h, patch } from "../dom.js";
import { plural, whole } from "../format.js";
import { button, card, empty, note, problem, table } from "../widgets.js";
import { commonFolder } from "./bulk.js";
import { keyLink } from "./detail.js";
import { authorParts, lastChanges } from "./past.js";
import { mayWriteSome, readable } from "./rights.js";
import { undo } from "./undo.js";

/** @typedef {{revision: string, author?: import("./past.js").Author, keys: string[], count: number, last?: string}} Deletion */

/** The pages of history that are read before the visitor is asked again. */
const PAGES_AT_ONCE = 20;
const DELETIONS_SHOWN = 50;
const KEYS_NAMED = 3;

/**
 * A card, which begins its search on `search()`.
 * @type {(prefix: string, signal: AbortSignal) => HTMLElement & {search: () => Promise<void>}}
 */
export function deletedKeys(prefix, signal) {
    const area = h("div.stack");
    let newest = 0;
    area.search = () => {
        const [turn, pages] = [++newest, lastChanges(readable(prefix))];
        /** @type {Deletion[]} */
        let shown = [];
        let [total, searched, compacted] = [0, 0, 0n];
        const further = async () => {
            let isComplete = false;
            for (let read = 0; read < PAGES_AT_ONCE && !signal.aborted; read++) {
                const { done, value: page } = await pages.next();
                if ((isComplete = done)) break;
                const deleted = page.changes.filter(({ is_deletion }) => is_deletion);
                shown = merged(shown, deleted);
                total += deleted.length;
                searched += page.changes.length;
                compacted = page.compacted;
            }
            const foot = [
                !isComplete && `Only the first ${plural(searched, "key")} are searched. `,
                shown.length === DELETIONS_SHOWN && `These are the newest ${DELETIONS_SHOWN} deletions. `,
                compacted > 1n && `Deletions before revision ${whole(compacted)} are compacted.`,
            ].filter(Boolean);
            const next = isComplete ? button("Search again", area.search) : button("Search further", () => further().catch(fail));
            const content = total ? listing(shown, prefix) : empty("No deletion was found.");
            if (turn === newest) patch(area, card([plural(total, "deleted key"), next], content, foot.length > 0 && note(foot)));
        };
        const fail = (error) =>
            patch(area, card(["Deleted keys", button("Search again", area.search)], h("div.padded", problem(error))));
        return further().catch(fail);
    };
    patch(area, card(["Deleted keys", button("Show deleted keys", area.search)]));
    return area;
}

/** @type {(shown: Deletion[], deleted: import("./past.js").Change[]) => Deletion[]} */
function merged(shown, deleted) {
    const all = new Map(shown.map((deletion) => [deletion.revision, deletion]));
    for (const { key, revision, author } of deleted) {
        if (!all.has(revision)) all.set(revision, { revision, author, keys: [], count: 0 });
        const deletion = all.get(revision);
        if (deletion.count++ < KEYS_NAMED) deletion.keys.push(key);
        deletion.last = key;
    }
    return [...all.values()].sort((one, other) => Number(BigInt(other.revision) - BigInt(one.revision))).slice(0, DELETIONS_SHOWN);
}

/** @type {(shown: Deletion[], prefix: string) => Node} */
function listing(shown, prefix) {
    const rows = shown.map(({ revision, author, keys, count, last }) => {
        const before = String(BigInt(revision) - 1n);
        // Keys come in order, so the first and the last bound the folder, and the undo leaves other folders alone.
        const folder = commonFolder([{ key: keys[0] }, { key: last }]);
        const target = count === 1 ? { key: last } : { key: folder.startsWith(prefix) ? folder : prefix, isFolder: true };
        return [
            [
                keys.map((key) => h("div", keyLink(key))),
                count > keys.length && h("span.quiet", `and ${whole(count - keys.length)} more`),
            ],
            ...authorParts(author),
            whole(revision),
            mayWriteSome() && button("Undo", () => undo(target, before, true), { "aria-label": `Undo revision ${revision}` }),
        ];
    });
    const columns = ["Keys", "Deleted at", "User", "Address", ">Revision", "Action"];
    return table(
        "Deleted keys",
        columns,
        rows,
        shown.map(({ revision }) => revision),
    );
}
