// Fields and buttons. What takes time shows its progress, and an error stands beside the field that it is about.

import { $, fill, folded, h, live, progressBar } from "./elements.js";
import { asSentence } from "./words.js";

const QUICK_MS = 250; // what ends sooner gets no progress bar, which would only flicker
const RETRY_MS = 10_000; // this may go on for days, within a relay's limits for one address

// `options`: [value, label] pairs, or values that are their own label.
export function select(properties, options) {
  const pairs = options.map((option) => (Array.isArray(option) ? option : [option, option]));
  return h("select", properties, pairs.map(([value, label]) => h("option", { value }, label)));
}

// The place for errors whose `field` is this id.
export const errorOf = (id) => h("p.error", { id: `${id}-error`, role: "alert" });

// Ids have no spaces, but the names of columns do.
export const idOf = (...parts) => encodeURIComponent(parts.join("."));

export function field(label, control, hint) {
  const { id } = control;
  control.setAttribute("aria-describedby", `${id}-hint ${id}-error`);
  control.addEventListener("input", () => {
    control.removeAttribute("aria-invalid");
    $(`${id}-error`).textContent = "";
  });
  const words = [h("label", { htmlFor: id }, label), h("p.quiet", { id: `${id}-hint` }, hint)];
  if (["checkbox", "radio"].includes(control.type)) return h(".check", control, h("div", words, errorOf(id)));
  return h(".stack.tight.field", words, control, errorOf(id));
}

export const fieldError = (id, message) => Object.assign(new Error(message), { field: id });

export const detailsForIt = (text) => folded("Details for IT", h("pre.wraps", text));

function showError(error, otherwise) {
  const [control, beside] = [$(idOf(error.field)), $(`${idOf(error.field)}-error`)];
  const place = beside?.closest("[hidden]") === null ? beside : otherwise;
  place.textContent = asSentence(error.message);
  place.closest("details")?.setAttribute("open", "");
  if (control?.matches("input, select, textarea")) control.setAttribute("aria-invalid", "true");
  control?.focus();
  place.scrollIntoView({ block: "nearest" });
}

// Runs one action at a time. Its `element` shows the progress, and errors that belong to no field.
export class Activity {
  progress = h(".stack", { role: "status" });
  error = h("p.error", { role: "alert" });
  waiting = live(".stack.close", (text) => text && this.drawWaiting(text));
  details = live(".stack", (text) => text && detailsForIt(text));
  element = h(".activity.stack.close", this.progress, this.error, this.waiting, this.details);
  retry = null; // the timer of the next attempt, after an error that may pass
  last = null; // the promise of the newest action, until that has ended

  // `act` gets a function with which it can tell another text, and the share that is done. A button's action
  // is dropped if the one before it fails: that may be the correction on which the owner counts.
  async run(text, act, button) {
    if (button?.hasAttribute("aria-disabled")) return;
    button?.setAttribute("aria-disabled", "true"); // a disabled button would lose the focus
    const turn = Promise.resolve(this.last ?? true).then((worked) => (worked || !button) && this.attempt(text, act));
    this.element.dataset.busy = "";
    await (this.last = turn);
    if (this.last === turn) {
      this.last = null;
      delete this.element.dataset.busy;
    }
    button?.removeAttribute("aria-disabled");
  }

  async attempt(text, act) {
    clearTimeout(this.retry);
    for (const old of document.querySelectorAll(".error")) old.textContent = "";
    for (const old of document.querySelectorAll("[aria-invalid]")) old.removeAttribute("aria-invalid");
    const tell = (now, share) => {
      clearTimeout(timer);
      fill(this.progress, progressBar(now, share));
    };
    const timer = setTimeout(tell, QUICK_MS, text);
    try {
      await act(tell);
      this.stopTrying();
      return true;
    } catch (error) {
      this.waiting.show(error.isTemporary && error.message);
      this.details.show(error.details);
      if (error.isTemporary) this.retry = setTimeout(() => this.element.isConnected && this.run(text, act), RETRY_MS);
      else showError(error, this.error);
      return false;
    } finally {
      clearTimeout(timer);
      fill(this.progress);
    }
  }

  drawWaiting(reason) {
    // An attempt that is under way ends first, or it would plan the next one.
    const stop = h("button", { id: "stop-trying", onclick: () => Promise.resolve(this.last).then(() => this.stopTrying()) }, "Stop trying");
    return [h("p.note.attention", { role: "alert" }, `${asSentence(reason)} gossipd keeps trying while this page is open.`), h(".row", stop)];
  }

  stopTrying() {
    clearTimeout(this.retry);
    this.waiting.show();
    this.details.show();
  }

  // `look`: "main" or "plain"; `doing`: the text of the progress bar.
  /** @type {(label: string, act: Function, options?: Record<string, unknown>) => HTMLButtonElement} */
  button(label, act, { look, doing = "One moment …", ...properties } = {}) {
    const onclick = () => this.run(doing, act, button);
    const button = h("button", { type: "button", className: look, onclick, ...properties }, label);
    return button;
  }

  // The end of a step: the progress above its buttons.
  footer(...buttons) {
    return h(".stack.footer", this.element, h(".row", buttons));
  }
}
