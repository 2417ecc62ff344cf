// @ts-check
// How the other sites reach the founder: the question, its check, and the text for IT.

import { daemon } from "./daemon.js";
import { ask, copyButton } from "./dialogs.js";
import { fill, folded, h, list, notes } from "./elements.js";
import { Activity, errorOf, field } from "./forms.js";
import { computer } from "./place.js";
import { study } from "./study.js";

/**
 * @typedef {object} Reachability As in the API.
 * @property {string} way
 * @property {string} address
 * @property {string[]} checked
 * @property {string[]} unchecked
 * @property {string[]} warnings
 * @property {boolean} has_relay
 * @property {string} for_it
 */

const WAYS = [
  ["network", "We are in the same network", "All sites share one institution's network or a VPN."],
  ["address", "I have an address from IT", "It leads from outside to this computer."],
  ["relay", "I have a relay's code", "For a computer that accepts no connections, as is usual."],
];

/** @param {Reachability} reach */
function drawFindings({ checked, unchecked, warnings }) {
  return [
    notes(warnings, "attention"),
    checked.length > 0 && h("div", h("h3", "Checked"), list(checked)),
    unchecked.length > 0 && h("div", h("h3", "Could not be checked"), list(unchecked)),
  ];
}

/** @param {HTMLTextAreaElement} text */
function askingIt(text) {
  const activity = new Activity();
  const copy = activity.footer(copyButton(activity, text, { id: "copy-for-it" }));
  const hint = h("p.quiet", "The study waits meanwhile. You can close this page, and come back.");
  return folded("Not sure? Forward this text to your IT department", text, hint, copy);
}

/**
 * The question with its check. Nothing is preselected before the founder's first choice.
 * @param {Reachability} reach
 * @param {Activity} activity
 * @param {HTMLElement} [next] A button that appears once the choice is checked.
 */
export function reachForm(reach, activity, next) {
  const radios = WAYS.map(([value]) => {
    const checked = value === reach.way;
    return h("input", { id: `way-${value}`, type: "radio", name: "way", value, checked });
  });
  const way = () => radios.find((radio) => radio.checked)?.value ?? "";
  const address = h("input", { id: "address", spellcheck: false, value: reach.address });
  const code = h("input", { id: "relay_code", spellcheck: false, autocomplete: "off" });
  const codeHint = reach.has_relay
    ? "Leave it empty to check the relay that you have."
    : "It begins with gossipd-relay-, and works once.";
  const addressField = field("The address", address, "Such as study.example.org:443");
  const codeField = field("The relay's code", code, codeHint);
  const findings = h(".stack.close", { id: "findings", role: "status" });
  const text = h("textarea", { "aria-label": "Text for IT", readOnly: true, rows: 12 });
  text.value = reach.for_it;

  /** @param {Reachability | null} result Null while the choice is not checked. */
  const show = (result) => {
    addressField.hidden = way() !== "address";
    codeField.hidden = way() !== "relay";
    fill(findings, result && drawFindings(result));
    button.className = result ? "" : "main";
    button.textContent = result ? "Check again" : "Use and check";
    if (next) next.hidden = !result;
  };
  const check = async () => {
    const params = { way: way(), address: address.value, relay_code: code.value };
    const result = await daemon.callSlow("steps.reach", params);
    if (result.way === "relay") code.value = "";
    text.value = result.for_it;
    show(result);
    await study.refresh();
  };
  const button = activity.button("", check, { id: "check-reach", doing: "Checking …" });
  const question = h(
    "fieldset.stack.close",
    { oninput: () => show(null) },
    h("legend", `How do the other sites reach ${computer()}?`),
    WAYS.map(([, label, hint], place) => field(label, radios[place], hint)),
    errorOf("way"),
    addressField,
    codeField,
  );
  show(reach.way ? reach : null);
  return [question, askingIt(text), findings, activity.footer(next, button)];
}

/**
 * The button with which the founder changes the way later.
 * @param {Activity} activity
 */
export function reachButton(activity) {
  const open = async () => {
    const form = reachForm(await daemon.call("steps.reachability"), new Activity());
    const hint = h("p", "A change replaces the invitations that are not used yet.");
    ask({ title: "How sites reach you", content: [hint, form] });
  };
  return activity.button("How sites reach you", open, { id: "change-reach", look: "plain" });
}
