// The keys and folders that are ticked, and the bar with what can be done with them.

import { spell } from "../bytes.js";
import { h, patch } from "../dom.js";
import { whole } from "../format.js";
import { button, go } from "../widgets.js";
import { copyAll, eraseAll, renameAll } from "./bulk.js";
import { mayWriteSome } from "./rights.js";
import { exportKeys } from "./transfer.js";

export class Selection {
    /** What "Export all" saves; null while a search has not found it all. */
    all = null;
    ticked = new Map();
    bar = h("div.selection.row", { role: "group", "aria-label": "Selection" });

    /** `params` and `signal` are the page's. */
    constructor(params, signal) {
        Object.assign(this, { params, signal });
    }

    exportAll() {
        if (!this.all) throw new Error("The search is not complete. Narrow it, or tick the keys to export.");
        return exportKeys(this.all, this.signal);
    }

    checkbox({ key, isFolder }) {
        const onchange = (event) => {
            if (event.target.checked) this.ticked.set(key, { key, isFolder });
            else this.ticked.delete(key);
            patch(this.bar, this.ticked.size > 0 && this.actions());
        };
        return h("input", { type: "checkbox", "aria-label": `Select ${spell(key)}`, checked: this.ticked.has(key), onchange });
    }

    actions() {
        const run = (action) => action([...this.ticked.values()], this.signal);
        const changing = (verb, action) => button(verb, async () => (await run(action)) && go("keys", this.params));
        const tickAll = (checked) =>
            document.querySelectorAll("td input").forEach((box) => box.checked !== checked && box.click());
        const clear = () => {
            this.ticked.clear();
            tickAll(false);
            patch(this.bar);
        };
        return [
            h("strong", `${whole(this.ticked.size)} selected`),
            button("All shown", () => tickAll(true)),
            button("None", clear),
            h("span.grow"),
            button("Export", () => run(exportKeys)),
            mayWriteSome() && [changing("Copy", copyAll), changing("Rename", renameAll), changing("Delete", eraseAll)],
        ];
    }
}
