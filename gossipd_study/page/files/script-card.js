// @ts-check
// One run of a script: its owners with their time in steps, its config, and its downloads.

import { daemon } from "./daemon.js";
import { card, facts, fill, folded, h, live, notes, table } from "./elements.js";
import { Activity } from "./forms.js";
import {
  NOTHING,
  mainMetrics,
  scoreText,
  settingText,
  settingsOf,
  stateOf,
  titleOf,
  valueOf,
} from "./script-record.js";
import { download } from "./transfers.js";
import { plural } from "./words.js";

/**
 * @typedef {import("./script-record.js").Run} Run
 * @typedef {import("./script-record.js").Owner} Owner
 * @typedef {{ steps_share: number | null, limit: string, advice: string }} TimeUse
 */

const NO_MODEL = "No model of this run is stored here.";
const OPTIMISTIC = "This score is optimistic: the model was chosen for scoring best on " +
  "these same records. Expect a worse score on new ones.";
const PENDING = "An owner has not told all its rounds yet, so the run may be incomplete";

export class RunCard {
  activity = new Activity();
  saved = h(".stack.close", { role: "status" });
  title = live(".row.apart", drawTitle);
  owners = live(".stack.close", drawOwners);
  best = live(".stack.close", drawBest);
  details = live(".stack", drawDetails);
  buttons = live(".row", this.drawButtons.bind(this));
  element = card(
    "",
    this.title,
    this.owners,
    this.best,
    this.details,
    h(".stack.close.footer", this.activity.element, this.saved, this.buttons),
  );

  /**
   * @param {Run} run
   * @param {number} colour
   * @param {TimeUse | undefined} time Of the current run, at this peer.
   */
  show(run, colour, time) {
    this.element.id = `run-${run.row}`;
    this.element.style.setProperty("--curve", `var(--curve-${colour})`);
    this.title.show(titleOf(run), stateOf(run));
    // These parts are not drawn anew after each round, or a reader would lose the place.
    const lasting = { ...run, round: 0, at: null, best: null };
    this.owners.show(lasting, run.is_current && !run.is_finished ? time : null);
    this.best.show(run.best, run.is_finished);
    this.best.hidden = !run.best;
    this.details.show(lasting);
    this.buttons.show(lasting, run.best?.has_model ? run.best.round : null);
  }

  /**
   * @param {Run} run
   * @param {number | null} bestRound Of the best model, if one is stored.
   */
  drawButtons(run, bestRound) {
    if (daemon.isReadOnly) return null;
    /** @type {(id: string, label: string, kind: string, params?: object) => HTMLElement} */
    const button = (id, label, kind, params = {}) => {
      const save = async () => {
        fill(this.saved);
        const { name } = await download(kind, { run: run.run, label: run.row, ...params });
        fill(this.saved, notes([`Saved as ${name} among your downloads`], "good"));
      };
      const options = { id: `${id}-${run.row}`, doing: `Writing the ${kind} …` };
      return this.activity.button(label, save, options);
    };
    const model = run.is_finished ? "Download the last model" : "Download the unfinished model";
    const complete = `Download the last complete model (round ${run.last_complete_round})`;
    const best = `Download the best model (round ${bestRound})`;
    return [
      bestRound !== null && button("best", best, "model", { best: true }),
      run.has_model ? button("model", model, "model") : h("p.quiet", NO_MODEL),
      run.last_complete_round !== null &&
        button("last-complete", complete, "model", { last_complete: true }),
      button("report", "Download the report", "report"),
    ];
  }
}

/**
 * @param {string} title
 * @param {string} state
 */
function drawTitle(title, state) {
  return [h("h2", title), h("span.quiet", state)];
}

/**
 * @param {Run} run
 * @param {TimeUse | null} time
 */
function drawOwners(run, time) {
  const warnings = [...run.warnings];
  if (run.missing) warnings.unshift(`This run is incomplete: ${run.missing}`);
  else if (run.owners.length && run.is_complete === null) warnings.unshift(PENDING);
  if (time) return drawTime(time);
  if (!run.owners.length) {
    return [notes(warnings, "attention"), h("p.quiet", "This run has no record of its owners.")];
  }
  const names = mainMetrics(run.owners.map((owner) => owner.metrics));
  /** @param {import("./script-record.js").Metrics} metrics */
  const scores = (metrics) => names.map((name) => scoreText(valueOf(metrics, name)));
  const hasRecords = run.owners.some((owner) => owner.records);
  const rows = run.owners.map((owner) => [
    owner.is_me ? `${owner.name} (you)` : owner.name,
    owner.rounds,
    drawShare(owner.steps_share),
    ...scores(owner.metrics),
    ...(hasRecords ? [owner.records || NOTHING] : []),
  ]);
  if (Object.keys(run.mean_metrics).length) {
    rows.push([h("strong", "Mean"), "", "", ...scores(run.mean_metrics)]);
  }
  const head = ["Owner", "Rounds", "Time in steps", ...names];
  if (hasRecords) head.push("Records");
  return [notes(warnings, "attention"), table(`Owners of run ${run.row}`, head, rows)];
}

/**
 * @param {Run["best"]} best
 * @param {boolean} isFinished
 */
function drawBest(best, isFinished) {
  if (!best) return null;
  const title = isFinished ? "Best model" : "Best model so far";
  const among = best.candidates ? `, of ${plural(best.candidates, "candidate")}` : "";
  const score = `${best.metric} ${scoreText(best.score)}`;
  return [
    h("p", h("strong", `${title}: `), `round ${best.round}${among}, with ${score}.`),
    h("p.quiet", `This is the mean on the records of ${best.owners.join(", ")}. ${OPTIMISTIC}`),
  ];
}

/** @param {TimeUse} time */
function drawTime({ steps_share: share, limit, advice }) {
  return [
    h("p", "Your time in steps: ", drawShare(share)),
    notes([limit, advice].filter(Boolean)),
    h("p.quiet", "The other owners' times are known when the run has ended."),
  ];
}

/** @param {number | null} share */
function drawShare(share) {
  if (share == null) return NOTHING;
  const bar = h("progress", { value: share, "aria-hidden": true });
  return h("span.share", bar, `${Math.round(100 * share)} %`);
}

/** @param {Run} run */
function drawDetails(run) {
  const settings = [...settingsOf(run)].map(([key, value]) => [key, settingText(value)]);
  const metrics = Object.entries(run.metrics).map(([name, value]) => {
    const round = valueOf(run.earlier_metrics, name);
    return [name, scoreText(value) + (round === undefined ? "" : ` (of round ${round})`)];
  });
  return folded(
    "Config and all metrics",
    settings.length > 0 && [h("h3", "Config"), facts(settings)],
    metrics.length > 0 && [h("h3", "Metrics at this peer"), facts(metrics)],
    h("h3", "Identity"),
    facts([["Id", run.run], ["Model's SHA-256", run.model_sha256]]),
  );
}
