// @ts-check
// The dialog that deletes a study. It names what goes, and offers the reports and the audit log.

import { daemon } from "./daemon.js";
import { ask } from "./dialogs.js";
import { h, list, notes, setText } from "./elements.js";
import { Activity, field } from "./forms.js";

/** @typedef {{ job: string, run: string, label: string }} Report */

const KEPT_MS = 60_000; // for the browser to save a download

/**
 * @param {string} title
 * @param {...unknown} content
 */
const part = (title, ...content) => h("section.stack.close", h("h3", title), content);

/**
 * @param {string} directory
 * @param {Report[]} reports
 */
function savingPart(directory, reports) {
  const activity = new Activity();
  const saved = h("p.note.good", { role: "status" });
  /** @param {object} params */
  const save = async (params) => {
    const { name, text } = await daemon.callSlow("home.export", { directory, ...params });
    const href = URL.createObjectURL(new Blob([text], { type: "application/octet-stream" }));
    h("a", { href, download: name }).click();
    setTimeout(() => URL.revokeObjectURL(href), KEPT_MS);
    setText(saved, `Your browser saves ${name}.`);
  };
  const buttons = reports.map(({ job, run, label }) => {
    return activity.button(`Report: ${label}`, () => save({ job, run }));
  });
  return part(
    "Save first",
    h(".row", buttons, activity.button("Audit log", () => save({}), { id: "save-audit" })),
    reports.length > 0 && h("p.quiet", "To keep a model, download it on the study's page."),
    activity.element,
    saved,
  );
}

/**
 * @param {string} directory
 * @param {string} titles Of its studies, in words.
 * @param {(notes: string[]) => Promise<void>} onDeleted
 */
export async function askToDelete(directory, titles, onDeleted) {
  const plan = await daemon.callSlow("home.deletion", { directory });
  const untold = h("input", { id: "untold", type: "checkbox" });
  const choice = field("Delete without telling them", untold, "Then write to them yourself.");
  choice.hidden = true;
  const act = async () => {
    const params = { directory, untold: untold.checked, shown: plan.fingerprint };
    const answer = await daemon.callSlow("home.delete", params).catch((error) => {
      if (error.field === "untold") choice.hidden = false;
      throw error;
    });
    await onDeleted(answer.notes);
  };
  const content = [
    notes(plan.warnings, "attention"),
    part("What goes for good", list(plan.goes)),
    part("What stays", list(plan.stays)),
    savingPart(directory, plan.reports),
    choice,
  ];
  ask({ title: `Delete ${titles}?`, content, confirm: "Delete for good", act });
  document.getElementById("confirm")?.classList.add("destructive");
}

/**
 * @param {string} directory
 * @param {string} title Of its draft.
 * @param {string} shown The draft's fingerprint.
 * @param {() => Promise<void>} onDiscarded
 */
export function askToDiscard(directory, title, shown, onDiscarded) {
  const text = "What you have entered for it goes, with gossipd's copy of its data. " +
    "Your own file and your other studies stay. No other site has seen the draft.";
  const act = async () => {
    await daemon.callSlow("home.discard", { directory, shown });
    await onDiscarded();
  };
  ask({ title: `Discard the draft “${title}”?`, content: h("p", text), confirm: "Discard", act });
}
