// @ts-check
// A form from a model's columns, and the model's answer for that one record.

import { daemon } from "./daemon.js";
import { card, fill, h, notes } from "./elements.js";
import { Activity, field, fieldError, idOf, select } from "./forms.js";
import { chooser } from "./transfers.js";

/**
 * @typedef {object} Field A column that the model reads.
 * @property {string} name
 * @property {string} kind
 * @property {string} unit
 * @property {string} hint
 * @property {Record<string, string>} choices
 * @property {boolean} takes_others
 */

const ASKING = "Asking the model …";
const THOUSANDS = /^-?[1-9]\d{0,2},\d{3}$/; // or three decimals: only the owner knows

/**
 * @param {import("./model.js").Model} model
 * @param {import("./model.js").Source} source
 * @param {HTMLSelectElement} site
 */
export function recordCard({ fields, needs }, source, site) {
  const activity = new Activity();
  const result = h(".stack.close", { id: "record-answer", role: "status" });
  let edits = 0;

  // An answer never stands beside values that it is not for.
  function clear() {
    edits += 1;
    fill(result);
  }

  /** @param {object} given */
  async function ask(given) {
    clear();
    const asked = edits;
    const params = { ...source, ...given, site: site.value };
    const answer = await daemon.callSlow("model.predict", params);
    if (asked !== edits) return;
    const [first, ...rest] = answer.sentences;
    fill(
      result,
      h("p.first", first.replaceAll(" %", "\u00a0%")),
      h("p", rest.join(" ")),
      notes(answer.warnings, "attention"),
      h("p.quiet", answer.notes.join(" ")),
    );
    result.scrollIntoView({ block: "nearest" });
  }

  site.addEventListener("input", clear);
  if (needs === "pictures") {
    const use = (/** @type {string} */ upload) => ask({ upload });
    const options = { id: "ask", look: "main", doing: ASKING };
    const button = chooser(activity, "Choose a picture", use, options);
    return card("Answer for one picture", activity.footer(button), result);
  }
  if (!fields.length) return null;

  const controls = fields.map(controlFor);
  const send = () => {
    const cells = fields.map((column, place) => [column.name, cellOf(column, controls[place])]);
    return ask({ record: Object.fromEntries(cells) });
  };
  const inputs = fields.map((column, place) => labelled(column, controls[place]));
  return card(
    "Answer for one record",
    h("p.quiet", "Leave empty what you do not know. The values are not stored."),
    h(".fields", { oninput: clear }, inputs),
    activity.footer(activity.button("Answer", send, { id: "ask", look: "main", doing: ASKING })),
    result,
  );
}

/**
 * @param {Field} column
 * @returns {HTMLInputElement}
 */
function controlFor({ name, kind, choices, takes_others: takesOthers }) {
  const id = idOf("record", name);
  if (!takesOthers) return select({ id }, [["", "Not known"], ...Object.entries(choices)]);
  return h("input", { id, type: kind === "date" ? "date" : null, autocomplete: "off" });
}

/**
 * @param {Field} column
 * @param {HTMLInputElement} control
 */
function labelled({ name, kind, unit, hint, choices, takes_others: takesOthers }, control) {
  const label = unit && !name.includes(`(${unit})`) ? `${name} (${unit})` : name;
  const element = field(label, control, hint);
  if (kind === "category" && takesOthers) {
    const id = idOf("choices", name);
    const options = Object.entries(choices).map(([value, text]) => h("option", { value }, text));
    control.setAttribute("list", id);
    element.append(h("datalist", { id }, options));
  }
  return element;
}

/**
 * Return what the owner has entered, with a decimal point. Throws an error for its field.
 * @param {Field} column
 * @param {HTMLInputElement} control
 */
function cellOf({ name, kind }, control) {
  const text = control.value.trim();
  const id = `record.${name}`;
  if (control.validity.badInput) throw fieldError(id, "Enter the whole date, or none.");
  if (kind !== "number") return text;
  if (THOUSANDS.test(text)) throw fieldError(id, "Leave out the comma, or write a point for it.");
  const number = text.replace(",", ".");
  if (!Number.isFinite(Number(number))) throw fieldError(id, "Enter a number, without its unit.");
  return number;
}
