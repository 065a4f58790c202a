// The list of events, for the overview and for the Events page.

import { h } from "./dom.js";
import { clock, dateTime, duration } from "./format.js";
import { readable } from "./regions/names.js";
import { empty, prose } from "./widgets.js";

/** @typedef {{age: number, kind: string, severity: string | null, text: string, seen_by: string[]}} ClusterEvent */

/** @type {Record<string, string>} */
export const KINDS = { election: "Election", member: "Member", move: "Move", finding: "Finding", backup: "Backup" };
/** @type {Record<string, string>} */
const TONES = { critical: "bad", warning: "warn", election: "accent", backup: "good" };

/** @type {(events: ClusterEvent[]) => Node} */
export function eventList(events) {
    return events.length ? h("ol.events", { "aria-label": "Events" }, events.map(item)) : empty("No such event.");
}

/** @type {(event: ClusterEvent) => Node} */
function item({ age, kind, severity, text, seen_by }) {
    const at = Date.now() - age * 1000;
    const facts = [
        KINDS[kind] ?? kind,
        severity,
        age < 86_400 ? clock(at) : dateTime(at),
        `${duration(age)} ago`,
        kind !== "member" && seen_by.length > 0 && `from ${seen_by.toSorted().join(", ")}`,
    ];
    return h(
        "li",
        { class: TONES[severity ?? kind] },
        h("p", prose(kind === "move" ? readable(text) : text)),
        h("small", facts.filter(Boolean).join(" · ")),
    );
}
