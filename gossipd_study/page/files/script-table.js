// @ts-check
// The table of a script's runs. It has the columns of `gossipctl job runs`, and each can sort it.

import { badge, fill, h, live, setText } from "./elements.js";
import {
  NOTHING,
  differingSettings,
  mainMetrics,
  scoreText,
  settingText,
  shortSettingText,
  stateOf,
  valueOf,
} from "./script-record.js";

/**
 * @typedef {import("./script-record.js").Run} Run
 *
 * @typedef {object} Cell
 * @property {unknown} value By which the rows are sorted; null or undefined if there is none.
 * @property {string} text
 * @property {string} [hint]
 * @property {string} [tone] Of a badge.
 *
 * @typedef {object} Column
 * @property {string} id Unique also if a config's key has the name of a metric.
 * @property {string} title
 * @property {Cell[]} cells In the order of the runs.
 */

// A browser needs seconds to lay out 10,000 cells, so further rows wait for a click.
const MAX_CELLS = 3000;
const CODE_DIGITS = 6;
const ORDER = new Intl.Collator("en", { numeric: true });
const TIME = new Intl.DateTimeFormat("en-GB", {
  day: "numeric",
  month: "short",
  hour: "2-digit",
  minute: "2-digit",
});

export class RunTable {
  head = live("tr", this.drawHead.bind(this));
  body = h("tbody");
  scroller = h(
    ".scrolls",
    { id: "run-table", tabIndex: 0, role: "region", "aria-label": "Table of runs" },
    h("table", h("thead", this.head), this.body),
  );
  more = h("button.plain", { id: "all-runs", onclick: () => this.showAll() });
  element = h(".stack.tight", this.scroller, this.more);
  showsAll = false;
  sorting = { id: "row", isDescending: true };
  /** @type {Run[]} */
  runs = [];
  /** @type {Map<number, number>} */
  chosen = new Map();
  /** @type {Map<number, any>} Rows by their numbers. Only one that has changed is drawn anew. */
  rows = new Map();

  /** @param {(row: number, isChosen: boolean) => boolean} choose Returns whether it is chosen. */
  constructor(choose) {
    this.choose = choose;
  }

  /**
   * @param {Run[]} runs
   * @param {Map<number, number>} chosen The colours of the chosen runs, by their numbers.
   */
  show(runs, chosen) {
    this.runs = runs;
    this.chosen = chosen;
    const columns = columnsOf(runs);
    this.head.show(columns.map(({ id, title }) => ({ id, title })), this.sorting);
    const { cells } = columns.find(({ id }) => id === this.sorting.id) ?? columns[0];
    const places = [...runs.keys()].sort((one, other) => {
      return compare(cells[one].value, cells[other].value, this.sorting.isDescending);
    });
    const count = this.showsAll ? runs.length : Math.ceil(MAX_CELLS / columns.length);
    this.more.hidden = count >= runs.length;
    setText(this.more, `These are the first ${count} runs in this order. Show all ${runs.length}`);
    const rows = places.slice(0, count).map((place) => {
      const { row: number, missing } = runs[place];
      const row = this.rows.get(number) ?? live("tr", this.drawRow.bind(this));
      this.rows.set(number, row);
      row.classList.toggle("incomplete", Boolean(missing));
      row.show(number, chosen.get(number), columns.slice(1).map((column) => column.cells[place]));
      return row;
    });
    const shown = [...this.body.children];
    if (rows.length !== shown.length || rows.some((row, place) => row !== shown[place])) {
      fill(this.body, rows);
    }
  }

  showAll() {
    this.showsAll = true;
    this.show(this.runs, this.chosen);
    this.scroller.focus();
  }

  /** @param {string} id */
  sortBy(id) {
    this.sorting = { id, isDescending: id === this.sorting.id && !this.sorting.isDescending };
    this.show(this.runs, this.chosen);
    this.scroller.scrollTop = 0;
  }

  /**
   * @param {{id: string, title: string}[]} titles
   * @param {{id: string, isDescending: boolean}} sorting
   */
  drawHead(titles, sorting) {
    const direction = sorting.isDescending ? "descending" : "ascending";
    return titles.map(({ id, title }) => {
      const onclick = () => this.sortBy(id);
      const button = h("button", { id: `sort-${encodeURIComponent(id)}`, title, onclick }, title);
      return h("th", { scope: "col", "aria-sort": id === sorting.id ? direction : null }, button);
    });
  }

  /**
   * @param {number} number
   * @param {number | undefined} colour
   * @param {Cell[]} cells
   */
  drawRow(number, colour, cells) {
    const box = h("input", {
      id: `choose-${number}`,
      type: "checkbox",
      checked: colour !== undefined,
      onchange: () => (box.checked = this.choose(number, box.checked)),
    });
    if (colour !== undefined) box.style.accentColor = `var(--curve-${colour})`;
    const label = h("label", box, h("span.unseen", "Run "), number);
    return [h("th", { scope: "row" }, label), cells.map(drawCell)];
  }
}

/** @param {Cell} cell */
function drawCell({ text, hint, tone }) {
  return h("td", { title: hint }, tone === undefined ? text : badge(text, tone));
}

/**
 * Order two cells. Empty ones come last in both directions.
 * @param {unknown} one
 * @param {unknown} other
 * @param {boolean} isDescending
 */
function compare(one, other, isDescending) {
  if (one == null || other == null) return Number(one == null) - Number(other == null);
  const sign = isDescending ? -1 : 1;
  if (typeof one === "number" && typeof other === "number") return sign * (one - other);
  if (typeof one !== typeof other) return sign * ORDER.compare(typeof one, typeof other);
  return sign * ORDER.compare(settingText(one), settingText(other));
}

/**
 * Whose scores are in a run's means. Means of other owners cannot be compared.
 * @param {Run} run
 * @returns {Cell}
 */
function meanOfCell(run) {
  if (!Object.keys(run.mean_metrics).length) return settingCell(null);
  const scored = run.owners.filter((owner) => Object.keys(owner.metrics).length);
  if (scored.length === run.owners.length) return settingCell(`all ${scored.length}`);
  return settingCell(scored.map((owner) => owner.name).join(", "));
}

/**
 * The scores stand before the config, so that a large config does not push them out of sight.
 * @param {Run[]} runs
 * @returns {Column[]}
 */
function columnsOf(runs) {
  /** @type {Column[]} */
  const columns = [];
  /** @type {(id: string, title: string, cellOf: (run: Run) => Cell) => unknown} */
  const add = (id, title, cellOf) => columns.push({ id, title, cells: runs.map(cellOf) });

  add("row", "Run", (run) => plainCell(run.row));
  if (runs.some((run) => run.name)) add("name", "Name", (run) => settingCell(run.name || null));
  add("state", "State", stateCell);
  if (runs.some((run) => run.owners.length > 1)) add("owners", "Owners", ownersCell);
  for (const name of mainMetrics(runs.map((run) => run.metrics))) {
    add(`metric.${name}`, name, (run) => metricCell(run, name));
  }
  const means = mainMetrics(runs.map((run) => run.mean_metrics));
  if (means.length) {
    add("mean_of", "mean of", meanOfCell);
  }
  for (const name of means) {
    add(`mean.${name}`, `mean ${name}`, (run) => scoreCell(valueOf(run.mean_metrics, name)));
  }
  const bestMetrics = new Set(runs.flatMap(({ best }) => (best ? [best.metric] : [])));
  if (bestMetrics.size) {
    add("best_round", "Best round", ({ best }) => plainCell(best?.round));
    add("candidates", "Candidates", ({ best }) => plainCell(best?.candidates));
  }
  for (const name of bestMetrics) {
    add(`best.${name}`, `best ${name}`, ({ best }) => {
      return scoreCell(best?.metric === name ? best.score : undefined);
    });
  }
  for (const [key, values] of differingSettings(runs)) {
    columns.push({ id: `config.${key}`, title: key, cells: values.map(settingCell) });
  }
  if (runs.some((run) => run.parent)) add("parent", "From", parentCell);
  if (new Set(runs.map((run) => run.code).filter(Boolean)).size > 1) {
    add("code", "Code", (run) => plainCell(run.code?.slice(0, CODE_DIGITS) || null));
  }
  if (runs.some(withOtherCode)) {
    add("other_code", "Other code than the leader's", (run) => plainCell(withOtherCode(run)));
  }
  if (runs.some((run) => run.repeat > 1)) add("repeat", "Repeat", (run) => plainCell(run.repeat));
  const experiments = new Set(runs.map((run) => run.experiment)).size;
  if (experiments > 1 && experiments < runs.length) {
    add("experiment", "Experiment", (run) => plainCell(run.experiment));
  }
  add("at", "Time", ({ at }) => ({ value: at, text: at ? TIME.format(1000 * at) : NOTHING }));
  return columns;
}

/** @param {Run} run */
function parentCell({ parent }) {
  if (!parent) return plainCell(null);
  return plainCell(`${parent.number ?? parent.run}${parent.is_best ? ", best" : ""}`);
}

/**
 * The owners whose scripts are known to differ from the leader's.
 * @param {Run} run
 */
function withOtherCode({ owners }) {
  const differing = owners.filter((owner) => owner.has_leaders_code === false);
  return differing.map((owner) => owner.name).join(", ") || null;
}

/** @param {unknown} value */
const plainCell = (value) => ({ value, text: settingText(value) });

/** @param {unknown} value */
const settingCell = (value) => ({ value, text: shortSettingText(value), hint: settingText(value) });

/** @param {number | undefined} value */
const scoreCell = (value) => ({ value, text: scoreText(value) });

/**
 * @param {Run} run
 * @returns {Cell}
 */
function stateCell(run) {
  const text = stateOf(run) + (run.warnings.length ? " *" : "");
  const hint = [run.missing, ...run.warnings].filter(Boolean).join("\n");
  if (hint) return { value: text, text, hint, tone: "attention" };
  return { value: text, text, tone: run.is_finished ? "good" : "" };
}

/**
 * @param {Run} run
 * @returns {Cell}
 */
function ownersCell({ owners, is_complete: isComplete, missing }) {
  if (!owners.length) return plainCell(null);
  if (isComplete === null) return { value: null, text: `? of ${owners.length}` };
  // An owner with extra rounds makes the run incomplete, but it has taken part.
  const absent = owners
    .filter((owner) => owner.missing && !owner.extra_rounds)
    .map((owner) => owner.name);
  const count = owners.length - absent.length;
  const without = absent.length ? `, without ${absent.join(", ")}` : "";
  const hint = missing || owners.map((owner) => owner.name).join(", ");
  return { value: count, text: `${count} of ${owners.length}${without}`, hint };
}

/**
 * @param {Run} run
 * @param {string} name
 * @returns {Cell}
 */
function metricCell(run, name) {
  const cell = scoreCell(valueOf(run.metrics, name));
  const round = valueOf(run.earlier_metrics, name);
  return round === undefined ? cell : { ...cell, text: `~${cell.text}`, hint: `Of round ${round}` };
}
