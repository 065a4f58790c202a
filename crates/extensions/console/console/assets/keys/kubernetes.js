// The values that kube-apiserver stores. It is the decoder of `quorate ctl get --decode`, and is held to the same files.
//
// A node is a text, a list, a `Map` of fields, or `{ literal }` for what is shown as it is.

import { excerpt, fromText, spell, toText } from "../bytes.js";
import { size } from "../format.js";

/**
 * @typedef {{[number: string]: [string, (string | Schema)?, boolean?]}} Schema By number: name, shape, and whether it is a list.
 * @typedef {[number, string | bigint]} Field
 * @typedef {{title: string, object?: Map<string, unknown>, problem?: string, isSecret?: boolean}} Decoded
 */

const [DECODED_BYTES_MAX, DECODED_FIELDS_MAX, DECODED_DEPTH_MAX] = [4 << 20, 100_000, 64];
/** Further in, a text of several lines is quoted, so that indentation does not multiply its size. */
const BLOCK_INDENT_MAX = 16;
const TOO_MANY = `it has more than ${DECODED_FIELDS_MAX} fields`;

/** @type {Schema} */
const OWNER = {
    1: ["kind"],
    3: ["name"],
    4: ["uid"],
    5: ["apiVersion"],
    6: ["controller", "flag"],
    7: ["blockOwnerDeletion", "flag"],
};
/** @type {Schema} */
const MANAGER = {
    1: ["manager"],
    2: ["operation"],
    3: ["apiVersion"],
    4: ["time", "time"],
    6: ["fieldsType", "omitted"],
    7: ["fieldsV1", "omitted"],
    8: ["subresource"],
};
/** @type {Schema} */
const METADATA = {
    1: ["name"],
    2: ["generateName"],
    3: ["namespace"],
    4: ["selfLink"],
    5: ["uid"],
    6: ["resourceVersion"],
    7: ["generation"],
    8: ["creationTimestamp", "time"],
    9: ["deletionTimestamp", "time"],
    10: ["deletionGracePeriodSeconds"],
    11: ["labels", "pairs"],
    12: ["annotations", "pairs"],
    13: ["ownerReferences", OWNER, true],
    14: ["finalizers", "scalar", true],
    17: ["managedFields", MANAGER, true],
};
/** @type {Record<string, Schema>} */
const KINDS = {
    "v1 ConfigMap": { 2: ["data", "pairs"], 3: ["binaryData", "pairs"], 4: ["immutable", "flag"] },
    "v1 Secret": { 2: ["data", "pairs"], 3: ["type"], 5: ["immutable", "flag"] },
};

/**
 * Undefined if the value is not one of Kubernetes.
 * @type {(bytes: string) => Decoded | undefined}
 */
export function decode(bytes) {
    const isJson = bytes.startsWith("{") && bytes.includes('"apiVersion"');
    if (!isJson && !/^k8s(\0|:enc:)/.test(bytes)) return undefined;
    try {
        if (bytes.startsWith("k8s:")) return encrypted(bytes);
        if (bytes.length > DECODED_BYTES_MAX) throw new Error(`it is larger than ${size(DECODED_BYTES_MAX)}`);
        const object = (isJson ? fromJson : fromEnvelope)(bytes, { left: DECODED_FIELDS_MAX });
        if (!object) return undefined;
        const [kind, metadata] = [object.get("kind"), object.get("metadata")];
        const names = metadata instanceof Map ? [metadata.get("namespace"), metadata.get("name")] : [];
        const title = `${word(kind)} ${names.filter(Boolean).map(word).join("/")}`.trim();
        return { title, object, isSecret: kind === "Secret" };
    } catch (error) {
        const isSecret = isJson ? /"kind"\s*:\s*"Secret"/.test(bytes) : bytes.slice(0, 32).includes("Secret");
        return { title: isSecret ? "Secret" : "Kubernetes value", problem: error.message, isSecret };
    }
}

/**
 * A value in a table: what it is, or else its bytes from `from` on.
 * @type {(bytes: string, length?: number, from?: number) => string}
 */
export function glimpse(bytes, length = 80, from = 0) {
    const decoded = decode(bytes);
    return decoded && (decoded.isSecret || !from) ? excerpt(fromText(decoded.title), length) : excerpt(bytes, length, from);
}

/**
 * The fields as lines that resemble YAML; undefined if the bytes are to be shown instead.
 * @type {(decoded: Decoded, isRevealed: boolean) => string | undefined}
 */
export function described({ object, isSecret }, isRevealed) {
    const isHidden = isSecret && !isRevealed;
    if (!object) return isHidden ? "(hidden)" : undefined;
    const lines = [];
    writeFields(isHidden ? masked(object) : object, "", 0, lines);
    return lines.join("\n");
}

/**
 * `kubectl apply` copies the data into an annotation, so those are hidden too.
 * @type {(secret: Map<string, unknown>) => Map<string, unknown>}
 */
function masked(secret) {
    const map = (fields, change) => new Map(Array.from(fields, ([name, node]) => [name, change(node, name)]));
    const hidden = { literal: "(hidden)" };
    const hide = (node) => (node instanceof Map ? map(node, () => hidden) : hidden);
    return map(secret, (node, name) => {
        if (name === "metadata" && node instanceof Map)
            return map(node, (part, inner) => (inner === "annotations" ? hide(part) : part));
        return ["kind", "apiVersion", "type", "immutable"].includes(name) ? node : hide(node);
    });
}

/** @type {(bytes: string) => Decoded} */
function encrypted(bytes) {
    const parts = bytes.slice(8, 520).match(/^([^:]*):([^:]*):([^:]*):/);
    if (!parts) throw new Error("it is encrypted, but names no provider and key");
    const object = new Map(["encryptedBy", "version", "keyName"].map((name, index) => [name, scalar(parts[index + 1])]));
    return { title: `Encrypted by ${word(object.get("encryptedBy"))}, with ${word(object.get("keyName"))}`, object };
}

/** @type {(bytes: string, budget: {left: number}) => Map<string, unknown> | undefined} */
function fromJson(bytes, budget) {
    const convert = (value, /** @type {Schema} */ schema, depth) => {
        if (depth > DECODED_DEPTH_MAX) throw new Error(`it is nested more than ${DECODED_DEPTH_MAX} levels deep`);
        if (--budget.left < 0) throw new Error(TOO_MANY);
        if (typeof value === "string") return value;
        if (typeof value === "function") return { literal: value() };
        if (Array.isArray(value)) return value.map((item) => convert(item, schema, depth + 1));
        const shapes = new Map(Object.values(schema).map(([name, shape]) => [name, shape]));
        const names = [...new Set([...shapes.keys(), ...Object.keys(value).sort()])];
        const shown = names.filter((name) => Object.hasOwn(value, name) && shapes.get(name) !== "omitted");
        return new Map(shown.map((name) => [name, convert(value[name], inner(shapes.get(name)), depth + 1)]));
    };
    // A number keeps its digits, which a double may not hold.
    const keep = (_, value, context) =>
        typeof value === "string" || value instanceof Object ? value : () => context?.source ?? `${value}`;
    let parsed;
    try {
        parsed = JSON.parse(toText(bytes) ?? "", keep);
    } catch {
        // The browser's message would quote the value.
        throw new Error("it is not valid JSON, or nested too deeply");
    }
    if (typeof parsed.kind !== "string" || typeof parsed.apiVersion !== "string") return undefined;
    return convert(parsed, { 1: ["kind"], 2: ["apiVersion"], 3: ["metadata", METADATA] }, 0);
}

/** @type {(shape?: string | Schema) => Schema} */
const inner = (shape) => (typeof shape === "object" ? shape : {});

/** @type {(bytes: string, budget: {left: number}) => Map<string, unknown>} */
function fromEnvelope(bytes, budget) {
    const envelope = fields(bytes.slice(4));
    const [apiVersion, kind] = [1, 2].map((number) => bytesOf(fields(bytesOf(envelope, 1)), number));
    if (!kind) throw new Error("its envelope names no kind");
    if (bytesOf(envelope, 3)) throw new Error("its envelope names a content encoding");
    const object = message(
        fields(bytesOf(envelope, 2)),
        { 1: ["metadata", METADATA], ...KINDS[`${apiVersion} ${kind}`] },
        0,
        budget,
    );
    return new Map([["kind", scalar(kind)], ["apiVersion", scalar(apiVersion)], ...object]);
}

/** @type {(bytes: string) => Field[]} */
function fields(bytes) {
    let at = 0;
    const varint = () => {
        for (let sum = 0n, shift = 0n; shift < 64n && at < bytes.length; shift += 7n) {
            const byte = bytes.charCodeAt(at++);
            sum |= BigInt(byte & 127) << shift;
            if (byte < 128) return sum;
        }
        throw new Error("a number is cut off or too long");
    };
    /** @type {Field[]} */
    const found = [];
    while (at < bytes.length) {
        if (found.length === DECODED_FIELDS_MAX) throw new Error(TOO_MANY);
        const tag = Number(varint());
        const [number, type] = [Math.floor(tag / 8), tag % 8];
        if (number < 1 || number >= 2 ** 29) throw new Error(`a field has the number ${number}`);
        const length = type === 2 ? Number(varint()) : { 0: 0, 1: 8, 5: 4 }[type];
        if (length === undefined) throw new Error(`field ${number} has the unknown wire type ${type}`);
        if (at + length > bytes.length) throw new Error(`field ${number} is cut off`);
        const run = bytes.slice(at, (at += length));
        const fixed = () => [...run].reduceRight((sum, byte) => (sum << 8n) | BigInt(byte.charCodeAt(0)), 0n);
        found.push([number, type === 2 ? run : type ? fixed() : varint()]);
    }
    return found.sort(([one], [other]) => one - other);
}

/** @type {(all: Field[], wanted: number) => string} */
function bytesOf(all, wanted) {
    const wire = all.findLast(([number]) => number === wanted)?.[1];
    return typeof wire === "string" ? wire : "";
}

/** @type {(all: Field[], schema: Schema, depth: number, budget: {left: number}) => Map<string, unknown>} */
function message(all, schema, depth, budget) {
    if ((budget.left -= all.length) < 0) throw new Error(TOO_MANY);
    const named = new Map();
    for (const [number, run] of Map.groupBy(all, ([number]) => number)) {
        const [name, shape = "scalar", isList] = schema[number] ?? [String(number), "unknown"];
        const [nodes, pairs] = [[], new Map()];
        for (const [, wire] of run) {
            if (shape === "omitted" || (!wire && !isList && (shape === "scalar" || shape === "time"))) continue;
            const entry = shape === "pairs" && typeof wire === "string" && fields(wire);
            if (entry) pairs.set(toText(bytesOf(entry, 1)) ?? spell(bytesOf(entry, 1)), scalar(bytesOf(entry, 2)));
            else nodes.push(node(wire, shape, depth + 1, budget));
        }
        if (pairs.size) nodes.push(pairs);
        if (nodes.length) named.set(name, isList || nodes.length > 1 ? nodes : nodes[0]);
    }
    return named;
}

/** @type {(wire: string | bigint, shape: string | Schema, depth: number, budget: {left: number}) => unknown} */
function node(wire, shape, depth, budget) {
    if (typeof wire === "bigint") return { literal: String(shape === "flag" ? wire > 0n : BigInt.asIntN(64, wire)) };
    const isKnown = shape === "time" || typeof shape === "object";
    const all = isKnown ? fields(wire) : shape !== "scalar" && depth < DECODED_DEPTH_MAX && guessed(wire);
    if (!all) return scalar(wire);
    const [number, seconds] = all[0] ?? [];
    if (shape === "time" && number === 1 && typeof seconds === "bigint" && seconds <= 253_402_300_799n)
        return new Date(1000 * Number(seconds)).toISOString().replace(".000", "");
    return message(all, inner(shape), depth, budget);
}

/**
 * The tag of a first field that is a string or a message reads as a line feed.
 * @type {(bytes: string) => Field[] | undefined}
 */
function guessed(bytes) {
    try {
        return bytes.startsWith("\n") || plainText(bytes) === null ? fields(bytes) : undefined;
    } catch {
        return undefined;
    }
}

/** @type {(bytes: string) => string | null} */
function plainText(bytes) {
    const text = /[^\t\n\r -~\x80-\xff]/.test(bytes) ? null : toText(bytes);
    return text === null || /[\x80-\x9f]/.test(text) ? null : text;
}

/** @type {(bytes: string) => string} */
const quoted = (bytes) => `"${spell(bytes).replaceAll('"', '\\"')}"`;
/** @type {(bytes: string) => unknown} */
const scalar = (bytes) => plainText(bytes) ?? { literal: quoted(bytes) };

/**
 * A scalar, or an empty collection. A text is quoted if it could be misread.
 * @type {(node: any) => string}
 */
function word(node) {
    if (typeof node !== "string") return node.literal ?? (node instanceof Map ? "{}" : "[]");
    return /^([\d.-]*|true|false|null|\[\]|\{\})$|^["| ]| $|\p{C}/u.test(node) ? quoted(fromText(node)) : node;
}

/** @type {(all: Map<string, unknown>, first: string, indent: number, lines: string[]) => void} */
function writeFields(all, first, indent, lines) {
    let start = first;
    for (const [name, node] of all) {
        write(node, `${start}${/^$|[ "\p{C}]/u.test(name) ? quoted(fromText(name)) : name}:`, indent, lines);
        start = " ".repeat(indent);
    }
}

/**
 * `lead` is the line so far, which ends with a field's colon or an item's dash at `indent`.
 * @type {(node: unknown, lead: string, indent: number, lines: string[]) => void}
 */
function write(node, lead, indent, lines) {
    const [isItem, within] = [lead.endsWith("-"), " ".repeat(indent + 2)];
    if (node instanceof Map && node.size) {
        if (!isItem) lines.push(lead);
        writeFields(node, isItem ? `${lead} ` : within, indent + 2, lines);
    } else if (Array.isArray(node) && node.length) {
        lines.push(lead);
        const at = isItem ? indent + 2 : indent;
        node.forEach((item) => write(item, `${" ".repeat(at)}-`, at, lines));
    } else if (typeof node === "string" && node.includes("\n") && !/(?![\t\n])\p{C}/u.test(node) && indent <= BLOCK_INDENT_MAX) {
        lines.push(`${lead} ${node.endsWith("\n") ? "|" : "|-"}`, within + node.replace(/\n$/, "").replaceAll("\n", `\n${within}`));
    } else {
        lines.push(`${lead} ${word(node)}`);
    }
}
