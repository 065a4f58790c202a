// Reads a file for import. What it can't read without guessing is refused, with the entry that is wrong.

const FORM = '{"kvs": [{"key": BASE64, "value": BASE64}]}';
/** What `etcdctl get -w json` and the JSON gateway write. */
const FILE_FIELDS = ["header", "kvs", "more", "count"];
const PAIR_FIELDS = ["key", "value", "lease", "create_revision", "mod_revision", "version"];

const isObject = (value) => typeof value === "object" && value !== null && !Array.isArray(value);

/** The pairs in the bytes of a file, and whether it says that it holds only a part of a range. */
export function readImport(bytes) {
    const file = parse(decode(bytes));
    if (!isObject(file) || !Array.isArray(file.kvs ?? (file.header && []))) throw new Error(`it is not JSON of the form ${FORM}`);
    checkFields(file, FILE_FIELDS);
    if (!file.kvs?.length) throw new Error("it holds no keys");
    const byKey = new Map();
    for (const [index, entry] of file.kvs.entries()) {
        try {
            const pair = decoded(entry);
            const earlier = byKey.get(pair.key) ?? pair;
            if (earlier.value !== pair.value) throw new Error("an earlier entry has this key with another value");
            byKey.set(pair.key, { ...pair, wasLeased: pair.wasLeased || earlier.wasLeased });
        } catch (error) {
            throw new Error(`entry ${index + 1}: ${error.message}`, { cause: error });
        }
    }
    return { pairs: [...byKey.values()], isPartial: Boolean(file.more) };
}

/** Windows PowerShell redirects output as UTF-16. The decoder drops the byte order mark. */
function decode(bytes) {
    const encoding = { "255,254": "utf-16le", "254,255": "utf-16be" }[bytes.subarray(0, 2).join()];
    return new TextDecoder(encoding ?? "utf-8").decode(bytes);
}

function parse(text) {
    let file;
    let fields = 0;
    try {
        file = JSON.parse(text, (_, value) => {
            if (isObject(value)) fields += Object.keys(value).length;
            return value;
        });
    } catch (error) {
        throw new Error(`it is not JSON of the form ${FORM} (${error.message})`, { cause: error });
    }
    // JSON.parse keeps only the last of two equal fields. Each field has one colon outside of strings.
    const colons = text.replace(/\\./g, "").replace(/"[^"]*"/g, "").split(":").length - 1;
    if (colons !== fields) throw new Error("an object in it has the same field twice");
    return file;
}

/** A misspelt `value` would empty a key, and a misspelt `lease` would keep one for ever. */
function checkFields(object, known) {
    const unknown = Object.keys(object).find((field) => !known.includes(field));
    if (unknown !== undefined) throw new Error(`the field ${JSON.stringify(unknown.slice(0, 40))} is none of ${known.join(", ")}`);
}

function decoded(entry) {
    if (!isObject(entry)) throw new Error('it is not of the form {"key": BASE64, "value": BASE64}');
    checkFields(entry, PAIR_FIELDS);
    const { key, value = "", lease = 0 } = entry;
    if (!key) throw new Error("it has no key");
    return { key: fromBase64("key", key), value: fromBase64("value", value), wasLeased: String(lease ?? 0) !== "0" };
}

/** `atob` alone skips blanks and needs no padding, so it would take most plain words for Base64. */
function fromBase64(field, text) {
    try {
        const bytes = atob(text);
        if (btoa(bytes) === text.replace(/\r?\n/g, "")) return bytes;
    } catch {
        // Reported below.
    }
    throw new Error(`the ${field} is not a string in padded Base64`);
}
