// The page's copy of what the daemon knows about the study.
//
// Rules kept here:
// - the daemon keeps everything, also half-filled forms, so a reload or a restart loses nothing;
// - what the owner has typed counts until the daemon has stored it: no older answer replaces it.

import { daemon } from "./daemon.js";
import { h } from "./elements.js";

class Study {
  /** @type {any} */
  status = null; // of steps.status
  /** @type {any} */
  state = null; // of steps.state; a read-only page has none
  /** @type {any} */
  answer = null; // `in_short` of job.results
  hasJustChosenData = false; // then the approval opens by itself
  unsaved = {};
  saving = null;
  onChange = () => {};

  get form() {
    return { ...this.state.form, ...this.unsaved };
  }

  get may() {
    return daemon.isReadOnly ? {} : this.status.may;
  }

  async refresh(isEditedElsewhere = false) {
    const status = await daemon.call("steps.status");
    // A site that joins uses up its invitation.
    const isStale = status.revision !== this.state?.revision || JSON.stringify(status.sites) !== JSON.stringify(this.status?.sites);
    if (isStale && !daemon.isReadOnly) {
      const state = await daemon.call("steps.state");
      isEditedElsewhere ||= JSON.stringify(state.form) !== JSON.stringify(this.state?.form);
      this.state = state;
    }
    if (status.step === "answer") this.answer = (await daemon.call("job.results")).in_short;
    // An action may have ended between the calls.
    if (this.state && this.state.revision !== status.revision) return this.refresh(isEditedElsewhere);
    this.status = status;
    this.onChange(isEditedElsewhere);
  }

  // Call a method of the steps, and show where it leads.
  async act(method, params = {}) {
    await this.save();
    this.state = await daemon.callSlow(method, params);
    await this.refresh();
  }

  edit(changes) {
    Object.assign(this.unsaved, changes);
    this.save().catch(() => {}); // the next poll or action tries again, and shows the error
  }

  // Set one entry of a key such as `descriptions`.
  editEntry(key, name, value) {
    this.edit({ [key]: { ...this.form[key], [name]: value } });
  }

  async save() {
    while (Object.keys(this.unsaved).length) await (this.saving ??= this.send().finally(() => (this.saving = null)));
  }

  async send() {
    const form = { ...this.unsaved };
    this.state = await daemon.call("steps.save", { form });
    for (const [key, value] of Object.entries(form)) if (this.unsaved[key] === value) delete this.unsaved[key];
  }
}

export const study = new Study();

// Makes a control show and edit the form's key that is its id.
export function bound(control) {
  const property = control.type === "checkbox" ? "checked" : "value";
  control[property] = study.form[control.id];
  control.addEventListener("input", () => study.edit({ [control.id]: control[property] }));
  return control;
}

export const boundBox = (id) => bound(h("input", { id, type: "checkbox" }));
