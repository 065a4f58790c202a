// What a value is written in. A format only shows and checks: the stored bytes are never reformatted.

import { call } from "../api.js";
import { fromText, hexOf, toText } from "../bytes.js";

const INDENT_MAX = 40;
/** How much of a value is drawn. A browser takes seconds to lay out a megabyte. */
export const SHOWN_BYTES_MAX = 64 << 10;

/** Whether a text field gives these bytes back unchanged. It would drop a carriage return. */
const isEditable = (bytes) => !/[\0-\x08\x0b-\x1f\x7f]/.test(bytes) && toText(bytes) !== null;
const isCrlf = (bytes) => !/(?<!\r)\n/.test(bytes) && isEditable(bytes.replaceAll("\r\n", "\n"));
export const isText = (bytes) => isEditable(bytes.replaceAll("\r", "\n"));

const asText = { holds: isEditable, toEditor: toText, fromEditor: fromText, show: toText, check() {} };

/** `holds` tells whether the editor keeps these bytes as they are; `check` throws what is wrong with a text. */
export const FORMATS = {
    Text: asText,
    JSON: { ...asText, show: (bytes) => indented(toText(bytes)), check: (text) => void JSON.parse(text) },
    YAML: { ...asText, check: checkYaml },
    Base64: { ...asText, show: (bytes) => plain(atob(bytes)), check: fromBase64 },
    CRLF: {
        ...asText,
        holds: isCrlf,
        toEditor: (bytes) => toText(bytes).replaceAll("\r\n", "\n"),
        fromEditor: (text) => fromText(text.replaceAll("\n", "\r\n")),
    },
    Binary: { holds: () => true, toEditor: (bytes) => btoa(bytes), fromEditor: fromBase64, show: hexDump, check() {} },
};

/** The bytes as text if they are, with carriage returns made visible; else as a hex dump. */
export const plain = (bytes) => (isText(bytes) ? toText(bytes).replaceAll("\r", "␍") : hexDump(bytes));

/** As much of a value as is drawn, as stored. */
export function beginning(bytes) {
    return isText(bytes) ? plain(bytes).slice(0, SHOWN_BYTES_MAX) : hexDump(bytes.slice(0, SHOWN_BYTES_MAX));
}

/** The format that a value seems to be meant in. */
export function guess(key, bytes) {
    if (!isEditable(bytes)) return isCrlf(bytes) ? "CRLF" : "Binary";
    if (/\.ya?ml$/.test(key)) return "YAML";
    if (key.endsWith(".json") || /^\s*(\{|\[\s*[-\d"[\]{])/.test(bytes)) return "JSON";
    if (bytes.includes("\n") && /^(---$|[\w.-]+:( |$)|- )/m.test(bytes)) return "YAML";
    const isPossible = bytes.length >= 8 && bytes.length % 4 === 0 && /^[A-Za-z0-9+/]+={0,2}$/.test(bytes);
    return isPossible && (bytes.endsWith("=") || isEditable(atob(bytes))) ? "Base64" : "Text";
}

/** What is wrong with a value in a format; undefined if nothing is. */
export async function flaw(format, bytes) {
    try {
        await FORMATS[format].check(toText(bytes));
    } catch (error) {
        return error instanceof SyntaxError
            ? `Not valid ${format}: ${error.message}`
            : `Not checked as ${format}: ${error.message}`;
    }
}

async function checkYaml(text) {
    const { problem } = await call({ check_yaml: text });
    if (problem) throw new SyntaxError(problem);
}

function fromBase64(text) {
    try {
        return atob(text);
    } catch {
        throw new SyntaxError("Base64 has only letters, digits, + and /, in groups of four, with = at the end.");
    }
}

/** Indents valid JSON token by token. Parsing it would round numbers beyond 2^53. */
function indented(json) {
    let depth = 0;
    const newline = () => `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`;
    return json.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
        const [opens, closes] = [token === "{" || token === "[", token === "}" || token === "]"];
        depth += opens - closes;
        if (opens || token === ",") return token + newline();
        if (closes) return newline() + token;
        return token === ":" ? ": " : token.trim();
    });
}

function hexDump(bytes) {
    const line = (run, index) => {
        const offset = (16 * index).toString(16).padStart(6, "0");
        return `${offset}  ${Array.from(run, hexOf).join(" ").padEnd(47)}  ${run.replace(/[^ -~]/g, ".")}`;
    };
    return (bytes.match(/[^]{1,16}/g) ?? []).map(line).join("\n");
}
