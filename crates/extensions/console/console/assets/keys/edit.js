// Changing one key. Each change is a transaction that is refused unless the key is still what the person was shown.

import { spell, unspell } from "../bytes.js";
import { fill, h } from "../dom.js";
import { dialog, field, go, problem, select, textInput, toast, warning } from "../widgets.js";
import { lockWarning } from "./bulk.js";
import { difference } from "./diff.js";
import { FORMATS, flaw, guess } from "./formats.js";
import { Conflict, commit, get, put, remove, unchanged } from "./store.js";

const CHANGED = "Refused: somebody else changed this key meanwhile.";
const FORMAT_LABELS = { Text: "Text, unchecked", CRLF: "Text, lines end in CR LF", Binary: "Binary, typed as Base64" };

const keyField = (label, key, more) => field(label, textInput("name", spell(key), { required: true, ...more }));

export const create = (prefix) => editor("New key", prefix);
export const edit = (pair) => editor("Edit", pair.key, pair);

function finish(key, message) {
    toast(message);
    go("keys", { key: spell(key) });
}

function editor(title, firstKey, pair) {
    let [base, format] = [pair, guess(firstKey, pair?.value ?? "")];
    const text = h(
        "textarea",
        { rows: 14, spellcheck: "false", autofocus: Boolean(pair) },
        FORMATS[format].toEditor(pair?.value ?? ""),
    );
    const refusal = h("div.failure");
    const onchange = ({ target }) => {
        fill(refusal);
        try {
            text.value = converted(text.value, format, target.value);
            format = target.value;
        } catch (error) {
            target.value = format;
            fill(refusal, problem(error));
        }
    };
    const submit = async ({ name }, signal) => {
        const [key, value] = [unspell(name), FORMATS[format].fromEditor(text.value)];
        const wrong = await flaw(format, value);
        if (wrong) throw new Error(wrong);
        if (!pair && (await get(key))) throw new Error("This key exists already.");
        signal.throwIfAborted();
        const rebase = (theirs) => (base = pair && theirs);
        return preview({ key, value, base, oldLease: pair?.lease }, rebase);
    };
    const formats = Object.keys(FORMATS).map((name) => [name, FORMAT_LABELS[name] ?? name]);
    return dialog(
        { title, verb: "Preview", submit },
        h(
            "div.filters",
            keyField("Key", firstKey, { readonly: Boolean(pair) }),
            field("Format", select(formats, format, { onchange })),
        ),
        field("Value", text),
        refusal,
    );
}

/** The same bytes, as the editor holds them in another format. */
function converted(text, from, to) {
    const bytes = FORMATS[from].fromEditor(text);
    if (!FORMATS[to].holds(bytes)) throw new Error(`These bytes can't be edited as ${to} without changing them.`);
    return FORMATS[to].toEditor(bytes);
}

/** Shows a change and makes it. After a conflict it shows the other change too, and tells `rebase` what the key has become. */
function preview({ key, value, base, oldLease }, rebase) {
    const other = h("div.stack");
    const submit = async () => {
        try {
            await commit(
                [unchanged(key, base)],
                [put(key, value, base?.lease)],
                `${CHANGED} Go back and preview again to write over their change.`,
            );
            finish(key, "Saved.");
        } catch (error) {
            if (error instanceof Conflict) {
                const theirs = await get(key);
                // A first attempt whose answer was lost.
                if (theirs?.value === value && value !== base?.value) return finish(key, "The key has this value already.");
                fill(other, h("h3", "Their change"), difference(base?.value, theirs?.value));
                rebase(theirs);
            }
            throw error;
        }
    };
    const unleased = oldLease && !base?.lease && warning("This value had a lease. It is written without one, and never expires.");
    const words = { title: "Preview", verb: "Save", dismiss: "Back" };
    return dialog({ ...words, submit }, h("code.bytes", spell(key)), unleased, difference(base?.value, value), other);
}

export function rename(pair) {
    const writes = (target) => [put(target, pair.value, pair.lease), remove(pair.key)];
    return toNewKey(
        "Rename",
        pair,
        writes,
        "The value and the lease move in one transaction. The history stays with the old name.",
        lockWarning([pair]),
    );
}

export function copy(pair) {
    return toNewKey("Copy", pair, (target) => [put(target, pair.value)], "The copy has no lease.");
}

function toNewKey(verb, pair, writes, explanation, caution) {
    const submit = async ({ name }, signal) => {
        const target = unspell(name);
        if (await get(target)) throw new Error("This key exists already.");
        signal.throwIfAborted();
        await commit([unchanged(pair.key, pair), unchanged(target)], writes(target), CHANGED);
        finish(target, "Saved.");
    };
    return dialog({ title: verb, verb, submit }, keyField("New key", pair.key), h("p.quiet", explanation), caution);
}

export function erase(pair) {
    const submit = async () => {
        await commit([unchanged(pair.key, pair)], [remove(pair.key)], CHANGED);
        finish(pair.key, "Deleted.");
    };
    const explanation = h("p.quiet", "It can be restored from its history until that is compacted.");
    return dialog({ title: "Delete", verb: "Delete", tone: "danger", submit }, h("code.bytes", spell(pair.key)), explanation, lockWarning([pair]));
}
