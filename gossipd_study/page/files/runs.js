// @ts-check
// The study's earlier runs. They stand below every step, so that a new run hides no result.

import { daemon } from "./daemon.js";
import { card, fill, h, list, live, notes } from "./elements.js";
import { Activity } from "./forms.js";
import { download } from "./transfers.js";
import { listed } from "./words.js";

/**
 * @typedef {object} Run An entry of job.runs.
 * @property {string} run
 * @property {number | string} number What the run is called.
 * @property {number | null} at
 * @property {boolean} is_current
 * @property {boolean} is_finished
 * @property {boolean} has_model
 * @property {string} question
 * @property {string[]} sites
 * @property {string[]} changes
 * @property {string[]} answer
 * @property {string[]} warnings
 */

const GAPS = "The missing numbers are versions of the plan that have left no result at your site.";
const DAY = new Intl.DateTimeFormat("en-GB", { dateStyle: "long" });

export const runsCard = live(".stack", drawRuns);
let shownFor = "";

/**
 * Read the runs again if the study has another run, or is at another step.
 * @param {string} run
 * @param {string} step
 */
export async function updateRuns(run, step) {
  const wanted = `${run} ${step}`;
  if (wanted === shownFor) return;
  const { runs } = await daemon.call("job.runs");
  // A job for scripts may have arrived since the status. The next one will say so.
  if (runs.some((/** @type {Run} */ run) => "row" in run)) return;
  runsCard.show(runs, step === "answer");
  shownFor = wanted;
}

/**
 * Show the runs from before the job was one for scripts. The numbers now mean the rows of its
 * table, so these runs are called by their ids, as in the terminal.
 * @param {Run[]} runs
 */
export function showRunsWithoutRow(runs) {
  runsCard.show(runs.map((run) => ({ ...run, number: run.run })), false);
  shownFor = "";
}

/**
 * @param {Run[]} runs
 * @param {boolean} hasAnswerAbove
 */
function drawRuns(runs, hasAnswerAbove) {
  /** @param {Run} run */
  const isOnlyHere = (run) => !run.is_current || (run.is_finished && !hasAnswerAbove);
  if (!runs.some(isOnlyHere)) return null;
  const entries = runs.map((run) => drawRun(run, isOnlyHere(run)));
  const gaps = Number(runs[0].number) > runs.length && h("p.quiet", GAPS);
  return card("Runs of this study", h(".stack", { id: "runs" }, entries), gaps);
}

/**
 * @param {Run} run
 * @param {boolean} showsResults
 */
function drawRun(run, showsResults) {
  const day = run.at && (showsResults || run.is_finished) ? `, ${DAY.format(1000 * run.at)}` : "";
  return h(
    "details",
    { id: `run-${run.number}` },
    h("summary", `Run ${run.number}${day}: ${contents(run, showsResults)}`),
    h(
      ".stack.close",
      run.question && h("h3", run.question),
      run.sites.length > 0 && h("p.quiet", `With ${listed(run.sites)}`),
      run.changes.length > 0 && [h("p", "Compared with the run before:"), list(run.changes)],
      showsResults && drawResults(run),
    ),
  );
}

/**
 * @param {Run} run
 * @param {boolean} showsResults
 */
function contents(run, showsResults) {
  if (!showsResults) return run.is_finished ? "shown above" : "not finished yet";
  if (!run.is_finished) return "replaced before its end";
  return run.has_model ? "answer, report and model" : "answer and report";
}

/** @param {Run} run */
function drawResults(run) {
  const activity = new Activity();
  const saved = h(".stack.close", { role: "status" });
  /** @param {string} kind */
  const button = (kind) => {
    const save = async () => {
      fill(saved);
      const { name } = await download(kind, { run: run.run, label: run.number });
      fill(saved, notes([`Saved as ${name} among your downloads`], "good"));
    };
    const properties = { id: `${kind}-${run.number}`, doing: `Writing the ${kind} …` };
    return activity.button(`Download the ${kind}`, save, properties);
  };
  const query = new URLSearchParams({ job: daemon.job ?? "", run: run.run });
  const forModel = [button("model"), h("a", { href: `model.html?${query}` }, "Use the model")];
  const warnings = run.warnings.filter((text) => !run.answer.includes(text));
  return [
    h("p", run.is_finished ? run.answer.join(" ") : "Its model may be only partly trained."),
    notes(warnings, "attention"),
    !daemon.isReadOnly && activity.footer(button("report"), run.has_model && forModel),
    saved,
  ];
}
