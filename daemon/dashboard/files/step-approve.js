// The study waits for this site's owner. The button comes after all that it approves, and neither the run nor its members
// change under the reader's eyes.

import { approvalForm } from "./approval.js";
import { daemon } from "./daemon.js";
import { card, h, heading, live, setText } from "./elements.js";
import { Activity } from "./forms.js";
import { otherDataChooser } from "./records.js";
import { study } from "./study.js";
import { asTitle } from "./words.js";

export function approveStep() {
  const [activity, problem] = [new Activity(), h("p.note.attention")];
  const top = live(".stack.tight", (title, sentence, advice) => [h("p.above", title), heading(asTitle(sentence), advice || "Read what would leave this computer, and approve at the end.")]);
  let shown = null; // the `params` of what the owner reads
  const form = live(".stack", (approval) => {
    const { content, act } = approvalForm(approval);
    const approve = async () => {
      const isCurrent = (await daemon.call("job.show")).run === approval.params.run;
      if (isCurrent) await act();
      shown = null;
      await study.refresh();
      if (!isCurrent) throw new Error("The study has changed meanwhile, so nothing was approved. Read it again.");
    };
    return card("", content, !daemon.isReadOnly && activity.footer(activity.button("Approve", approve, { id: "approve", look: "main" }), otherDataChooser(activity)));
  });
  const show = (approval) => {
    setText(problem, "");
    if (!approval) return;
    shown ??= JSON.stringify(approval.params);
    if (shown === JSON.stringify(approval.params)) form.show(approval);
  };
  const update = () => {
    const { sentence, advice, study: asked } = study.status;
    top.show(asked.title, sentence, advice);
    daemon.call("steps.approval").then(show, (error) => setText(problem, error.message));
  };
  return { content: [top, problem, form], update };
}
