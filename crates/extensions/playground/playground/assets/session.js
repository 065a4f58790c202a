// The run on the screen, and the visitor's place in it.

import { fetchLesson, fetchRun, isLive } from "./source.js";
import { Timeline } from "./timeline.js";

/** @import { Trace } from "./timeline.js" */

/** A live run is fetched this far ahead, whenever less than half of that is left. */
const AHEAD_MS = 1000;
const FIRST_LESSON = "write";

export class Session {
  /**
   * @param {Trace} trace
   * @param {string} [lesson] Its name in the menu.
   */
  constructor(trace, lesson) {
    this.timeline = new Timeline(trace);
    /** The run's text. A counterexample has none. */
    this.run = trace.run;
    this.lesson = lesson;
    this.title = trace.title;
    this.section = trace.section;
    /** Empty in free play. */
    this.chapters = trace.chapters ?? [];
    this.time = trace.base.at;
  }

  /**
   * Opens what an address names after its `#`. An empty address leads to the first lesson.
   * @param {string} hash
   */
  static async open(hash) {
    const query = new URLSearchParams(hash);
    const at = query.get("at") ?? "0";
    if (!/^\d{1,9}$/.test(at)) throw new Error(`at must be a number of milliseconds, not \`${at}\``);
    query.delete("at");
    const lesson = query.get("lesson") ?? ((isLive ? hash : query.size) ? undefined : FIRST_LESSON);
    if (lesson !== undefined && query.size > 1) throw new Error("a lesson takes no setting but `at`");
    const trace = await (lesson !== undefined ? fetchLesson(lesson) : fetchRun(String(query), 0, Number(at) + AHEAD_MS));
    const session = new Session(trace, lesson);
    session.seek(Number(at));
    return session;
  }

  /** The text after the `#` of an address that leads here; empty for a file. */
  get hash() {
    const place = this.lesson ? `lesson=${this.lesson}` : this.run;
    return place ? `${place}&at=${Math.floor(this.time)}` : "";
  }

  /** The chapter that is playing or has just ended; -1 in free play. */
  get chapter() {
    return this.chapters.findIndex(({ end }) => end >= this.time);
  }

  /** Whether nothing follows the steps that the timeline has. */
  get isComplete() {
    return this.chapters.length > 0 || Boolean(this.timeline.violation || this.timeline.limit);
  }

  get isOver() {
    return this.isComplete && this.time >= this.timeline.end;
  }

  get mayAct() {
    return isLive && Boolean(this.run) && (this.chapters.length > 0 || !this.isOver);
  }

  get needsSteps() {
    return !this.isComplete && this.timeline.end - this.time < AHEAD_MS / 2;
  }

  /** @param {number} time */
  seek(time) {
    this.time = Math.max(this.timeline.base.at, Math.min(time, this.timeline.end));
  }

  /** Goes to the next millisecond in which something happens. */
  stepForward() {
    this.seek(this.timeline.steps.find((step) => step.at > this.time)?.at ?? this.timeline.end);
  }

  stepBack() {
    this.seek(this.timeline.steps.findLast((step) => step.at < this.time)?.at ?? 0);
  }

  async fetchSteps() {
    const { end } = this.timeline;
    if (this.needsSteps) this.timeline.extend(await fetchRun(this.run, end, end + AHEAD_MS));
  }

  /**
   * Acts now, in place of all later actions. A lesson becomes a free run.
   * @param {string} action
   */
  async act(action) {
    const time = Math.max(Math.floor(this.time), 1);
    const query = new URLSearchParams(this.run);
    const earlier = query.get("do")?.split("_").filter((text) => parseInt(text) <= time) ?? [];
    query.set("do", [...earlier, `${time}.${action}`].join("_"));
    const trace = await fetchRun(String(query), this.lesson ? 0 : time - 1, time + AHEAD_MS);
    if (this.lesson) this.timeline = new Timeline(trace);
    else this.timeline.extend(trace);
    this.run = trace.run;
    this.lesson = undefined;
    this.title = undefined;
    this.chapters = [];
    this.seek(time);
  }
}
