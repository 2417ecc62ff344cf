// @ts-check
// The record of a script's run, as job.runs gives it, and its parts as text.
//
// A run is called by its `row`, as in the terminal, and never by its job's version.
// Scripts choose the keys of configs and metrics, so `valueOf` reads them: one may be "toString".

/**
 * @typedef {Record<string, number>} Metrics
 *
 * @typedef {object} Owner
 * @property {string} name
 * @property {boolean} is_me
 * @property {number} rounds
 * @property {string} missing
 * @property {number} [extra_rounds]
 * @property {number | null} steps_share
 * @property {Metrics} metrics
 * @property {number} records
 * @property {boolean | null} [has_leaders_code]
 *
 * @typedef {object} Best The model that the owners have chosen.
 * @property {number} round
 * @property {string} metric
 * @property {number} score
 * @property {string[]} owners
 * @property {number | null} candidates
 * @property {boolean} has_model
 *
 * @typedef {object} Run
 * @property {string} run
 * @property {string[]} versions
 * @property {number} row
 * @property {string} name
 * @property {Record<string, unknown>} config
 * @property {Record<string, unknown>} settings
 * @property {string} [code]
 * @property {{ run: string, number: number | null, is_best: boolean } | null} [parent]
 * @property {number | null} experiment
 * @property {number} repeat
 * @property {number | null} at
 * @property {string} state
 * @property {number} round
 * @property {number} rounds
 * @property {number} local_steps
 * @property {boolean} is_current
 * @property {boolean} is_finished
 * @property {boolean} has_model
 * @property {Metrics} metrics
 * @property {Metrics} mean_metrics
 * @property {Record<string, number>} earlier_metrics
 * @property {string[]} warnings
 * @property {Owner[]} owners
 * @property {boolean | null} is_complete
 * @property {string} missing
 * @property {number | null} last_complete_round
 * @property {string} model_sha256
 * @property {Best | null} best
 */

export const TRAIN_LOSS = "train_loss";
export const NOTHING = "–";
// Of the metrics that gossipd computes from a script's outputs, the terminal omits these too.
const LESSER_METRICS = [
  "average_precision",
  "balanced_accuracy",
  "brier",
  "calibration_error",
  "log_loss",
  "macro_f1",
  "mean_absolute_error",
  "sensitivity",
  "specificity",
];
// What a Trainer logs about its progress and its speed. The terminal omits these too.
const OF_TRAINER = [
  /^(eval_)?(epoch|grad_norm|learning_rate|num_tokens|num_input_tokens_seen)$/,
  /^eval_.*(runtime|per_second|preparation_time|compilation_time)$/,
];

/**
 * @template T
 * @param {Record<string, T>} table
 * @param {string} key
 * @returns {T | undefined}
 */
export const valueOf = (table, key) => (Object.hasOwn(table, key) ? table[key] : undefined);

/** @param {Run} run */
export const titleOf = (run) => (run.name ? `Run ${run.row}: ${run.name}` : `Run ${run.row}`);

/** @param {Run} run */
export function stateOf(run) {
  if (!run.is_finished) return `${run.state}, round ${run.round}`;
  return run.missing ? "incomplete" : run.state;
}

/** @param {number | undefined} value */
export function scoreText(value) {
  if (value == null) return NOTHING;
  const rounded = Number(value.toPrecision(4));
  return Math.abs(rounded) >= 1e7 ? rounded.toExponential() : String(rounded);
}

/** @param {unknown} value Of a config or a setting. */
export function settingText(value) {
  if (value == null) return NOTHING;
  return typeof value === "string" && value ? value : JSON.stringify(value);
}

/** @param {unknown} value The same, without the many digits of a sweep's random numbers. */
export function shortSettingText(value) {
  const isFraction = typeof value === "number" && !Number.isInteger(value);
  return settingText(isFraction ? Number(value.toPrecision(6)) : value);
}

/**
 * A run's config, and its job's settings that differ between the runs. Only those have a dot.
 * @param {Run} run
 * @returns {Map<string, unknown>}
 */
export function settingsOf(run) {
  const settings = new Map(Object.entries(run.config));
  for (const [key, value] of Object.entries(run.settings)) {
    settings.set(key.includes(".") ? key : `job.${key}`, value);
  }
  return settings;
}

/**
 * The values of each key of `settingsOf` in which the runs differ, in the order of the runs.
 * @param {Run[]} runs
 * @returns {Map<string, unknown[]>}
 */
export function differingSettings(runs) {
  const tables = runs.map(settingsOf);
  const keys = [...new Set(tables.flatMap((table) => [...table.keys()]))].sort();
  keys.sort((one, other) => Number(one.includes(".")) - Number(other.includes(".")));
  const differing = new Map();
  for (const key of keys) {
    const values = tables.map((table) => table.get(key));
    if (new Set(values.map((value) => JSON.stringify(value))).size > 1) differing.set(key, values);
  }
  return differing;
}

/**
 * The names that a table has room for, with the training loss at the end.
 * @param {Metrics[]} tables
 */
export function mainMetrics(tables) {
  const names = [...new Set(tables.flatMap((table) => {
    const keys = Object.keys(table).filter((key) => !OF_TRAINER.some((form) => form.test(key)));
    const isComputed = keys.includes("log_loss") && keys.includes("calibration_error");
    return isComputed ? keys.filter((key) => !LESSER_METRICS.includes(key)) : keys;
  }))];
  return names.sort((one, other) => Number(one === TRAIN_LOSS) - Number(other === TRAIN_LOSS));
}
