// The study waits for this site's owner.

import { approve } from "./approval.js";
import { daemon } from "./daemon.js";
import { heading, live } from "./elements.js";
import { Activity } from "./forms.js";
import { otherDataChooser } from "./records.js";
import { studyCard } from "./step-data.js";
import { study } from "./study.js";
import { asTitle } from "./words.js";

export function approveStep() {
  const activity = new Activity();
  const about = live(".stack", ({ sentence, advice }, asked, data) => [heading(asTitle(sentence), advice || "First read what is done with your data, and what would leave this computer."), studyCard(asked, ["Your data", data])]);
  const review = activity.button("Review and approve", approve, { id: "approve", look: "main" });
  const update = () => {
    const { sentence, advice, study: asked, data } = study.status;
    about.show({ sentence, advice }, asked, data);
  };
  return { content: [about, !daemon.isReadOnly && activity.footer(review, otherDataChooser(activity))], update };
}
