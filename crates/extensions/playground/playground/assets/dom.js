// Builds elements. Text always stays text: nothing here parses markup.

/** @typedef {Record<string, string | number>} Attributes */

/** @param {string} id */
export function byId(id) {
  return /** @type {HTMLInputElement} */ (document.getElementById(id));
}

/**
 * @template {Element} T
 * @param {T} element
 * @param {Attributes} attributes
 */
export function assign(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) {
    if (element.getAttribute(name) !== String(value)) element.setAttribute(name, String(value));
  }
  return element;
}

/**
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {(Node | string)[]} children
 */
export function html(tag, attributes = {}, ...children) {
  const element = assign(document.createElement(tag), attributes);
  element.append(...children);
  return element;
}

/**
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {(Node | string)[]} children
 */
export function svg(tag, attributes = {}, ...children) {
  const element = assign(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes);
  element.append(...children);
  return element;
}

/**
 * Leaves equal text alone, which a screen reader would otherwise announce again.
 * @param {Element} element
 * @param {string} text
 */
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** @type {WeakMap<Element, string>} */
const filledWith = new WeakMap();

/**
 * Replaces the children if `content` has changed, and returns whether it has. The focus stays at
 * the same place among them.
 * @param {Element} element
 * @param {unknown} content
 * @param {() => Element[]} build
 */
export function fill(element, content, build) {
  const key = JSON.stringify(content);
  if (filledWith.get(element) === key) return false;
  filledWith.set(element, key);
  const focused = [...element.children].indexOf(document.activeElement);
  element.replaceChildren(...build());
  /** @type {HTMLElement} */ (element.children[focused])?.focus();
  return true;
}
