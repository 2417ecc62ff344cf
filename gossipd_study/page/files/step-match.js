// A site matches its columns, values and units to the study's codebook. Only what follows from evidence is filled in.

import { answersCard, doubtsCard } from "./doubts.js";
import { $, badge, card, fill, folded, h, heading, list, live, notes } from "./elements.js";
import { Activity, errorOf, field, fieldError, idOf, select } from "./forms.js";
import { account, entry, fileCard, otherDataChooser } from "./records.js";
import { study } from "./study.js";
import { numberOf, plural, separated } from "./words.js";

const CHECKING = "Checking your data …";
const UNMEASURED = "\n"; // no heading is a line break
const FOLDERS = "folders"; // the kind of the only column of pictures, whose values are the classes

const hasRemarks = (column) => column.is_changed || column.unmeasured || column.problems.length + column.notes.length > 0;
// After an amendment, the owner looks at the columns that it has changed, and at no others.
const differs = (column) => ("is_settled" in column ? !column.is_settled : hasRemarks(column));

export function matchStep() {
  const activity = new Activity();
  const [verdict, leftOut, file] = [live(".stack", (match, open) => drawVerdict(match, open, activity)), live(".stack", account), fileCard(activity)];
  const codebook = new Codebook(activity, () => study.state, (changes) => study.act("steps.match", changes));
  const doubts = doubtsCard(activity, (answers) => study.act("steps.match", { answers }));
  const given = answersCard(activity, (undo) => study.act("steps.match", { undo }));
  const use = () => {
    const { match } = study.state;
    for (const [name, reason] of codebook.refused) throw fieldError(`columns.${name}`, reason);
    study.hasJustChosenData = Boolean(match?.fits);
    if (match?.fits) return study.act("steps.use", { shown: study.state.fingerprint });
    const wrong = match?.columns.find((column) => column.problems.length);
    if (wrong) throw fieldError(`columns.${wrong.name}`, wrong.kind === FOLDERS ? "Match your folders first." : "Settle this column first.");
    throw new Error("These data do not fit yet. See the note at the top, or choose other data.");
  };
  const footer = activity.footer(
    activity.button("Use these data", use, { id: "next", look: "main", doing: "Connecting to the study …" }),
    activity.button("Back", () => study.act("steps.cancel"), { id: "back" }),
    otherDataChooser(activity),
  );
  const update = () => {
    const { match } = study.state;
    verdict.show(match, study.state.doubts.length);
    doubts.show(study.state.doubts);
    given.show(study.state.recodings);
    file.update(match);
    codebook.update(match?.columns ?? []);
    leftOut.show(match?.account ?? []);
  };
  return { content: [verdict, doubts, given, codebook.element, file, leftOut, footer], update };
}

function drawVerdict(match, open, activity) {
  if (!match) return heading("Check your data");
  const wrong = match.columns.filter((column) => column.problems.length).length;
  const what = match.columns[0]?.kind === FOLDERS ? "your folders" : plural(wrong, "more column");
  const title = wrong ? `Match ${what}` : !match.fits ? "Your data do not fit yet" :
    open ? `Answer ${plural(open, "question")} about your data` : "Your data fit the study";
  const lead = [match.summary,
    Boolean(study.status.data) && " These data replace your earlier ones. Your approval holds for them too, but a study with statistics or a joint evaluation may ask you again."];
  const accept = () => study.act("steps.match", { reading: { brightness: true } });
  return [
    heading(title, lead),
    notes(match.problems, "attention"),
    match.field === "brightness" && h(".row", activity.button("Our pictures are meant to look like this", accept, { doing: CHECKING })),
    h(".note.stack", list(match.notes)),
  ];
}

// The study's columns beside the owner's. A row keeps its place while the owner corrects it.
// `state()` gives the `file` and its `reading`; `send` takes corrections as steps.match does.
export class Codebook {
  element = h(".stack");
  rows = new Map();
  pending = new Map(); // corrections that wait for the check before them
  refused = new Map(); // why a row shows something that the daemon has not taken

  constructor(activity, state, send) {
    this.activity = activity;
    this.state = state;
    this.send = send;
  }

  update(columns) {
    if (this.pending.size) return;
    const { name, headings } = this.state().file;
    const subject = JSON.stringify([name, headings, columns.map((column) => column.name)]);
    if (subject !== this.subject) this.arrange(columns);
    this.subject = subject;
    for (const column of columns) {
      const row = this.rows.get(column.name);
      const { classes, values } = this.state().file;
      row.show(column, column.kind === FOLDERS ? Object.keys(classes) : entry(values, column.heading) ?? []);
      if (column.problems.length) row.closest("details")?.setAttribute("open", "");
    }
  }

  arrange(columns) {
    this.refused.clear();
    if (columns[0]?.kind === FOLDERS) {
      const row = live(".stack.close", (column, own) => [this.valueFields(column, own), notes(column.problems, "attention"), notes(column.notes), errorOf(idOf("columns", column.name))]);
      this.rows = new Map([[columns[0].name, row]]);
      return fill(this.element, card("The study's classes, and your folders", row));
    }
    this.rows = new Map(columns.map(({ name }) => [name, live(".column", (column, own) => this.draw(column, own))]));
    const rows = (some) => some.length > 0 && h("div", some.map(({ name }) => this.rows.get(name)));
    const urgentFirst = columns.filter(differs).sort((a, b) => b.problems.length - a.problems.length);
    const same = columns.filter((column) => !differs(column));
    const how = same.some((column) => column.is_settled) ? "matched as before" : "found as the study expects";
    const rest = same.length > 0 && folded(`${plural(same.length, "column")} ${how}`, rows(same));
    fill(this.element, columns.length > 0 && card("The study's columns, and yours", rows(urgentFirst), rest));
  }

  correct(name, changes) {
    this.refused.delete(name);
    this.pending.set(name, { ...this.pending.get(name), ...changes });
    this.activity.run(CHECKING, async () => {
      const columns = Object.fromEntries(this.pending);
      this.pending.clear();
      if (!Object.keys(columns).length) return;
      await this.send({ columns }).catch((error) => {
        for (const one of Object.keys(columns)) this.refused.set(one, error.message);
        throw error;
      });
    });
  }

  refuse(name, reason) {
    this.refused.set(name, reason);
    $(`${idOf("columns", name)}-error`).textContent = reason;
  }

  draw(column, own) {
    const { name, heading: yours, problems } = column;
    const id = idOf("columns", name);
    this.refused.delete(name);
    const onchange = ({ target: { value } }) => this.correct(name, value === UNMEASURED ? { unmeasured: true } : { heading: value, unmeasured: false });
    const choices = [!yours && ["", "Choose your column …"], ...this.state().file.headings, !column.is_outcome && [UNMEASURED, "Not measured at our site"]];
    const properties = { id, "aria-describedby": `${id}-error`, value: column.unmeasured ? UNMEASURED : yours, onchange };
    const state = problems.length ? ["To do", "attention"] : column.is_empty ? ["Left empty"] : column.notes.length ? ["See note"] : ["Fits", "good"];
    return [
      h(".stack.tight", h(".row", h("h3", name), column.is_outcome && badge("Outcome"), badge(...state)), h("p.quiet", column.meaning && `In the study: ${column.meaning}`)),
      h(
        ".stack.close",
        h(".stack.tight", h("label", { htmlFor: id }, "Your column", h("span.unseen", ` for ${name}`)), select(properties, choices.filter(Boolean)), h("p.quiet", column.own_meaning && `In your file: ${column.own_meaning}`)),
        yours && (column.kind === "number" ? this.numberFields(column) : this.valueFields(column, own)),
        notes(problems, "attention"),
        notes(column.notes, column.is_empty ? "attention" : ""),
        errorOf(id),
      ),
    ];
  }

  numberFields({ name, unit, own_unit: ownUnit, factor, heading: yours, problems }) {
    const onchange = ({ target }) => {
      const typed = numberOf(target.value || "1");
      if (typed > 0) this.correct(name, { factor: typed });
      else this.refuse(name, "Multiply by a number above 0, such as 2.54.");
    };
    const input = h("input", { id: idOf("factor", name), inputMode: "decimal", value: factor, placeholder: "1", onchange });
    const change = (reading) => this.activity.run(CHECKING, () => this.send({ reading }));
    const fields = h(".fields", field(unit ? `To get ${unit}, multiply by` : "Multiply by", input), this.missingField(idOf("missing", name), yours, change));
    const meaning = factor && factor !== 1 && h("p.quiet", `1 ${ownUnit ?? ""} in your file is read as ${factor}${unit && ` ${unit}`}. Check the result in your first rows below.`);
    return factor || problems.length ? [fields, meaning] : folded("Another unit, or codes for “missing”", fields);
  }

  missingField(id, yours, change) {
    const codes = () => this.state().reading.missing;
    const onchange = ({ target }) => change({ missing: { ...codes(), [yours]: separated(target.value) } });
    return field("Codes for “missing”", h("input", { id, value: entry(codes(), yours)?.join("; "), onchange, placeholder: "such as -9; 999" }));
  }

  valueFields({ name, kind, values, problems }, own) {
    if (!values.length || !own.length) return null;
    const onchange = () => {
      const pairs = values.map(({ value }, place) => [value, selects[place].value]).filter(([, yours]) => yours);
      // Halfway through swapping two codes, both have the same one.
      if (new Set(pairs.map(([, yours]) => yours)).size === pairs.length) return this.correct(name, { values: Object.fromEntries(pairs) });
      this.refuse(name, "One of your values is chosen twice. Change the other one too.");
    };
    const selects = values.map(({ value, yours }) => select({ id: idOf("values", name, value), value: yours, onchange }, [["", "None"], ...new Set([...own, yours].filter(Boolean))]));
    return [
      h(".fields", values.map(({ value, label }, place) => field(`Your ${kind === FOLDERS ? "folder" : "value"} for “${label || value}”`, selects[place]))),
      problems.length > 0 && kind !== FOLDERS && h("button.plain", { onclick: () => this.correct(name, { values: {} }) }, "Our values are meant as they are"),
    ];
  }
}
