// @ts-check
// The page's copy of a run's metrics by round. A finished run is read once, and of the current one
// only the new rounds.

import { daemon } from "./daemon.js";
import { TRAIN_LOSS } from "./script-record.js";

/**
 * @typedef {import("./script-record.js").Run} Run
 * @typedef {"round" | "step" | "second"} Axis
 *
 * @typedef {object} Round An entry of metrics.get.
 * @property {number} round
 * @property {number} at
 * @property {number | null} [round_s]
 * @property {number} [steps]
 * @property {number | null} [mixed]
 * @property {number | null} [merged]
 * @property {string[] | null} [exchanged]
 * @property {number | null} [loss]
 * @property {number | null} [test_loss]
 * @property {number | null} [accuracy_after]
 * @property {Record<string, number | null> | null} [reported]
 */

const MAX_ROUNDS = 3000; // of a longer run, evenly spread rounds are read
const SPREAD_ROUNDS = 1000;

export class Rounds {
  /** @type {Map<string, Map<number, number>>} By the table's name of a metric, and by round. */
  curves = new Map();
  /** @type {Map<number, Pick<Round, "at" | "round_s" | "steps">>} By round. */
  timings = new Map();
  localSteps = 1;
  /** Why the rounds could not be read, or "". */
  problem = "";
  readFor = "";
  lastRound = 0;
  addedRounds = 0;
  /** Whether any of the rounds that were read has mixed in a partner's model. */
  hasPartners = false;

  /** @param {Run} run */
  async update(run) {
    const wanted = `${run.run} ${run.is_finished}`;
    this.localSteps = run.local_steps;
    try {
      // After a split of the network, a run may go back to an earlier round.
      const isStale = run.round < this.lastRound || this.addedRounds > MAX_ROUNDS;
      const isFarBehind = run.round - this.lastRound > MAX_ROUNDS;
      if (wanted !== this.readFor || isStale || isFarBehind) {
        const history = await wholeHistory(run);
        this.curves = new Map();
        this.timings = new Map();
        this.addedRounds = 0;
        this.hasPartners = false;
        this.add(history);
      } else if (run.round > this.lastRound) {
        const params = { run: run.run, since: this.lastRound, limit: MAX_ROUNDS };
        const { history } = await daemon.call("metrics.get", params);
        this.addedRounds += history.length;
        this.add(history);
      }
    } catch (error) {
      this.problem = /** @type {Error} */ (error).message;
      return;
    }
    this.problem = "";
    this.readFor = wanted;
    this.lastRound = run.round;
  }

  /** @param {Round[]} history The last round is stored twice, and the later value counts. */
  add(history) {
    this.hasPartners ||= history.some((stored) => Boolean(stored.mixed));
    for (const stored of history) {
      const { round, at, round_s, steps } = stored;
      if (!this.timings.has(round)) this.timings.set(round, { at, round_s, steps });
      /** @type {[string, number | null | undefined][]} */
      const metrics = [[TRAIN_LOSS, stored.loss]];
      // A round without a partner, as around a restart, has scored this owner's own model.
      if (isMixed(stored) || !this.hasPartners) {
        metrics.push(
          ...Object.entries(stored.reported ?? {}),
          ["accuracy", stored.accuracy_after],
          ["loss", stored.test_loss],
        );
      }
      for (const [name, value] of metrics) {
        if (value == null) continue;
        const curve = this.curves.get(name) ?? new Map();
        this.curves.set(name, curve.set(round, value));
      }
    }
  }

  /**
   * @param {string} metric
   * @param {Axis} axis
   * @param {number} [lastRound] Later rounds are left out.
   * @returns {[number, number][]} Places on the axis and values, in the order of the rounds.
   */
  points(metric, axis, lastRound = Infinity) {
    const timings = [...this.timings].sort(([one], [other]) => one - other);
    /** @type {[number, number][]} */
    const points = [];
    let step = 0;
    let previousRound = 0;
    let beganAt;
    for (const [round, { at, round_s, steps }] of timings) {
      if (round > lastRound) break;
      beganAt ??= at - (round_s ?? 0);
      // Rounds that were not read count with the steps of the next one.
      step += (round - previousRound) * (steps ?? this.localSteps);
      previousRound = round;
      const places = { round, step, second: Number((at - beganAt).toFixed(3)) };
      const value = this.curves.get(metric)?.get(round);
      if (value !== undefined) points.push([places[axis], value]);
    }
    return points;
  }
}

/** @param {Round} stored */
function isMixed(stored) {
  return stored.mixed !== 0 || stored.merged != null || Boolean(stored.exchanged?.length);
}

/**
 * @param {Run} run
 * @returns {Promise<Round[]>}
 */
async function wholeHistory(run) {
  const history = [];
  // Only `limit` covers all versions as which a run has trained.
  for (const version of run.round > MAX_ROUNDS ? run.versions : []) {
    const spread = await daemon.call("metrics.get", { run: version, points: SPREAD_ROUNDS });
    history.push(...spread.history);
  }
  const limit = run.round > MAX_ROUNDS ? 2 : 2 * MAX_ROUNDS; // some rounds are stored twice
  const newest = await daemon.call("metrics.get", { run: run.run, limit });
  return [...history, ...newest.history];
}
