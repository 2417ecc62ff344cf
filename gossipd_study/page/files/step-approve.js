// The study waits for this site's owner. Its terms open in a dialog; a question only about the members is short, and
// stands on the page. Neither changes under the reader's eyes.

import { amendButton, lostSitesCard } from "./amending.js";
import { approvalForm, approve, risks, terms } from "./approval.js";
import { daemon } from "./daemon.js";
import { $, card, h, heading, live, setText } from "./elements.js";
import { Activity } from "./forms.js";
import { otherDataChooser } from "./records.js";
import { study } from "./study.js";
import { refusalButton } from "./withdrawal.js";
import { asTitle } from "./words.js";

export function approveStep() {
  const [activity, problem] = [new Activity(), h("p.note.attention")];
  const top = live(".stack.tight", (title, sentence, advice) => [h("p.above", title), heading(asTitle(sentence), advice || "Read what would leave this computer before you approve.")]);
  const footer = (label, act) => activity.footer(activity.button(label, act, { id: "approve", look: "main" }), refusalButton(activity, ""), study.may.amend && amendButton(), otherDataChooser(activity));
  let members = null; // the question about them that the owner reads
  const readAgain = () => {
    members = null;
    return study.refresh();
  };
  const form = live(".stack", (approval, unmatched) => {
    if (daemon.isReadOnly) return card("", terms(approval));
    if (unmatched.length) {
      const hint = h("p", "First check how your file gives the new or changed columns. Your other matching is kept.");
      return card("", h(".stack.terms", risks(approval)), hint, footer("Check the columns", () => study.act("steps.rematch")));
    }
    if (approval.summary.length) return card("", h(".stack.terms", risks(approval)), footer("Review and approve", () => approve(readAgain)));
    const { content, act } = approvalForm(approval);
    return card("", content, footer("Approve", () => act().finally(readAgain)));
  });
  const show = (approval) => {
    setText(problem, "");
    if (!approval) return;
    if (members?.params.run !== approval.params.run && approval.summary.length) members = null; // an amendment has arrived
    if (!approval.summary.length && !daemon.isReadOnly) members ??= approval;
    form.show(members ?? approval, study.status.unmatched);
    const opens = study.hasJustChosenData && !members && !$("dialog");
    study.hasJustChosenData = false;
    if (opens) return approve(readAgain);
  };
  const waysOn = live(".stack", (lost, isMasked) => lost.length > 0 && lostSitesCard(lost, isMasked));
  const update = ({ sums }) => {
    waysOn.show(study.may.amend ? study.status.lost : [], Boolean(sums));
    const { sentence, advice, study: asked } = study.status;
    top.show(asked.title, sentence, advice);
    daemon.call("steps.approval").then(show).catch((error) => setText(problem, error.message));
  };
  return { content: [top, problem, form, waysOn], update };
}
