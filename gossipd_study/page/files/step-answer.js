// The study's answer, its report and model, and predictions for new records.

import { answerPicture } from "./answer-picture.js";
import { daemon } from "./daemon.js";
import { card, fill, folded, h, heading, list, live, notes, setText } from "./elements.js";
import { Activity, field } from "./forms.js";
import { whereFilesGo } from "./place.js";
import { notationFields } from "./records.js";
import { GONE, drawSites, laterActions, listedSites } from "./step-sites.js";
import { study } from "./study.js";
import { chooser, download } from "./transfers.js";

export function answerStep() {
  const activity = new Activity();
  const top = live(".stack.tight", (title, question) => [h("p.above", title), heading(question)]);
  const answer = live(".stack", drawAnswer);
  const needed = h("p.note", { id: "needed" });
  const sites = live(".stack", drawSites);
  const actions = live(".row.later", (may) => laterActions(activity, may));
  const { has_model: hasModel, needs } = study.status.study;
  const picture = answerPicture();
  const update = () => {
    const { sentence, advice, study: asked, answer: beside } = study.status;
    const { question, figures } = study.answer;
    const sentences = beside.sentences.length ? beside.sentences : study.answer.sentences;
    top.show(asked.title, question || "The study's answer");
    const warning = beside.alert;
    picture.show(beside.sentences);
    answer.show(sentences.length || warning ? sentences : [sentence, advice], figures, warning, beside);
    setText(needed, beside.needed);
    // The answer counts the roster's sites. The list is needed only if there is more to say.
    const all = listedSites();
    sites.show(all.some((site) => !site.on_roster || GONE.includes(site.state)) ? all : []);
    actions.show(study.may);
  };
  const mayAct = !daemon.isReadOnly;
  return { content: [top, card("", answer, mayAct && downloads(hasModel)), picture, needed, sites, mayAct && hasModel && needs !== "other" && predictions(needs), activity.element, actions], update };
}

function drawAnswer([first, ...rest], figures, warning, { warnings, meanings }) {
  const figure = ({ title, value, note }) => h("div", h("dt.quiet", title), h("dd.value", value), note && h("dd.quiet", note));
  return [
    h("p.note.attention", warning),
    h(".stack.close", { id: "answer" }, h("p.first", first), h("p", rest.join(" "))),
    figures.length > 0 && h("dl.figures", figures.map(figure)),
    notes(warnings.filter((text) => text !== first), "attention"),
    figures.length > 0 && h(".stack.tight", meanings.map((text) => h("p.quiet", text))),
  ];
}

async function save(told, what, params) {
  fill(told);
  const { name, notes: text } = await download(what, params);
  fill(told, notes([`Saved as ${name} among your downloads`], "good"), list(text.split("\n").filter(Boolean)));
}

function downloads(hasModel) {
  const [activity, told] = [new Activity(), h(".stack.close", { role: "status" })];
  const button = (what, look) => activity.button(`Download the ${what}`, () => save(told, what), { id: what, look, doing: `Writing the ${what} …` });
  const use = h("a", { id: "use-model", href: `model.html?${new URLSearchParams({ job: daemon.job, run: "" })}` }, "Use the model");
  return [activity.footer(button("report", "main"), hasModel && [button("model"), use]), told];
}

function predictions(needs) {
  const [activity, told] = [new Activity(), h(".stack.close", { role: "status" })];
  const { site } = study.status;
  const own = h("input", { id: "own-records", type: "checkbox", checked: true });
  const choice = h("div", { hidden: true }, field(`They are records of ${site}`, own, "The model then allows for your site's usual level of the outcome."));
  activity.run("One moment …", async () => {
    choice.hidden = !(await daemon.call("job.show")).job.model.site_intercepts?.includes(site);
  });
  const keep = h("input", { id: "keep" });
  const reading = {};
  const of = (id) => ({ id, onchange: ({ target }) => (reading[id] = target.value) });
  const readingFields = [
    notationFields(of),
    field("Codes for “missing”", h("input", { ...of("missing"), placeholder: "such as -9; 999" })),
    h("p.quiet", "After a change, choose the file again."),
  ];
  const predict = (upload) => save(told, "predictions", { ...reading, upload, keep: keep.value.trim(), site: !choice.hidden && own.checked ? site : "" });
  const isFolder = needs === "pictures";
  return card(
    "Predict for new records",
    h("p", isFolder ? "Choose a folder of pictures." : "Choose a table like yours; it needs no outcome.", " You get a table of predictions. They are for research, not for decisions about patients."),
    h("p.quiet", whereFilesGo()),
    choice,
    !isFolder && field("Column to copy beside the predictions", keep, "Optional: the name of a column such as your case number"),
    !isFolder && folded("Change how the file is read", readingFields),
    activity.footer(chooser(activity, "Choose new records", predict, { id: "predictions", isFolder, doing: "Predicting …" })),
    told,
  );
}
