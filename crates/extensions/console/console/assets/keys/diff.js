// The difference between two values, line by line.

import { fromText } from "../bytes.js";
import { h } from "../dom.js";
import { plural, size, whole } from "../format.js";
import { SHOWN_BYTES_MAX, isText, plain } from "./formats.js";
import { decode, described } from "./kubernetes.js";

/** A changed part with more pairs of lines is shown as removed and added whole. */
const PAIRS_MAX = 4_000_000;
const LINES_SHOWN = 2000;
const CONTEXT_LINES = 3;
/** How much of a line is shown on each side of its change, and of the change itself. */
const [CONTEXT_CHARS, CHANGE_CHARS] = [200, 4000];
const TAGS = { "-": "del", "+": "ins", " ": "span" };

export const difference = (before, after) => drawn(changes(before, after));

/**
 * A sentence, or lines `[sign, head, changed, tail]`. A value that is undefined does not exist.
 * For large values this takes long, so keep it for what is drawn again.
 */
export function changes(before, after) {
    if (before === after) return "The value is the same.";
    if ([before, after].some((bytes) => bytes?.length > SHOWN_BYTES_MAX && !isText(bytes))) return outline(before, after);
    const lines = compare(...[before, after].map((bytes) => (bytes === undefined ? [] : plain(bytes).split("\n"))));
    const isNear = (index) =>
        lines.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1).some(([sign]) => sign !== " ");
    const kept = lines.flatMap((line, index) => {
        if (isNear(index)) return [line];
        return index === 0 || isNear(index - 1) ? [[" ", "⋯"]] : [];
    });
    const rest = kept.length > LINES_SHOWN ? [[" ", `and ${plural(kept.length - LINES_SHOWN, "more line")}`]] : [];
    return marked([...kept.slice(0, LINES_SHOWN), ...rest]);
}

/** As `changes`, but Kubernetes' values are compared by their fields. */
export async function decodedChanges(before, after, isRevealed) {
    const both = await Promise.all([before, after].map(decode));
    const [old, fresh] = [before, after].map((bytes, index) => {
        const decoded = both[index];
        const text = decoded && described(decoded, isRevealed);
        return text ? { text: fromText(text), hidden: isRevealed ? "" : hiddenLines(decoded) } : { text: bytes };
    });
    if (before !== after && old.text === fresh.text) return "The values differ only in what is hidden or encrypted.";
    const remark = old.hidden && fresh.hidden && old.hidden !== fresh.hidden;
    return changes(old.text, remark ? `${fresh.text}\n(what is hidden differs too)` : fresh.text);
}

function hiddenLines(decoded) {
    if (!decoded.is_secret) return "";
    const [shown, all] = [false, true].map((isRevealed) => described(decoded, isRevealed)?.split("\n") ?? []);
    const visible = new Set(shown);
    return all.filter((line) => !visible.has(line)).join("\n");
}

export function drawn(lines) {
    if (typeof lines === "string") return h("p.quiet", lines);
    const line = ([sign, head, changed, tail]) => h(TAGS[sign], `${sign} ${head}`, changed ? h("mark", changed) : null, tail);
    return h("pre.diff", { tabindex: 0 }, lines.map(line));
}

function outline(before, after) {
    if (before === undefined || after === undefined)
        return `A binary value of ${size((before ?? after).length)} is ${after === undefined ? "deleted" : "written"}.`;
    const [offset] = commonEnds(before, after);
    return `Values of ${size(before.length)} and ${size(after.length)}, which first differ at byte ${whole(offset)}.`;
}

/** Where some lines replace as many others, each is split around what differs from its counterpart. */
function marked(lines) {
    const shown = lines.map(([sign, text]) => [sign, clipped(text, CHANGE_CHARS)]);
    const signs = lines.map(([sign]) => sign).join("");
    for (const { 1: removed, 2: added, index } of signs.matchAll(/(-+)(\+*)/g)) {
        if (removed.length !== added.length) continue;
        for (let old = index, fresh = index + removed.length; old < index + removed.length; old++, fresh++) {
            const [one, other] = [old, fresh].map((at) => [...lines[at][1]]);
            const ends = commonEnds(one, other);
            [shown[old], shown[fresh]] = [split("-", one, ends), split("+", other, ends)];
        }
    }
    return shown;
}

function split(sign, characters, [head, tail]) {
    const [start, end] = [Math.max(0, head - CONTEXT_CHARS), characters.length - tail];
    const text = (from, to) => characters.slice(from, to).join("");
    return [
        sign,
        (start ? "⋯" : "") + text(start, head),
        clipped(text(head, end), CHANGE_CHARS),
        clipped(text(end), CONTEXT_CHARS),
    ];
}

const clipped = (text, length) => (text.length > length ? `${text.slice(0, length)}⋯` : text);

/** How many items two sequences share at their beginning, and how many more at their end. */
function commonEnds(old, fresh) {
    const shorter = Math.min(old.length, fresh.length);
    let [head, tail] = [0, 0];
    while (head < shorter && old[head] === fresh[head]) head++;
    while (head + tail < shorter && old.at(-1 - tail) === fresh.at(-1 - tail)) tail++;
    return [head, tail];
}

const signed = (sign, lines) => lines.map((line) => [sign, line]);

function compare(old, fresh) {
    const [head, tail] = commonEnds(old, fresh);
    const middle = align(old.slice(head, old.length - tail), fresh.slice(head, fresh.length - tail));
    return [...signed(" ", old.slice(0, head)), ...middle, ...signed(" ", old.slice(old.length - tail))];
}

/** By the longest common subsequence: `common[i][j]` is its length from line i of the old and line j of the new on. */
function align(old, fresh) {
    if (!old.length || !fresh.length || old.length * fresh.length > PAIRS_MAX) return [...signed("-", old), ...signed("+", fresh)];
    const common = Array.from({ length: old.length + 1 }, () => new Uint16Array(fresh.length + 1));
    for (let i = old.length - 1; i >= 0; i--) {
        for (let j = fresh.length - 1; j >= 0; j--) {
            common[i][j] = old[i] === fresh[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
        }
    }
    const lines = [];
    let [i, j] = [0, 0];
    while (i < old.length && j < fresh.length) {
        if (old[i] === fresh[j]) {
            lines.push([" ", old[i++]]);
            j++;
        } else {
            lines.push(common[i + 1][j] >= common[i][j + 1] ? ["-", old[i++]] : ["+", fresh[j++]]);
        }
    }
    return [...lines, ...signed("-", old.slice(i)), ...signed("+", fresh.slice(j))];
}
