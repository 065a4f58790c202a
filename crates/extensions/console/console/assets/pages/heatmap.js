// Which keys were used when: ranges of keys from top to bottom, time from left to right.

import { spell } from "../bytes.js";
import { fill, h } from "../dom.js";
import { clock } from "../format.js";
import { MEASURES, askAll, completed, filterBar, keyFilter, keyName } from "../samples.js";
import { answering, state } from "../state.js";
import { card, empty, heading, link, note, polled, rootOnly, table } from "../widgets.js";

/** @typedef {import("../samples.js").Filters} Filters */
/** @typedef {{first: string, last: string, rates: number[]}} Row Its first and last sampled key, and its rate in each column. */

const REFRESH_MS = 5000;
const [ROWS_SHOWN, RANGES_LISTED] = [32, 5];
/** A row with this share of all heat is not joined with others. */
const HOT_SHARE = 0.1;
/** From idle to hottest. Brightness rises all the way, so the order holds without colour vision. */
const SHADES = ["#1b1440", "#3b1470", "#5f187f", "#842681", "#ab337c", "#d3436e", "#f1605d", "#fb8d62", "#febb81", "#fcf0b2"];

/** @type {(params: Filters, signal: AbortSignal) => unknown[]} */
export default (params, signal) => {
    const uptime = Math.max(...answering().map(({ report }) => report.uptime));
    const filters = completed(params, Math.min(900, Math.max(60, uptime / 2)));
    const title = heading("Heat map", "Keys from top to bottom, time from left to right. Select a range to zoom in.");
    if (!state.visitor.is_root) return [title, rootOnly()];
    return [title, filterBar("heatmap", filters), polled(signal, REFRESH_MS, () => content(filters))];
};

/**
 * Joins the members' rows into few. Each of theirs goes where its first key belongs, and a hot one stays by itself,
 * so that it does not bear the name of a cold neighbour.
 * @type {(parts: Row[]) => Row[]}
 */
function joined(parts) {
    /** @type {(rows: Row[]) => number} */
    const heat = (rows) => rows.flatMap(({ rates }) => rates).reduce((sum, rate) => sum + rate, 0);
    const [byFirst, hot] = [Map.groupBy(parts, ({ first }) => first), HOT_SHARE * heat(parts)];
    const firsts = [...byFirst.keys()].sort();
    const scale = Math.min(1, ROWS_SHOWN / firsts.length);
    const places = new Map();
    let cuts = 0;
    firsts.forEach((key, index) => {
        const cut = Number(heat(byFirst.get(key)) > hot);
        places.set(key, Math.floor(index * scale) + cuts + cut);
        cuts += 2 * cut;
    });
    return [...Map.groupBy(parts, ({ first }) => places.get(first))]
        .sort(([one], [other]) => one - other)
        .map(([, rows]) => ({
            first: rows.map(({ first }) => first).sort()[0],
            last: rows
                .map(({ last }) => last)
                .sort()
                .at(-1),
            rates: rows[0].rates.map((_, column) => rows.reduce((sum, { rates }) => sum + rates[column], 0)),
        }));
}

/** @type {(row: Row, filters: Filters) => unknown[]} */
const rangeName = ({ first, last }, filters) => [keyName(first, filters), first !== last && [" … ", keyName(last, filters)]];

/** @type {(row: Row, filters: Filters) => Filters} */
const narrowed = ({ first, last }, filters) => ({ ...filters, from: spell(first), to: spell(`${last}\0`) });

/** @type {(filters: Filters) => Promise<unknown[]>} */
async function content(filters) {
    const { answers, gaps } = await askAll("heat", filters);
    const rows = joined(
        answers.flatMap(({ rows }) => rows).map((row) => ({ ...row, first: atob(row.first), last: atob(row.last) })),
    );
    const peak = Math.max(0, ...rows.flatMap(({ rates }) => rates));
    if (!peak) return [gaps, h("div.card", empty("No such request was sampled in this time. The map ends some seconds ago."))];
    const { title, format } = MEASURES[filters.measure];
    const ramp = h("span.ramp", { style: `background: linear-gradient(90deg, ${SHADES.join()})` });
    const hottest = rows
        .map((row) => ({ row, mean: row.rates.reduce((sum, rate) => sum + rate) / row.rates.length }))
        .sort((one, other) => other.mean - one.mean)
        .slice(0, RANGES_LISTED)
        .map(({ row, mean }) => [
            h("code.bytes", rangeName(row, filters)),
            format(mean),
            format(Math.max(...row.rates)),
            link("Who uses it", "workload", narrowed(row, filters)),
        ]);
    return [
        gaps,
        card(
            [`${title} by key and time`, h("span.quiet", "0"), ramp, h("span.quiet", format(peak))],
            map(rows, peak, filters, Date.now() - answers[0].lag * 1000),
            note("Each row has about as many of the sampled keys as the others, so keys that were not used take no room."),
        ),
        card("Hottest ranges", table("Hottest ranges", ["Keys", ">Mean", ">Peak", ">Clients"], hottest)),
    ];
}

/** @type {(rows: Row[], peak: number, filters: Filters, endMs: number) => Node} */
function map(rows, peak, filters, endMs) {
    const columns = rows[0].rates.length;
    const cells = SHADES.map(() => "");
    rows.forEach(({ rates }, y) =>
        rates.forEach((rate, x) => {
            // The root keeps warm keys visible beside a very hot one.
            if (rate > 0) cells[Math.ceil(Math.sqrt(rate / peak) * SHADES.length) - 1] += `M${x} ${y}h1v1h-1z`;
        }),
    );
    /** @type {(share: number) => string} */
    const timeAt = (share) => clock(endMs - (1 - share) * Number(filters.span) * 1000);
    const onpointermove = ({ currentTarget: canvas, offsetX, offsetY }) => {
        const share = offsetX / canvas.clientWidth;
        const row = rows[Math.floor((offsetY / canvas.clientHeight) * rows.length)];
        const rate = row?.rates[Math.floor(share * columns)];
        const text = rate !== undefined && [
            rangeName(row, filters),
            ` at ${timeAt(share)}: ${MEASURES[filters.measure].format(rate)}`,
        ];
        fill(canvas.parentNode.querySelector(".readout"), text);
    };
    const drawing = h(
        "svg",
        {
            viewBox: `0 0 ${columns} ${rows.length}`,
            preserveAspectRatio: "none",
            role: "img",
            "aria-label": "Heat map; the table below lists its hottest ranges",
        },
        cells.map((d, shade) => h("path", { d, fill: SHADES[shade] })),
    );
    const labels = rows.map((row) => keyFilter(row.first, "heatmap", narrowed(row, filters)));
    const times = [0, 0.25, 0.5, 0.75, 1].map((share) => h("span", timeAt(share)));
    return h(
        "div.heat",
        h("div.labels", labels),
        h("div.cells", { onpointermove }, drawing),
        h("div.time-axis", times),
        h("p.readout"),
    );
}
