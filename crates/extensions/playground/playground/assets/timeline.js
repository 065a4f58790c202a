// The steps of a run, and the cluster's state at any time. `src/trace.rs` writes the traces.

/**
 * @typedef {object} RaftNode
 * @property {number} id
 * @property {string} role
 * @property {number} term
 * @property {number | null} vote
 * @property {number | null} leader
 * @property {number} commit
 * @property {number} compacted
 * @property {number} unsynced The number of entries at the log's end that are not durable.
 * @property {number | null} x
 * @property {string} [voters] Ids with commas; in a joint configuration, `new/old`.
 * @property {string[]} log From index 1 on, each as `term:content`.
 * @property {number[][]} peers A leader's peers: id, match index, next index.
 * @property {number[] | null} timer The start and the end of the election timer.
 * @property {string} [rule] The sentence about its last step.
 *
 * @typedef {object} Message
 * @property {number} id
 * @property {number} from
 * @property {number} to
 * @property {string} text
 * @property {number} since The time at which it was sent or last delayed.
 * @property {number} start The share of its way that it had covered by then.
 * @property {number | null} due Unknown in a counterexample.
 * @property {number} goal The share of its way at which it ends.
 *
 * @typedef {object} Step
 * @property {number} at
 * @property {Record<string, Partial<RaftNode>>} [nodes]
 * @property {number[][]} [sent] Id, sender, receiver, text, due time, and 1 if it will be lost.
 * @property {number[][]} [delayed] Id and due time.
 * @property {number[]} [gone]
 * @property {string[]} [cuts]
 * @property {number} [event] The sentence, unless the step is routine.
 * @property {number} [routine]
 * @property {number} [node]
 * @property {number} [arrived]
 * @property {string[]} [replies]
 * @property {string[]} [texts] The texts of its trace.
 *
 * @typedef {object} Trace
 * @property {Step} base
 * @property {Step[]} steps
 * @property {string[]} texts
 * @property {number} end
 * @property {{property: string, text: string}} [violation]
 * @property {string} [limit]
 * @property {string} [run]
 * @property {string} [title]
 * @property {string} [section] The anchor of a lesson's section in the book's course.
 * @property {{text: string, end: number}[]} [chapters]
 *
 * @typedef {object} State
 * @property {Map<number, RaftNode>} nodes
 * @property {Map<number, Message>} messages
 * @property {string[]} cuts Each as `1-2`, with the lower id first.
 * @property {number} count The number of steps taken.
 * @property {Step} last
 */

export class Timeline {
  /** @param {Trace} trace */
  constructor(trace) {
    this.base = { ...trace.base, texts: trace.texts };
    /** @type {Step[]} */
    this.steps = [];
    this.extend(trace);
  }

  /**
   * Replaces everything after the start of `trace`.
   * @param {Trace} trace
   */
  extend(trace) {
    const kept = this.steps.filter((step) => step.at <= trace.base.at);
    this.steps = kept.concat(trace.steps.map((step) => ({ ...step, texts: trace.texts })));
    this.end = trace.end;
    this.violation = trace.violation;
    this.limit = trace.limit;
    /** @type {State | null} */
    this.state = null;
  }

  /**
   * The state after all steps up to `time`. The next call may change it.
   * @param {number} time
   */
  at(time) {
    if (!this.state || this.state.last.at > time) {
      this.state = { nodes: new Map(), messages: new Map(), cuts: [], count: 0, last: this.base };
      applyStep(this.state, this.base);
    }
    const { state, steps } = this;
    while (steps[state.count]?.at <= time) applyStep(state, steps[state.count++]);
    return state;
  }
}

/** @param {Step} step */
export function sentenceOf(step) {
  return step.texts[step.event ?? step.routine] ?? "";
}

/**
 * The share of its way that a message with a due time has covered.
 * @param {Message} message
 * @param {number} time
 */
export function progressOf({ since, start, due, goal }, time) {
  return start + ((goal - start) * (time - since)) / Math.max(due - since, 1);
}

/**
 * The leader of the highest term.
 * @param {State} state
 */
export function leaderOf(state) {
  const leaders = [...state.nodes.values()].filter((node) => node.role === "Leader");
  return leaders.sort((one, other) => other.term - one.term)[0];
}

/** @param {State} state */
export function sortedNodes(state) {
  return [...state.nodes.values()].sort((one, other) => one.id - other.id);
}

/**
 * @param {number} one
 * @param {number} other
 */
export function linkName(one, other) {
  return `${Math.min(one, other)}-${Math.max(one, other)}`;
}

/**
 * @param {State} state
 * @param {Step} step
 */
function applyStep(state, step) {
  const { nodes, messages } = state;
  for (const [name, fields] of Object.entries(step.nodes ?? {})) {
    const id = Number(name);
    nodes.set(id, { ...nodes.get(id), ...fields, id });
  }
  if (step.node) nodes.get(step.node).rule = sentenceOf(step);
  for (const id of step.gone ?? []) messages.delete(id);
  for (const [id, from, to, place, due, isDoomed] of step.sent ?? []) {
    const text = step.texts[place];
    messages.set(id, { id, from, to, text, since: step.at, start: 0, due, goal: isDoomed ? 0.5 : 1 });
  }
  for (const [id, due] of step.delayed ?? []) {
    const message = messages.get(id);
    messages.set(id, { ...message, start: progressOf(message, step.at), since: step.at, due });
  }
  state.cuts = step.cuts ?? state.cuts;
  state.last = step;
}
