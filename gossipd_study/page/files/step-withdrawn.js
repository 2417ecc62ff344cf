// This site has declined or withdrawn: what is left of its data, and the way back.

import { approve } from "./approval.js";
import { daemon } from "./daemon.js";
import { card, h, heading, list, live } from "./elements.js";
import { Activity } from "./forms.js";
import { dataChooser } from "./records.js";
import { beginButton, drawSites, laterActions, listedSites } from "./step-sites.js";
import { study } from "./study.js";
import { askToDelete } from "./withdrawal.js";
import { asTitle, listed } from "./words.js";

const NOT_CONNECTED = "No other site is connected now. Those that do not know your decision yet learn it when gossipd reaches one of them.";

export function withdrawnStep() {
  const activity = new Activity();
  const takePart = () =>
    study.status.unmatched.length ? study.act("steps.rematch") : approve(() => study.refresh());
  const wayBack = ({ needs_data: needsData }, asked) => needsData
    ? dataChooser(activity, asked.needs, "Choose data to take part after all", "plain")
    : activity.button("Take part after all", takePart, { id: "approve", look: "plain" });
  const top = live(".stack", ({ study: asked, sentence, advice, withdrawal }, sites) => [
    h(".stack.tight", h("p.above", asked?.title), heading(asTitle(sentence), advice)),
    !withdrawal.is_sent && h("p.note", NOT_CONNECTED),
    card("What stays", list([...withdrawal.stays, ...(withdrawal.copies.length ? [`In gossipd: ${listed(withdrawal.copies)}`] : [])])),
    drawSites(sites),
  ]);
  const actions = live(".row.later", (withdrawal, asked, may) => [
    withdrawal.copies.length > 0 && h("button", { id: "delete", onclick: () => askToDelete(withdrawal) }, "Delete the copies"),
    beginButton(may),
    asked && wayBack(withdrawal, asked),
    laterActions(activity, { ...may, choose_data: false }),
  ]);
  const update = () => {
    top.show(study.status, listedSites());
    if (!daemon.isReadOnly) actions.show(study.status.withdrawal, study.status.study, study.may);
  };
  return { content: [top, activity.element, actions], update };
}
