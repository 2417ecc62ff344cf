// Builds the page's elements. Strings become text nodes, so the text of peers and tables is never markup.

import { asSentence } from "./words.js";

export const $ = (id) => document.getElementById(id);

const present = (children) => children.flat(Infinity).filter((child) => child || child === 0);

// `h("p.quiet", { id: "hint" }, "text", …)`. The properties are optional; empty children are left out.
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElement(tag || "div");
  element.classList.add(...classes);
  const properties = children[0]?.constructor === Object ? children.shift() : {};
  element.append(...present(children));
  for (const [name, value] of Object.entries(properties)) {
    if (value == null) continue;
    if (name.includes("-") || name === "role") element.setAttribute(name, value);
    else element[name] = value;
  }
  return element;
}

// Replace the children. What was unfolded stays so, and a control with an id keeps the focus and the caret.
export function fill(element, ...children) {
  const focused = element.contains(document.activeElement) ? document.activeElement : {};
  const { id, selectionStart, selectionEnd } = focused;
  const unfolded = [...element.querySelectorAll("[open] > summary")].map((summary) => summary.textContent);
  element.replaceChildren(...present(children));
  for (const summary of element.querySelectorAll("summary")) summary.parentNode.open ||= unfolded.includes(summary.textContent);
  if (id) $(id)?.focus({ preventScroll: true });
  if (id && selectionStart != null) $(id)?.setSelectionRange(selectionStart, selectionEnd);
}

// An element whose `show(...values)` draws it anew only if the values have changed.
export function live(selector, draw) {
  const element = h(selector);
  let shown;
  element.show = (...values) => {
    const now = JSON.stringify(values);
    if (now !== shown) fill(element, draw(...values));
    shown = now;
  };
  return element;
}

// Screen readers announce every assignment, also of the same text.
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

export const heading = (title, lead) => h(".stack.tight", h("h1", { tabIndex: -1 }, title), h("p.lead", lead));
export const card = (title, ...children) => h("section.card", title && h("h2", title), children);
export const folded = (title, ...children) => h("details", h("summary", title), h(".stack", children));
export const list = (lines) => lines.length > 0 && h("ul", lines.map((line) => h("li", asSentence(line))));
export const notes = (lines, tone = "") => lines.map((line) => h("p", { className: `note ${tone}` }, asSentence(line)));
export const facts = (pairs) => h("dl.facts", pairs.map(([name, value]) => value && [h("dt", name), h("dd", value)]));
export const badge = (text, tone) => h(tone ? `span.badge.${tone}` : "span.badge", text);

// Without a `share` (0 to 1), the bar only shows that something goes on.
export const progressBar = (text, share) => h(".stack.tight", h("progress", { "aria-label": text, value: share }), h("p.quiet", text));

export function table(label, head, rows) {
  const whole = h("table");
  fillTable(whole, head, rows);
  return h(".scrolls", { tabIndex: 0, role: "region", "aria-label": label }, whole);
}

export function fillTable(element, head, rows) {
  const row = (cells, tag) => h("tr", cells.map((cell) => h(tag, [cell])));
  fill(element, h("thead", row(head, "th")), h("tbody", rows.map((cells) => row(cells, "td"))));
}
