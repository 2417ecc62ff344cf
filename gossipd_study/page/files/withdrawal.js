// Declining a study, withdrawing from it, and deleting gossipd's copies of the data.

import { daemon } from "./daemon.js";
import { ask } from "./dialogs.js";
import { h, list, notes } from "./elements.js";
import { field } from "./forms.js";
import { study } from "./study.js";
import { listed, shownJob } from "./words.js";

const lasts = () => `Your data are not used for this ${shownJob.noun} or its repeats, unless you approve it later.`;
const JOINS = "To tell them, this computer connects with your invitation, without any data.";

const whatStays = (stays) => h("section.stack.close", h("h3", "What stays"), list(stays));

// A checkbox, and its `content` if there is anything to delete.
function deletionChoice(copies) {
  const box = h("input", { id: "delete-copies", type: "checkbox" });
  return { box, content: copies.length > 0 && field(`Also delete ${listed(copies)}`, box, "Your own file is not touched.") };
}

async function askToDecline() {
  const hasJoined = Boolean((await daemon.call("job.show")).job);
  const { copies, fingerprint } = await daemon.call("job.copies");
  const { box, content } = deletionChoice(hasJoined ? copies : []);
  ask({
    title: `Decline this ${shownJob.noun}?`,
    content: [h("p", `${lasts()} The other sites read that you have declined.`), !hasJoined && h("p", JOINS), content],
    confirm: "Decline",
    act: () => study.act("steps.decline", { delete: box.checked, shown: fingerprint }),
  });
}

async function askToWithdraw() {
  const { copies, stays, fingerprint } = await daemon.call("job.copies");
  const { box, content } = deletionChoice(copies);
  const act = async () => {
    const { page_warning: warning } = await daemon.callSlow("job.withdraw", { delete: box.checked, shown: fingerprint });
    await study.refresh();
    if (warning) ask({ title: "You have withdrawn", content: notes([warning], "attention") });
  };
  const text = `This ends your approval at once. ${lasts()} The other sites read that you have withdrawn.`;
  const reminder = study.status.step === "answer" && !study.status.study.has_run_table && h("p.note", "The answer and its downloads stay on this page, under “Runs of this study”.");
  ask({ title: `Withdraw from this ${shownJob.noun}?`, content: [h("p", text), reminder, content, whatStays(stays)], confirm: "Withdraw", act });
}

export function askToDelete({ copies, stays, fingerprint }) {
  const method = study.status.withdrawal.kind === "declined" ? "job.decline" : "job.withdraw";
  const act = () => daemon.callSlow(method, { delete: true, shown: fingerprint }).then(() => study.refresh());
  ask({ title: "Delete the copies of your data?", content: [list(copies), whatStays(stays)], confirm: "Delete", act });
}

// The button with which the owner says no at this step, if there is one.
export function refusalButton(activity, look = "plain") {
  if (study.may.withdraw) return activity.button("Withdraw", askToWithdraw, { id: "withdraw", look });
  return study.may.decline && activity.button("Decline", askToDecline, { id: "decline", look });
}
