// What a member's adviser finds, and each family's state, advice, evidence and track record.

import { ask } from "../api.js";
import { h } from "../dom.js";
import { leader, state } from "../state.js";
import { causeLink } from "../troubles.js";
import { badge, card, empty, heading, memberChoice, polled, prose, table } from "../widgets.js";

/**
 * @typedef {{title: string, columns: string[], rows: string[][]}} ReportTable
 * @typedef {{state: string, evidence: string[][], record: string[][], tables: ReportTable[]}} Report
 * @typedef {{code: string, severity: string, what: string, remedy: string}} Finding
 */

const REFRESH_MS = 2000;
/** @type {Record<string, string>} */
const TONES = { critical: "bad", warning: "warn", act: "good" };

/** @type {(params: {member?: string}, signal: AbortSignal) => Node[]} */
export default ({ member }, signal) => {
    const asked = member ?? leader() ?? state.cluster.serving;
    return [
        heading(
            "Advice",
            "What the cluster predicts, recovers and tunes, and how well it has done.",
            memberChoice("advice", asked),
        ),
        polled(signal, REFRESH_MS, async () => {
            const { findings, families } = await ask(asked, "advice");
            return [doctor(findings), families.map(family)];
        }),
    ];
};

/** @type {(word: string) => Node} */
const tag = (word) => badge(TONES[word] ?? "neutral", word);

/** @type {(findings: Finding[]) => Node} */
function doctor(findings) {
    const rows = findings.map(({ code, severity, what, remedy }) => [
        tag(severity),
        [h("p.prose", prose(what)), h("small.prose", prose(remedy)), causeLink(code)],
    ]);
    return card("Doctor", rows.length ? table("Findings", ["Severity", "Finding"], rows) : empty("Nothing is wrong."));
}

/** @type {(row: string[]) => Node[]} */
const cells = (row) => row.map((text) => h("span.wraps", prose(text)));

/** @type {(status: {name: string, mode: string, report: Report}) => Node[]} */
function family({ name, mode, report }) {
    const figures = ["figure", "value"];
    const tables = [
        { title: "Evidence", columns: figures, rows: report.evidence },
        { title: "Track record", columns: figures, rows: report.record },
        ...report.tables,
    ];
    return [
        h("h2.section", name, " ", tag(mode)),
        h("p.prose", prose(report.state)),
        ...tables
            .filter(({ rows }) => rows.length)
            .map(({ title, columns, rows }) => card(title, table(`${name}: ${title}`, columns, rows.map(cells)))),
    ];
}
