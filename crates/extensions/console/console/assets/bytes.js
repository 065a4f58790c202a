// Keys and values are byte strings: one character for each byte, as `atob` gives them. They compare as the server orders them.

/** Sorts behind every key. */
export const END = "\u0100";

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const encoder = new TextEncoder();
const isAscii = (string) => !/[^\0-\x7f]/.test(string);

export const hexOf = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");

export function fromText(text) {
    return isAscii(text) ? text : Array.from(encoder.encode(text), (byte) => String.fromCharCode(byte)).join("");
}

export const toArray = (bytes) => Uint8Array.from(bytes, (byte) => byte.charCodeAt(0));

/** Null if the bytes are not UTF-8. */
export function toText(bytes) {
    try {
        return isAscii(bytes) ? bytes : decoder.decode(toArray(bytes));
    } catch {
        return null;
    }
}

/** Bytes as one readable line. What is invisible or not UTF-8 becomes `\xNN`, a blank at either end too, and a backslash is doubled. */
export function spell(bytes) {
    const escaped = (run) => Array.from(run, (byte) => `\\x${hexOf(byte)}`).join("");
    const unusual = /\\|[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^ -~]|^ | $/g;
    return bytes.replace(unusual, (run) => {
        if (run === "\\") return "\\\\";
        const character = toText(run);
        return character === null || /[\p{C}\p{Z}\p{DI}\u2800]/u.test(character) ? escaped(run) : character;
    });
}

/** The reverse of `spell`. */
export function unspell(text) {
    return fromText(text).replace(/\\\\|\\x([0-9a-fA-F]{2})/g, (_, hex) => (hex ? String.fromCharCode(parseInt(hex, 16)) : "\\"));
}

/** A part of a value, for a table. It is cut between characters. */
export function excerpt(bytes, length = 80, from = 0) {
    const boundary = (at) => at + bytes.slice(at, at + 3).match(/^[\x80-\xbf]*/)[0].length;
    const [start, end] = [from && boundary(from), boundary(from + length)];
    const line = bytes.slice(start, end).replace(/[ \r\n\t]+/g, " ");
    return (start ? "…" : "") + spell(line.replace(/^ | $/g, "")) + (bytes.length > end ? "…" : "");
}

/** The first key behind all that begin with `prefix`. */
export function prefixEnd(prefix) {
    // Without the lookbehind a long run in the middle takes quadratic time.
    const stem = prefix.replace(/(?<!\xff)\xff+$/, "");
    return stem ? stem.slice(0, -1) + String.fromCharCode(stem.charCodeAt(stem.length - 1) + 1) : END;
}
