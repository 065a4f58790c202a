// Building and updating the page. Strings only ever become text nodes and attribute values, never markup.

const SVG_TAGS = new Set(["svg", "path"]);
/** Set as properties, and carried over by `patch`. */
const PROPERTIES = ["onclick", "onchange", "oninput", "onsubmit", "onpointermove", "onpointerleave", "checked"];

/** An element: `h("a.quiet", { href }, "text")`. Children may be nested lists; `false` and nullish ones are left out. */
export function h(selector, ...children) {
    const [tag, ...classes] = selector.split(".");
    const element = SVG_TAGS.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
    const attributes = children[0]?.constructor === Object ? children.shift() : {};
    for (const [name, value] of Object.entries(attributes)) {
        // A handler's result is dropped, because false would cancel the event.
        if (PROPERTIES.includes(name)) element[name] = value instanceof Function ? (event) => void value(event) : value;
        else if (isPresent(value)) setAttribute(element, name, value);
    }
    element.classList.add(...classes);
    element.append(...nodes(children));
    return element;
}

/** Replaces what is in `parent`. */
export function fill(parent, ...children) {
    parent.replaceChildren(...nodes(children));
}

const idOf = (node) => node.dataset?.id;

/**
 * Changes only what differs, so that focus, selection and scrolling survive. The given nodes may not be the ones that stay.
 * An element with a `data-id` stays itself when others come and go before it, so the focus is never handed to another row.
 */
export function patch(parent, ...children) {
    const wanted = nodes(children);
    const [wantedIds, presentIds] = [wanted, [...parent.children]].map((list) => new Set(list.map(idOf)));
    [...parent.children].filter((node) => idOf(node) && !wantedIds.has(idOf(node))).forEach((node) => node.remove());
    const present = [...parent.childNodes].reverse();
    for (const node of wanted) {
        if (present.length && (!idOf(node) || presentIds.has(idOf(node)))) morph(present.pop(), node);
        else parent.insertBefore(node, present.at(-1) ?? null);
    }
    present.forEach((node) => node.remove());
}

function morph(node, wanted) {
    if (node.nodeName !== wanted.nodeName) return node.replaceWith(wanted);
    if (node instanceof Text) {
        if (node.data !== wanted.data) node.data = wanted.data;
        return;
    }
    // A button is busy until its action ends, however often it is drawn meanwhile.
    wanted.ariaBusy = node.ariaBusy;
    for (const name of node.getAttributeNames()) if (!wanted.hasAttribute(name)) node.removeAttribute(name);
    for (const { name, value } of wanted.attributes) if (node.getAttribute(name) !== value) setAttribute(node, name, value);
    for (const name of PROPERTIES) if (node[name] !== wanted[name]) node[name] = wanted[name];
    patch(node, [...wanted.childNodes]);
}

function setAttribute(element, name, value) {
    // The content policy forbids the attribute, and allows the object.
    if (name === "style") element.style.cssText = value;
    else element.setAttribute(name, value);
}

const isPresent = (value) => value !== false && value !== null && value !== undefined;

function nodes(children) {
    return children
        .flat(Infinity)
        .filter(isPresent)
        .map((child) => (child instanceof Node ? child : new Text(child)));
}
