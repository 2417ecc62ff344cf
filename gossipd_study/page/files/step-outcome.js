// The founder sees the first rows, and chooses what to predict.

import { card, folded, h, heading, live } from "./elements.js";
import { Activity, errorOf, field, fieldError, idOf, select } from "./forms.js";
import { entry, fileCard, otherDataChooser } from "./records.js";
import { bound, boundBox, study } from "./study.js";
import { separated } from "./words.js";

export const pretrainedField = () => field("Start from a pretrained model", boundBox("pretrained"), study.state.options.pretrained);

export function outcomeStep() {
  const activity = new Activity();
  const file = fileCard(activity);
  const choices = live(".stack", ({ problem, kind, headings }) => {
    if (problem) return null;
    return kind === "pictures" ? card("", pretrainedField(), classesField()) : tableChoices(headings);
  });
  const isTable = () => study.state.file.kind === "table";
  const draft = () => {
    if (study.state.file.problem) throw fieldError(study.state.file.field, study.state.file.problem);
    if (isTable() && !study.form.outcome) throw fieldError("outcome", "Choose the column that the model should predict.");
    return study.act("steps.draft");
  };
  const footer = activity.footer(
    activity.button("Continue", draft, { id: "next", look: "main", doing: "Looking through your data …" }),
    study.status.is_amending ? otherDataChooser(activity) : activity.button("Back", () => study.act("steps.cancel"), { id: "back" }),
  );
  const update = () => {
    file.update();
    choices.show(study.state.file);
  };
  return { content: [heading(isTable() ? "What should the study predict?" : "The study will tell these classes apart"), isTable() ? [choices, file] : [file, choices], footer], update };
}

function tableChoices(headings) {
  const column = (id, none = "None") => bound(select({ id }, [["", none], ...headings]));
  const [outcome, time, events] = [column("outcome", "Choose a column …"), column("time"), live(".stack", eventFields)];
  outcome.onchange = time.onchange = ({ target }) => {
    if (target === outcome || !time.value) study.edit({ events: [] });
    study.edit({ regression: "", exposure: "", entry: "" });
    events.show(time.value && outcome.value);
  };
  events.show(time.value && outcome.value);
  const survival = folded(
    "The outcome is an event in time (survival)",
    field("Time until the event or the last contact", time, "A duration or a date. The outcome above says whether the event has happened."),
    events,
    h(".fields", field("Date of entry", column("since"), "If the time is a date"), field("Date of the last contact", column("censored_at"), "If the time is empty without an event")),
  );
  survival.open = Boolean(time.value);
  const kind = bound(select({ id: "kind" }, [["", "Automatic"], ["category", "Classes"], ["number", "A number"]]));
  return card(
    "",
    field("Outcome", outcome, "The model learns to predict this column from the others."),
    survival,
    folded("More choices", field("Read the outcome as", kind), classesField(), pretrainedField()),
  );
}

function eventFields(outcome) {
  const values = entry(study.state.file.values, outcome) ?? [];
  const names = live(".fields", (events) => events.map((value) => eventNameField(outcome, value)));
  const onchange = () => {
    study.edit({ events: values.filter((_, place) => boxes[place].checked) });
    names.show(study.form.events);
  };
  names.show(study.form.events);
  const boxes = values.map((value) => h("input", { id: idOf("events", value), type: "checkbox", checked: study.form.events.includes(value), onchange }));
  const fields = boxes.map((box, place) => field(values[place], box));
  return values.length > 0 && [h("fieldset", h("legend", "Values that mean the event"), h(".row", fields), errorOf("events")), names];
}

function eventNameField(outcome, value) {
  const known = () => entry(study.form.labels, outcome);
  const oninput = ({ target }) => study.editEntry("labels", outcome, { ...known(), [value]: target.value });
  const input = h("input", { id: idOf("labels", outcome, value), value: entry(known(), value), oninput });
  return field(`“${value}” means`, input, "Optional: the event's name, such as death");
}

function classesField() {
  const oninput = ({ target }) => study.edit({ classes: separated(target.value) });
  const input = h("input", { id: "classes", value: study.form.classes.join("; "), oninput });
  return field("Further classes", input, "Optional: those that only other sites have. Separate them with semicolons.");
}
