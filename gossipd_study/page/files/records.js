// The owner's file: choosing it, its first rows, and how it is read.

import { $, card, folded, h, list, live, notes, table } from "./elements.js";
import { field, select } from "./forms.js";
import { study } from "./study.js";
import { chooser } from "./transfers.js";
import { plural, separated } from "./words.js";

export const FORMATS = {
  table: "A table has one row for each record: Excel, CSV, SPSS, Stata, SAS or Parquet.",
  pictures: "Pictures are in one folder, with a subfolder for each class.",
};
const AUTOMATIC = ["", "Automatic"];

// `kind`: "table" or "pictures".
export function dataChooser(activity, kind, label, look) {
  const use = (upload) => study.act("steps.choose", { upload });
  return chooser(activity, label, use, { id: `choose-${kind}`, look, isFolder: kind === "pictures" });
}

export function otherDataChooser(activity, look = "plain") {
  const label = study.status.step === "answer" ? "Choose data for a repeat" : "Choose other data";
  return study.may.choose_data && study.status.study && dataChooser(activity, study.status.study.needs, label, look);
}

// What is left out of the data, and why.
export const account = (lines) => lines.length > 0 && card("What is left out", list(lines));

// A card with the first rows. Its `update` takes them as they will be read, or shows the file's own.
export function fileCard(activity) {
  const contents = live(".stack", drawFile);
  const settings = live(".fields", (reading) => readingFields(reading, activity));
  const more = folded("Change how the file is read", settings);
  const element = card("", contents, more);
  element.update = (read) => {
    const { file, reading } = study.state;
    contents.show(file, read?.rows.length ? { headings: read.headings, rows: read.rows } : null);
    if (!settings.contains(document.activeElement)) settings.show(reading);
    if (file.problem && file.field in reading) {
      more.open = true;
      $(file.field)?.setAttribute("aria-invalid", "true");
    }
    more.hidden = file.kind === "pictures" && !more.open;
  };
  return element;
}

function drawFile(file, read) {
  if (file.problem) return [h("h2", `${file.name} cannot be read yet`), notes([file.problem], "attention")];
  const { headings, rows } = read ?? file;
  const classes = Object.entries(file.classes ?? {});
  const title = !rows?.length ? "Your pictures" : read ? "Your first rows, as they will be read" : "Your first rows";
  const about = [file.name, plural(file.count, file.kind === "pictures" ? "picture" : "row"), ...file.notes];
  return [
    h(".stack.tight", h("h2", title), h("p.quiet", about.join(" · "))),
    rows?.length > 0 && table("First rows", headings, rows.map((cells) => cells.map((cell) => cell || "–"))),
    classes.length > 0 && table("Classes", ["Class", "Pictures"], classes),
  ];
}

function readingFields(reading, activity) {
  const change = (changes) => activity.run("Reading the file again …", () => study.act("steps.match", { reading: changes }));
  const of = (id) => ({ id, value: reading[id], onchange: ({ target }) => change({ [id]: target.value }) });
  return [...notationFields(of), missingField("missing", "*", change)];
}

// How a table is written, where it does not tell. `of` gives the properties of the input with an id.
export function notationFields(of) {
  return [
    field("Sheet", h("input", { ...of("sheet"), placeholder: "Its name" })),
    field("Decimal mark", select(of("decimal"), [AUTOMATIC, [".", "Point: 1.5"], [",", "Comma: 1,5"]])),
    field("Dates", select(of("dates"), [AUTOMATIC, ["day first", "Day first"], ["month first", "Month first"]])),
  ];
}

// For the codes that stand for a missing value under a heading; "*": in all columns.
export function missingField(id, heading, change) {
  const onchange = ({ target }) => change({ missing: { ...study.state.reading.missing, [heading]: separated(target.value) } });
  const value = entry(study.state.reading.missing, heading)?.join("; ");
  return field("Codes for “missing”", h("input", { id, value, onchange, placeholder: "such as -9; 999" }));
}

// A column may be called "constructor".
export const entry = (byName, name) => (byName && Object.hasOwn(byName, name) ? byName[name] : undefined);
