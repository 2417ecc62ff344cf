// Modal dialogs. The browser keeps the focus inside, and gives it back afterwards.

import { $, h } from "./elements.js";
import { Activity } from "./forms.js";

function open(title, content, activity, closing, main) {
  $("dialog")?.remove();
  const dialog = h(
    "dialog",
    { id: "dialog", "aria-labelledby": "dialog-title", onclose: () => dialog.remove() },
    h("h2", { id: "dialog-title", tabIndex: -1, autofocus: true }, title),
    h(".stack", content),
    activity.footer(h("button", { onclick: () => dialog.close() }, closing), main),
  );
  document.body.appendChild(dialog).showModal();
  return dialog;
}

// The button `confirm` runs `act`. If that fails, the dialog stays open and shows why.
/** @type {(options: { title: string, content: unknown, confirm?: string, act?: () => Promise<unknown> }) => void} */
export function ask({ title, content, confirm, act }) {
  const activity = new Activity();
  const main = confirm && activity.button(confirm, () => act().then(() => dialog.close()), { id: "confirm", look: "main" });
  const dialog = open(title, content, activity, confirm ? "Cancel" : "Close", main);
}

export function offerCopy({ title, hint, warning, label, text }) {
  const activity = new Activity();
  const area = h("textarea", { id: "dialog-value", "aria-label": label, readOnly: true, rows: 12, value: text });
  open(title, [h("p", hint), h("p.note.attention", warning), area], activity, "Close", copyButton(activity, area, { id: "copy", look: "main" }));
}

// Copies the text of a textarea.
export function copyButton(activity, area, properties) {
  const copy = async () => {
    area.select();
    const isCopied = await navigator.clipboard.writeText(area.value).then(() => true, () => document.execCommand("copy"));
    if (!isCopied) throw new Error("The browser does not let this page copy. The text is selected: press Ctrl+C.");
    main.textContent = "Copied";
    main.focus();
  };
  const main = activity.button("Copy", copy, { ...properties, "aria-live": "polite" });
  return main;
}
