// The approval, in the terminal's words. It approves the run, code and members that it shows, and no later ones.

import { daemon } from "./daemon.js";
import { ask } from "./dialogs.js";
import { facts, h, notes } from "./elements.js";
import { field } from "./forms.js";
import { capital } from "./words.js";

export async function approve() {
  const approval = await daemon.call("steps.approval");
  if (!approval) return;
  const later = h("input", { id: "later", type: "checkbox" });
  const part = ({ title, lines }) => h("section.stack.close", h("h3", title), facts(lines.map(({ label, text }) => [capital(label), text])));
  const content = [
    approval.parts.map(part),
    approval.code && h("pre", { tabIndex: 0 }, approval.code),
    approval.later && field(approval.later, later),
  ];
  const act = async () => {
    const { warning } = await daemon.call("job.approve", { ...approval.params, later: later.checked });
    if (warning) ask({ title: "You have approved", content: notes([warning], "attention") });
  };
  ask({ title: approval.question, content, confirm: "Approve", act });
}
