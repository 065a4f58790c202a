// The page's controls, its clock and its address.

import { assign, byId, html, setText } from "./dom.js";
import { drawLogs } from "./logs.js";
import { drawDetails, drawEvents, drawSafety } from "./panels.js";
import { drawRing } from "./ring.js";
import { Session } from "./session.js";
import { fetchCounterexample, fetchMenu, isLive } from "./source.js";
import { sentenceOf } from "./timeline.js";

/** Simulated milliseconds in a second at the speed 1×. */
const PACE_MS = 30;
/** Time runs this much faster while no message is in flight. */
const IDLE_FACTOR = 3;
/** A longer gap between frames, as in a hidden tab, counts as this long. */
const FRAME_MS_MAX = 100;
const FREE_PLAY =
  "Write, crash a node, cut a link or drop a message, and try to break a safety property. " +
  "Rewind to try something else. The address of this page replays your run. New to Raft? Choose a lesson above.";
const FREE_PLAY_HASH = "nodes=5";

const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");
const menu = /** @type {HTMLSelectElement} */ (document.getElementById("menu"));
const setup = /** @type {HTMLDialogElement} */ (document.getElementById("setup"));

/** @type {Session | undefined} */
let session;
let selection = "";
/** The subject under the pointer when it was last pressed. */
let pressed = "";
/** The reason why a button did nothing. It stands in for the sentence `over`, while that lasts. */
let refusal = { text: "", over: "" };
let isPlaying = false;
/** The time of the last frame, while another is requested. */
let frameTime = 0;
/** Requests run one at a time, and the clock waits for them. */
let queue = Promise.resolve();
let pending = 0;

/** @param {() => Promise<void>} task */
function enqueue(task) {
  pending++;
  assign(document.body, { "aria-busy": "true" });
  queue = queue
    .then(task)
    .catch((error) => {
      isPlaying = false;
      setText(byId("error"), `Error: ${error.message}`);
      byId("error").scrollIntoView({ block: "nearest" });
    })
    .then(() => {
      pending--;
      // Without a choice in the menu, every item leads away from a file or a bad address.
      if (session?.hash) menu.value = session.lesson ?? "";
      else menu.selectedIndex = -1;
      draw();
      assign(document.body, { "aria-busy": String(pending > 0) });
    });
}

/**
 * @param {() => Promise<Session>} open
 * @param {boolean} autoplay
 */
function load(open, autoplay) {
  enqueue(async () => {
    session = await open();
    selection = "";
    setText(byId("error"), "");
    refusal.text = "";
    setPlaying(autoplay && !reducedMotion.matches);
  });
}

/** An address that names a time opens paused. */
function loadAddress() {
  const hash = location.hash.slice(1);
  const refuse = (/** @type {Error} */ error) => {
    throw new Error(`${error.message}. Correct the address, or choose from the menu.`);
  };
  load(() => Session.open(hash).catch(refuse), !new URLSearchParams(hash).has("at"));
}

/** @param {string} hash */
function navigate(hash) {
  history.pushState(null, "", `#${hash}`);
  loadAddress();
}

function saveAddress() {
  history.replaceState(null, "", `#${session.hash}`);
}

/** @param {boolean} value */
function setPlaying(value) {
  isPlaying = value;
  if (isPlaying && !frameTime) {
    frameTime = performance.now();
    requestAnimationFrame(onFrame);
  }
  draw();
}

/** @param {number} now */
function onFrame(now) {
  if (isPlaying && !pending) {
    const isIdle = session.timeline.at(session.time).messages.size === 0;
    const pace = PACE_MS * Number(byId("speed").value) * (isIdle ? IDLE_FACTOR : 1);
    const seconds = Math.max(Math.min(now - frameTime, FRAME_MS_MAX), 0) / 1000;
    const stop = session.chapters.find(({ end }) => end > session.time)?.end ?? Infinity;
    session.seek(Math.min(session.time + pace * seconds, stop));
    if (session.time === stop || session.isOver) pauseAfter(() => {});
    else if (session.needsSteps) enqueue(() => session.fetchSteps());
    draw();
  }
  frameTime = isPlaying ? now : 0;
  if (isPlaying) requestAnimationFrame(onFrame);
}

/**
 * Moves in time, and stays there.
 * @param {() => void} move
 */
function pauseAfter(move) {
  if (!session) return;
  move();
  setPlaying(false);
  saveAddress();
  if (session.needsSteps) enqueue(() => session.fetchSteps());
}

function togglePlaying() {
  if (isPlaying || !session) return pauseAfter(() => {});
  if (session.isOver) session.seek(0);
  setPlaying(true);
}

/** Plays the next chapter. With reduced motion, it shows that chapter's end. */
function nextChapter() {
  if (session.isOver) return navigate(lessonHash((menu.options[menu.selectedIndex + 1] ?? menu.options[0]).value));
  const end = session.chapters.find(({ end }) => end > session.time).end;
  if (reducedMotion.matches) return pauseAfter(() => session.seek(end));
  if (isPlaying) session.seek(end);
  setPlaying(!session.isOver);
}

/** @param {string} name */
function lessonHash(name) {
  return name ? `lesson=${name}` : FREE_PLAY_HASH;
}

/** @param {Event} event */
function subjectOf(event) {
  return /** @type {Element} */ (event.target).closest("[data-subject]")?.getAttribute("data-subject") ?? "";
}

/** @param {string} subject */
function select(subject) {
  selection = subject;
  // The message would be gone before its details are read.
  if (selection.startsWith("message")) pauseAfter(() => {});
  draw();
}

/** On a narrow screen the details are a sheet at the bottom, which must not cover their subject. */
function revealSelection() {
  const subject = byId("ring").querySelector(".selected");
  const sheet = byId("inspector");
  if (!subject || getComputedStyle(sheet).position !== "fixed") return;
  scrollBy(0, Math.max(subject.getBoundingClientRect().bottom - sheet.getBoundingClientRect().top, 0));
}

/** @param {MouseEvent} event */
function act(event) {
  const button = /** @type {Element} */ (event.target).closest("button");
  if (!button) return;
  // After a click, Space must play, and not press this button again.
  if (event.detail) byId("play").focus({ preventScroll: true });
  const action = button.getAttribute("data-action");
  refusal = { text: button.title, over: currentRule() };
  if (!action) return draw();
  enqueue(async () => {
    saveAddress();
    await session.act(action);
    // The browser's Back button undoes the action, and so returns to a lesson too.
    history.pushState(null, "", `#${session.hash}`);
    setText(byId("error"), "");
    draw();
    // A dropped message takes its buttons with it.
    if (document.activeElement === document.body) byId("play").focus({ preventScroll: true });
  });
}

/** @param {File} file */
async function openFile(file) {
  const opened = new Session(await fetchCounterexample(file));
  // No address leads to a file.
  history.pushState(null, "", "#");
  return opened;
}

/** @param {KeyboardEvent} event */
function onKey(event) {
  const target = /** @type {Element} */ (event.target);
  if (event.altKey || event.ctrlKey || event.metaKey || target.closest("input, select, dialog, #logs")) return;
  const subject = subjectOf(event);
  if (subject && (event.key === "Enter" || (event.key === " " && subject !== selection))) {
    select(subject);
    revealSelection();
  } else if (event.key === " " && !target.closest("button")) togglePlaying();
  else if (event.key === "ArrowRight") pauseAfter(() => session.stepForward());
  else if (event.key === "ArrowLeft") pauseAfter(() => session.stepBack());
  else return;
  event.preventDefault();
}

function draw() {
  if (!session) return;
  document.body.classList.remove("blank");
  const { timeline, time, chapters, chapter } = session;
  const state = timeline.at(time);
  // With reduced motion, the picture changes only at steps.
  drawRing(state, reducedMotion.matches ? state.last.at : time, selection, timeline.steps[state.count]);
  drawLogs(state);
  drawDetails(timeline, state, selection, session.mayAct);
  drawSafety(timeline, time);
  drawEvents(timeline, state);

  const query = new URLSearchParams(session.run);
  const bug = query.has("bug") ? ` · with the bug ${query.get("bug")}` : "";
  setText(byId("title"), session.title ?? "Free play");
  setText(byId("progress"), chapter < 0 ? `seed ${query.get("seed")}${bug}` : `${chapter + 1} of ${chapters.length}`);
  setText(byId("narration"), chapters[chapter]?.text ?? FREE_PLAY);
  assign(byId("reading"), { href: `../raft.html#${session.section ?? ""}` });
  byId("chapters").hidden = chapter < 0;
  const isLast = [-1, menu.options.length - 1].includes(menu.selectedIndex);
  const onward = isLast ? menu.options[0].text : "Next lesson";
  setText(byId("next"), session.isOver ? onward : "Next");
  setText(byId("play"), isPlaying ? "Pause" : "Play");
  const rule = currentRule();
  if (rule !== refusal.over) refusal.text = "";
  // Sentences pass too quickly for a screen reader while time runs.
  setText(assign(byId("rule"), { "aria-live": isPlaying ? "off" : "polite" }), refusal.text || rule);
  setText(byId("clock"), `${Math.floor(time)} ms`);
  assign(byId("time"), { min: timeline.base.at, max: timeline.end }).value = String(Math.floor(time));
}

/**
 * The sentence about the last step, and its replies to clients. While time runs and at a chapter's
 * end, routine steps are passed over.
 */
function currentRule() {
  const { timeline, time, chapters } = session;
  const { steps } = timeline;
  const { count } = timeline.at(time);
  const at = steps[count - 1]?.at;
  const event = steps.findLast((step, place) => place < count && (step.event !== undefined || step.replies));
  const skipsRoutine = isPlaying || chapters.some(({ end }) => end === time);
  const step = event && (skipsRoutine || event.at === at) ? event : steps[count - 1];
  return step ? [sentenceOf(step), ...(step.replies ?? [])].join(" ") : "";
}

document.body.classList.toggle("recorded", !isLive);
byId("play").addEventListener("click", togglePlaying);
byId("forward").addEventListener("click", () => pauseAfter(() => session.stepForward()));
byId("back").addEventListener("click", () => pauseAfter(() => session.stepBack()));
byId("next").addEventListener("click", nextChapter);
byId("previous").addEventListener("click", () => pauseAfter(() => session.seek(session.chapters[session.chapter - 1]?.end ?? 0)));
byId("time").addEventListener("input", () => {
  session?.seek(byId("time").valueAsNumber);
  setPlaying(false);
});
byId("time").addEventListener("change", () => pauseAfter(() => {}));
byId("ring").addEventListener("pointerdown", (event) => {
  // A message moves on between the press and the release.
  pressed = subjectOf(event);
  // A finger may be about to scroll, and its tap would land on a sheet that opened under it.
  if (event.pointerType !== "touch") select(pressed);
});
byId("ring").addEventListener("click", (event) => {
  // A screen reader's click comes without a pointer.
  select(event.detail ? pressed : subjectOf(event));
  revealSelection();
});
byId("close").addEventListener("click", () => select(""));
byId("tools").addEventListener("click", act);
byId("actions").addEventListener("click", act);
menu.addEventListener("change", () => navigate(lessonHash(menu.value)));
byId("new").addEventListener("click", () => setup.showModal());
setup.addEventListener("submit", (event) => {
  if (event.submitter.getAttribute("value") !== "start") return;
  const form = new FormData(setup.querySelector("form"));
  navigate(`nodes=${Number(form.get("nodes"))}&seed=${Number(form.get("seed"))}&bug=${form.get("bug")}`);
});
byId("open").addEventListener("click", () => byId("file").click());
byId("file").addEventListener("change", () => {
  const [file] = byId("file").files;
  if (file) load(() => openFile(file), true);
  byId("file").value = "";
});
addEventListener("keydown", onKey);
addEventListener("hashchange", loadAddress);

enqueue(async () => {
  const lessons = (await fetchMenu()).map(([name, title], place) => [name, `${place + 1}. ${title}`]);
  const choices = isLive ? [["", "Free play"], ...lessons] : lessons;
  menu.append(...choices.map(([value, text]) => html("option", { value }, text)));
});
loadAddress();
