// The study's view: shows the one step at which the daemon says that its owner is.
//
// A step is a function that returns its `content`, and may return an `update`. The content is built once, and
// `update` redraws only parts whose data have changed, so polling takes away neither the focus nor typed text.

import { amendingNote } from "./amending.js";
import { daemon } from "./daemon.js";
import { $, fill, h, heading, live, progressBar } from "./elements.js";
import { runsCard, updateRuns } from "./runs.js";
import { ScriptRuns } from "./script-runs.js";
import { startView } from "./shell.js";
import { answerStep } from "./step-answer.js";
import { approveStep } from "./step-approve.js";
import { columnsStep } from "./step-columns.js";
import { dataStep } from "./step-data.js";
import { matchStep } from "./step-match.js";
import { outcomeStep } from "./step-outcome.js";
import { planStep } from "./step-plan.js";
import { isScriptStep, scriptStep } from "./step-script.js";
import { sitesStep } from "./step-sites.js";
import { startStep } from "./step-start.js";
import { withdrawnStep } from "./step-withdrawn.js";
import { study } from "./study.js";

const EDITING = { start: startStep, data: dataStep, match: matchStep, outcome: outcomeStep, columns: columnsStep, study: planStep };
const STEPS = { ...EDITING, approve: approveStep, wait: sitesStep, train: sitesStep, answer: answerStep, withdrawn: withdrawnStep };
// What the owner sees of the way, with the daemon's steps that belong to each stage.
const STAGES = {
  founder: { Data: ["outcome", "data", "match"], Columns: ["columns"], Plan: ["study"], Sites: ["approve", "wait", "train"], Answer: ["answer"] },
  partner: { Invitation: ["data"], "Your data": ["match"], Approval: ["approve"], Sites: ["wait", "train"], Answer: ["answer"] },
};

const stages = live(".stack", (role, step, hasPictures) => {
  const all = Object.entries(STAGES[role] ?? {});
  const now = all.findIndex(([, steps]) => steps.includes(step));
  const label = (name) => h("span", hasPictures && name === "Columns" ? "Classes" : name);
  const item = ([name], place) => h(place < now ? "li.done" : "li", { "aria-current": place === now ? "step" : null }, label(name));
  return now >= 0 && h("ol.stages", { "aria-label": "Steps" }, all.map(item));
});
// Work that began before the page was loaded.
const busy = live(".stack", (text) => text && progressBar(`${text} …`));
const amending = live(".stack", (isAmending) => isAmending && amendingNote());
const scriptRuns = new ScriptRuns();
let shown = null;
let node = {};

function unpreparedStep() {
  return { content: heading("This site is not ready yet", "Its owner has to prepare the study first. This page can only look.") };
}

function show(isEditedElsewhere) {
  const { step, role } = study.status;
  const hasRunTable = Boolean(study.status.study?.has_run_table);
  const usual = isScriptStep(node.entry) ? scriptStep : STEPS[step];
  const make = daemon.isReadOnly && step in EDITING ? unpreparedStep : usual;
  const isNext = shown && (shown.make !== make || (make === answerStep && shown.run !== node.job?.run));
  if (!shown || isNext || isEditedElsewhere) {
    shown = { make, run: node.job?.run, ...make() };
    fill($("step"), shown.content);
  }
  shown.update?.(node);
  stages.show(hasRunTable || study.status.is_abandoned || (node.entry?.joined === false && step === "wait") ? "" : role, step, study.state?.file?.kind === "pictures" || study.status.study?.needs === "pictures");
  amending.show(study.status.is_amending && !daemon.isReadOnly);
  busy.show(study.status.busy);
  $("step").dataset.step = step;
  const title = $("step").querySelector("h1");
  document.title = `${title.textContent} – gossipd`;
  if (isNext) {
    scrollTo(0, 0);
    title.focus({ preventScroll: true });
  }
}

$("step").before(stages, amending, busy);
$("step").after(scriptRuns.element, runsCard);
study.onChange = show;
startView("Study", {
  async onStatus(status, entry) {
    node = { ...status, entry };
    await study.refresh();
    await study.save();
    const hasRunTable = Boolean(status.job && study.status.study?.has_run_table);
    scriptRuns.element.hidden = !hasRunTable;
    if (hasRunTable) await scriptRuns.update(status);
    else await updateRuns(status.job?.run, study.status.step);
  },
});
