// The founder describes the study, names its sites, and chooses its protection and statistics.

import { terms } from "./approval.js";
import { daemon } from "./daemon.js";
import { ask } from "./dialogs.js";
import { card, h, heading, live, notes } from "./elements.js";
import { Activity, field, fieldError } from "./forms.js";
import { questionCard } from "./plan-question.js";
import { thresholdCard } from "./plan-threshold.js";
import { bound, boundBox, study } from "./study.js";
import { numberOf } from "./words.js";

export function planStep() {
  const activity = new Activity();
  const { options, file } = study.state;
  const [first = "", ...rest] = study.form.sites;
  const own = h("input", { id: "own-site", value: first });
  const others = h("textarea", { id: "sites", rows: 3, value: rest.join("\n") });
  own.oninput = others.oninput = () => {
    study.edit({ sites: [own.value.trim(), ...others.value.split("\n").map((name) => name.trim()).filter(Boolean)] });
  };
  const epsilon = h("input.short", { id: "epsilon", inputMode: "decimal", placeholder: "None", value: study.form.epsilon || "" });
  const isEpsilon = () => Number.isFinite(numberOf(epsilon.value)) && numberOf(epsilon.value) > 0;
  epsilon.oninput = () => study.edit({ epsilon: isEpsilon() ? numberOf(epsilon.value) : 0 });
  const statistics = boundBox("statistics");
  const threshold = thresholdCard();
  const question = live(".stack", (isWanted) => isWanted && file.kind === "table" && [questionCard(), threshold.element]);
  statistics.onchange = () => question.show(statistics.checked);
  question.show(statistics.checked);

  const review = async () => {
    if (!study.form.title.trim()) throw fieldError("title", "Give the study a title.");
    if (!own.value.trim()) throw fieldError("own-site", "Name your own site.");
    if (epsilon.value.trim() && !isEpsilon()) throw fieldError("epsilon", "Type a number above 0, or leave this empty.");
    await study.save();
    const approval = await daemon.callSlow("steps.review", {});
    const content = [notes(approval.notes), terms(approval)];
    ask({ title: "Run this study on your data?", content, confirm: study.status.is_amending ? "Approve and amend" : "Approve and create", act: () => study.act("steps.submit", { data_digest: approval.data_digest, shown: approval.fingerprint }) });
  };
  const content = [
    heading("Plan the study", "The other sites read all of this before they approve. If you amend it later, they approve again."),
    card(
      "Who asks, and why",
      field("Title", bound(h("input", { id: "title" }))),
      field("Purpose", bound(h("textarea", { id: "purpose", rows: 2 })), "The other sites read this first. Say which patients belong in their table, and what counts as the outcome"),
      field("Contact", bound(h("input", { id: "contact" })), "A name, with an e-mail address or a telephone number"),
    ),
    card("Sites", field("Your site", own), field("The other sites", others, "One name on each line. Only these sites get the model and the results. Each gets its own invitation in the next step.")),
    card(
      "Protection and statistics",
      h("p.note", options.protection),
      field("Secure aggregation", boundBox("secure_aggregation"), options.secure_aggregation),
      file.kind === "table" && field("Statistics", statistics, options.statistics),
      field("Differential privacy (ε)", epsilon, options.epsilon),
    ),
    question,
    activity.footer(
      activity.button("Review the study", review, { id: "next", look: "main", doing: "Drafting the study …" }),
      activity.button("Back", () => study.act("steps.save", { step: "columns" }), { id: "back" }),
    ),
  ];
  for (const part of content) part.addEventListener("input", () => setTimeout(threshold.update)); // after the form has the input
  return { content, update: threshold.update };
}
