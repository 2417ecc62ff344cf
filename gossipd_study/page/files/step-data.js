// An invited site reads who asks what and why, and chooses its data.

import { card, facts, h, heading, live } from "./elements.js";
import { Activity } from "./forms.js";
import { whereFilesGo } from "./place.js";
import { FORMATS, dataChooser } from "./records.js";
import { study } from "./study.js";
import { refusalButton } from "./withdrawal.js";
import { listed } from "./words.js";

function studyCard({ title, purpose, contact, asker, sites, outcome }) {
  const pairs = [["Purpose", purpose], ["Predicts", listed(outcome)], ["Led by", asker], ["Contact", contact], ["Sites", listed(sites)]];
  return card(title, facts(pairs));
}

function needs({ needs: kind, columns, classes }) {
  const column = ({ name, unit, description }) => h("li", unit ? `${name} (${unit})` : name, h("p.quiet", description));
  if (kind === "other") return h("p.quiet", "Ask the study's contact which data it needs. ", whereFilesGo());
  const isPictures = kind === "pictures" && !columns.length;
  return card(
    isPictures ? "You need pictures of these classes" : "You need a table with these columns",
    h("ul.needed", isPictures ? classes.map((name) => h("li", name)) : columns.map(column)),
    !isPictures && h("p", "Your names, codes and units may differ: you match them in the next step. Other columns are not used."),
    h("p.quiet", kind === "pictures" && !isPictures ? "Choose the folder that has the table and its pictures." : FORMATS[kind], " ", whereFilesGo()),
  );
}

export function dataStep() {
  const activity = new Activity();
  const content = live(".stack", (asked, site, mayCancel) => [
    heading(asked.asker && asked.asker !== site ? `${asked.asker} invites ${site || "you"} to a study` : "The study needs your data", "Nothing is trained on your data before you have approved."),
    studyCard(asked),
    needs(asked),
    activity.footer(
      dataChooser(activity, asked.needs, asked.needs === "pictures" ? "Choose your folder" : "Choose your table", "main"),
      asked.needs === "other" && dataChooser(activity, "pictures", "Choose a folder"),
      refusalButton(activity, ""),
      mayCancel && activity.button("Back", () => study.act("steps.cancel"), { id: "back" }),
    ),
  ]);
  return { content, update: () => content.show(study.status.study, study.status.site, study.may.cancel) };
}
