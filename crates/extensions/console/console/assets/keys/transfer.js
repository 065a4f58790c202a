// Export and import, as the JSON of `etcdctl get -w json`: `{"kvs": [{"key": BASE64, "value": BASE64}]}`.

import { h } from "../dom.js";
import { plural, whole } from "../format.js";
import { checkbox, dialog, download, field, toast, warning } from "../widgets.js";
import { checkSize, checkWritable, gather, review } from "./bulk.js";
import { readImport } from "./importfile.js";
import { glimpses } from "./kubernetes.js";
import { bytesOf, lookUp, put, unchanged } from "./store.js";

/** Saves keys and folders as a file. */
export async function exportKeys(entries, signal) {
    const { pairs, revision } = await gather(entries, signal);
    const kvs = pairs.map(({ key, value, lease }) => ({ key: btoa(key), value: btoa(value), lease }));
    download(`keys-${revision}.json`, JSON.stringify({ kvs }, null, 1));
    toast(`Exported ${plural(kvs.length, "key")}.`);
}

export function importKeys() {
    const submit = async ({ file, leased }, signal) => preview(await read(file), Boolean(leased), signal);
    return dialog(
        { title: "Import", verb: "Preview", submit },
        field("File", h("input", { type: "file", name: "file", required: true })),
        h("p.quiet", "An export of this console, or the output of ", h("code", "etcdctl get --prefix PREFIX -w json"), "."),
        checkbox("Include keys that would lose their lease", { name: "leased" }),
    );
}

async function read(file) {
    // Base64 and JSON make a file larger than what it holds.
    checkSize(0, file.size / 2);
    const bytes = new Uint8Array(await file.arrayBuffer());
    let content;
    try {
        content = readImport(bytes);
    } catch (error) {
        throw new Error(`${file.name} can't be imported: ${error.message}.`);
    }
    checkSize(content.pairs.length, bytesOf(content.pairs));
    return content;
}

/** The key of a lock that came back without its lease would hold the lock for ever, so such keys are written only on demand. */
async function preview({ pairs, isPartial }, withLeased, signal) {
    const changes = [];
    const glimpse = await glimpses(pairs.map(({ value }) => value));
    let [same, replaced, unleased, emptied] = [0, 0, 0, 0];
    for await (const [{ key, value, wasLeased }, base] of lookUp(pairs)) {
        signal.throwIfAborted();
        const [isSame, losesLease] = [value === base?.value, wasLeased && !base?.lease];
        if (isSame) same++;
        else if (losesLease) unleased++;
        if (isSame || (losesLease && !withLeased)) continue;
        if (base) replaced++;
        if (base && !value) emptied++;
        changes.push(change(key, value, base, glimpse(value, 32)));
    }
    const fate = withLeased ? "Written without a lease, never to expire" : "Left out, since they would never expire";
    return review({ title: "Preview", verb: "Import", dismiss: "Back", done: "Imported", column: "New value" }, changes, [
        h("p", `${whole(changes.length - replaced)} new, ${whole(replaced)} overwritten, ${whole(same)} unchanged.`),
        isPartial && warning("The file holds only a part of its range. Was it made with --limit?"),
        unleased > 0 && warning(`${fate}: ${plural(unleased, "key")} that had a lease.`),
        emptied > 0 && warning(`This empties ${plural(emptied, "value")}. Was the file made with --keys-only?`),
    ]);
}

function change(key, value, base, detail) {
    checkWritable(key);
    const [label, tone] = base ? ["Overwrite", "warn"] : ["New", "good"];
    const transaction = { compare: [unchanged(key, base)], success: [put(key, value, base?.lease)] };
    return { key, label, tone, detail, ...transaction };
}
