// @ts-check
// Compares the runs of a job for scripts: a table, and the curves and owners of the chosen runs.
//
// It stands below whatever step the job is at, so that an approval hides no result. Until the
// owner chooses runs, the newest ones are chosen.

import { daemon } from "./daemon.js";
import { card, fill, folded, h, live, notes, setText } from "./elements.js";
import { showRunsWithoutRow } from "./runs.js";
import { RunCard } from "./script-card.js";
import { Curves } from "./script-curves.js";
import { RunTable } from "./script-table.js";
import { plural } from "./words.js";

/**
 * @typedef {import("./script-record.js").Run} Run
 *
 * @typedef {object} Status A result of node.status.
 * @property {{ run: string } | null} job
 * @property {{ state: string, round: number, time?: import("./script-card.js").TimeUse }} train
 */

const COLOURS = 10; // in script-runs.css, and so the number of runs that can be chosen
const NEWEST = 3;
const REFRESH_MS = 5000; // a partner's rounds and scores may arrive after a run's end
const OPEN_NOTES = 2;
const NO_RUNS = "No run has trained here yet. A run appears after its first round.";
const TOO_MANY = `The chart tells ${COLOURS} runs apart. Take one out first.`;
const NOT_COMPARABLE = "The scores of an incomplete run cannot be compared with the others'.";
const EARLIER = "~ The script has not reported this metric for the last round.";

export class ScriptRuns {
  table = new RunTable((row, isChosen) => this.choose(row, isChosen));
  curves = new Curves();
  count = h("p.quiet");
  clear = h("button.plain", { id: "choose-none", onclick: () => this.chooseNone() }, "Choose none");
  refusal = h("p.error", { role: "alert" });
  notes = live(".stack.close", drawNotes);
  cardList = h(".run-cards");
  element = h(
    ".stack",
    { id: "script-runs", hidden: true },
    card("", h(".row.apart", this.count, this.clear), this.table.element, this.refusal, this.notes),
    this.curves.element,
    this.cardList,
  );
  /** @type {Run[]} The newest first. */
  runs = [];
  /** @type {Map<number, number>} The colours of the chosen runs, by their numbers. */
  chosen = new Map();
  hasOwnerChosen = false;
  /** @type {Map<number, RunCard>} */
  cards = new Map();
  /** @type {import("./script-card.js").TimeUse | undefined} */
  time;
  readFor = "";
  readAt = 0;

  /** @param {Status} status */
  async update({ job, train }) {
    const wanted = `${job?.run} ${train.state} ${train.round > 0}`;
    if (wanted !== this.readFor || performance.now() - this.readAt > REFRESH_MS) {
      /** @type {{ runs: any[] }} */
      const { runs } = await daemon.call("job.runs");
      this.runs = runs.filter((run) => run.row).sort((one, other) => other.row - one.row);
      showRunsWithoutRow(runs.filter((run) => run.row === undefined));
      this.readFor = wanted;
      this.readAt = performance.now();
    } else {
      const running = this.runs.find((run) => run.run === job?.run && !run.is_finished);
      if (running && train.round) running.round = train.round;
    }
    this.time = train.time;
    if (!this.hasOwnerChosen) this.chooseNewest();
    await this.draw();
  }

  /**
   * @param {number} row
   * @param {boolean} isChosen
   * @returns {boolean} Whether the run is chosen now.
   */
  choose(row, isChosen) {
    const colour = this.freeColour();
    setText(this.refusal, isChosen && colour === undefined ? TOO_MANY : "");
    if (!isChosen) this.chosen.delete(row);
    else if (colour !== undefined) this.chosen.set(row, colour);
    this.hasOwnerChosen = true;
    this.draw();
    return this.chosen.has(row);
  }

  chooseNewest() {
    const newest = this.runs.slice(0, NEWEST).map(({ row }) => row);
    this.chosen = new Map([...this.chosen].filter(([row]) => newest.includes(row)));
    for (const row of newest) this.chosen.set(row, this.chosen.get(row) ?? this.freeColour() ?? 0);
  }

  /** A run keeps its colour while it is chosen. Returns undefined if all are in use. */
  freeColour() {
    const used = [...this.chosen.values()];
    return [...Array(COLOURS).keys()].find((colour) => !used.includes(colour));
  }

  chooseNone() {
    setText(this.refusal, "");
    this.chosen.clear();
    this.hasOwnerChosen = true;
    this.draw();
  }

  async draw() {
    const { runs } = this;
    const chosen = runs.flatMap((run) => {
      const colour = this.chosen.get(run.row);
      return colour === undefined ? [] : [{ run, colour }];
    });
    const count = `${plural(runs.length, "run")}, ${chosen.length} chosen`;
    setText(this.count, runs.length ? count : NO_RUNS);
    for (const part of [this.clear, this.table.element, this.curves.element]) {
      part.hidden = !runs.length;
    }
    this.table.show(runs, this.chosen);
    this.notes.show(incompleteNotes(runs), marks(runs));
    this.drawCards(chosen);
    if (runs.length) await this.curves.show(chosen);
  }

  /** @param {{ run: Run, colour: number }[]} chosen */
  drawCards(chosen) {
    const before = this.cards;
    this.cards = new Map();
    for (const { run, colour } of chosen) {
      const runCard = before.get(run.row) ?? new RunCard();
      runCard.show(run, colour, this.time);
      this.cards.set(run.row, runCard);
    }
    if (String([...before.keys()]) !== String([...this.cards.keys()])) {
      fill(this.cardList, [...this.cards.values()].map(({ element }) => element));
    }
  }
}

/** @param {Run[]} runs */
function incompleteNotes(runs) {
  return runs.filter((run) => run.missing).map((run) => {
    return `Run ${run.row} is incomplete: ${run.missing}`;
  });
}

/**
 * Explain the marks that the table has.
 * @param {Run[]} runs
 */
function marks(runs) {
  const lines = [...new Set(runs.flatMap((run) => run.warnings))].map((warning) => {
    const rows = runs.filter((run) => run.warnings.includes(warning)).map((run) => run.row);
    return `* Run ${rows.join(", ")}: ${warning}`;
  });
  if (runs.some((run) => Object.keys(run.earlier_metrics).length)) lines.push(EARLIER);
  return lines;
}

/**
 * @param {string[]} incomplete
 * @param {string[]} explanations
 */
function drawNotes(incomplete, explanations) {
  const earlier = incomplete.slice(OPEN_NOTES);
  return [
    notes(incomplete.slice(0, OPEN_NOTES), "attention"),
    earlier.length > 0 && folded("Earlier incomplete runs", notes(earlier, "attention")),
    incomplete.length > 0 && h("p.quiet", NOT_COMPARABLE),
    explanations.map((text) => h("p.quiet", text)),
  ];
}
