// The revisions of one key, newest first, with their authors.

import { h } from "../dom.js";
import { size, whole } from "../format.js";
import { badge, button, card, empty, note, problem } from "../widgets.js";
import { decodedChanges, drawn } from "./diff.js";
import { authorParts, historyPage } from "./past.js";
import { mayWrite } from "./rights.js";
import { undo } from "./undo.js";

const PAGE_REVISIONS = 10;

export class KeyHistory {
    length = PAGE_REVISIONS;
    /** The values of the revisions that are shown, and their differences. Neither ever changes. */
    values = new Map();
    differences = new Map();

    constructor(key, redraw) {
        Object.assign(this, { key, redraw, span: [key, `${key}\0`] });
    }

    /** `isRevealed`: a Secret's data is shown. */
    render(isRevealed) {
        return this.rows(isRevealed).catch((error) => card("History", h("div.padded", problem(error))));
    }

    async rows(isRevealed) {
        // One more is read, for the difference of the last that is shown.
        const { changes, compacted } = await this.read({}, this.length + 1);
        if (!changes.length) return card("History", empty(compacted ? "No revision is kept." : "It never existed."));
        const values = await this.valuesOf(changes);
        const differences = new Map();
        const rows = [];
        for (const [index, change] of changes.slice(0, this.length).entries()) {
            const [id, before] = [`${change.revision} ${isRevealed}`, changes[index + 1]];
            const [old, fresh] = [before, change].map((one) => values.get(one?.revision));
            const lines = this.differences.get(id) ?? (fresh !== undefined && (await decodedChanges(old, fresh, isRevealed)));
            differences.set(id, lines);
            rows.push(this.row(change, fresh, lines, index === 0, compacted));
        }
        Object.assign(this, { values, differences });
        const more = () => {
            this.length += PAGE_REVISIONS;
            return this.redraw();
        };
        if (changes.length > this.length) return card("History", rows, note(button("Older revisions", more)));
        return card("History", rows, compacted > 1n && note(`Changes before revision ${whole(compacted)} are compacted.`));
    }

    async read(options, length) {
        const changes = [];
        for (let { from } = options; ;) {
            const {
                changes: more,
                next,
                compacted,
            } = await historyPage(this.span, { ...options, from, limit: length - changes.length });
            changes.push(...more);
            if (!next || changes.length >= length) return { changes, compacted };
            from = next;
        }
    }

    /** Fetches only those that are new. */
    async valuesOf(changes) {
        const puts = changes.filter(({ is_deletion }) => !is_deletion);
        const values = new Map(puts.map(({ revision }) => [revision, this.values.get(revision)]));
        const isMissing = ({ revision, is_deletion }) => !is_deletion && values.get(revision) === undefined;
        const [first, last] = [changes.findIndex(isMissing), changes.findLastIndex(isMissing)];
        if (first < 0) return values;
        const from = { key: btoa(this.key), revision: changes[first].revision };
        const fetched = await this.read({ from, with_values: true }, last - first + 1);
        fetched.changes.filter(isMissing).forEach(({ revision, value }) => values.set(revision, value));
        return values;
    }

    row({ revision, version, is_deletion, author }, value, lines, isNewest, compacted) {
        // The last value before a compaction can be read only from the compaction's revision on.
        const readable = BigInt(revision) < compacted ? String(compacted) : revision;
        const restoring =
            !is_deletion &&
            mayWrite(this.key) &&
            button("Restore", () => undo({ key: this.key }, readable), { "aria-label": `Restore revision ${revision}` });
        const what = is_deletion ? badge("bad", "Deleted") : h("span.quiet", `version ${whole(version)}, ${size(value?.length)}`);
        const head = h(
            "div.row",
            h("h3", `Revision ${whole(revision)}`),
            h("span.grow", what),
            isNewest && !is_deletion ? badge("good", "Current") : restoring,
        );
        const [time, user, address] = authorParts(author);
        const origin = author ? [time, " by ", user, author.address && [" from ", address]] : "Time, user and address are unknown.";
        return h("div.revision", { "data-id": revision }, head, h("p.author", origin), lines && drawn(lines));
    }
}
