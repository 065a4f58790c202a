// Backing etcd's keys up through the browser, and compacting their history.

import { etcd, stream } from "../api.js";
import { bundleButton } from "../bundle.js";
import { toArray } from "../bytes.js";
import { h } from "../dom.js";
import { dateTime, size, whole } from "../format.js";
import { answering, may, refreshState, state } from "../state.js";
import { action, card, download, field, heading, live, stat, textInput, toast } from "../widgets.js";

/** The last piece of a backup is the SHA-256 of those before. */
const DIGEST_BYTES = 32;
/** Pieces are handed to the browser in blobs of about this size, which it may keep on disk. */
const BLOB_PIECES = 256;

/** @type {(params: object, signal: AbortSignal) => unknown[]} */
export default (_, signal) => [
    heading("Maintenance", "Backup and compaction of etcd's keys.", bundleButton()),
    live(signal, () => [summary(), actions()]),
];

/** @type {() => Node} */
function actions() {
    const cards = [may("backup") && backupCard(), may("maintenance") && compactionCard()].filter(Boolean);
    if (!cards.length) return h("p.notice", "This page needs the role root, builtin:backup or builtin:maintenance.");
    return h("div.pair", cards);
}

/** @type {() => Node} */
function summary() {
    const { revision, compacted } = state.cluster;
    const reports = answering().map(({ report }) => report);
    const backedUp = Math.max(0, ...reports.map((report) => report.backup_seconds ?? 0));
    const quota = reports[0]?.quota_bytes;
    return h(
        "dl.stats",
        stat(
            "Data with history",
            size(Math.max(0, ...reports.map((it) => it.data_bytes))),
            quota ? `of a quota of ${size(quota)}` : "no quota",
        ),
        stat("Revision", whole(revision), BigInt(compacted) > 0 ? `compacted at ${whole(compacted)}` : "never compacted"),
        stat(
            "Last scheduled backup",
            backedUp ? dateTime(backedUp * 1000) : "None",
            "by --backup-dir, on any member",
        ),
    );
}

/** @type {() => Node} */
function backupCard() {
    const regions =
        state.cluster.sharding &&
        h(
            "p.notice.warn",
            "The file does not hold TiKV's keys. Save those with ",
            h("code", "quorate ctl region backup save"),
            ".",
        );
    const button = action("Back up", { title: "Back up", verb: "Download", submit: backUp }, () => [
        h("p", "The file holds all keys with their history, and the users with their password hashes. Keep it safe."),
        regions && regions.cloneNode(true),
        h("progress", { value: 0, max: 1, "aria-label": "Received" }),
    ]);
    const text = "Downloads a consistent full backup, in etcd's format, while the cluster serves. Check it, and restore it, with:";
    const commands = h("pre", "quorate backup verify FILE\nquorate backup restore FILE --data-dir DIR");
    return card(["Backup", button], h("div.padded.stack", h("p", text), commands, regions));
}

/** @type {(values: object, signal: AbortSignal) => Promise<void>} */
async function backUp(_, signal) {
    const progress = document.querySelector("progress");
    /** @type {[Blob[], Uint8Array<ArrayBuffer>[]]} */
    const [blobs, pieces] = [[], []];
    let [received, isSealed] = [0, false];
    for await (const { blob, remaining_bytes = 0 } of stream("maintenance/snapshot", signal)) {
        const piece = toArray(atob(blob));
        if (pieces.push(piece) === BLOB_PIECES) blobs.push(new Blob(pieces.splice(0)));
        isSealed = received > 0 && piece.length === DIGEST_BYTES;
        received += piece.length;
        progress.value = received / (received + Number(remaining_bytes));
    }
    if (!isSealed) throw new Error("The backup broke off, and nothing was saved.");
    const name = `quorate-${new Date().toISOString().replace(/[-:]|\.\d+/g, "")}.db`;
    download(name, new Blob([...blobs, ...pieces]));
    toast(`Downloaded ${name}, ${size(received)}.`);
}

/** @type {() => Node} */
function compactionCard() {
    /** @type {(values: {revision: string}) => Promise<void>} */
    const submit = async ({ revision }) => {
        await etcd("kv/compaction", { revision });
        toast(`Compacted at revision ${whole(revision)}.`);
        await refreshState();
    };
    const button = action("Compact", { title: "Compact the history", tone: "danger", submit }, () => [
        h("p", "Earlier revisions are deleted for good. Reads of them fail, and so do watches that have not come this far."),
        field("Keep from revision", textInput("revision", state.cluster.revision, { required: true, pattern: "[1-9][0-9]{0,17}" })),
    ]);
    const text = "Deletes old revisions, and frees their share of the quota. The present value of every key stays.";
    return card(
        ["Compaction", button],
        h("div.padded.stack", h("p", text), h("p", h("code", "--auto-compaction-retention"), " does it on a schedule.")),
    );
}
