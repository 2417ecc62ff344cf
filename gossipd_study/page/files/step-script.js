// @ts-check
// Where a job for scripts stands. It is short, because the job's runs follow below it.

import { showTerms } from "./approval.js";
import { daemon } from "./daemon.js";
import { h, live, setText } from "./elements.js";
import { Activity } from "./forms.js";
import { laterActions } from "./step-sites.js";
import { study } from "./study.js";
import { refusalButton } from "./withdrawal.js";
import { duration } from "./words.js";

/**
 * @typedef {object} Status A result of node.status.
 * @property {{ tone: string, sentence: string, advice: string }} headline
 * @property {{ state: string, round: number, rounds: number, left_s: number | null }} train
 * @property {boolean} paused
 */

/**
 * Whether this step stands in for one of a study's. Those remain where the owner has to act: to
 * approve, to take part, or to gather the sites of a roster.
 * @param {{ joined: boolean } | undefined} entry Of job.list.
 */
export function isScriptStep(entry) {
  const { step, study: outline } = study.status;
  if (!outline?.has_run_table) return false;
  if (step === "wait") return !outline.sites.length && entry?.joined !== false;
  return step === "answer" || (step === "train" && !outline.sites.length);
}

export function scriptStep() {
  const activity = new Activity();
  const title = h("h1", { tabIndex: -1 });
  const state = h("p", { id: "job-state" });
  const actions = live(".row.later", drawActions.bind(null, activity));
  /** @param {Status} status */
  const update = ({ headline, train, paused }) => {
    setText(title, `Runs of ${study.status.study.title}`);
    setText(state, [headline.sentence, progress(train), headline.advice].filter(Boolean).join(" "));
    state.className = headline.tone === "attention" ? "note attention" : "lead";
    if (daemon.isReadOnly) return;
    const pause = train.state === "training" ? "Pause" : "";
    actions.show(study.may, paused ? "Resume" : pause);
  };
  const content = h(".stack.tight", h(".row.apart", title, actions), state, activity.element);
  return { content, update };
}

/** @param {Status["train"]} train */
function progress({ state, round, rounds, left_s: left }) {
  if (state !== "training") return "";
  return `Round ${round} of ${rounds}${left ? `, ${duration(left)} left` : ""}.`;
}

/**
 * @param {Activity} activity
 * @param {object} may Of steps.status.
 * @param {string} pause "Pause", "Resume" or "".
 */
function drawActions(activity, may, pause) {
  if (study.status.study.sites.length) return laterActions(activity, may);
  const toggle = () => daemon.call(pause === "Pause" ? "train.pause" : "train.resume");
  return [
    pause && activity.button(pause, toggle, { id: "pause" }),
    activity.button("The job's terms", showTerms, { id: "terms", look: "plain" }),
    refusalButton(activity),
  ];
}
