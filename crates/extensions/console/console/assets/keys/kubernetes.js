// The values that kube-apiserver stores. The member decodes them, as `quorate ctl get --decode` does.

import { call } from "../api.js";
import { excerpt, fromText } from "../bytes.js";
import { batches } from "./store.js";

/**
 * @typedef {object} Decoded
 * @property {string} title
 * @property {boolean} is_secret
 * @property {string} [problem]
 * @property {string} [fields] Lines that resemble YAML.
 * @property {string} [masked] A Secret's lines without its data.
 * @property {{is_terminating: boolean}} [object] What an undo's rules need.
 */

export const CALL_VALUES_MAX = 500;

/** @type {(bytes?: string) => boolean} */
const isWorthAsking = (bytes = "") => bytes.startsWith("k8s") || (bytes.startsWith("{") && bytes.includes('"apiVersion"'));

/**
 * A value that the member has not decoded may be a Secret.
 * @type {Decoded}
 */
const UNDECODED = { title: "Kubernetes value", is_secret: true, masked: "(hidden)" };

/**
 * Null if the value is not one of Kubernetes.
 * @type {(bytes?: string) => Promise<Decoded | null>}
 */
export async function decode(bytes) {
    if (!isWorthAsking(bytes)) return null;
    return call({ values: { decode: btoa(bytes) } }).catch((error) => {
        if (!/too large/.test(error.message)) throw error;
        return { ...UNDECODED, problem: "in base64 it exceeds --max-request-bytes" };
    });
}

/**
 * Decodes values without their fields, but for those that are `known`.
 * @type {(values: (string | undefined)[], known?: Map<string, Decoded | null>) => Promise<Map<string, Decoded | null>>}
 */
export async function identify(values, known) {
    const found = new Map(values.filter(isWorthAsking).map((bytes) => [bytes, known?.get(bytes)]));
    const missing = [...found.keys()].filter((bytes) => found.get(bytes) === undefined);
    for (const batch of batches(missing, CALL_VALUES_MAX, (bytes) => 2 * bytes.length)) {
        const answers = await call({ values: { identify: batch.map((bytes) => btoa(bytes)) } });
        batch.forEach((bytes, index) => found.set(bytes, answers[index]));
    }
    return found;
}

/** The values of the last table, which is drawn again and again. */
let lastIdentified = new Map();

/**
 * Resolves to a function that shows one of these values in a table.
 * @type {(values: (string | undefined)[]) => Promise<(bytes: string, length?: number, from?: number) => string>}
 */
export async function glimpses(values) {
    const found = await identify(values, lastIdentified).catch(() => new Map());
    lastIdentified = found;
    return (bytes, length, from) =>
        glimpse(bytes, found.has(bytes) || !isWorthAsking(bytes) ? found.get(bytes) : UNDECODED, length, from);
}

/**
 * What a value is, or else its bytes from `from` on.
 * @type {(bytes: string, decoded?: Decoded, length?: number, from?: number) => string}
 */
export function glimpse(bytes, decoded, length = 80, from = 0) {
    return decoded && (decoded.is_secret || !from) ? excerpt(fromText(decoded.title), length) : excerpt(bytes, length, from);
}

/**
 * The fields to show; none if the bytes are to be shown instead.
 * @type {(decoded: Decoded, isRevealed: boolean) => string | undefined}
 */
export const described = ({ is_secret, fields, masked }, isRevealed) => (is_secret && !isRevealed ? masked : fields);
