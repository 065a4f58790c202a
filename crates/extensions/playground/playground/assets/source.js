// The source of traces: the demo's process, or the recordings in the book's copy of the page.

/** @import { Trace } from "./timeline.js" */

const embedded = document.getElementById("recordings");
/** @type {Map<string, Trace> | null} */
const recordings = embedded && new Map(JSON.parse(embedded.textContent));

/** Whether a core runs behind the page. */
export const isLive = !recordings;

/** @returns {Promise<string[][]>} The name and the title of each lesson. */
export async function fetchMenu() {
  return isLive ? request("lessons") : [...recordings].map(([name, { title }]) => [name, title]);
}

/**
 * @param {string} name
 * @returns {Promise<Trace>}
 */
export async function fetchLesson(name) {
  if (!(await fetchMenu()).some(([known]) => known === name)) throw new Error(`unknown lesson \`${name}\``);
  return isLive ? request(`lessons/${name}`) : recordings.get(name);
}

/**
 * @param {string} run
 * @param {number} after
 * @param {number} until
 * @returns {Promise<Trace>}
 */
export async function fetchRun(run, after, until) {
  if (!isLive) throw new Error("this page has only recordings: `quorate demo` plays other runs");
  return request(`run?${run}&after=${after}&until=${until}`);
}

/**
 * @param {Blob} body
 * @returns {Promise<Trace>}
 */
export function fetchCounterexample(body) {
  return request("counterexample", { method: "POST", body });
}

/**
 * @param {string} path
 * @param {RequestInit} [options]
 */
async function request(path, options) {
  const response = await fetch(path, options).catch(() => {
    throw new Error("the demo does not answer: start `quorate demo` again");
  });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}
