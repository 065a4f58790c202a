// What has happened: who led when, and the timeline that the serving member merges from all.

import { call } from "../api.js";
import { h } from "../dom.js";
import { KINDS, eventList } from "../events.js";
import { clock, duration } from "../format.js";
import { colorOf, members, reigns, state } from "../state.js";
import { card, go, heading, live, memberName, note, polled, select, table, timeAxis, warning } from "../widgets.js";

const REFRESH_MS = 2000;
const ELECTIONS_LISTED = 8;

/** @type {(params: {kind?: string}, signal: AbortSignal) => unknown[]} */
export default ({ kind = "" }, signal) => {
    const options = [["", "All kinds"], ...Object.entries(KINDS).map(([value, text]) => [value, `${text}s`])];
    const onchange = ({ target }) => go("events", { kind: target.value });
    const choice = select(options, kind, { id: "kind", "aria-label": "Kind", onchange });
    return [
        heading("Events", "Elections, members, moves of regions, findings and backups, the newest first.", choice),
        h(
            "div.columns",
            polled(signal, REFRESH_MS, () => timeline(kind)),
            live(signal, elections),
        ),
    ];
};

/** @type {(kind: string) => Promise<unknown[]>} */
async function timeline(kind) {
    const { events, missing } = await call("events");
    return [
        missing.length > 0 && warning(`Missing: ${missing.join("; ")}.`),
        card(
            "Timeline",
            eventList(events.filter((event) => !kind || event.kind === kind)),
            note("The newest 64 of each kind. A member forgets its events when it stops; its log keeps them."),
        ),
    ];
}

/** @type {() => Node} */
function elections() {
    const all = reigns();
    const seconds = Math.min(3600, Math.max(60, 1.05 * (all[0]?.age ?? 0)));
    const bar = ({ term, age, endAge }) => {
        const style = `left: ${Math.max(0, 100 - (100 * age) / seconds)}%; right: ${(100 * endAge) / seconds}%`;
        return h("span", { style, title: `term ${term}` }, h("b", `term ${term}`));
    };
    const lanes = members().map(({ id }) => [
        memberName(id),
        h("div.lane", { style: colorOf(id) }, all.filter((reign) => reign.leader === id && reign.endAge < seconds).map(bar)),
    ]);
    const rows = all
        .slice(-ELECTIONS_LISTED)
        .reverse()
        .map(({ term, leader: id, age, endAge }) => [
            `Term ${term}`,
            memberName(id),
            age < 86_400 ? clock(state.at - age * 1000) : `${duration(age)} ago`,
            duration(Math.max(0, age - endAge)) + (endAge ? "" : " so far"),
        ]);
    const timeline = h(
        "div.timeline",
        { role: "img", "aria-label": "Who led when; the table below says the same" },
        lanes,
        timeAxis(seconds),
    );
    return card("Elections", timeline, table("Elections", ["Term", "Leader", "Elected", ">Led for"], rows));
}
