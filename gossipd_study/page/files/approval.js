// The approval: who gets what, then the folded details. It approves the run, data, code and members that it shows, and
// no later ones.

import { codeListing } from "./code-listing.js";
import { daemon } from "./daemon.js";
import { ask } from "./dialogs.js";
import { facts, folded, h, list, notes } from "./elements.js";
import { field } from "./forms.js";
import { capital, shownJob } from "./words.js";

// Paper has no folds.
addEventListener("beforeprint", () => document.querySelectorAll(".terms details").forEach((details) => (details.open = true)));

export function risks({ changes, summary, sends, warnings }) {
  const box = (selector, title, lines) => lines.length > 0 && h(`.note.stack.close${selector}`, h("h2", title), list(lines));
  return [box(".changes", "What has changed", changes), notes(warnings, "attention"), box("", "Who gets what", summary), box(".sends", "What can leave this computer", sends)];
}

export function terms(approval) {
  const { summary, parts, listing } = approval;
  const part = ({ title, lines }) => h("section.stack.close", h("h3", title), facts(lines.map(({ label, text }) => [capital(label), text])));
  return h(
    ".stack.terms",
    risks(approval),
    listing && codeListing(listing),
    summary.length ? folded("All details", parts.map(part)) : [h("h2", "Who takes part"), parts.map(part)],
    h(".row", h("button.plain", { onclick: () => print() }, "Print or save for your data protection officer")),
  );
}

// The `content` to read, and the `act` that approves it.
export function approvalForm(approval) {
  const later = h("input", { id: "later", type: "checkbox" });
  const lowers = h("input", { id: "lower-threshold", type: "checkbox" });
  const act = async () => {
    const threshold = lowers.checked ? { least_records: approval.threshold.asked } : {};
    const { page_warning: warning } = await daemon.call("job.approve", { ...approval.params, ...threshold, later: later.checked });
    if (warning) ask({ title: "You have approved", content: notes([warning], "attention") });
  };
  return { content: [terms(approval), approval.threshold && field(approval.threshold.label, lowers), approval.later && field(approval.later, later)], act };
}

export async function approve(afterwards) {
  const approval = await daemon.call("steps.approval");
  if (!approval) return;
  const { content, act } = approvalForm(approval);
  ask({ title: approval.question, content, confirm: "Approve", act: () => act().then(afterwards) });
}

export async function showTerms() {
  ask({ title: `The ${shownJob.noun}'s terms`, content: terms(await daemon.call("steps.approval", { again: true })) });
}
