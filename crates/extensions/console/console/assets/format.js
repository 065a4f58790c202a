// Numbers for people. What has no value is a dash.

export const NONE = "–";

const orNone = (format) => (value) => (value === null || value === undefined ? NONE : format(value));
const grouped = (digits) => digits.replace(/\B(?=(\d{3})+$)/g, ",");

/** A whole number of any size, given as a number, a string or a BigInt. */
export const whole = orNone((value) => grouped(String(value)));

export const figure = orNone((value) => (value >= 100 ? whole(Math.round(value)) : String(Number(value.toPrecision(3)))));

export const percent = orNone((share) => `${Number((share * 100).toFixed(1))} %`);

export const size = orNone((bytes) => {
    const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
    return `${figure(bytes / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
});

export const latency = orNone((seconds) => (seconds < 1 ? `${figure(seconds * 1000)} ms` : `${figure(seconds)} s`));

export function duration(seconds) {
    const [days, hours, minutes] = [86_400, 3600, 60].map((unit) => Math.floor(seconds / unit));
    if (days) return `${days} d ${hours % 24} h`;
    if (hours) return `${hours} h ${minutes % 60} min`;
    return minutes ? `${minutes} min ${Math.floor(seconds % 60)} s` : `${Math.floor(seconds)} s`;
}

/** The browser's zone at a time: `UTC`, or an offset such as `+01:00`. @type {(epochMs: number) => string} */
export function zone(epochMs) {
    const [, hours, minutes] = new Date(epochMs).toTimeString().match(/GMT(.\d\d)(\d\d)/) ?? [];
    return Number(hours + minutes) ? `${hours}:${minutes}` : "UTC";
}

/** @type {(epochMs: number) => string} */
const timeOfDay = (epochMs) => new Date(epochMs).toTimeString().slice(0, 8);

/** The local time of day, with its zone. */
export const clock = (epochMs) => `${timeOfDay(epochMs)} ${zone(epochMs)}`;

/** The local date and time with its zone, as a field for a time and `ctl` take it. */
export const dateTime = (epochMs) => `${new Date(epochMs).toLocaleString("sv-SE")} ${zone(epochMs)}`;

/** The time of day on an axis, which names the zone once; on one of a day or more, the date too. */
export const moment = (epochMs, seconds) =>
    seconds < 86400 ? timeOfDay(epochMs) : `${new Date(epochMs).toDateString().slice(4, 10)} ${timeOfDay(epochMs).slice(0, 5)}`;

export const plural = (count, noun) => `${whole(count)} ${noun}${Number(count) === 1 ? "" : "s"}`;

/** A lease's id, as etcdctl takes it. */
export const leaseName = (id) => BigInt(id).toString(16);
