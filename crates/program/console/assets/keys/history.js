// The revisions of one key, newest first. Each is found by reading the key just before the next one was written.

import { watch } from "../api.js";
import { h } from "../dom.js";
import { size, whole } from "../format.js";
import { state } from "../state.js";
import { badge, button, card, note, repeat } from "../widgets.js";
import { changes, drawn } from "./diff.js";
import { restore } from "./edit.js";
import { mayWrite } from "./rights.js";
import { get } from "./store.js";

const PAGE_REVISIONS = 10;
const PROGRESS_MS = 200;
const COMPACTED = Symbol("compacted");

export class KeyHistory {
    length = PAGE_REVISIONS;
    /** For each revision that is shown, what the key was before and how that differs. Neither ever changes. */
    earlier = new Map();
    /** The revisions that deleted the key, ascending; null until they are searched for. */
    deletions = null;

    constructor(key, signal, redraw) {
        Object.assign(this, { key, signal, redraw });
    }

    /** `present` is the key's pair now, if it exists. */
    async render(present) {
        // It may have been deleted once more since the search.
        if (present?.create_revision !== this.created) this.deletions = null;
        this.created = present?.create_revision;
        const [rows, earlier] = [[], new Map()];
        let entry = present ?? this.deletionBefore(Infinity);
        while (entry && entry !== COMPACTED && rows.length < this.length) {
            const known = this.earlier.get(entry.mod_revision);
            const before = await this.before(entry, known);
            const lines = known?.lines ?? (entry.version && changes(before?.value, entry.value));
            earlier.set(entry.mod_revision, { before, lines });
            rows.push(this.row(entry, lines, entry === present));
            entry = before;
        }
        this.earlier = earlier;
        return card("History", rows, this.foot(entry));
    }

    async before({ version, mod_revision }, known) {
        if (version === "1") return this.deletionBefore(BigInt(mod_revision));
        try {
            return known?.before ?? (await get(this.key, String(BigInt(mod_revision) - 1n)));
        } catch (error) {
            if (error.message.includes("compacted")) return COMPACTED;
            throw error;
        }
    }

    deletionBefore(revision) {
        const mod_revision = this.deletions?.findLast((deleted) => BigInt(deleted) < revision);
        return mod_revision && { mod_revision };
    }

    /** Only a watch tells of deletions, and the member reads all revisions for it. It reports progress once it is through. */
    async searchDeletions() {
        const [found, searching] = [[], new AbortController()];
        const { compacted } = state.cluster;
        const request = { key: btoa(this.key), start_revision: compacted > 0 ? compacted : "1", filters: ["NOPUT"] };
        const take = ({ created, events }, send) => {
            if (created) repeat(searching.signal, PROGRESS_MS, () => send({ progress_request: {} }));
            events?.forEach(({ kv }) => found.push(kv.mod_revision));
            return !created && !events;
        };
        await watch([request], this.signal, take).finally(() => searching.abort());
        this.deletions = found;
        await this.redraw();
    }

    row(entry, lines, isPresent) {
        const { mod_revision, version, value } = entry;
        const restoring =
            version &&
            mayWrite(this.key) &&
            button("Restore", () => restore(entry), { "aria-label": `Restore revision ${mod_revision}` });
        const what = h("span.quiet.grow", version ? `version ${whole(version)}, ${size(value.length)}` : "deleted");
        const head = h(
            "div.row",
            h("h3", `Revision ${whole(mod_revision)}`),
            what,
            isPresent ? badge("good", "Current") : restoring,
        );
        return h("div.revision", { "data-id": mod_revision }, head, lines && drawn(lines));
    }

    foot(next) {
        if (next === COMPACTED) return note("Older revisions are compacted.");
        if (!next)
            return note(
                this.deletions
                    ? "No older revision is kept."
                    : button("Search for deleted versions", () => this.searchDeletions()),
            );
        const more = () => {
            this.length += PAGE_REVISIONS;
            return this.redraw();
        };
        return note(button("Older revisions", more));
    }
}
