// @ts-check
// Shows what the code of the report has drawn, with the report's own styles.
//
// The report escapes all texts. Even so, its markup is not inserted: only the elements and
// attributes that are listed here are copied, and none of them loads or runs anything.

import { h } from "./elements.js";

const ELEMENTS = new Set([
  ...["div", "h2", "p", "span", "ul", "li", "details", "summary", "section", "figure"],
  ...["figcaption", "table", "thead", "tbody", "tr", "th", "td"],
  ...["svg", "title", "g", "line", "polyline", "polygon", "path", "circle", "rect", "text"],
]);
const ATTRIBUTES = new Set([
  ...["class", "role", "tabindex", "aria-hidden", "aria-label", "viewBox", "transform", "points"],
  ...["x", "y", "x1", "x2", "y1", "y2", "cx", "cy", "r", "d", "dx", "dy", "width", "height"],
  "text-anchor",
]);
const ON_PAGE = "h2 { font-size: 1.1rem; font-weight: 600 } style + section h2 { margin-top: 0 }";

/**
 * @param {Node} node
 * @returns {(Element | string)[]}
 */
function copied(node) {
  if (node instanceof Text) return [node.data];
  if (!(node instanceof Element && ELEMENTS.has(node.localName))) return [];
  const copy = document.createElementNS(node.namespaceURI, node.localName);
  for (const { name, value } of node.attributes) {
    if (ATTRIBUTES.has(name)) copy.setAttribute(name, value);
  }
  copy.append(...[...node.childNodes].flatMap(copied));
  return [copy];
}

/**
 * @param {string} html A page of the report.
 * @param {number} skipped How many of its first sections the caller shows in its own way.
 * @returns {HTMLElement}
 */
export function drawing(html, skipped = 0) {
  const report = new DOMParser().parseFromString(html, "text/html");
  const rules = report.head.querySelector("style")?.textContent ?? "";
  const sections = [...report.querySelectorAll("main > section")].slice(skipped);
  const element = h(".drawing");
  const style = h("style", rules.replaceAll(":root", ":host"), ON_PAGE);
  element.attachShadow({ mode: "open" }).append(style, ...sections.flatMap(copied));
  return element;
}
