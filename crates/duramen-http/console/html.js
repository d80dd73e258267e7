// Builds DOM nodes from tagged templates, and updates a page in place.
//
// Only the literal parts of a template are parsed as markup. A value becomes text, an attribute
// (`name=${…}`), a property (`.name=${…}`) or an event handler (`@name=${…}`). Hidden characters in text are escaped.

/** @typedef {Node | string | number | boolean | null | undefined} Leaf */
/** @typedef {Leaf | (Leaf | Leaf[])[]} Content */

const MARKER = /\uE000(\d+)\uE001/g;
const BOUND_ATTRIBUTE = /([@.\w-]+)=("[^"]*\uE000[^"]*"|\uE000\d+\uE001)/g;
const PREFIX = "bound:";
/** Characters that would be invisible, or would change the direction of the text around them. */
export const HIDDEN = /([\0-\x08\x0b-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff]+)/g;

/** @type {WeakMap<TemplateStringsArray, DocumentFragment>} */
const parsed = new WeakMap();
/** The properties and handlers that a template has set. @type {WeakMap<Node, Record<string, unknown>>} */
const properties = new WeakMap();

/** Builds HTML nodes. @param {TemplateStringsArray} parts @param {...unknown} values */
export const html = (parts, ...values) => build(parts, values, false);

/** Builds the children of an `svg` element. @param {TemplateStringsArray} parts @param {...unknown} values */
export const svg = (parts, ...values) => build(parts, values, true);

/** @param {TemplateStringsArray} parts @param {boolean} isSvg */
function parse(parts, isSvg) {
  const source = parts.reduce((before, part, index) => {
    const marker = `\uE000${index - 1}\uE001`;
    const isInTag = before.lastIndexOf("<") > before.lastIndexOf(">");
    return before + (isInTag ? marker : `<!--${marker}-->`) + part;
  });
  // The prefix keeps the browser from interpreting a marker as an address or a coordinate.
  const markup = source.replace(BOUND_ATTRIBUTE, `${PREFIX}$1=$2`);
  const template = document.createElement("template");
  template.innerHTML = isSvg ? `<svg>${markup}</svg>` : markup;
  if (isSvg) template.content.replaceChildren(...template.content.children[0].childNodes);
  parsed.set(parts, template.content);
  return template.content;
}

/** @param {TemplateStringsArray} parts @param {unknown[]} values @param {boolean} isSvg */
function build(parts, values, isSvg) {
  const fragment = document.importNode(parsed.get(parts) ?? parse(parts, isSvg), true);
  const walker = document.createTreeWalker(fragment, NodeFilter.SHOW_ELEMENT | NodeFilter.SHOW_COMMENT);
  const found = [];
  while (walker.nextNode()) found.push(walker.currentNode);
  for (const node of found) {
    if (node instanceof Comment) node.replaceWith(...nodes(values[Number(node.data.slice(1, -1))]));
    else if (node instanceof Element) bind(node, values);
  }
  return fragment;
}

/** @param {Element} element @param {unknown[]} values */
function bind(element, values) {
  for (const attribute of element.getAttributeNames().filter((name) => name.startsWith(PREFIX))) {
    const name = attribute.slice(PREFIX.length);
    const pieces = (element.getAttribute(attribute) ?? "").split(MARKER);
    const isWhole = pieces.length === 3 && pieces[0] + pieces[2] === "";
    const fill = (/** @type {string} */ piece, /** @type {number} */ at) =>
      at % 2 ? values[Number(piece)] || "" : piece;
    const value = isWhole ? values[Number(pieces[1])] : pieces.map(fill).join("");
    element.removeAttribute(attribute);
    if (/^[@.]/.test(name)) {
      const property = { [name.replace("@", "on").replace(".", "")]: value };
      properties.set(Object.assign(element, property), { ...properties.get(element), ...property });
    } else if (value !== false && value != null) {
      element.setAttribute(name, value === true ? "" : String(value));
    }
  }
}

/** Replaces hidden characters by escapes. @param {string} text */
export function escaped(text) {
  const escape = (/** @type {string} */ character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;
  return text.replace(HIDDEN, (hidden) => hidden.replace(/./gs, escape));
}

/** Converts a value to nodes. Booleans, null and undefined have none. @param {unknown} value @returns {Node[]} */
function nodes(value) {
  if (Array.isArray(value)) return value.flatMap(nodes);
  if (value == null || typeof value === "boolean") return [];
  return [value instanceof Node ? value : new Text(escaped(String(value)))];
}

/**
 * Replaces the content of an element. Nodes of the same kind are reused, so that the focus,
 * selected text and scroll positions survive a refresh.
 * @param {Element} parent @param {Content} content
 */
export function render(parent, content) {
  const fragment = new DocumentFragment();
  fragment.append(...nodes(content));
  patchChildren(parent, fragment);
}

/** @param {Node} parent @param {Node} wanted */
function patchChildren(parent, wanted) {
  const [olds, news] = [[...parent.childNodes], [...wanted.childNodes]];
  news.forEach((node, index) => (olds[index] ? patch(olds[index], node) : parent.appendChild(node)));
  for (const node of olds.slice(news.length)) node.remove();
}

/** @param {ChildNode} node @param {ChildNode} wanted */
function patch(node, wanted) {
  if (node.nodeName !== wanted.nodeName) return node.replaceWith(wanted);
  if (!(node instanceof Element && wanted instanceof Element)) {
    if (node.nodeValue !== wanted.nodeValue) node.nodeValue = wanted.nodeValue;
    return;
  }
  for (const name of node.getAttributeNames()) {
    // The user decides whether a `details` element is open.
    if (name !== "open" && !wanted.hasAttribute(name)) node.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  }
  const cleared = Object.keys(properties.get(node) ?? {}).map((name) => [name, null]);
  Object.assign(node, { ...Object.fromEntries(cleared), ...properties.get(wanted) });
  properties.set(node, properties.get(wanted) ?? {});
  // A custom element draws its own children.
  if (!node.localName.includes("-")) patchChildren(node, wanted);
}

/** Returns the first element that matches, which must exist. @param {ParentNode} parent @param {string} selector */
export function find(parent, selector) {
  const element = parent.querySelector(selector);
  if (!(element instanceof HTMLElement)) throw new Error(`no element matches ${selector}`);
  return element;
}
